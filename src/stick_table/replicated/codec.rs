//! The binary format of the stick table's commands and their results.
//!
//! Numbers are little-endian, or varints if they are usually small. Every length has a limit, which
//! is checked before any memory is allocated.

mod values;

use bytes::{BufMut, Bytes};
use tcpffee_raft::ids::{Index, NodeId};

use super::ops::GroupOrder;
use super::ops::{AssignedEntry, Batch, BatchResult, Claim, ClientKey, Op, Outcome};
use crate::groups::StickId;
use crate::stick_table::question::Question;
use crate::stick_table::{ImportedStick, Key, KeyRef, Visits};
use crate::util::bytes::{Malformed, Reader, put_bytes, put_option, put_varint};
pub(in crate::stick_table) use values::*;

type Result<T> = std::result::Result<T, Malformed>;

/// The maximum number of operations in one batch.
pub const MAX_OPS: usize = 4096;

/// The maximum number of groups in an encoded list, such as a node's configuration or the health
/// statuses.
pub(super) const MAX_GROUPS: usize = 4096;

/// Encodes a batch as a command for the Raft log. The batch must have at most `MAX_OPS` operations,
/// or [`Batch::decode`] rejects it.
pub(crate) fn encode(batch: &Batch) -> Bytes {
    let mut out = Vec::with_capacity(20 + batch.ops.len() * 32);
    out.put_u64_le(batch.from.0);
    out.put_u64_le(batch.boot);
    put_varint(&mut out, batch.ops.len() as u64);
    for op in &batch.ops {
        put_op(&mut out, op);
    }
    // Copy the bytes, so that the Raft log does not keep the vector's spare capacity in memory.
    Bytes::copy_from_slice(&out)
}

impl Batch {
    /// Decodes a batch from the output of [`encode`].
    ///
    /// # Errors
    /// Fails if the bytes are malformed, or if a count or length exceeds its limit.
    pub fn decode(bytes: &[u8]) -> Result<Batch> {
        let mut reader = Reader::new(bytes);
        let from = NodeId(reader.u64()?);
        let boot = reader.u64()?;
        let ops = get_list(&mut reader, MAX_OPS, get_op)?;
        reader.finish()?;
        Ok(Batch { from, boot, ops })
    }
}

impl BatchResult {
    /// Encodes the result as the state machine's answer to a command.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(16 + self.outcomes.len() * 16);
        put_varint(&mut out, self.index.0);
        put_varint(&mut out, self.outcomes.len() as u64);
        for outcome in &self.outcomes {
            put_outcome(&mut out, outcome);
        }
        out.into()
    }

    /// Decodes a result from the output of [`BatchResult::encode`].
    ///
    /// # Errors
    /// Fails if the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Result<BatchResult> {
        let mut reader = Reader::new(bytes);
        let index = get_index(&mut reader)?;
        let outcomes = get_list(&mut reader, MAX_OPS, get_outcome)?;
        reader.finish()?;
        Ok(BatchResult { index, outcomes })
    }
}

