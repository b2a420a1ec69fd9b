//! Authorization: the certificate identity and the rights of a command's sender.

use std::collections::BTreeSet;

use rustls::crypto::ring::cipher_suite::TLS13_AES_128_GCM_SHA256;

use crate::paxos::ClientId;

/// A service's authorization check for a command. Returns the reason if the command is denied.
pub type Guard = fn(&Caller<'_>, &[u8]) -> Result<(), String>;

/// The sender of a command on an encrypted connection.
#[derive(Clone, Copy, Debug)]
pub struct Caller<'a> {
    /// The name in the certificate.
    pub name: &'a str,
    /// Whether the certificate is that of a member.
    pub is_member: bool,
    /// The names of all clients with the rights of an operator.
    pub admins: &'a BTreeSet<String>,
}

impl Caller<'_> {
    /// Whether the caller has the rights of an operator.
    #[must_use]
    pub fn is_admin(&self) -> bool {
        self.admins.contains(self.name)
    }

    /// Checks that the caller is an admin. `what` names the action for the error message.
    ///
    /// # Errors
    ///
    /// Returns the reason for a refusal.
    pub fn must_be_admin_to(&self, what: &str) -> Result<(), String> {
        if self.is_admin() {
            return Ok(());
        }
        let admins: Vec<_> = self.admins.iter().map(String::as_str).collect();
        let admins = if admins.is_empty() { "none".to_owned() } else { admins.join(", ") };
        Err(format!("only admins may {what}; {:?} is not an admin (admins: {admins})", self.name))
    }

    /// Checks that the caller may act under `name`. Only admins may use another's name.
    ///
    /// # Errors
    ///
    /// Returns the reason for a refusal.
    pub fn may_speak_as(&self, name: &[u8]) -> Result<(), String> {
        // The certificate proves the caller's own name, so that one needs no further right.
        if name == self.name.as_bytes() {
            return Ok(());
        }
        let name = String::from_utf8_lossy(name);
        self.must_be_admin_to(&format!("act on behalf of another user, such as {name:?}"))
    }
}

/// Whether a session belongs to the certificate with this name.
pub(crate) fn owns(name: &str, session: ClientId) -> bool {
    (session.0 >> 64) as u64 == session_prefix(name)
}

/// Returns the upper half of every session ID of the certificate with this name.
pub(crate) fn session_prefix(name: &str) -> u64 {
    let suite = TLS13_AES_128_GCM_SHA256.tls13().expect("a suite of TLS 1.3");
    let hash = suite.common.hash_provider.hash(name.as_bytes());
    let first: [u8; 8] = hash.as_ref()[..8].try_into().expect("a hash has 32 bytes");
    u64::from_be_bytes(first)
}
