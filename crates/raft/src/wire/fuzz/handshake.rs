//! A fuzz check that connects two nodes, and corrupts one byte of their handshake.

use super::Source;
use super::endpoint::{Endpoint, OTHER_SECRET, SECRET, exchange_with, local_node, secrets};
use crate::ids::ClusterId;
use crate::wire::Purpose;
use crate::wire::hello::LocalNode;
use crate::wire::secrets::Secrets;

/// An upper bound on the bytes that one side sends in a handshake: the preamble, the Noise message,
/// and two handshake frames of maximum size.
const MAX_HANDSHAKE_BYTES: usize = 8 * 1024;

/// Generates two nodes from `bytes`, and runs their handshake. If no byte is corrupted, the nodes
/// must accept each other if and only if their configurations match. If a byte is corrupted and a
/// secret is in use, the handshake must fail.
pub(super) fn run(bytes: &[u8]) {
    let mut source = Source::new(bytes);
    let (a, b) = (node(1, &mut source), node(2, &mut source));
    let purpose = Purpose::ALL[bytes.len() % 2];
    let piece = usize::from(source.byte()) + 1;
    let changes_a = source.byte().is_multiple_of(2);
    let (at, flip) = (usize::from(source.short()), source.byte());
    let has_secret = !a.secrets.is_none() || !b.secrets.is_none();
    let fit = a.secrets == b.secrets
        && a.group == b.group
        && a.shared_settings == b.shared_settings
        && (a.cluster == b.cluster || a.cluster.is_none() || b.cluster.is_none());
    let mut connecting = Endpoint::connecting(a, 2, purpose);
    let mut accepting = Endpoint::accepting(b, purpose);
    let mut changed = false;
    let change = |from_a, start: usize, bytes: &mut [u8]| {
        let end = start + bytes.len();
        assert!(end <= MAX_HANDSHAKE_BYTES, "the handshake never ends");
        if from_a == changes_a && (start..end).contains(&at) {
            bytes[at - start] ^= flip;
            changed |= flip != 0;
        }
    };
    exchange_with(&mut connecting, &mut accepting, piece, change);
    let both_open = connecting.open && accepting.open;
    if changed {
        assert!(!(has_secret && both_open), "missed a change");
    } else {
        assert_eq!(both_open, fit, "accepted if they fit together");
    }
}

/// Generates node `id`, whose secret, Raft group, cluster or shared settings may differ from the
/// defaults.
fn node(id: u64, source: &mut Source<'_>) -> LocalNode {
    let [difference, secret] = source.array();
    let mut local = local_node(id);
    local.secrets = match secret % 4 {
        0 => Secrets::none(),
        1 | 2 => secrets(&[SECRET]),
        _ => secrets(&[OTHER_SECRET]),
    };
    match difference % 8 {
        0 => local.group = "health".into(),
        1 => local.cluster = Some(ClusterId(1)),
        2 => local.cluster = None,
        3 => local.shared_settings.hash = source.array(),
        _ => {}
    }
    local
}
