//! The features and faults that only some seeds have, beyond the fields of the scenario.
//!
//! Each has a random generator of its own, so that they combine independently, and a new one leaves
//! the runs without it unchanged. `indelible sim --count N --pairs` shows which ones have met.

use fastrand::Rng;

/// A part of a run that is drawn as a whole. New ones go last, since the discriminant is the salt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Feature {
    /// The faults last twenty times as long: about 100,000 events.
    LongRun,
    /// The nodes create their own stores, and volumes are emptied.
    Founding,
    /// The operator formats a lost store as if its node were new.
    Reformat,
    ChangesOfMembers = 4,
    /// The session table is tiny, and the run lasts long enough for evictions.
    Sessions,
    Retention,
    /// The service is upgraded node by node.
    Rollout,
    /// Wall clocks leap by years.
    Leaps,
    /// All machines are off for weeks.
    Outage,
    LateCommits,
    /// The seed has a second run, of two clusters with one name.
    Twins,
    /// The seed has a second run, with copies of stores.
    Forks,
    /// Catch-up overtakes a part of an `Accept`.
    OvertakenAccepts,
    /// Crashes damage commits that a repair can drop.
    LogRepairs,
    /// The leader's queue and window, and the chunks of catch-up, hold only a few commands.
    SmallLimits,
    /// The seed has a second run, in which random orders take the place of the election timeouts.
    Scripted,
    /// Idle nodes get no tick before their next deadline.
    Sleep,
}

impl Feature {
    /// The share of the seeds that have this feature.
    fn share(self) -> f64 {
        match self {
            Feature::LongRun => 1.0 / 256.0,
            Feature::Founding | Feature::Sessions | Feature::Outage => 1.0 / 16.0,
            Feature::Scripted => 1.0 / 128.0,
            Feature::Reformat | Feature::Leaps | Feature::Twins | Feature::Sleep => 1.0 / 8.0,
            Feature::Forks | Feature::LogRepairs | Feature::SmallLimits => 1.0 / 8.0,
            Feature::OvertakenAccepts => 1.0 / 2.0,
            Feature::Rollout => 1.0 / 7.0,
            Feature::Retention => 1.0 / 5.0,
            Feature::ChangesOfMembers => 1.0 / 4.0,
            Feature::LateCommits => 2.0 / 5.0,
        }
    }

    /// Returns the generator for the details of this feature, if the seed has the feature.
    pub(crate) fn draw(self, seed: u64) -> Option<Rng> {
        let salt = Rng::with_seed(self as u64).u64(..);
        let mut rng = Rng::with_seed(Rng::with_seed(seed).u64(..) ^ salt);
        (rng.f64() < self.share()).then_some(rng)
    }

    pub(crate) fn is_in(self, seed: u64) -> bool {
        self.draw(seed).is_some()
    }

    /// Iterates over the seeds that have this feature.
    #[cfg(test)]
    pub(crate) fn seeds(self) -> impl Iterator<Item = u64> {
        (0..).filter(move |seed| self.is_in(*seed))
    }
}

#[cfg(test)]
mod tests {
    use super::Feature::*;

    /// Fails if two features share their random numbers, or are chosen by a remainder of the seed.
    #[test]
    #[ignore = "full tier"]
    fn features_are_independent() {
        const SEEDS: u64 = 20_000;
        let all = [Founding, Reformat, Sessions, Retention, Rollout, Leaps, LateCommits];
        for (index, one) in all.into_iter().enumerate() {
            for other in &all[..index] {
                let both = (0..SEEDS).filter(|seed| one.is_in(*seed) && other.is_in(*seed));
                let ratio = both.count() as f64 / (SEEDS as f64 * one.share() * other.share());
                assert!((0.6..1.4).contains(&ratio), "{one:?} and {other:?}: {ratio}");
            }
        }
    }
}
