//! Simulations of chosen scenarios that random seeds would rarely reach.

mod aging;
mod damaged_history;
pub(super) mod departing_clients;
mod extreme_requests;
mod extreme_settings;
mod founding;
mod retention;
mod scripted;
mod snapshot_ahead;
mod spilled_log;
mod stale_state;
mod topologies;
mod transfers;
mod witness_trim;
