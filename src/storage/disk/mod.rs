//! The disk: everything needed to make data durable.
//!
//! Only this module syncs, locks or replaces files, or contains `unsafe` code (in one file). Files
//! are synced once, with `fdatasync` or `fsync` on a descriptor of our own. A failed sync is final,
//! because the kernel reports it once and may have dropped the data (Rebello et al., ATC '20).

pub mod ballast;
pub(crate) mod failure;
pub mod hook;
pub mod lock;
pub mod presence;
pub mod slots;
pub mod stderr;
pub mod sync;
pub mod verdict;
