//! Builds the state machine while another process still runs the node, so that the start is short.

use std::path::Path;

use super::applier::Applier;
use super::config::StartError;
use super::instance::restored_applier;
use crate::durable::Recovered;
use crate::ids::{NodeId, StoreId};
use crate::machine::StateMachine;
use crate::store;

/// A state machine with what a store had committed when it was read.
pub struct Preloaded {
    store: StoreId,
    applier: Applier,
}

impl Preloaded {
    /// Reads the store in a folder into an empty machine. Changes no file and takes no lock.
    ///
    /// # Errors
    /// The store cannot be read, perhaps because it has changed meanwhile.
    pub fn read(
        group: &str,
        folder: &Path,
        node: NodeId,
        machine: Box<dyn StateMachine>,
    ) -> Result<Preloaded, StartError> {
        let (store, identity, recovered) =
            store::open_dry(folder, node).map_err(|source| StartError::Store {
                group: group.to_owned(),
                source,
            })?;
        let mut applier = restored_applier(group, &store, &recovered, machine)?;
        applier.catch_up(&recovered);
        Ok(Preloaded {
            store: identity.store,
            applier,
        })
    }

    /// The applier with all that is committed now. `None` if the log does not continue its state.
    pub(super) fn continued(mut self, store: StoreId, recovered: &Recovered) -> Option<Applier> {
        (self.store == store && self.applier.catch_up(recovered)).then_some(self.applier)
    }
}
