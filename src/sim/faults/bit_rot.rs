//! Damages the values on a simulated disk while its node is down.

use std::collections::BTreeMap;

use fastrand::Rng;

/// Damage to stored values.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BitRot {
    /// The lowest number of a damaged value.
    pub(crate) lowest: u64,
    /// Whether the damage looks like an interrupted commit: the last value is damaged, or all
    /// values from some point on are missing.
    pub(crate) is_like_a_torn_tail: bool,
}

/// Damages these values at random, and returns a description. Values numbered below `acknowledged`
/// were certainly acknowledged. `foreign` holds another node's values, and `may_be_torn` says
/// whether the foreign values may already be damaged.
pub(crate) fn damage(
    rng: &mut Rng,
    values: &mut BTreeMap<u64, Vec<u8>>,
    (foreign, may_be_torn): (&BTreeMap<u64, Vec<u8>>, bool),
    acknowledged: u64,
) -> Option<(&'static str, BitRot)> {
    let numbers: Vec<u64> = values.keys().copied().collect();
    let victim = *rng.choice(&numbers)?;
    let other = *rng.choice(&numbers)?;
    let is_last = numbers.last() == Some(&victim);
    let (what, lowest, is_like_a_torn_tail) = match rng.u8(0..7) {
        0 => {
            let value = values.get_mut(&victim)?;
            let bit = rng.usize(0..value.len().max(1) * 8);
            *value.get_mut(bit / 8)? ^= 1 << (bit % 8);
            ("a bit flipped in the log", victim, is_last)
        }
        1 => {
            let moved = values.get(&other)?.clone();
            values.insert(victim, moved);
            ("a log entry was overwritten with a different entry from the same log", victim, false)
        }
        2 => {
            let moved = foreign.get(&victim)?.clone();
            values.insert(victim, moved);
            (
                "a log entry was overwritten with an entry from another node's log",
                victim,
                is_last && may_be_torn,
            )
        }
        3 => {
            values.remove(&victim);
            ("a log entry was lost", victim, is_last)
        }
        4 => {
            values.split_off(&victim);
            ("the tail of the log was lost", victim, true)
        }
        5 => {
            // Restores a slightly older copy, which lacks values that had just been acknowledged.
            let from = acknowledged.saturating_sub(rng.u64(1..=4));
            values.split_off(&from);
            ("the last log entries were lost", from, true)
        }
        _ => {
            values.clear();
            ("the log was erased", 0, true)
        }
    };
    Some((what, BitRot { lowest, is_like_a_torn_tail }))
}
