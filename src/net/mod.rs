//! Connections: name resolution with timeouts ([`dns`]), and mutual TLS ([`tls`]).

#[doc(hidden)]
pub mod dns;
pub mod tls;

#[doc(hidden)]
pub use crate::compat::net::*;
