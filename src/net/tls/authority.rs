//! The authority of a cluster: signs the certificates of its members and clients.
//!
//! `create` stores the cluster's name in the authority's certificate. An authority made by another
//! program, such as openssl, can also sign.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ED25519,
    PKCS_RSA_SHA256, PublicKeyData, SignatureAlgorithm, SigningKey,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::Signer;
use rustls::{CertificateError, SignatureScheme};

use super::certificate::{Certificate, date};
use super::chain::{Authorities, Expiry, Usage};
use super::credentials::{AUTHORITIES, Credentials, provider, read_pair};
use super::{Error, diagnosis, pem, wrong};

/// The time by which a new certificate is backdated, to tolerate slow clocks.
const CLOCK_SKEW_MAX: Duration = Duration::from_hours(24);

/// An authority that can sign.
pub struct Authority {
    cluster: String,
    /// The authority's own certificate, followed by the other certificates of its file.
    chain: Certificate,
    key: PrivateKeyDer<'static>,
    pair: Pair,
}

/// A certificate and its key, both in PEM format.
#[derive(Clone)]
pub struct Pair {
    /// The certificate.
    pub certificate: String,
    /// The secret key.
    pub key: String,
}

/// The owner of a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// A member, which acts as both TLS client and TLS server.
    Member,
    /// A client, which only opens connections.
    Client,
}

impl Authority {
    /// Creates the certificate authority of a cluster, valid until `until`.
    ///
    /// # Errors
    ///
    /// If the system has no random numbers, or the name cannot be in a certificate.
    pub fn create(cluster: &str, until: SystemTime) -> Result<Authority, Error> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(failed)?;
        let mut params = params(cluster, SystemTime::now() - CLOCK_SKEW_MAX, until)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = params.self_signed(&key).map_err(failed)?;
        Ok(Authority::new(Certificate(vec![certificate.into()]), key.into()))
    }

    /// Reads an authority that `create` or another program has made.
    ///
    /// # Errors
    ///
    /// If a file is missing or invalid, if the key does not match the certificate, or if the
    /// certificate is not an authority's.
    pub fn read(certificate: &Path, key: &Path) -> Result<Authority, Error> {
        let (chain, secret) = read_pair(certificate, key)?;
        let may_sign = chain.parsed().is_some_and(|parsed| {
            let usage = parsed.key_usage().ok().flatten();
            parsed.is_ca() && usage.is_none_or(|usage| usage.value.key_cert_sign())
        });
        if !may_sign {
            let why = "not a CA certificate: it must have CA:TRUE in basicConstraints, and \
                keyCertSign if it has a keyUsage extension";
            return Err(wrong(certificate, why));
        }
        pem::warn_if_public(key);
        Ok(Authority::new(chain, secret))
    }

    fn new(chain: Certificate, key: PrivateKeyDer<'static>) -> Authority {
        let cluster =
            chain.name().filter(|name| chain.subject().eq_ignore_ascii_case(&format!("CN={name}")));
        let label = match key {
            PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
            PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
            _ => "PRIVATE KEY",
        };
        let pair = Pair { certificate: to_pem(&chain.0), key: block(label, key.secret_der()) };
        Authority { cluster: cluster.unwrap_or_default(), chain, key, pair }
    }

    /// The name of the cluster; empty if another program has made the authority.
    #[must_use]
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// The files of the authority itself.
    #[must_use]
    pub fn pair(&self) -> &Pair {
        &self.pair
    }

    /// Issues a certificate for this name, valid until `until`.
    ///
    /// # Errors
    ///
    /// If the name cannot be in a certificate.
    pub fn sign(&self, name: &str, owner: Owner, until: SystemTime) -> Result<Pair, Error> {
        self.sign_between(name, owner, SystemTime::now() - CLOCK_SKEW_MAX, until)
    }

    /// Like [`Authority::sign`], valid from a given time on.
    ///
    /// # Errors
    ///
    /// If the name cannot be in a certificate.
    pub fn sign_between(
        &self,
        name: &str,
        owner: Owner,
        from: SystemTime,
        until: SystemTime,
    ) -> Result<Pair, Error> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(failed)?;
        let mut params = params(name, from, until)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = match owner {
            Owner::Member => {
                vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth]
            }
            Owner::Client => vec![ExtendedKeyUsagePurpose::ClientAuth],
        };
        let issuer = Issuer::from_ca_cert_der(&self.chain.0[0], self.signer()?);
        let issuer = issuer.map_err(|_| self.unsupported_subject())?;
        let mut chain = vec![params.signed_by(&key, &issuer).map_err(failed)?.into()];
        // Include the intermediate certificates, so that peers need to trust only the root.
        let between = self.chain.all_parsed().filter(|it| it.issuer() != it.subject());
        chain.extend(between.map(|parsed| CertificateDer::from(parsed.as_raw().to_vec())));
        Ok(Pair { certificate: to_pem(&chain), key: key.serialize_pem() })
    }

    /// Verifies a certificate that this authority has issued, with the authority as the root.
    pub(crate) fn verify(&self, pair: &Pair, owner: Owner) -> Result<(), Error> {
        let refused = |why| Error::Wrong(format!("the CA cannot issue certificates: {why}"));
        let (ends, now) = (self.chain.ends(), SystemTime::now());
        if ends <= now {
            return Err(refused(format!(
                "its own certificate expired on {} and must be replaced",
                date(ends)
            )));
        }
        let chain = pem::parse_certificates(pair.certificate.as_bytes()).map_err(refused)?;
        let authorities = Authorities::of(self.chain.clone()).map_err(refused)?;
        let verify = |usage: &Usage| authorities.verify(&chain, *usage, now);
        owner.usages().iter().try_for_each(verify).map_err(|error| match error {
            rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
                self.unsupported_subject()
            }
            error => refused(diagnosis::fault_in(&chain, &self.chain, &error)),
        })
    }

    /// Returns the content of a `ca.crt` plus this authority; `None` if the file already has it.
    pub(crate) fn added_to(&self, file: &Path) -> Result<Option<String>, Error> {
        let is_empty = !file.exists() || pem::read(file).is_ok_and(|content| content.is_empty());
        let mut trusted = if is_empty { Vec::new() } else { pem::certificates(file)?.0 };
        let before = trusted.len();
        for der in &self.chain.0 {
            if !trusted.contains(der) {
                trusted.push(der.clone());
            }
        }
        Ok((trusted.len() > before).then(|| to_pem(&trusted)))
    }

    /// Returns the time at which the authority's certificate expires.
    pub(crate) fn ends(&self) -> SystemTime {
        self.chain.ends()
    }

    fn signer(&self) -> Result<IssuerKey, Error> {
        let algorithms = [
            (SignatureScheme::ECDSA_NISTP256_SHA256, &PKCS_ECDSA_P256_SHA256),
            (SignatureScheme::ECDSA_NISTP384_SHA384, &PKCS_ECDSA_P384_SHA384),
            (SignatureScheme::ED25519, &PKCS_ED25519),
            (SignatureScheme::RSA_PKCS1_SHA256, &PKCS_RSA_SHA256),
        ];
        let key = provider().key_provider.load_private_key(self.key.clone_key()).ok();
        let found = algorithms.into_iter().find_map(|(scheme, algorithm)| {
            let signer = key.as_ref()?.choose_scheme(&[scheme])?;
            let public_key = self.chain.parsed()?.public_key().subject_public_key.data.to_vec();
            Some(IssuerKey { signer, algorithm, public_key })
        });
        found.ok_or_else(|| Error::Wrong(diagnosis::key_fault(&self.chain)))
    }

    /// Returns the error for a subject that rcgen cannot copy into a certificate.
    fn unsupported_subject(&self) -> Error {
        Error::Wrong(format!(
            "the CA's subject name {:?} has repeated or multi-valued attributes, which are not \
             supported: issue the certificates with openssl",
            self.chain.subject()
        ))
    }
}

