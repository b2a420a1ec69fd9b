//! Reads certificates and private keys from PEM files, and tolerates common editing damage.
//!
//! The reader ignores all non-ASCII characters, so a file may mix encodings, byte order marks and
//! line ends. Blocks may be indented, and may follow each other without a line end. Other text is
//! ignored, and so is a block whose first line is commented out.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use rustix::fs::{Mode, OFlags};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::certificate::{self, Certificate};
use super::{Error, wrong};
use crate::text;

const LOG_TARGET: &str = "indelible::tls";

/// The maximum size of a PEM file in MiB: four times the bundle of all public authorities.
const FILE_MIB_MAX: u64 = 1;

const BEGIN: &str = "-----BEGIN ";

/// The text between a BEGIN line and its END line.
struct Block<'t> {
    label: &'t str,
    /// `None` if the END line is missing.
    body: Option<&'t str>,
}

impl Block<'_> {
    fn decode<T: PemObject>(&self) -> Option<T> {
        // Secret managers often export newlines as backslash escapes.
        let body = self.body?.replace("\\n", "").replace("\\r", "");
        let (label, body) = (self.label, body.split_ascii_whitespace().collect::<String>());
        let block = format!("{BEGIN}{label}-----\n{body}\n-----END {label}-----\n");
        T::from_pem_slice(block.as_bytes()).ok()
    }
}

/// Reads all certificates of a file.
pub(super) fn certificates(path: &Path) -> Result<Certificate, Error> {
    parse_certificates(&content(path)?).map_err(|why| wrong(path, &why))
}

/// Reads the first private key of a file.
pub(super) fn key(path: &Path) -> Result<PrivateKeyDer<'static>, Error> {
    parse_key(&content(path)?).map_err(|why| wrong(path, &why))
}

/// Logs a warning if all users of the machine may read this key file.
pub(super) fn warn_if_public(path: &Path) {
    if fs::metadata(path).is_ok_and(|file| file.permissions().mode() & 0o004 != 0) {
        let path = path.display();
        tracing::warn!(
            target: LOG_TARGET,
            "the key {path} is readable by other users: restrict it with `chmod 600`"
        );
    }
}

/// Reads a regular file of at most [`FILE_MIB_MAX`] MiB. A pipe could not be reloaded.
pub(super) fn read(path: &Path) -> io::Result<Vec<u8>> {
    // Without NONBLOCK, opening a FIFO waits for a writer.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        let kind = if metadata.is_dir() { "a directory" } else { "a pipe or a device" };
        return Err(io::Error::other(format!("this is {kind}, not a regular file")));
    }
    text::read_all(file, FILE_MIB_MAX)
}

fn content(path: &Path) -> Result<Vec<u8>, Error> {
    read(path).map_err(|error| {
        let line = format!("{}: {error}", path.display());
        match error.kind() {
            ErrorKind::NotFound => Error::Missing(line),
            ErrorKind::PermissionDenied => Error::Wrong(format!(
                "{line}. Use a copy of the certificate directory that is owned by the current \
                 user (see docs/security.md)"
            )),
            _ => Error::Wrong(line),
        }
    })
}

pub(super) fn parse_certificates(content: &[u8]) -> Result<Certificate, String> {
    let text = ascii(content);
    let blocks = blocks(&text);
    let mut all = Vec::new();
    for block in blocks.iter().filter(|block| block.label == "CERTIFICATE") {
        let der = block.decode::<CertificateDer<'_>>();
        let der = der.filter(|der| certificate::parse(der).is_some());
        let number = all.len() + 1;
        all.push(der.ok_or_else(|| {
            format!("certificate #{number} in the file is corrupted or truncated")
        })?);
    }
    if all.is_empty() {
        return Err(format!("cannot load the certificate: {}", describe(content, &blocks, "x509")));
    }
    Ok(Certificate(all))
}

fn parse_key(content: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    const LABELS: [&str; 4] =
        ["PRIVATE KEY", "EC PRIVATE KEY", "RSA PRIVATE KEY", "ENCRYPTED PRIVATE KEY"];
    let text = ascii(content);
    let blocks = blocks(&text);
    let Some(block) = blocks.iter().find(|block| LABELS.contains(&block.label)) else {
        return Err(format!("not a private key: {}", describe(content, &blocks, "pkey")));
    };
    // The older formats mark encryption in a header.
    if block.label.starts_with("ENCRYPTED") || block.body.is_some_and(|it| it.contains("DEK-Info"))
    {
        return Err("the key is encrypted with a passphrase, which is not supported: decrypt it \
                    with `openssl pkey -in FILE -out NEW`"
            .to_owned());
    }
    block.decode().ok_or_else(|| "the key is corrupted or truncated".to_owned())
}

/// Returns the ASCII characters of a text in UTF-8, UTF-16 or a code page.
fn ascii(content: &[u8]) -> String {
    content.iter().filter(|byte| matches!(byte, 1..=127)).map(|byte| char::from(*byte)).collect()
}

fn blocks(text: &str) -> Vec<Block<'_>> {
    let parts: Vec<&str> = text.split(BEGIN).collect();
    let mut blocks = Vec::new();
    for (before, part) in parts.iter().zip(&parts[1..]) {
        let before = before.trim_end_matches([' ', '\t']);
        let before = before.strip_suffix("\\n").unwrap_or(before);
        let line = before.rsplit(['\n', '\r']).next().unwrap_or_default();
        // A dash belongs to the END line of the previous block.
        let is_start = line.is_empty() || line.ends_with('-') && !line.starts_with('#');
        if is_start && let Some((label, rest)) = part.split_once("-----") {
            let body = rest.split_once("-----END ").map(|(body, _)| body);
            blocks.push(Block { label, body });
        }
    }
    blocks
}

/// Describes a file that lacks the expected block. `command` is the subcommand of openssl for it.
fn describe(content: &[u8], blocks: &[Block<'_>], command: &str) -> String {
    /// The first byte of every structure in DER.
    const SEQUENCE: u8 = 0x30;
    let convert = |flags| format!("convert it with `openssl {command}{flags} -in FILE -out NEW`");
    match (blocks.first().map(|block| block.label), content) {
        (Some("PKCS7"), _) => {
            "the file is a PKCS #7 bundle; unpack it with `openssl pkcs7 -print_certs`".to_owned()
        }
        (Some("TRUSTED CERTIFICATE" | "X509 CERTIFICATE"), _) if command == "x509" => {
            format!("the file is in an OpenSSL-specific format; {}", convert(""))
        }
        (Some(label), _) => {
            format!("found a PEM block of type {:?}", &label[..label.len().min(40)])
        }
        (None, []) => "the file is empty".to_owned(),
        (None, [SEQUENCE, ..]) if !content.is_ascii() => format!(
            "the file is binary, not PEM; {} (for a .pfx file, use `openssl pkcs12`)",
            convert(" -inform der")
        ),
        (None, _) => format!("this is not a PEM file (no line starts with {})", BEGIN.trim_end()),
    }
}
