//! Advice for member addresses that lead to a cluster with a different name or service.
//!
//! A node reports its name and service only in the text of its rejection. That text is part of the
//! protocol and never changes (see `wire::reason`).

use std::sync::atomic::{AtomicBool, Ordering};

use super::shell::quote_os;
use crate::services::table;
use crate::wire::hello::ANOTHER_CLUSTER;

/// Whether this process names its cluster with flags. The advice does not apply to a cluster file.
static IS_NAMED_BY_FLAGS: AtomicBool = AtomicBool::new(false);

pub(super) fn enable_advice() {
    IS_NAMED_BY_FLAGS.store(true, Ordering::Relaxed);
}

/// Returns a sentence with the flags to pass, if an error message quotes such a rejection.
pub(super) fn advice(message: &str) -> Option<String> {
    if !IS_NAMED_BY_FLAGS.load(Ordering::Relaxed) {
        return None;
    }
    let (_, difference) = message.split_once(ANOTHER_CLUSTER)?;
    let (found, _expected) = difference.split_once(", not \"")?;
    let (name, service) = found.strip_prefix('"')?.split_once('"')?;
    let service = match service {
        "" => table::DEFAULT,
        // Any other difference, such as the cluster ID, cannot be fixed with these flags.
        _ => table::named(service.strip_circumfix(" with the `", "` service")?)?,
    };
    let name = quote_os(name);
    Some(format!("To use that cluster, pass --cluster-name {name} --service {}", service.name))
}
