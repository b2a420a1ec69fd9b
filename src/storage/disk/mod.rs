//! File operations that make data durable.
//!
//! Only this module syncs, locks or replaces files, and only it and the allocator have `unsafe`
//! code. Syncs use `fdatasync` or `fsync` on the crate's own descriptors. A failed sync is never
//! retried: the kernel reports it once and may have dropped the data (Rebello et al., ATC '20).

pub(crate) mod access;
pub(crate) mod ballast;
pub(crate) mod blocks;
pub(crate) mod failure;
pub mod hook;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod mode;
pub(crate) mod mounts;
pub(crate) mod presence;
pub(crate) mod repairs;
pub(crate) mod slots;
pub(crate) mod space;
pub(crate) mod stderr;
pub(crate) mod sync;
pub(crate) mod verdict;
