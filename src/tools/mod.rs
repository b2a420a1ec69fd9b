//! Operations on whole clusters and on stores. Each returns values, which `cli` prints.

#[doc(hidden)]
pub mod audit;
pub mod backup;
#[cfg(feature = "cli")]
pub(crate) mod blocking;
#[cfg(feature = "cli")]
pub(crate) mod certs;
#[cfg(feature = "cli")]
pub(crate) mod cluster_file;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod load;
#[doc(hidden)]
pub mod local;
#[cfg(feature = "cli")]
pub(crate) mod verify;
