//! The files of a certificate, and the TLS settings built from them.
//!
//! A folder has the trusted authorities in `ca.crt`, and one pair of certificate and key:
//! `node.crt` and `node.key`, `client.crt` and `client.key`, or `tls.crt` and `tls.key`.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::ring::cipher_suite::{
    TLS13_AES_128_GCM_SHA256, TLS13_CHACHA20_POLY1305_SHA256,
};
use rustls::crypto::ring::{self, kx_group};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme};

use super::certificate::Certificate;
use super::chain::{Authorities, Expiry, Usage};
use super::{Error, diagnosis, pem, wrong};

/// The accepted file names of a certificate and its key, without the extension.
const PAIRS: [&str; 3] = ["node", "client", "tls"];

/// The file with the authorities.
pub(super) const AUTHORITIES: &str = "ca.crt";

/// The maximum size of a chain in KiB. rustls receives handshake messages of up to 64 KiB.
const CHAIN_KIB_MAX: usize = 60;

/// The maximum number of folders that a message names.
const SHOWN_MAX: usize = 8;

/// A loaded certificate, with the TLS settings for outgoing and incoming connections.
pub(super) struct Credentials {
    pub(super) own: Certificate,
    pub(super) client_config: Arc<ClientConfig>,
    pub(super) server_config: Arc<ServerConfig>,
    pub(super) authorities: Authorities,
    pub(super) expiry: Expiry,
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

/// Reads a certificate and its key. The file of the certificate may list its chain in any order.
pub(super) fn read_pair(
    file: &Path,
    key_file: &Path,
) -> Result<(Certificate, PrivateKeyDer<'static>), Error> {
    let (mut chain, key) = (pem::certificates(file)?, pem::key(key_file)?);
    let loaded = provider().key_provider.load_private_key(key.clone_key());
    let loaded = loaded.map_err(|_| wrong(key_file, &diagnosis::key_fault(&chain)))?;
    if !loaded.public_key().is_some_and(|public_key| chain.put_first(&public_key)) {
        let (key, file) = (key_file.display(), file.display());
        return Err(Error::Wrong(format!("the key {key} does not match the certificate {file}")));
    }
    if chain.0.iter().map(|der| der.len()).sum::<usize>() > CHAIN_KIB_MAX << 10 {
        let why = format!(
            "the certificate chain is larger than {CHAIN_KIB_MAX} KiB; keep only the certificate \
             and its issuers"
        );
        return Err(wrong(file, &why));
    }
    Ok((chain, key))
}

impl Credentials {
    /// Reads a certificate folder, and verifies the certificate as a peer would.
    pub(super) fn load(folder: &Path) -> Result<Credentials, Error> {
        let credentials = Credentials::read(folder)?;
        credentials.check(SystemTime::now()).map_err(|why| wrong(&credentials.file, &why))?;
        Ok(credentials)
    }

    /// Reads a certificate folder without verifying the certificate.
    pub(super) fn read(folder: &Path) -> Result<Credentials, Error> {
        let pair = pair_in(folder).ok_or_else(|| without_pair(folder))?;
        let file = folder.join(format!("{pair}.crt"));
        let (own, key) = read_pair(&file, &file.with_extension("key"))?;
        let authorities = Authorities::read(&folder.join(AUTHORITIES))?;
        // `Peer` checks the expiry of the authority after the handshake.
        let (roots, provider) = (authorities.roots(SystemTime::UNIX_EPOCH), Arc::new(provider()));
        let algorithms = provider.signature_verification_algorithms;
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
        // Send no authority hints: the names of a large CA bundle would not fit into a handshake.
        let verifier = verifier.clear_root_hint_subjects().build();
        let verifier = verifier.map_err(|error| wrong(folder, &error.to_string()))?;
        let unusable = |error: rustls::Error| {
            wrong(&file, &diagnosis::fault_in(&own, &authorities.certificates, &error))
        };

        let members = MemberVerifier { roots, algorithms };
        let mut client_config = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])
            .map_err(unusable)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(members))
            .with_client_auth_cert(own.0.clone(), key.clone_key())
            .map_err(unusable)?;
        client_config.resumption = Resumption::disabled();
        client_config.enable_sni = false;
        let mut server_config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(unusable)?
            .with_client_cert_verifier(verifier)
            .with_single_cert(own.0.clone(), key)
            .map_err(unusable)?;
        server_config.session_storage = Arc::new(NoServerSessionStorage {});
        server_config.send_tls13_tickets = 0;
        let (client_config, server_config, expiry) =
            (client_config.into(), server_config.into(), authorities.expiry(&own));
        Ok(Credentials { own, client_config, server_config, authorities, expiry, file })
    }

    fn check(&self, now: SystemTime) -> Result<(), String> {
        let Credentials { own, authorities, expiry, .. } = self;
        if expiry.at <= now {
            return Err(format!("the certificate expired on {}", expiry.describe()));
        }
        let verified = authorities.verify(own, Usage::Client, now);
        verified.map_err(|error| diagnosis::fault_in(own, &authorities.certificates, &error))?;
        let nameless = "the certificate has no host name: it needs a DNS name in subjectAltName";
        own.name().map(drop).ok_or_else(|| nameless.to_owned())
    }

    /// Whether both have the same certificates.
    pub(super) fn is_same(&self, other: &Credentials) -> bool {
        self.own == other.own && self.authorities == other.authorities
    }

    pub(super) fn warn_if_key_is_public(&self) {
        pem::warn_if_public(&self.file.with_extension("key"));
    }
}

/// Accepts the certificate of any member. The member's name is checked after the handshake, because
/// a client may know only an address.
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
        Err(rustls::Error::General("only TLS 1.3 is supported".to_owned()))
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

/// Returns the error for a folder without a certificate. It suggests nearby folders with one.
fn without_pair(folder: &Path) -> Error {
    let (what, place) = match fs::read_dir(folder) {
        Ok(_) => ("does not contain a certificate".to_owned(), folder),
        Err(error) => {
            let what = match error.kind() {
                ErrorKind::NotFound => "does not exist".to_owned(),
                ErrorKind::NotADirectory => "is a file, not a directory".to_owned(),
                _ => {
                    return Error::Missing(format!(
                        "cannot read the certificate directory `{}`: {error}",
                        folder.display()
                    ));
                }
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
        0 => "expected a directory with node.crt, client.crt or tls.crt (see docs/security.md)"
            .to_owned(),
        1..=SHOWN_MAX => format!("use {}", good.join(" or ")),
        _ => format!("use a certificate directory such as {}", good[..SHOWN_MAX].join(", ")),
    };
    Error::Missing(format!("`{}` {what}; {way}", folder.display()))
}
