//! The files of a certificate, and the settings of TLS that follow from them.
//!
//! A folder has `ca.crt`, the authorities to trust, and a pair: `node.crt` and `node.key`,
//! `client.crt` and `client.key`, or `tls.crt` and `tls.key`.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::ring::cipher_suite::{
    TLS13_AES_128_GCM_SHA256, TLS13_CHACHA20_POLY1305_SHA256,
};
use rustls::crypto::ring::{self, kx_group};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme};

use super::certificate::{Certificate, date};
use super::{Error, handshake};

/// The names of the pair, without their endings.
const PAIRS: [&str; 3] = ["node", "client", "tls"];

/// The file with the authorities.
pub(super) const AUTHORITIES: &str = "ca.crt";

/// The maximum number of folders that a message names.
const SHOWN_MAX: usize = 8;

/// A certificate in use, with the settings for calls and for callers.
pub(super) struct Credentials {
    pub(super) own: Certificate,
    pub(super) calls: Arc<ClientConfig>,
    pub(super) callers: Arc<ServerConfig>,
    roots: Arc<RootCertStore>,
    verifier: Arc<dyn ClientCertVerifier>,
    /// The file of the certificate, for messages.
    file: PathBuf,
}

/// Returns all files that a folder may have.
pub(super) fn files(folder: &Path) -> Vec<PathBuf> {
    let pairs = PAIRS.iter().flat_map(|pair| [format!("{pair}.crt"), format!("{pair}.key")]);
    let all = [AUTHORITIES.to_owned()].into_iter().chain(pairs);
    all.map(|file| folder.join(file)).collect()
}

/// Returns the algorithms: those of ring for TLS 1.3, the fastest first.
#[expect(deprecated, reason = "the other providers have post-quantum algorithms, and far more C")]
pub(crate) fn provider() -> CryptoProvider {
    CryptoProvider {
        cipher_suites: vec![TLS13_AES_128_GCM_SHA256, TLS13_CHACHA20_POLY1305_SHA256],
        kx_groups: vec![kx_group::X25519, kx_group::SECP256R1],
        ..ring::default_provider()
    }
}

impl Credentials {
    pub(super) fn read(folder: &Path) -> Result<Credentials, Error> {
        let pair = pair_in(folder).ok_or_else(|| without_pair(folder))?;
        let file = folder.join(format!("{pair}.crt"));
        let key_file = folder.join(format!("{pair}.key"));
        let authorities = folder.join(AUTHORITIES);
        let (own, key) = (certificates(&file)?, content(&key_file)?);
        let key = PrivateKeyDer::from_pem_slice(&key)
            .map_err(|_| wrong(&key_file, "this is no private key in PEM format"))?;
        let provider = Arc::new(provider());
        let algorithms = provider.signature_verification_algorithms;
        CertifiedKey::from_der(own.0.clone(), key.clone_key(), &provider).map_err(|error| {
            let (key, file) = (key_file.display(), file.display());
            match error {
                rustls::Error::InconsistentKeys(_) => {
                    Error::Wrong(format!("{key} is not the key of {file}"))
                }
                error => Error::Wrong(format!("{key}: {error}")),
            }
        })?;
        let mut roots = RootCertStore::empty();
        for authority in certificates(&authorities)?.0 {
            roots.add(authority).map_err(|error| wrong(&authorities, &error.to_string()))?;
        }
        let roots = Arc::new(roots);
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
        let verifier = verifier.build().map_err(|error| wrong(&authorities, &error.to_string()))?;
        let unusable = |error: rustls::Error| wrong(&file, &error.to_string());

        let members = MemberVerifier { roots: Arc::clone(&roots), algorithms };
        let mut calls = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])
            .map_err(unusable)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(members))
            .with_client_auth_cert(own.0.clone(), key.clone_key())
            .map_err(unusable)?;
        calls.resumption = Resumption::disabled();
        calls.enable_sni = false;
        let mut callers = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(unusable)?
            .with_client_cert_verifier(Arc::clone(&verifier))
            .with_single_cert(own.0.clone(), key)
            .map_err(unusable)?;
        callers.session_storage = Arc::new(NoServerSessionStorage {});
        callers.send_tls13_tickets = 0;
        Ok(Credentials {
            own,
            calls: Arc::new(calls),
            callers: Arc::new(callers),
            roots,
            verifier,
            file,
        })
    }

    /// Checks the certificate as others will at this time.
    pub(super) fn check(&self, now: SystemTime) -> Result<(), Error> {
        let (file, own) = (&self.file, &self.own);
        if own.name().is_none() {
            return Err(wrong(file, "the certificate has no host name"));
        }
        if own.ends() <= now {
            return Err(wrong(file, &format!("the certificate ended on {}", date(own.ends()))));
        }
        let now = now.duration_since(UNIX_EPOCH).unwrap_or_default();
        let now = UnixTime::since_unix_epoch(now);
        let checked = self.verifier.verify_client_cert(&own.0[0], &own.0[1..], now);
        checked.map_err(|error| wrong(file, &handshake::fault(&error))).map(drop)
    }

    /// Whether a certificate may answer calls, which those of clients may not.
    pub(super) fn is_servers(&self, certificate: &Certificate) -> bool {
        let Some(parsed) = certificate.parsed() else { return false };
        let algorithms = provider().signature_verification_algorithms.all;
        let (now, between) = (UnixTime::now(), &certificate.0[1..]);
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, between, now, algorithms)
            .is_ok()
    }
}

