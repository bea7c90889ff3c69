//! A cluster's stick table without a proxy, and the commands that fill it, for benchmarks of Raft.

use std::net::Ipv4Addr;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use tcpffee_raft::driver::MakeMachine;
use tcpffee_raft::ids::NodeId;

use crate::config::StickTableFull;
use crate::groups::{GroupRegistry, Status, StickId};
use crate::stick_table::replicated::Replica;
use crate::stick_table::replicated::codec::encode;
use crate::stick_table::replicated::machine::machine;
use crate::stick_table::replicated::ops::{
    self, Batch, BatchResult, ClientKey, MemberConfig, MemberGroup, Op, Outcome,
};
use crate::stick_table::{ClientIp, Key};

const GROUPS: u32 = 2;
/// The limit on sticks. No measurement creates so many.
const MAX_ENTRIES: u64 = 10_000_000;
/// The lifetime of sticks. No measurement takes so long.
const EXPIRATION_MS: u64 = 3_600_000;
/// The address of client 0.
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 0);

/// One node's copy of the stick table. Clients are known by numbers.
pub struct BareReplica {
    replica: Arc<Replica>,
    node: NodeId,
    boot: u64,
}

impl BareReplica {
    /// The version of the commands.
    pub const VERSION: u16 = ops::VERSION;

    /// Creates an empty table. `boot` is a random number that identifies this process.
    pub fn new(node: NodeId, boot: u64) -> BareReplica {
        let replica = Replica::new(Arc::new(GroupRegistry::new(1)));
        BareReplica {
            replica,
            node,
            boot,
        }
    }

    /// Returns the factory of the state machine that applies Raft's log to this table.
    pub fn make_machine(&self) -> MakeMachine {
        let (replica, node) = (Arc::clone(&self.replica), self.node);
        Box::new(move || machine(Arc::clone(&replica), node, Box::new(())))
    }

    /// Returns the number of sticks.
    pub fn entries(&self) -> u64 {
        self.replica.entries()
    }

    /// Returns whether new clients can get groups, because most nodes have stated their groups.
    pub fn is_agreed(&self) -> bool {
        let agreed = self.replica.agreed();
        agreed.max_entries == MAX_ENTRIES && (0..GROUPS).all(|id| agreed.takes_new(StickId(id)))
    }

    /// Returns the command that states this node's configuration.
    pub fn statement(&self) -> Bytes {
        let group = |id| MemberGroup {
            id: StickId(id),
            status: Status::Up,
            weight: 1,
            backup: false,
            backup_rank: Default::default(),
            identity: None,
        };
        self.command(vec![Op::SetConfig(MemberConfig {
            expiration_ms: EXPIRATION_MS,
            service_expirations: Default::default(),
            max_entries: MAX_ENTRIES,
            full: StickTableFull::Refuse,
            groups: (0..GROUPS).map(group).collect(),
        })])
    }

    /// Returns the command that gives each of these new clients a group.
    pub fn assignments(&self, clients: Range<u64>) -> Bytes {
        let assign = |number: u64| {
            let address = Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits().wrapping_add(number as u32));
            let ip = ClientIp::new(address.into(), 128);
            Op::Assign {
                client: ClientKey::Key(Key { ip, slice: None }),
                group: Some(StickId(number as u32 % GROUPS)),
            }
        };
        self.command(clients.map(assign).collect())
    }

    /// Reads the answer to [`BareReplica::assignments`]. Returns a reason for each client that got no group.
    ///
    /// # Errors
    /// Fails if the answer is malformed.
    pub fn refusals(answer: &Bytes) -> Result<Vec<String>, String> {
        let result = BatchResult::decode(answer).map_err(|error| error.to_string())?;
        let refused = result
            .outcomes
            .iter()
            .filter(|it| !matches!(it, Outcome::Entry(_)));
        Ok(refused.map(|it| format!("{it:?}")).collect())
    }

    fn command(&self, ops: Vec<Op>) -> Bytes {
        let (from, boot) = (self.node, self.boot);
        encode(&Batch { from, boot, ops })
    }
}
