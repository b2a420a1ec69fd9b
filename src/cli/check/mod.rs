//! Commands that read stores and logs, and check them.

pub(super) mod audit;
pub(super) mod inspect;
pub(super) mod verify;
