//! The random numbers of a simulated world.

use crate::random::Random;

/// Random numbers from a seed. Nothing else in a world is random.
#[derive(Clone, Debug)]
pub struct Rng(Random);

impl Rng {
    /// Starts with a seed. Neighbouring seeds give unrelated numbers.
    pub fn new(seed: u64) -> Rng {
        let seed = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ 0x5851_f42d_4c95_7f2d;
        Rng(Random::new(seed))
    }

    /// 64 random bits.
    pub fn bits(&mut self) -> u64 {
        self.0.any()
    }

    /// 128 random bits.
    pub fn wide(&mut self) -> u128 {
        (u128::from(self.bits()) << 64) | u128::from(self.bits())
    }

    /// A number below `bound`, which must not be 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        ((u128::from(self.bits()) * u128::from(bound)) >> 64) as u64
    }

    /// A number from `low` to `high`, both included.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high - low + 1)
    }

    /// `true` in `parts` of a million cases. Uses no random number if `parts` is 0.
    pub fn chance_ppm(&mut self, parts: u32) -> bool {
        parts > 0 && self.below(1_000_000) < u64::from(parts)
    }

    /// `true` in `percent` of a hundred cases.
    pub fn percent(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    /// A random interval around `mean`: many short ones, few long ones, and at most eight times the
    /// mean.
    pub fn gap(&mut self, mean: u64) -> u64 {
        let halvings = self.bits().trailing_zeros().min(3);
        let unit = self.below(mean.max(1)) + 1;
        unit << halvings >> 1
    }

    /// A random element.
    pub fn pick<'a, T>(&mut self, from: &'a [T]) -> &'a T {
        &from[self.below(from.len() as u64) as usize]
    }
}
