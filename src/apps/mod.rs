//! Applications on top of the services: the master program, the replay of the protocol, the web
//! pages, the HTTP API and the demonstrations.

pub(crate) mod api;
pub mod demo;
pub mod master;
pub mod replay;
pub mod web;
