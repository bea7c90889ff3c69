mod frames;
mod handshake;
mod invalid_messages;
mod noise;
mod random_bytes;
mod round_trips;

use std::fmt::Debug;

use proptest::collection::vec;
use proptest::prelude::*;

use super::fuzz::Source;

/// Returns a proptest strategy that builds values by calling `make` on a [`Source`] of random
/// bytes.
fn generated<T: Debug>(make: fn(&mut Source<'_>) -> T) -> impl Strategy<Value = T> {
    vec(any::<u8>(), 0..1000).prop_map(move |bytes| make(&mut Source::new(&bytes)))
}