fn put_op(out: &mut Vec<u8>, op: &Op) {
    let entry = |out: &mut Vec<u8>, kind: u8, key: &Key, version: Index| {
        out.put_u8(kind);
        put_key(out, key.as_ref());
        put_varint(out, version.0);
    };
    match op {
        Op::Assign { client, group } => put_assign(out, 0, client, *group),
        Op::AssignUnanswered { client, group } => put_assign(out, 16, client, *group),
        Op::Move { key, version, to } => {
            entry(out, 2, key, *version);
            put_varint(out, to.0.into());
        }
        Op::FailOver { key, version, to } => {
            entry(out, 38, key, *version);
            put_varint(out, to.0.into());
        }
        Op::GiveUp { key, version } => entry(out, 3, key, *version),
        Op::Hold { key, version } => entry(out, 4, key, *version),
        Op::Renew {
            key,
            version,
            activity,
        } => {
            entry(out, 5, key, *version);
            put_varint(out, activity.0);
        }
        Op::Release {
            key,
            version,
            activity,
        } => {
            entry(out, 6, key, *version);
            put_varint(out, activity.0);
        }
        Op::Remove { key } => {
            out.put_u8(7);
            put_key(out, key.as_ref());
        }
        Op::SetConfig(config) if config.has_details() => {
            out.put_u8(34);
            put_member_config(out, config);
            put_details(out, config);
        }
        Op::SetConfig(config) => {
            out.put_u8(8);
            put_member_config(out, config);
        }
        Op::Unregister { node, boot } => {
            out.put_u8(9);
            out.put_u64_le(node.0);
            out.put_u64_le(*boot);
        }
        Op::Absent { node } => {
            out.put_u8(10);
            out.put_u64_le(node.0);
        }
        Op::HealthStatuses(health_statuses) => {
            out.put_u8(11);
            put_health_statuses(out, health_statuses);
        }
        Op::Passed(index) => {
            out.put_u8(12);
            put_varint(out, index.0);
        }
        Op::Returned { key, version } => entry(out, 13, key, *version),
        Op::Unreached { key, version } => entry(out, 14, key, *version),
        Op::Checked(index) => {
            out.put_u8(15);
            put_varint(out, index.0);
        }
        Op::RenewUnanswered {
            key,
            version,
            activity,
        } => {
            entry(out, 18, key, *version);
            put_varint(out, activity.0);
        }
        Op::Exchanged {
            key,
            version,
            activity,
        } => {
            entry(out, 33, key, *version);
            put_varint(out, activity.0);
        }
        Op::Claim(claim) => {
            out.put_u8(19);
            put_claim(out, claim);
        }
        Op::Expire {
            key,
            serial,
            expires,
        } => {
            out.put_u8(20);
            put_key(out, key.as_ref());
            put_varint(out, *serial);
            put_varint(out, expires.0);
        }
        Op::Order { order, number } => {
            out.put_u8(if order.is_hold { 37 } else { 21 });
            put_order(out, *order);
            put_varint(out, number.0.into());
        }
        Op::DerivedOrder { order, seen } => {
            out.put_u8(36);
            put_order(out, *order);
            out.put_u8(order.is_hold.into());
            put_varint(out, seen.0);
        }
        Op::Witness => out.put_u8(22),
        Op::Starting(is_starting) => out.put_slice(&[35, u8::from(*is_starting)]),
        Op::Claiming(has_claims) => out.put_slice(&[23, u8::from(*has_claims)]),
        Op::Labels(labels) => {
            out.put_u8(24);
            put_varint(out, labels.len() as u64);
            for &(id, label) in labels {
                put_label(out, id, label);
            }
        }
        Op::Address { name, ip, seen } => {
            out.put_u8(25);
            put_address(out, *name, *ip);
            put_varint(out, seen.0);
        }
        Op::Leave {
            key,
            version,
            at_once,
        } => {
            entry(out, 26, key, *version);
            out.put_u8((*at_once).into());
        }
        Op::Discovered(addresses) => {
            out.put_u8(27);
            put_discovered(out, addresses);
        }
        Op::ServiceKeys(keys) => {
            out.put_u8(28);
            put_service_keys(out, keys);
        }
        Op::Import { stick, is_repeated } => {
            put_placement(out, 39, &stick.key, stick.group, *is_repeated);
            put_varint(out, stick.left_ms);
        }
        Op::Place { key, group, close } => put_placement(out, 29, key, *group, *close),
        Op::Ask { id, question } => {
            match question {
                Question::InGroup(group) => {
                    out.put_u8(30);
                    put_varint(out, group.0.into());
                }
                Question::Elsewhere { key, group, close } => {
                    put_placement(out, 31, key, *group, *close)
                }
            }
            out.put_u64_le(*id);
        }
        Op::Answer { id, connections } => {
            out.put_u8(32);
            out.put_u64_le(*id);
            put_varint(out, *connections);
        }
    }
}

fn put_placement(out: &mut Vec<u8>, kind: u8, key: &Key, group: StickId, close: bool) {
    out.put_u8(kind);
    put_key(out, key.as_ref());
    put_varint(out, group.0.into());
    out.put_u8(close.into());
}

fn put_claim(out: &mut Vec<u8>, claim: &Claim) {
    put_key(out, claim.key.as_ref());
    put_varint(out, claim.group.0.into());
    out.put_u8(claim.visits as u8);
    put_option(out, claim.idle_ms, put_varint);
    put_varint(out, claim.first_unseen);
    put_option(out, claim.majority_since.map(|time| time.0), put_varint);
}

