//! Message loss for tests: a process can drop a share of the messages that it sends.
//!
//! TCP loses no messages, so without artificial loss nothing would test the retries of the core and
//! the clients. Messages are dropped above TCP, so the connection stays open and neither side
//! notices. Only whole frames are dropped, and never the hello.
//!
//! The losses follow from a seed. Each process and each connection has its own random sequence.

use fastrand::Rng;

/// The share of messages to drop, and the seed. By default, no message is dropped.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Loss {
    share: f64,
    seed: u64,
}

impl Loss {
    /// Drops the fraction `share` of all messages. `None` unless `share` is between 0 and 1.
    #[must_use]
    pub fn new(share: f64, seed: u64) -> Option<Loss> {
        (0.0..=1.0).contains(&share).then_some(Loss { share, seed })
    }

    /// The fraction of messages to drop.
    pub(crate) fn share(self) -> f64 {
        self.share
    }

    /// Creates the dropper for one link of one process, with a random sequence of its own.
    #[must_use]
    pub fn dropper(self, process: u64, link: u64) -> Dropper {
        // Similar seeds give similar first random numbers, so each number is mixed separately.
        let mix = |seed: u64, number: u64| {
            let mut rng = Rng::with_seed(seed ^ number.wrapping_mul(0x9E37_79B9_7F4A_7C15));
            rng.u64(..) ^ rng.u64(..).rotate_left(32)
        };
        let seed = mix(mix(mix(0, self.seed), process), link);
        Dropper { rng: Rng::with_seed(seed), share: self.share }
    }
}

/// Chooses the messages to drop.
#[derive(Clone, Debug)]
pub struct Dropper {
    rng: Rng,
    share: f64,
}

impl Dropper {
    /// Whether to drop the next message.
    pub fn drops(&mut self) -> bool {
        self.share > 0.0 && self.rng.f64() < self.share
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lost(share: f64, seed: u64, process: u64, link: u64) -> Vec<bool> {
        let mut dropper = Loss::new(share, seed).expect("a share").dropper(process, link);
        (0..10_000).map(|_| dropper.drops()).collect()
    }

    #[test]
    fn a_share_is_lost() {
        let count = |share| lost(share, 0, 1, 2).into_iter().filter(|lost| *lost).count();
        assert_eq!((count(0.0), count(1.0)), (0, 10_000));
        assert!((2_800..3_200).contains(&count(0.3)), "{}", count(0.3));
        assert!(!Loss::default().dropper(0, 0).drops());
    }

    #[test]
    fn links_lose_independently() {
        let one = lost(0.3, 0, 1, 2);
        assert_eq!(one, lost(0.3, 0, 1, 2), "the same seed, the same losses");
        let others =
            [lost(0.3, 1, 1, 2), lost(0.3, 0, 2, 1), lost(0.3, 0, 2, 2), lost(0.3, 0, 1, 1)];
        for other in others {
            let both = one.iter().zip(&other).filter(|(one, other)| **one && **other).count();
            assert!((700..1_100).contains(&both), "{both} of 10,000, where 900 are expected");
        }
    }

    #[test]
    fn no_other_share_makes_sense() {
        for share in [-0.1, 1.1, f64::NAN, f64::INFINITY] {
            assert_eq!(Loss::new(share, 0), None);
        }
    }
}
