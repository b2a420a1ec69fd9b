//! The fields of a certificate: names and expiry. Nothing here verifies a signature.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

/// The last second of the year 9999, the latest time that [`date`] can print.
const LATEST: i64 = 253_402_300_799;

/// A certificate, followed by its intermediate certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate(pub(super) Vec<CertificateDer<'static>>);

impl Certificate {
    /// Returns the host names in the certificate, in lower case.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        let Some(parsed) = self.parsed() else { return Vec::new() };
        let Ok(Some(names)) = parsed.subject_alternative_name() else { return Vec::new() };
        let name = |name: &GeneralName<'_>| match name {
            GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
            _ => None,
        };
        names.value.general_names.iter().filter_map(name).collect()
    }

    /// Returns the owner's name, which is the first host name in the certificate.
    #[must_use]
    pub fn name(&self) -> Option<String> {
        self.names().into_iter().next()
    }

    /// Returns the expiry of the certificate itself, or 1970 if it cannot be parsed. An issuer may
    /// expire earlier: see [`Tls::ends`](super::Tls::ends).
    #[must_use]
    pub fn ends(&self) -> SystemTime {
        self.parsed().map_or(UNIX_EPOCH, |parsed| ends(&parsed))
    }

    /// Splits the chain into single certificates.
    #[must_use]
    pub fn each(self) -> Vec<Certificate> {
        self.0.into_iter().map(|one| Certificate(vec![one])).collect()
    }

    /// Returns the distinguished name of the owner, such as `O=Example, CN=Root`.
    #[cfg(feature = "cli")]
    pub(crate) fn subject(&self) -> String {
        self.parsed().map(|parsed| parsed.subject().to_string()).unwrap_or_default()
    }

    /// Returns all certificates.
    #[cfg(all(test, feature = "cli"))]
    pub(crate) fn into_chain(self) -> Vec<CertificateDer<'static>> {
        self.0
    }

    /// Moves the certificate for this public key to the front, and removes duplicates. Returns
    /// false if no certificate has this key.
    pub(super) fn put_first(&mut self, public_key: &[u8]) -> bool {
        let fits = |der: &CertificateDer<'_>| {
            parse(der).is_some_and(|parsed| parsed.public_key().raw == public_key)
        };
        let Some(index) = self.0.iter().position(fits) else { return false };
        self.0[..=index].rotate_right(1);
        let mut seen = std::collections::BTreeSet::new();
        self.0.retain(|der| seen.insert(der.to_vec()));
        true
    }

    pub(super) fn parsed(&self) -> Option<X509Certificate<'_>> {
        parse(self.0.first()?)
    }

    /// Parses the certificate and the intermediate ones.
    pub(super) fn all_parsed(&self) -> impl Iterator<Item = X509Certificate<'_>> {
        self.0.iter().filter_map(|der| parse(der))
    }
}

pub(super) fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    x509_parser::parse_x509_certificate(der).ok().map(|(_, parsed)| parsed)
}

pub(super) fn ends(parsed: &X509Certificate<'_>) -> SystemTime {
    let seconds = parsed.validity().not_after.timestamp().clamp(0, LATEST);
    UNIX_EPOCH + Duration::from_secs(seconds.unsigned_abs())
}

/// Returns a date such as `2026-12-30`.
#[must_use]
pub fn date(at: SystemTime) -> String {
    let text = humantime::format_rfc3339_seconds(at).to_string();
    text.split('T').next().unwrap_or_default().to_owned()
}

/// Returns "expires on DATE", or "expired on DATE" if that time has passed.
pub(crate) fn describe_expiry(expiry: SystemTime, now: SystemTime) -> String {
    let verb = if expiry < now { "expired" } else { "expires" };
    format!("{verb} on {}", date(expiry))
}