/// Accepts the certificates of all members. Which member answers is compared after the handshake,
/// since a client may know nothing but an address.
#[derive(Debug)]
struct MemberVerifier {
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for MemberVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let parsed = ParsedCertificate::try_from(end_entity)?;
        let (roots, algorithms) = (&self.roots, self.algorithms.all);
        verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, algorithms)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::General("only TLS 1.3 is spoken".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Returns the name of the pair in a folder, if it has one.
fn pair_in(folder: &Path) -> Option<&'static str> {
    PAIRS.into_iter().find(|pair| folder.join(format!("{pair}.crt")).exists())
}

/// Describes what is wrong with a folder without a pair, and names the folders nearby that have
/// one.
fn without_pair(folder: &Path) -> Error {
    let (what, place) = match fs::read_dir(folder) {
        Ok(_) => ("has no certificate itself".to_owned(), folder),
        Err(error) => {
            let what = match error.kind() {
                ErrorKind::NotFound => "does not exist".to_owned(),
                ErrorKind::NotADirectory => "is a file, not a folder".to_owned(),
                _ => format!("cannot be read ({error})"),
            };
            let parent = folder.parent().filter(|parent| !parent.as_os_str().is_empty());
            (what, parent.unwrap_or(Path::new(".")))
        }
    };
    let inner = fs::read_dir(place).into_iter().flatten().flatten().map(|entry| entry.path());
    let good = [place.to_owned()].into_iter().chain(inner).filter(|it| pair_in(it).is_some());
    let mut good: Vec<String> = good.map(|folder| folder.display().to_string()).collect();
    good.sort();
    let way = match good.len() {
        0 => "node.crt, client.crt or tls.crt is missing (`indelible certs make` makes them)"
            .to_owned(),
        1..=SHOWN_MAX => format!("give {}", good.join(" or ")),
        _ => format!("give {} or another one beside these", good[..SHOWN_MAX].join(" or ")),
    };
    Error::Missing(format!("{} {what}: {way}", folder.display()))
}

/// Reads all certificates of a file.
pub(super) fn certificates(path: &Path) -> Result<Certificate, Error> {
    let content = content(path)?;
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&content).collect();
    match all {
        Ok(all) if !all.is_empty() => Ok(Certificate(all)),
        Ok(_) | Err(_) => Err(wrong(path, "this is no certificate in PEM format")),
    }
}

fn content(path: &Path) -> Result<Vec<u8>, Error> {
    fs::read(path).map_err(|error| {
        let line = format!("{}: {error}", path.display());
        if error.kind() == ErrorKind::NotFound { Error::Missing(line) } else { Error::Wrong(line) }
    })
}

fn wrong(path: &Path, why: &str) -> Error {
    Error::Wrong(format!("{}: {why}", path.display()))
}
