//! Mutual TLS, the same for all systems: version 1.3, AES-128-GCM, and keys on the curve P-256.

use std::fs;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::crypto::ring::cipher_suite::TLS13_AES_128_GCM_SHA256;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::Outcome;

/// The name in the certificate of all clients.
pub(crate) const CLIENT: &str = "bench";

const HOST: &str = "127.0.0.1";

/// The certificate authority of one cluster.
pub(crate) struct Authority {
    folder: PathBuf,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

impl Authority {
    /// Creates an authority that keeps its certificates below the folder of a cluster.
    pub(crate) fn new(folder: &Path) -> Outcome<Authority> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate()?)?;
        Ok(Authority { folder: std::path::absolute(folder.join("certs"))?, issuer })
    }

    /// Issues a certificate. Returns a folder with `ca.crt`, `tls.crt` and `tls.key`, and with both
    /// of the latter in `tls.pem`.
    pub(crate) fn issue(&self, name: &str) -> Outcome<PathBuf> {
        // Indelible checks the name, and the peers check the address.
        let mut params = CertificateParams::new([name.to_owned(), HOST.to_owned()])?;
        params.distinguished_name.push(DnType::CommonName, name);
        params.extended_key_usages =
            if name == CLIENT { vec![ClientAuth] } else { vec![ClientAuth, ServerAuth] };
        let (key, folder) = (KeyPair::generate()?, self.folder.join(name));
        let certificate = params.signed_by(&key, &self.issuer)?.pem();
        fs::create_dir_all(&folder)?;
        for (file, text) in [
            ("ca.crt", self.issuer.pem()),
            ("tls.pem", key.serialize_pem() + &certificate),
            ("tls.key", key.serialize_pem()),
            ("tls.crt", certificate),
        ] {
            let mut options = fs::File::options();
            let mut file =
                options.write(true).create_new(true).mode(0o600).open(folder.join(file))?;
            file.write_all(text.as_bytes())?;
        }
        Ok(folder)
    }
}

/// The byte stream of a connection.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// Opens the connections of clients. The default opens them without TLS.
#[derive(Clone, Default)]
pub(crate) struct Dialer(Option<TlsConnector>);

impl Dialer {
    /// Returns a dialer with the certificate in this folder.
    pub(crate) fn with_certificate(folder: &Path) -> Outcome<Dialer> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(folder.join("ca.crt"))?)?;
        let certificate = CertificateDer::from_pem_file(folder.join("tls.crt"))?;
        let key = PrivateKeyDer::from_pem_file(folder.join("tls.key"))?;
        let cipher_suites = vec![TLS13_AES_128_GCM_SHA256];
        #[expect(deprecated, reason = "the program has the same provider")]
        let provider = CryptoProvider { cipher_suites, ..ring::default_provider() };
        let mut config = ClientConfig::builder_with_provider(provider.into())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![certificate], key)?;
        // gRPC needs this, and the other servers ignore it.
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Dialer(Some(Arc::new(config).into())))
    }

    /// The scheme of an URL for such connections.
    pub(crate) fn scheme(&self) -> &'static str {
        if self.0.is_some() { "https" } else { "http" }
    }

    /// Connects to a port of this machine, and completes the handshake.
    pub(crate) async fn connect(&self, port: u16) -> Outcome<Box<dyn Stream>> {
        let socket = TcpStream::connect((HOST, port)).await?;
        socket.set_nodelay(true)?;
        Ok(match &self.0 {
            Some(tls) => Box::new(tls.connect(HOST.try_into()?, socket).await?),
            None => Box::new(socket),
        })
    }
}
