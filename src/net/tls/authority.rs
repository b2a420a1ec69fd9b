//! The authority of a cluster: signs the certificates of its members and clients.
//!
//! The authority's own certificate holds the name of its cluster. So the key and that certificate
//! are all that is needed to sign another one.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};

use super::Error;
use super::certificate::Certificate;
use super::credentials::certificates;

/// The time before its making from which a certificate is valid, for clocks that are late.
const LATE_CLOCKS: Duration = Duration::from_hours(24);

/// An authority that can sign.
pub struct Authority {
    cluster: String,
    issuer: Issuer<'static, KeyPair>,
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
    /// A member, which calls others and is called.
    Member,
    /// A client, which only calls.
    Client,
}

impl Authority {
    /// Creates the authority of a cluster, until this time.
    ///
    /// # Errors
    ///
    /// If the system has no random numbers, or the name cannot be in a certificate.
    pub fn create(cluster: &str, until: SystemTime) -> Result<Authority, Error> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(failed)?;
        let params = params(cluster, cluster, SystemTime::now() - LATE_CLOCKS, until)?;
        let params = of_authority(params);
        let certificate = params.self_signed(&key).map_err(failed)?.pem();
        let pair = Pair { certificate, key: key.serialize_pem() };
        Ok(Authority { cluster: cluster.to_owned(), issuer: Issuer::new(params, key), pair })
    }

    /// Reads an authority that `create` has made.
    ///
    /// # Errors
    ///
    /// If a file is missing, or belongs to another kind of authority.
    pub fn read(certificate: &Path, key: &Path) -> Result<Authority, Error> {
        let own = certificates(certificate)?;
        let read = |path: &Path| {
            let text = std::fs::read_to_string(path);
            text.map_err(|error| Error::Missing(format!("{}: {error}", path.display())))
        };
        let pair = Pair { certificate: read(certificate)?, key: read(key)? };
        let no_key = |error| Error::Wrong(format!("{}: {error}", key.display()));
        let secret = KeyPair::from_pem(&pair.key).map_err(no_key)?;
        let cluster = own.name().unwrap_or_default();
        let params = params(&cluster, &cluster, UNIX_EPOCH, own.ends())?;
        let issuer = Issuer::new(of_authority(params), secret);
        Ok(Authority { cluster, issuer, pair })
    }

    /// The name of the cluster.
    #[must_use]
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// The files of the authority itself.
    #[must_use]
    pub fn pair(&self) -> &Pair {
        &self.pair
    }

    /// Makes a certificate for this name, until this time.
    ///
    /// # Errors
    ///
    /// If the name cannot be in a certificate.
    pub fn sign(&self, name: &str, owner: Owner, until: SystemTime) -> Result<Pair, Error> {
        self.sign_between(name, owner, SystemTime::now() - LATE_CLOCKS, until)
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
        let mut params = params(name, name, from, until)?;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = match owner {
            Owner::Member => {
                vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth]
            }
            Owner::Client => vec![ExtendedKeyUsagePurpose::ClientAuth],
        };
        let certificate = params.signed_by(&key, &self.issuer).map_err(failed)?.pem();
        Ok(Pair { certificate, key: key.serialize_pem() })
    }
}

/// Reads the certificate in a file.
///
/// # Errors
///
/// If the file is missing or no certificate.
pub fn read_certificate(path: &Path) -> Result<Certificate, Error> {
    certificates(path)
}

fn params(
    subject: &str,
    name: &str,
    from: SystemTime,
    until: SystemTime,
) -> Result<CertificateParams, Error> {
    let mut params = CertificateParams::new(vec![name.to_owned()]).map_err(failed)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, subject);
    let since = |at: SystemTime| {
        rcgen::date_time_ymd(1970, 1, 1) + at.duration_since(UNIX_EPOCH).unwrap_or_default()
    };
    (params.not_before, params.not_after) = (since(from), since(until));
    Ok(params)
}

fn of_authority(mut params: CertificateParams) -> CertificateParams {
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn failed(error: rcgen::Error) -> Error {
    Error::Wrong(format!("cannot make a certificate: {error}"))
}
