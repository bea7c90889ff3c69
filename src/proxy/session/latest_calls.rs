//! The SIP call that each address has last begun or got. Its media follow that call.
//!
//! The stick table's latest entry is not enough. A call from the server makes no entry, and a phone that rings
//! may send other requests.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::MessageKey;
use crate::stick_table::ClientIp;
use crate::util::clock::Millis;

/// Media begin within this time after a call's INVITE or its answer.
const REMEMBERED: Duration = Duration::from_secs(60);
/// The older half is forgotten when the newer one has so many.
const HALF: usize = 8_192;

type Halves = [HashMap<ClientIp, (MessageKey, Millis)>; 2];

#[derive(Debug, Default)]
pub struct LatestCalls(Mutex<Halves>);

impl LatestCalls {
    pub(super) fn note(&self, client: ClientIp, key: MessageKey, now: Millis) {
        let [newer, older] = &mut *self.halves();
        if newer.len() == HALF {
            *older = std::mem::take(newer);
        }
        newer.insert(client, (key, now));
    }

    pub(super) fn key_of(&self, client: ClientIp, now: Millis) -> Option<MessageKey> {
        let halves = self.halves();
        let (key, at) = halves.iter().find_map(|it| it.get(&client))?;
        (now.since(*at) < REMEMBERED).then(|| key.clone())
    }

    fn halves(&self) -> MutexGuard<'_, Halves> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
