//! A small random number generator: the only randomness below `node/`, so that a seed replays a
//! run.
//!
//! It is not fit for secrets. `node/` draws identifiers and secrets from the kernel.

/// SplitMix64 (Steele, Lea, Flood, 2014). It has the full period of 2^64, and any seed is as good
/// as another.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Rng {
    state: u64,
}

impl Rng {
    /// Creates a generator. Two generators with the same seed yield the same numbers.
    pub const fn new(seed: u64) -> Self {
        Self { state: seed }
    }

    /// Returns the next 64 random bits.
    pub fn next_u64(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mix(self.state)
    }

    /// Returns a number in `0..bound`. Panics when `bound` is zero.
    ///
    /// The bias of the multiply-shift reduction is below 2^-32 for every bound that is used here.
    pub fn below(&mut self, bound: u64) -> u64 {
        assert!(bound > 0, "the bound of a random number must not be zero");
        ((u128::from(self.next_u64()) * u128::from(bound)) >> 64) as u64
    }

    /// Returns a number in `low..=high`. Panics when `low > high`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        assert!(low <= high, "range {low}..={high} is empty");
        match (high - low).checked_add(1) {
            Some(width) => low + self.below(width),
            None => self.next_u64(),
        }
    }

    /// Returns true with probability `numerator / denominator`.
    pub fn chance(&mut self, numerator: u64, denominator: u64) -> bool {
        self.below(denominator) < numerator
    }

    /// Returns a second generator. Its numbers are independent of those that this one yields from
    /// now on.
    #[must_use]
    pub fn fork(&mut self) -> Rng {
        Rng::new(self.next_u64())
    }
}

/// The output function of SplitMix64: a bijection of 64-bit numbers that maps neighbours far apart.
pub const fn mix(value: u64) -> u64 {
    let z = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// Returns the value of which `mixed` is the [`mix`].
pub const fn unmix(mixed: u64) -> u64 {
    let z = (mixed ^ (mixed >> 31) ^ (mixed >> 62)).wrapping_mul(0x3196_42b2_d24d_8ec3);
    let z = (z ^ (z >> 27) ^ (z >> 54)).wrapping_mul(0x96de_1b17_3f11_9089);
    z ^ (z >> 30) ^ (z >> 60)
}

#[cfg(test)]
mod tests {
    use super::Rng;

    #[test]
    fn same_seed_same_stream_and_bounds_hold() {
        let (mut a, mut b) = (Rng::new(7), Rng::new(7));
        for bound in 1..1_000 {
            let drawn = a.below(bound);
            assert!(drawn < bound, "{drawn} is outside 0..{bound}");
            assert_eq!(drawn, b.below(bound), "the same seed gave different numbers");
        }
    }

    #[test]
    fn between_reaches_both_ends_and_the_whole_range() {
        let mut rng = Rng::new(1);
        let drawn: Vec<u64> = (0..200).map(|_| rng.between(3, 5)).collect();
        assert!(drawn.contains(&3) && drawn.contains(&5), "an end of the range is never drawn");
        assert!(drawn.iter().all(|n| (3..=5).contains(n)), "a number outside the range was drawn");
        rng.between(0, u64::MAX);
    }
}
