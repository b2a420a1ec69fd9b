//! Verifies certificate chains against the trusted authorities, and finds the expiry of a chain.
//!
//! rustls ignores the expiry of a trusted authority. This module checks it, as OpenSSL does.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::{TrustAnchor, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, RootCertStore};

use super::certificate::{self, Certificate};
use super::credentials::provider;
use super::{Error, pem, wrong};

/// The maximum number of dates at which a chain is verified to find its expiry.
const DATES_MAX: usize = 32;

/// The extended key usage that a certificate must allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Usage {
    Server,
    Client,
}

/// The certificates in a `ca.crt`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Authorities {
    pub(super) certificates: Certificate,
    /// Each authority with its expiry.
    anchors: Vec<(TrustAnchor<'static>, SystemTime)>,
}

/// The time at which a chain stops being valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Expiry {
    pub(crate) at: SystemTime,
    /// The subject of the intermediate or root certificate that expires at `at`, if it expires
    /// before the owner's certificate.
    pub(crate) issuer: Option<String>,
}

impl Expiry {
    /// Describes the expiry date, and names the issuer if that expires first.
    pub(crate) fn describe(&self) -> String {
        let date = certificate::date(self.at);
        match &self.issuer {
            Some(issuer) => format!("{date} (the expiry date of the issuing CA {issuer:?})"),
            None => date,
        }
    }
}

impl Default for Authorities {
    fn default() -> Authorities {
        Authorities { certificates: Certificate(Vec::new()), anchors: Vec::new() }
    }
}

impl Authorities {
    pub(super) fn read(path: &Path) -> Result<Authorities, Error> {
        Authorities::of(pem::certificates(path)?).map_err(|why| wrong(path, &why))
    }

    pub(super) fn of(certificates: Certificate) -> Result<Authorities, String> {
        let mut roots = RootCertStore::empty();
        for (number, der) in (1..).zip(&certificates.0) {
            let added = roots.add(der.clone());
            added.map_err(|_| format!("certificate {number} is not valid X.509"))?;
        }
        let ends = certificates.all_parsed().map(|parsed| certificate::ends(&parsed));
        let anchors = roots.roots.into_iter().zip(ends).collect();
        Ok(Authorities { certificates, anchors })
    }

    /// Returns the authorities that have not expired at this time.
    pub(super) fn roots(&self, at: SystemTime) -> Arc<RootCertStore> {
        let valid = self.anchors.iter().filter(|(_, ends)| at <= *ends);
        Arc::new(valid.map(|(anchor, _)| anchor.clone()).collect())
    }

    /// Verifies a chain for this usage at this time.
    pub(super) fn verify(
        &self,
        chain: &Certificate,
        usage: Usage,
        at: SystemTime,
    ) -> Result<(), rustls::Error> {
        let (own, between) = chain.0.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
        let (roots, provider) = (self.roots(at), provider());
        let at = UnixTime::since_unix_epoch(at.duration_since(UNIX_EPOCH).unwrap_or_default());
        match usage {
            Usage::Server => {
                let (own, algorithms) =
                    (ParsedCertificate::try_from(own)?, provider.signature_verification_algorithms);
                verify_server_cert_signed_by_trust_anchor(&own, &roots, between, at, algorithms.all)
            }
            Usage::Client => {
                let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider.into());
                // The builder fails if there is no authority.
                let verifier = verifier.build().map_err(|_| CertificateError::UnknownIssuer)?;
                verifier.verify_client_cert(own, between, at).map(drop)
            }
        }
    }

    /// Returns the last time at which a chain is valid. Unneeded certificates are ignored, such as
    /// an old authority beside the new one. If the chain is never valid, returns the earliest
    /// expiry in the chain itself.
    pub(super) fn expiry(&self, chain: &Certificate) -> Expiry {
        let own: Vec<_> = chain.all_parsed().collect();
        let authorities: Vec<_> = self.certificates.all_parsed().collect();
        let issuers = authorities.iter().filter(|authority| {
            own.iter().any(|parsed| parsed.issuer().as_raw() == authority.subject().as_raw())
        });
        let mut dates: BTreeMap<_, _> = (own.iter().chain(issuers))
            .map(|parsed| (certificate::ends(parsed), Some(parsed)))
            .collect();
        dates.insert(chain.ends(), None);
        let mut candidates = dates.range(..=chain.ends()).rev().take(DATES_MAX).map(|(at, _)| *at);
        let at = candidates.find(|at| self.verify(chain, Usage::Client, *at).is_ok());
        let at = at.or_else(|| own.iter().map(certificate::ends).min()).unwrap_or(UNIX_EPOCH);
        Expiry { at, issuer: dates[&at].map(|parsed| parsed.subject().to_string()) }
    }
}
