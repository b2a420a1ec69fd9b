//! Applications on top of the services: the master program, the replay of the protocol, the web
//! pages and the demonstrations.

pub mod demo;
pub mod master;
pub mod replay;
pub mod web;
