//! Describes in words why a certificate or a key cannot be used.
//!
//! rustls decides whether a certificate is valid. This module only explains a refusal.

use rustls::{CertificateError, Error, PeerIncompatible};
use x509_parser::asn1_rs::{FromDer, Oid};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;
use x509_parser::objects::{oid_registry, oid2sn};
use x509_parser::public_key::PublicKey;
use x509_parser::x509::X509Version;

use super::certificate::Certificate;
use crate::wire::reason::Reason;

const KEYS: &str = "use ECDSA with P-256 or P-384, Ed25519, or RSA with 2048 to 4096 bits";

const SIGNATURES: &str = "reissue the certificate using ECDSA (SHA-256 or SHA-384), Ed25519, or \
                          RSA (SHA-256 or stronger)";

/// Describes what is wrong with the certificate of either end.
pub(super) fn fault(error: &Error) -> String {
    let invalid = |why: &str| Reason::PeerInvalid.format(&[&why]);
    let fault = match error {
        Error::NoCertificatesPresented => return Reason::PeerAbsent.format(&[]),
        Error::InvalidCertificate(fault) => fault,
        Error::PeerIncompatible(
            PeerIncompatible::SupportedVersionsExtensionRequired
            | PeerIncompatible::Tls12NotOfferedOrEnabled
            | PeerIncompatible::ServerTlsVersionIsDisabledByOurConfig,
        ) => return "the handshake failed: the peer does not support TLS 1.3".to_owned(),
        error => return format!("the handshake failed: {error}"),
    };
    match fault {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            Reason::PeerUnsigned.format(&[])
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            Reason::PeerExpired.format(&[])
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            Reason::PeerNotYetValid.format(&[])
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            Reason::PeerUsage.format(&[])
        }
        CertificateError::UnsupportedSignatureAlgorithmContext {
            signature_algorithm_id: id,
            ..
        } => {
            let name = Oid::from_der(id).map_or("unknown".to_owned(), |(_, oid)| name_of(&oid));
            invalid(&format!("the signature algorithm ({name}) is not supported; {SIGNATURES}"))
        }
        CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            invalid(&format!("the issuing CA uses a key algorithm that is not supported; {KEYS}"))
        }
        CertificateError::BadEncoding => invalid("malformed X.509 encoding"),
        CertificateError::Other(rule) => invalid(&format!(
            "X.509 validation failed ({rule}); check the certificate with `openssl verify`"
        )),
        fault => invalid(&fault.to_string()),
    }
}

/// Like [`fault`], but more exact, because the certificates of the chain are available.
pub(super) fn fault_in(chain: &Certificate, authorities: &Certificate, error: &Error) -> String {
    let own: Vec<_> = chain.all_parsed().collect();
    let authorities: Vec<_> = authorities.all_parsed().collect();
    let issuer_of = |parsed: &X509Certificate<'_>| {
        let mut all = own.iter().chain(&authorities);
        all.find(|issuer| issuer.subject().as_raw() == parsed.issuer().as_raw())
    };
    if let Some(why) = own.first().and_then(unsupported_form) {
        return why;
    }
    let in_issuer = |parsed| {
        let issuer = issuer_of(parsed)?;
        let subject = issuer.subject().to_string();
        Some(format!("in the CA certificate {subject:?}: {}", unsupported_key(issuer, 8192)?))
    };
    if let Some(why) = own.iter().find_map(in_issuer) {
        return why;
    }
    match (error, own.iter().find(|parsed| issuer_of(parsed).is_none())) {
        (Error::InvalidCertificate(CertificateError::UnknownIssuer), Some(last)) => format!(
            "{}: append the certificate of its issuer {:?} to this file, or to ca.crt if the \
             issuer is a root CA",
            fault(error),
            last.issuer().to_string()
        ),
        _ => fault(error),
    }
}

/// Describes why the private key of this certificate cannot be loaded.
pub(super) fn key_fault(certificate: &Certificate) -> String {
    let unsupported = certificate.parsed().and_then(|parsed| unsupported_key(&parsed, 4096));
    unsupported
        .unwrap_or(format!("the key is corrupted, or its algorithm is not supported; {KEYS}"))
}

/// Describes a flaw for which rustls rejects this leaf certificate, regardless of its issuer.
fn unsupported_form(parsed: &X509Certificate<'_>) -> Option<String> {
    if parsed.version() != X509Version::V3 {
        return Some(
            "the certificate uses X.509 version 1, which cannot contain a host name; reissue it \
             with the subjectAltName extension"
                .to_owned(),
        );
    }
    if parsed.is_ca() {
        return Some(
            "this is a CA certificate (CA:TRUE): a node or client needs a certificate signed by a \
             CA"
            .to_owned(),
        );
    }
    let unknown = parsed.extensions().iter().find(|extension| {
        let parsed = extension.parsed_extension();
        extension.critical && matches!(parsed, ParsedExtension::UnsupportedExtension { .. })
    });
    unknown.map(|it| format!("the critical extension {} is not supported", name_of(&it.oid)))
}

/// Describes the public key of a certificate, if it is not supported. ring allows longer RSA keys
/// for verifying than for signing.
fn unsupported_key(parsed: &X509Certificate<'_>, rsa_bits_max: usize) -> Option<String> {
    let key = parsed.public_key();
    let algorithm = name_of(&key.algorithm.algorithm);
    let found = match (algorithm.as_str(), key.parsed()) {
        ("ed25519", _) => return None,
        ("rsaEncryption", Ok(PublicKey::RSA(rsa))) => match rsa.key_size() {
            bits if (2048..=rsa_bits_max).contains(&bits) => return None,
            bits => format!("RSA with {bits} bits"),
        },
        ("id-ecPublicKey", _) => {
            let curve = key.algorithm.parameters.as_ref().and_then(|it| it.as_oid().ok());
            match curve.as_ref().map(name_of).as_deref() {
                Some("prime256v1" | "secp384r1") => return None,
                Some(curve) => format!("ECDSA with the curve {curve}"),
                None => "ECDSA with explicit curve parameters".to_owned(),
            }
        }
        _ => algorithm,
    };
    Some(format!("the key algorithm ({found}) is not supported; {KEYS}"))
}

/// Returns the short name of an object identifier, or else its numbers.
fn name_of(oid: &Oid<'_>) -> String {
    oid2sn(oid, oid_registry()).map_or_else(|_| oid.to_id_string(), str::to_owned)
}
