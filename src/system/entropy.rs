//! Sources of random numbers: the operating system, or a seed for reproducible tests.

use std::sync::atomic::{AtomicU64, Ordering};

use rand::TryRng;
use rand::rngs::SysRng;

use crate::protocol::event::RandomNumbers;
use crate::protocol::wire::LeaseId;

pub(crate) trait Entropy: Send + Sync + 'static {
    /// Returns a new, unique `LeaseId`, and a uniformly distributed jitter.
    fn draw(&self) -> RandomNumbers;
}

/// Asks the operating system at each attempt, so that a forked process never repeats a `LeaseId`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SystemEntropy;

impl Entropy for SystemEntropy {
    fn draw(&self) -> RandomNumbers {
        RandomNumbers { lease_id: unique(), jitter: rand::random() }
    }
}

/// Returns a version 4 UUID that no other process has, even after a fork.
///
/// Not `Uuid::new_v4`: any crate of the program can enable the feature `fast-rng`, whose state a fork copies.
pub(crate) fn unique() -> LeaseId {
    let mut bytes = [0; 16];
    SysRng.try_fill_bytes(&mut bytes).expect("the operating system has random numbers");
    LeaseId(uuid::Builder::from_random_bytes(bytes).into_uuid().as_u128())
}

/// A SplitMix64 generator, for in-memory nodes and simulated faults. A seed gives the same numbers on every
/// machine and in every version. The numbers are predictable, so they must not be used as a `LeaseId` on real
/// servers.
#[derive(Debug)]
pub(crate) struct SeededEntropy {
    state: AtomicU64,
}

impl SeededEntropy {
    /// Creates one of several independent streams of a seed.
    pub(crate) fn new(seed: u64, stream: u64) -> Self {
        SeededEntropy { state: AtomicU64::new(scrambled(seed ^ scrambled(stream.wrapping_add(STEP)))) }
    }

    /// Returns a uniformly distributed number.
    pub(crate) fn number(&self) -> u64 {
        scrambled(self.state.fetch_add(STEP, Ordering::Relaxed).wrapping_add(STEP))
    }

    /// Returns a uniformly distributed number below `bound`, or 0 if `bound` is 0.
    pub(crate) fn below(&self, bound: u64) -> u64 {
        let scaled = (u128::from(self.number()) * u128::from(bound)) >> 64;
        u64::try_from(scaled).expect("less than the bound")
    }
}

impl Entropy for SeededEntropy {
    fn draw(&self) -> RandomNumbers {
        let lease_id = LeaseId((u128::from(self.number()) << 64) | u128::from(self.number()));
        RandomNumbers { lease_id, jitter: self.number() }
    }
}

/// The increment of SplitMix64: 2^64 divided by the golden ratio, made odd.
const STEP: u64 = 0x9e37_79b9_7f4a_7c15;

/// The output function of SplitMix64.
fn scrambled(state: u64) -> u64 {
    let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_id_is_written_as_a_version_4_uuid() {
        for _ in 0..100 {
            let id = uuid::Uuid::parse_str(&SystemEntropy.draw().lease_id.to_string()).expect("a UUID");
            assert_eq!(id.get_version(), Some(uuid::Version::Random));
            assert_eq!(id.get_variant(), uuid::Variant::RFC4122);
        }
    }

    #[test]
    fn same_seed_gives_the_same_numbers() {
        // The first numbers for the state 0, as published with SplitMix64.
        let from_zero = SeededEntropy { state: AtomicU64::new(0) };
        let first = [from_zero.number(), from_zero.number(), from_zero.number()];
        assert_eq!(first, [0xe220_a839_7b1d_cdaf, 0x6e78_9e6a_a1b9_65f4, 0x06c4_5d18_8009_454f]);

        let draws = |seed, stream| {
            let entropy = SeededEntropy::new(seed, stream);
            [entropy.draw(), entropy.draw()]
        };
        assert_eq!(draws(1, 2), draws(1, 2));
        let [first, second] = draws(1, 2);
        for other in [second, draws(1, 3)[0], draws(2, 2)[0], draws(2, 1)[0]] {
            assert_ne!(first.lease_id, other.lease_id);
            assert_ne!(first.jitter, other.jitter);
        }
    }

    #[test]
    fn number_below_a_limit_stays_below_it() {
        let entropy = SeededEntropy::new(0, 0);
        let mut seen = [0; 3];
        (0..300).for_each(|_| seen[entropy.below(3) as usize] += 1);
        assert!(seen.iter().all(|count| *count > 50), "{seen:?}");
        assert_eq!((entropy.below(1), entropy.below(0)), (0, 0));
    }
}