fn get_claim(reader: &mut Reader<'_>) -> Result<Claim> {
    let visits = |byte: u8| Visits::ALL.get(usize::from(byte)).copied();
    Ok(Claim {
        key: get_key(reader)?,
        group: get_group_id(reader)?,
        visits: visits(reader.u8()?).ok_or(Malformed::OutOfRange)?,
        idle_ms: reader.option(Reader::varint)?,
        first_unseen: reader.varint()?,
        majority_since: reader.option(get_time)?,
    })
}

/// Encodes an assign operation. The first byte is `kind` for a [`ClientKey::Key`], and `kind + 1`
/// for a [`ClientKey::LatestOf`].
fn put_assign(out: &mut Vec<u8>, kind: u8, client: &ClientKey, group: Option<StickId>) {
    let (kind, key) = match *client {
        ClientKey::Key(ref key) => (kind, key.as_ref()),
        ClientKey::LatestOf(ip) => (kind + 1, KeyRef { ip, slice: None }),
    };
    out.put_u8(kind);
    put_key(out, key);
    put_option(out, group, |out, group| put_varint(out, group.0.into()));
}

fn get_op(reader: &mut Reader<'_>) -> Result<Op> {
    Ok(match reader.u8()? {
        0 => Op::Assign {
            client: ClientKey::Key(get_key(reader)?),
            group: reader.option(get_group_id)?,
        },
        1 => Op::Assign {
            client: ClientKey::LatestOf(get_ip(reader)?),
            group: reader.option(get_group_id)?,
        },
        2 => Op::Move {
            key: get_key(reader)?,
            version: get_index(reader)?,
            to: get_group_id(reader)?,
        },
        3 => Op::GiveUp {
            key: get_key(reader)?,
            version: get_index(reader)?,
        },
        4 => Op::Hold {
            key: get_key(reader)?,
            version: get_index(reader)?,
        },
        5 => Op::Renew {
            key: get_key(reader)?,
            version: get_index(reader)?,
            activity: get_time(reader)?,
        },
        6 => Op::Release {
            key: get_key(reader)?,
            version: get_index(reader)?,
            activity: get_time(reader)?,
        },
        7 => Op::Remove {
            key: get_key(reader)?,
        },
        8 => Op::SetConfig(get_member_config(reader)?),
        9 => Op::Unregister {
            node: NodeId(reader.u64()?),
            boot: reader.u64()?,
        },
        10 => Op::Absent {
            node: NodeId(reader.u64()?),
        },
        11 => Op::HealthStatuses(get_health_statuses(reader)?),
        12 => Op::Passed(get_index(reader)?),
        13 => Op::Returned {
            key: get_key(reader)?,
            version: get_index(reader)?,
        },
        14 => Op::Unreached {
            key: get_key(reader)?,
            version: get_index(reader)?,
        },
        15 => Op::Checked(get_index(reader)?),
        16 => Op::AssignUnanswered {
            client: ClientKey::Key(get_key(reader)?),
            group: reader.option(get_group_id)?,
        },
        17 => Op::AssignUnanswered {
            client: ClientKey::LatestOf(get_ip(reader)?),
            group: reader.option(get_group_id)?,
        },
        18 => Op::RenewUnanswered {
            key: get_key(reader)?,
            version: get_index(reader)?,
            activity: get_time(reader)?,
        },
        19 => Op::Claim(Box::new(get_claim(reader)?)),
        20 => Op::Expire {
            key: get_key(reader)?,
            serial: reader.varint()?,
            expires: get_time(reader)?,
        },
        kind @ (21 | 37) => Op::Order {
            order: GroupOrder {
                is_hold: kind == 37,
                ..get_order(reader)?
            },
            number: get_group_id(reader)?,
        },
        22 => Op::Witness,
        23 => Op::Claiming(reader.flag()?),
        24 => Op::Labels(get_list(reader, MAX_GROUPS, get_label)?),
        25 => {
            let ((name, ip), seen) = (get_address(reader)?, get_index(reader)?);
            Op::Address { name, ip, seen }
        }
        26 => Op::Leave {
            key: get_key(reader)?,
            version: get_index(reader)?,
            at_once: reader.flag()?,
        },
        27 => Op::Discovered(get_discovered(reader)?),
        28 => Op::ServiceKeys(get_service_keys(reader)?),
        29 => Op::Place {
            key: get_key(reader)?,
            group: get_group_id(reader)?,
            close: reader.flag()?,
        },
        30 => Op::Ask {
            question: Question::InGroup(get_group_id(reader)?),
            id: reader.u64()?,
        },
        31 => Op::Ask {
            question: Question::Elsewhere {
                key: get_key(reader)?,
                group: get_group_id(reader)?,
                close: reader.flag()?,
            },
            id: reader.u64()?,
        },
        32 => Op::Answer {
            id: reader.u64()?,
            connections: reader.varint()?,
        },
        33 => Op::Exchanged {
            key: get_key(reader)?,
            version: get_index(reader)?,
            activity: get_time(reader)?,
        },
        34 => {
            let mut config = get_member_config(reader)?;
            get_details(reader, &mut config)?;
            // Reject a configuration that uses none of the fields added in command version 4,
            // because such a configuration is always encoded as kind 8.
            if !config.has_details() {
                return Err(Malformed::OutOfRange);
            }
            Op::SetConfig(config)
        }
        35 => Op::Starting(reader.flag()?),
        36 => {
            let (order, is_hold) = (get_order(reader)?, reader.flag()?);
            Op::DerivedOrder {
                order: GroupOrder { is_hold, ..order },
                seen: get_index(reader)?,
            }
        }
        39 => {
            let (key, group, is_repeated) =
                (get_key(reader)?, get_group_id(reader)?, reader.flag()?);
            let left_ms = reader.varint()?;
            Op::Import {
                stick: ImportedStick {
                    key,
                    group,
                    left_ms,
                },
                is_repeated,
            }
        }
        38 => Op::FailOver {
            key: get_key(reader)?,
            version: get_index(reader)?,
            to: get_group_id(reader)?,
        },
        other => return Err(Malformed::UnknownKind(other)),
    })
}

