//! Finds the fingerprint of a store that has lost its file `identity`.
//!
//! Each log value has the fingerprint. A user's message can imitate a value, so only the values
//! that certainly lie in sled's own frames or in the tail's own records count.

use std::collections::BTreeSet;
use std::path::Path;

use crate::storage::wal::error::Error;
use crate::storage::wal::{group, load};

/// Returns the fingerprint of the log's values; `None` if no value is left.
pub(super) fn of_log(store: &Path) -> Result<Option<u32>, Error> {
    let values = load::authentic_values(store)?;
    let found = values.iter().filter_map(|(number, value)| group::fingerprint_of(value, *number));
    let fingerprints = BTreeSet::from_iter(found);
    if fingerprints.len() > 1 {
        let what = "the file `identity` is missing or corrupted, and the write-ahead log has \
                    records of different stores";
        return Err(Error::damaged(store, what));
    }
    Ok(fingerprints.first().copied())
}
