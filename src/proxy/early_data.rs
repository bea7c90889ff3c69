//! Learns whether the clients of a port send data before the server does. If they do, reading right
//! after accept saves a wake-up, and a segment towards the target. If the server sends first, that
//! read would waste a system call.

#[derive(Clone, Copy, Debug)]
pub(super) struct EarlyData {
    score: i8,
    skipped: u8,
}

impl EarlyData {
    const TRIES_ONE_IN: u8 = 32;
    const LIMIT: i8 = 16;

    /// Creates a predictor that starts by assuming that clients send first.
    pub(super) fn new() -> EarlyData {
        EarlyData {
            score: Self::LIMIT,
            skipped: 0,
        }
    }

    /// Returns whether to read from a newly accepted client at once. If clients seldom send first,
    /// only every `TRIES_ONE_IN`th call returns true.
    pub(super) fn is_expected(&mut self) -> bool {
        if self.score >= 0 {
            return true;
        }
        self.skipped = (self.skipped + 1) % Self::TRIES_ONE_IN;
        self.skipped == 0
    }

    pub(super) fn learn(&mut self, has_sent: bool) {
        let step = if has_sent { 4 } else { -1 };
        self.score = (self.score + step).clamp(-Self::LIMIT, Self::LIMIT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_whose_server_sends_first_is_soon_read_only_now_and_then() {
        let mut early = EarlyData::new();
        let mut reads = 0;
        for _ in 0..1_000 {
            if early.is_expected() {
                reads += 1;
                early.learn(false);
            }
        }
        assert!((18..100).contains(&reads), "{reads} reads");
        for _ in 0..EarlyData::TRIES_ONE_IN as usize * 8 {
            if early.is_expected() {
                early.learn(true);
            }
        }
        assert!(early.is_expected() && early.is_expected());
    }
}
