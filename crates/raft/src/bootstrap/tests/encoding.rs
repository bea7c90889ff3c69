//! Tests of encoding and decoding the bootstrap messages.

use std::sync::Arc;

use ::bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::codec::MAX_NUMBER;

fn content() -> impl Strategy<Value = StoreContent> {
    prop_oneof![
        Just(StoreContent::Empty),
        any::<u64>().prop_map(|entries| StoreContent::Seed { entries }),
        any::<u128>().prop_map(|id| StoreContent::Joining(ClusterId(id))),
        (
            any::<u128>(),
            0..=MAX_NUMBER,
            0..=MAX_NUMBER,
            any::<Option<u64>>()
        )
            .prop_map(|(cluster, index, term, leader)| StoreContent::Log(LogInfo {
                leader: leader.map(NodeId),
                ..log(cluster, index, term)
            })),
    ]
}

fn info() -> impl Strategy<Value = Message> {
    let peers = prop::collection::vec(any::<u64>().prop_map(NodeId), 0..64);
    (peers, any::<u16>(), content(), any::<u64>()).prop_map(|(peers, version, content, start)| {
        Message::NodeInfo {
            to: Incarnation {
                start,
                ..incarnation(3)
            },
            info: NodeInfo {
                statement: Statement { peers, version },
                content,
            },
        }
    })
}

proptest! {
    #[test]
    fn reports_decode_as_they_were_encoded(message in info()) {
        prop_assert_eq!(Message::decode(message.encode()), Ok(message));
    }

    #[test]
    fn any_bytes_decode_to_a_message_or_an_error(bytes in prop::collection::vec(any::<u8>(), 0..2000), tag in 0_u8..4) {
        let mut framed = vec![1, tag];
        framed.extend(&bytes);
        let _ = Message::decode(Bytes::from(bytes));
        let _ = Message::decode(Bytes::from(framed));
    }

    #[test]
    fn a_truncated_message_is_an_error(message in info(), at in any::<prop::sample::Index>()) {
        let bytes = message.encode();
        prop_assert!(Message::decode(bytes.slice(..at.index(bytes.len()))).is_err());
    }
}

#[test]
#[ignore = "takes long"]
fn the_largest_initial_cluster_fits_into_a_message() {
    let peers: Vec<u64> = (1..=64).collect();
    let mut nodes: Vec<Bootstrap> = peers.iter().map(|&id| empty(id, &peers)).collect();
    let effects = connect_all(&mut nodes);
    let Some(Effect::Persist(initial)) = effects.into_iter().next() else {
        panic!("no form");
    };
    let message = Message::InitialCluster(initial);
    let bytes = message.encode();
    assert!(bytes.len() <= MAX_MESSAGE_BYTES, "{}", bytes.len());
    assert_eq!(Message::decode(bytes), Ok(message));
}

#[test]
fn other_versions_and_types_are_rejected() {
    let good = Message::InitialCluster(InitialCluster {
        cluster: ClusterId(1),
        membership: Arc::default(),
        log: InitialLog::Empty,
    });
    let bytes = good.encode();
    for at in 0..2 {
        let mut other = bytes.to_vec();
        other[at] = 9;
        assert!(Message::decode(Bytes::from(other)).is_err());
    }
    let mut longer = bytes.to_vec();
    longer.push(0);
    assert!(Message::decode(Bytes::from(longer)).is_err());
    assert!(Message::decode(Bytes::from(vec![1; MAX_MESSAGE_BYTES + 1])).is_err());
}
