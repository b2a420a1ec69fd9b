//! A rolling hash: FNV-1a, 64 bits.
//!
//! The hash detects accidents, not attacks. The function never changes and is the same on every
//! machine, because people compare hashes by eye.

const BASIS: u64 = 0xcbf2_9ce4_8422_2325;
const PRIME: u64 = 0x0000_0100_0000_01b3;

/// The hash of all bytes added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rolling(u64);

impl Default for Rolling {
    /// The hash of no bytes.
    fn default() -> Rolling {
        Rolling(BASIS)
    }
}

impl Rolling {
    /// Continues from a stored hash.
    #[must_use]
    pub fn from_value(value: u64) -> Rolling {
        Rolling(value)
    }

    /// Adds bytes to the hash.
    pub fn mix(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(PRIME);
        }
    }

    /// Adds `bytes` to this hash and `others` to `other` in one loop. The second hash is nearly
    /// free, because the processor runs the two independent dependency chains in parallel.
    pub(crate) fn mix_beside(&mut self, bytes: &[u8], other: &mut Rolling, others: &[u8]) {
        let (mut one, mut two) = (self.0, other.0);
        for (first, second) in bytes.iter().zip(others) {
            one = (one ^ u64::from(*first)).wrapping_mul(PRIME);
            two = (two ^ u64::from(*second)).wrapping_mul(PRIME);
        }
        (self.0, other.0) = (one, two);
        // The loop has ended with the shorter input, so the longer one has a rest.
        let both = bytes.len().min(others.len());
        self.mix(&bytes[both..]);
        other.mix(&others[both..]);
    }

    /// The hash as a number.
    #[must_use]
    pub fn value(self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the hash against the published test vectors of FNV-1a.
    #[test]
    fn it_is_fnv_1a() {
        let hash = |bytes: &[u8]| {
            let mut hash = Rolling::default();
            hash.mix(bytes);
            hash.value()
        };
        assert_eq!(hash(b""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(hash(b"a"), 0xaf63_dc4c_8601_ec8c);
        assert_eq!(hash(b"foobar"), 0x8594_4171_f739_67e8);
        let mut rest = Rolling::from_value(hash(b"foo"));
        rest.mix(b"bar");
        assert_eq!(rest.value(), hash(b"foobar"));
    }

    /// Fails if the rest of the longer input is left out.
    #[test]
    fn two_chains_in_one_loop_keep_their_values() {
        for inputs in [[&b"foobar"[..], b"a"], [b"a", b"foobar"], [b"", b"a"], [b"ab", b"cd"]] {
            let mut apart = [Rolling::from_value(1), Rolling::from_value(2)];
            let [mut one, mut two] = apart;
            one.mix_beside(inputs[0], &mut two, inputs[1]);
            apart.iter_mut().zip(inputs).for_each(|(hash, bytes)| hash.mix(bytes));
            assert_eq!([one, two], apart);
        }
    }
}
