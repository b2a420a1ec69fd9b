//! File operations that make data durable.
//!
//! Only this module syncs, locks or replaces files, and only it and the allocator have `unsafe`
//! code. Syncs use `fdatasync` or `fsync` on the crate's own descriptors. A failed sync is never
//! retried: the kernel reports it once and may have dropped the data (Rebello et al., ATC '20).

pub(crate) mod access;
pub mod ballast;
pub(crate) mod failure;
pub mod hook;
pub(crate) mod lease;
pub mod lock;
pub(crate) mod mode;
pub(crate) mod mounts;
pub mod presence;
pub mod slots;
pub(crate) mod space;
pub mod stderr;
pub mod sync;
pub mod verdict;
