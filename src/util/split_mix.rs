//! A hash that is the same in every version and on every node.

/// Hashes `value` with one step of SplitMix64 (Steele, Lea, Flood 2014). The result must never
/// change between versions: it selects a client's source address, and lets nodes without a leader
/// choose the same group for a client.
pub fn mix(value: u64) -> u64 {
    let mut z = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares `mix` with the published first outputs of SplitMix64 for two seeds.
    #[test]
    fn mix_is_split_mix_64() {
        assert_eq!(mix(0), 0xe220_a839_7b1d_cdaf);
        assert_eq!(mix(1_234_567), 6_457_827_717_110_365_317);
    }
}