/// The bit in the flags byte of an encoded [`AssignedEntry`] that is set if the entry has a
/// `slice`.
const HAS_SLICE: u8 = 1;
const CREATED: u8 = 2;
const PROVISIONAL: u8 = 4;

fn put_outcome(out: &mut Vec<u8>, outcome: &Outcome) {
    let entry = match outcome {
        Outcome::Done => return out.put_u8(0),
        Outcome::Stale => return out.put_u8(1),
        Outcome::NotUp => return out.put_u8(2),
        Outcome::Full => return out.put_u8(3),
        Outcome::Fenced => return out.put_u8(4),
        Outcome::Entry(entry) => entry,
    };
    out.put_u8(5);
    let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
    out.put_u8(
        flag(entry.slice.is_some(), HAS_SLICE)
            | flag(entry.created, CREATED)
            | flag(entry.provisional, PROVISIONAL),
    );
    put_varint(out, entry.group.0.into());
    put_varint(out, entry.version.0);
    put_varint(out, entry.expires.0);
    if let Some(slice) = &entry.slice {
        put_bytes(out, slice);
    }
}

fn get_outcome(reader: &mut Reader<'_>) -> Result<Outcome> {
    Ok(match reader.u8()? {
        0 => Outcome::Done,
        1 => Outcome::Stale,
        2 => Outcome::NotUp,
        3 => Outcome::Full,
        4 => Outcome::Fenced,
        5 => Outcome::Entry(get_assigned_entry(reader)?),
        other => return Err(Malformed::UnknownKind(other)),
    })
}

fn get_assigned_entry(reader: &mut Reader<'_>) -> Result<AssignedEntry> {
    let flags = reader.u8()?;
    if flags & !(HAS_SLICE | CREATED | PROVISIONAL) != 0 {
        return Err(Malformed::UnknownKind(flags));
    }
    let group = get_group_id(reader)?;
    let version = get_index(reader)?;
    let expires = get_time(reader)?;
    let slice = match flags & HAS_SLICE != 0 {
        true => Some(get_slice(reader)?),
        false => None,
    };
    Ok(AssignedEntry {
        slice,
        group,
        version,
        expires,
        created: flags & CREATED != 0,
        provisional: flags & PROVISIONAL != 0,
    })
}

#[cfg(test)]
mod tests;
