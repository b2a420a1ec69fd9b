//! Simulations of chosen scenarios that random seeds would rarely reach.

pub(super) mod departing_clients;
mod founding;
mod scripted;
mod topologies;
mod transfers;
mod witness_trim;
