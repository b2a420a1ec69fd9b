//! Operations on whole clusters and on stores. Each returns values, which `cli` prints.

pub mod audit;
pub mod backup;
pub mod local;
