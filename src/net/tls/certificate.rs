//! The facts in a certificate: names, and its last day.
//!
//! rustls tells both only in its errors. So a certificate is compared with a name that it cannot
//! have, and checked at a time at which it cannot be valid any more.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{CertificateDer, DnsName, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error, RootCertStore};

use super::credentials::provider;

/// A certificate, and the intermediate ones behind it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate(pub(super) Vec<CertificateDer<'static>>);

impl Certificate {
    /// Returns the host names in the certificate, in lower case.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        let other = DnsName::try_from("no-name.invalid").expect("a name");
        let Some(Err(error)) =
            self.parsed().map(|parsed| verify_server_name(&parsed, &ServerName::DnsName(other)))
        else {
            return Vec::new();
        };
        let Error::InvalidCertificate(CertificateError::NotValidForNameContext {
            presented, ..
        }) = error
        else {
            return Vec::new();
        };
        let name = |name: &String| {
            Some(name.strip_prefix("DnsName(\"")?.strip_suffix("\")")?.to_ascii_lowercase())
        };
        presented.iter().filter_map(name).collect()
    }

    /// Returns the name of the owner: the first one.
    #[must_use]
    pub fn name(&self) -> Option<String> {
        self.names().into_iter().next()
    }

    /// Returns the time at which the certificate ends; 1970 if it is no certificate.
    #[must_use]
    pub fn ends(&self) -> SystemTime {
        /// The year 10000: no certificate can name a later end.
        const LATE: Duration = Duration::from_secs(253_402_300_800);
        let late = UnixTime::since_unix_epoch(LATE);
        let checked = self.parsed().map(|parsed| {
            let algorithms = provider().signature_verification_algorithms.all;
            let nobody = RootCertStore::empty();
            verify_server_cert_signed_by_trust_anchor(&parsed, &nobody, &[], late, algorithms)
        });
        let ends = match checked {
            Some(Err(Error::InvalidCertificate(CertificateError::ExpiredContext {
                not_after,
                ..
            }))) => not_after.as_secs(),
            _ => 0,
        };
        UNIX_EPOCH + Duration::from_secs(ends)
    }

    /// Returns each certificate of the file by itself.
    #[must_use]
    pub fn each(self) -> Vec<Certificate> {
        self.0.into_iter().map(|one| Certificate(vec![one])).collect()
    }

    /// Returns all certificates.
    #[cfg(all(test, feature = "cli"))]
    pub(crate) fn into_chain(self) -> Vec<CertificateDer<'static>> {
        self.0
    }

    pub(super) fn parsed(&self) -> Option<ParsedCertificate<'_>> {
        ParsedCertificate::try_from(self.0.first()?).ok()
    }
}

/// Returns a date such as `2026-12-30`.
#[must_use]
pub fn date(at: SystemTime) -> String {
    let text = humantime::format_rfc3339_seconds(at).to_string();
    text.split('T').next().unwrap_or_default().to_owned()
}
