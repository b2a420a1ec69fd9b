//! Commands for the applications, the simulator and the load generator.

pub(super) mod bench;
pub(super) mod demo;
pub(super) mod grade;
pub(super) mod master;
pub(super) mod replay;
pub(super) mod sim;
pub(super) mod web;