impl Owner {
    fn usages(self) -> &'static [Usage] {
        match self {
            Owner::Member => &[Usage::Client, Usage::Server],
            Owner::Client => &[Usage::Client],
        }
    }
}

/// The key of an authority. rustls loads it, because rcgen reads only PKCS #8.
struct IssuerKey {
    signer: Box<dyn Signer>,
    algorithm: &'static SignatureAlgorithm,
    public_key: Vec<u8>,
}

impl PublicKeyData for IssuerKey {
    fn der_bytes(&self) -> &[u8] {
        &self.public_key
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.algorithm
    }
}

impl SigningKey for IssuerKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        self.signer.sign(message).map_err(|_| rcgen::Error::RemoteKeyError)
    }
}

/// Runs the startup checks of a node or client on a certificate folder. Returns the certificate,
/// and the expiry of its chain.
pub(crate) fn check_folder(folder: &Path, owner: Owner) -> Result<(Certificate, Expiry), Error> {
    let Credentials { own, authorities, expiry, .. } = Credentials::load(folder)?;
    let verify = |usage: &Usage| authorities.verify(&own, *usage, SystemTime::now());
    let verified = owner.usages().iter().try_for_each(verify);
    verified.map_err(|error| wrong(folder, &diagnosis::fault(&error)))?;
    Ok((own, expiry))
}

/// Reads the certificate of a member or client, without its key. Also returns the expiry of the
/// chain. The chain includes the authority if a `ca.crt` is in the same folder.
pub(crate) fn read_chain(file: &Path) -> Result<(Certificate, Expiry), Error> {
    let mut chain = pem::certificates(file)?;
    let own = chain.all_parsed().find(|parsed| !parsed.is_ca());
    if let Some(public_key) = own.map(|parsed| parsed.public_key().raw.to_vec()) {
        chain.put_first(&public_key);
    }
    let authorities = Authorities::read(&file.with_file_name(AUTHORITIES)).unwrap_or_default();
    let expiry = authorities.expiry(&chain);
    Ok((chain, expiry))
}

/// Reads the certificate in a file.
///
/// # Errors
///
/// If the file is missing or holds no certificate.
pub fn read_certificate(path: &Path) -> Result<Certificate, Error> {
    pem::certificates(path)
}

fn params(name: &str, from: SystemTime, until: SystemTime) -> Result<CertificateParams, Error> {
    let mut params = CertificateParams::new(vec![name.to_owned()]).map_err(failed)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    let since = |at: SystemTime| {
        rcgen::date_time_ymd(1970, 1, 1) + at.duration_since(UNIX_EPOCH).unwrap_or_default()
    };
    (params.not_before, params.not_after) = (since(from), since(until));
    Ok(params)
}

fn to_pem(certificates: &[CertificateDer<'_>]) -> String {
    certificates.iter().map(|der| block("CERTIFICATE", der)).collect()
}

fn block(label: &str, der: &[u8]) -> String {
    // 48 bytes give the usual line of 64 characters.
    let lines = der.chunks(48).map(|line| base64::prelude::BASE64_STANDARD.encode(line) + "\n");
    format!("-----BEGIN {label}-----\n{}-----END {label}-----\n", lines.collect::<String>())
}

fn failed(error: rcgen::Error) -> Error {
    Error::Wrong(match error {
        rcgen::Error::InvalidAsn1String(rcgen::InvalidAsn1String::Ia5String(name)) => {
            format!("cannot create a certificate for {name:?}: the name must be ASCII")
        }
        error => format!("cannot create a certificate: {error}"),
    })
}
