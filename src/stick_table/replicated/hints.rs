//! A replica's local hints about a stick. They follow from the log, but are in no snapshot, so replicas
//! can differ in them. **No operation's outcome may depend on a hint.** A node only uses its hints to
//! decide what it proposes, and a missing hint keeps the client in its group.

use tcpffee_raft::ids::LogTime;

/// The hints about one stick. They share the one byte that a stick has to spare.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LocalHints(u8);

/// The bits for the tag of a snapshot restore.
const RESTORE_TAG: u8 = 0b011;
const TOLERATED: u8 = 0b100;
/// The position of the *credit*: the number of steps by which lookups have postponed the stick's expiry
/// since the client's last traffic.
const CREDIT_SHIFT: u32 = 3;
const MAX_CREDIT: u8 = u8::MAX >> CREDIT_SHIFT;

impl LocalHints {
    /// Returns the hints of a stick that the snapshot restore with this `tag` (1 or 2) has written.
    pub fn restored_by(tag: u8) -> LocalHints {
        LocalHints(tag & RESTORE_TAG)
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

    /// Records that a lookup has postponed the stick's expiry from `before` to `after`. The credit counts
    /// the boundaries of steps between the two, so that many small renewals lose nothing to rounding.
    pub fn add_credit(&mut self, before: LogTime, after: LogTime, lifetime_ms: u64) {
        let step_ms = step_ms(lifetime_ms);
        let steps = (after.0 / step_ms).saturating_sub(before.0 / step_ms);
        let credit = steps.saturating_add(self.credit().into());
        self.set_credit(credit.min(MAX_CREDIT.into()) as u8);
    }

    pub fn has_credit(self) -> bool {
        self.credit() > 0
    }

    pub fn clear_credit(&mut self) {
        self.set_credit(0);
    }

    /// Returns when a stick that `expires` would have expired without lookups, rounded up to a step.
    /// The credit covers only one lifetime. So if the true time lies before the latest lookup, the
    /// result can be any time from the true one up to that lookup. The stick is overdue either way.
    pub fn expiry_without_lookups(self, expires: LogTime, lifetime_ms: u64) -> LogTime {
        let step_ms = step_ms(lifetime_ms);
        let step = (expires.0 / step_ms).saturating_sub(self.credit().into());
        expires.min(LogTime(step.saturating_add(1).saturating_mul(step_ms)))
    }

    fn credit(self) -> u8 {
        self.0 >> CREDIT_SHIFT
    }

    fn set_credit(&mut self, credit: u8) {
        self.0 = (self.0 & (RESTORE_TAG | TOLERATED)) | (credit << CREDIT_SHIFT);
    }
}

/// Returns the unit of the credit. The highest credit covers a whole lifetime, and one step of rounding.
fn step_ms(lifetime_ms: u64) -> u64 {
    lifetime_ms.div_ceil(u64::from(MAX_CREDIT) - 1).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_expiry_without_lookups_is_never_early_and_at_most_one_step_late() {
        for lifetime in [7, 1_000, 300_001] {
            for pause in [1, lifetime / 7, lifetime / 2 + 1, lifetime - 1] {
                let (traffic, mut hints) = (12_345, LocalHints::default());
                let (due, mut expires) = (traffic + lifetime, LogTime(traffic + lifetime));
                for now in (traffic..traffic + 3 * lifetime).step_by(pause as usize) {
                    let renewed = LogTime(now + lifetime);
                    hints.add_credit(expires, renewed, lifetime);
                    expires = renewed;
                    let found = hints.expiry_without_lookups(expires, lifetime).0;
                    let expected = due..=now.max(due + step_ms(lifetime));
                    assert!(
                        expected.contains(&found),
                        "{lifetime} {pause} {now}: {found}"
                    );
                }
                hints.clear_credit();
                assert_eq!(hints.expiry_without_lookups(expires, lifetime), expires);
            }
        }
    }

    #[test]
    fn the_hints_do_not_disturb_each_other() {
        for tag in [1, 2] {
            let mut hints = LocalHints::restored_by(tag);
            hints.add_credit(LogTime(0), LogTime(u64::MAX), 0);
            assert!(!hints.is_tolerated());
            hints.set_tolerated(true);
            assert_eq!(hints.credit(), MAX_CREDIT);
            hints.clear_credit();
            assert!(hints.is_tolerated());
            hints.set_tolerated(false);
            assert_eq!(hints, LocalHints::restored_by(tag));
        }
    }
}
