//! A replica's local notes about a stick. They follow from the log, but are in no snapshot, so replicas
//! can differ in them. **No operation's outcome may depend on a note.** A node only uses its notes to
//! decide what it proposes, and a missing note keeps the client in its group.

/// The notes about one stick. They share the one byte that a stick has to spare.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LocalNotes(u8);

/// The bits for the tag of a snapshot restore.
const RESTORE_TAG: u8 = 0b011;
const TOLERATED: u8 = 0b100;

impl LocalNotes {
    /// Returns the notes of a stick that the snapshot restore with this `tag` (1 or 2) has written.
    pub fn restored_by(tag: u8) -> LocalNotes {
        LocalNotes(tag & RESTORE_TAG)
    }

    /// Returns the tag of the snapshot restore that wrote the stick, or 0 if the log created it. A
    /// restore uses the tag to find the sticks that its snapshot lacks.
    pub fn restore_tag(self) -> u8 {
        self.0 & RESTORE_TAG
    }

    /// Returns whether the stick was kept only because its servers seemed to confirm by closing, and has
    /// carried no exchange since.
    pub fn is_tolerated(self) -> bool {
        self.0 & TOLERATED != 0
    }

    pub fn set_tolerated(&mut self, is_tolerated: bool) {
        self.0 = (self.0 & !TOLERATED) | if is_tolerated { TOLERATED } else { 0 };
    }
}
