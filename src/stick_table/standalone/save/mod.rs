//! Keeps the table of a standalone node across restarts: full saves, and a journal in between.
//!
//! | file | contents |
//! | --- | --- |
//! | `<path>` | the last full save: every active entry with the time it had left |
//! | `<path>.new` | a full save being written; renamed when it is complete and on disk |
//! | `<path>.journal.<n>` | keys that became active, were answered or returned since, with their groups; removed keys |
//! | `<path>.lock` | locked by the process that uses the path |
//! | `….set-aside-<unix seconds>` | a file that could not be used, kept for inspection |
//!
//! A full save names the number of the first journal that applies on top of it. That journal is
//! opened before the save starts, so an entry that becomes active during the save is in one of the
//! two. Older journals are deleted only after the rename. So the files give the right table after a
//! crash at any moment.
//!
//! Once per `stick_table_save_interval` the changes are made safe from a power loss. A small table is
//! saved for that. Of a large one only the journal is synced, until it has about as many records as the
//! table has entries. So the bytes written follow the changes.
//!
//! A journal record has the entry as it is when it is *written*, not when it was queued. So the
//! last record of a key is never older than the save.
//!
//! After a clean stop there is one save, marked clean, and no journal that applies to it. After a
//! crash every entry gets a full expiration, because nobody knows how long its connections stayed
//! open. So renewals need no journal record. A client's first answer and
//! first return do, because they decide which entries are evicted first.

mod codec; // the format of both files
mod file; // reads one file
pub(crate) mod load; // reads all files at start
mod paths; // file names
mod saver; // the handle
mod thread; // what is done when
mod write; // writes both files

#[cfg(test)]
mod tests;

use std::fmt;

use crate::config::{KeyType, ProcessSettings};

pub use load::LoadError;
pub(crate) use load::{inspect, load_sticks};
pub use saver::{SaveCounts, SaveStatus, StartError, StopError, TableSaver};

#[cfg(not(test))]
pub use crate::released::stick_table::{Restored, load};

/// How keys are formed. Saved entries are useless if this has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyShape {
    /// The key type with its bounds.
    pub key_type: KeyType,
    /// `key_ipv6_prefix`, 1 to 128.
    pub ipv6_prefix: u8,
}

impl KeyShape {
    pub(crate) fn of(config: &ProcessSettings, key_type: KeyType) -> KeyShape {
        KeyShape {
            key_type: config.key_type(key_type),
            ipv6_prefix: config.key_ipv6_prefix,
        }
    }
}

impl fmt::Display for KeyShape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.key_type.name())?;
        if let Some(slice) = self.key_type.slice() {
            write!(f, " {}..{}", slice.start, slice.end)?;
        }
        write!(f, ", key_ipv6_prefix {}", self.ipv6_prefix)
    }
}
