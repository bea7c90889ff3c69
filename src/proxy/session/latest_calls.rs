//! Remembers the SIP call that each client address has most recently started or received. Media
//! datagrams from that address go to the server of that call.
//!
//! Using the newest stick of the client's address would not be enough. A call that the server
//! starts creates no stick, and a ringing phone may send unrelated requests that create newer
//! sticks.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use super::MessageKey;
use crate::stick_table::ClientIp;
use crate::util::clock::Millis;
use crate::util::locks::Lock;

/// How long a client's latest SIP call is remembered. The call's media streams are expected to
/// start within this time after its INVITE or the answer to it.
const REMEMBERED: Duration = Duration::from_secs(60);
/// The maximum number of entries in each of the two maps of calls. When the newer map is full, it
/// replaces the older map.
const HALF: usize = 8_192;

type Halves = [HashMap<ClientIp, (MessageKey, Millis)>; 2];

#[derive(Debug, Default)]
pub struct LatestCalls(Mutex<Halves>);

impl LatestCalls {
    pub(super) fn note(&self, client: ClientIp, key: MessageKey, now: Millis) {
        let [newer, older] = &mut *self.0.locked();
        if newer.len() == HALF {
            *older = std::mem::take(newer);
        }
        newer.insert(client, (key, now));
    }

    pub(super) fn key_of(&self, client: ClientIp, now: Millis) -> Option<MessageKey> {
        let halves = self.0.locked();
        let (key, at) = halves.iter().find_map(|it| it.get(&client))?;
        (now.since(*at) < REMEMBERED).then(|| key.clone())
    }
}
