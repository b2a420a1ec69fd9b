//! The join code and the moderator secret: read from flags or files, and reloaded from the files.
//!
//! No error or warning includes a secret.

use std::path::Path;

use tokio::sync::watch;

use crate::apps::web::monitor::GatewayMonitor;
use crate::apps::web::room::{Secret, Secrets};
use crate::apps::web::watched_file::WatchedFile;
use crate::cli::common::exit::{Failure, Status};
use crate::text;

/// Recommended minimum length of a secret. A shorter secret can be guessed within days.
const SECRET_CHARS_ADVISED: usize = 8;

/// The maximum length of a secret, in bytes.
const SECRET_BYTES_MAX: usize = 1024;

const LOG_TARGET: &str = "indelible::cli::apps::web::page";

/// One of the two secrets, with its file if it has one.
pub(super) struct SecretSource {
    /// The name of the secret in the log.
    what: &'static str,
    /// The name of its file in the metrics.
    label: &'static str,
    text: Option<String>,
    file: Option<WatchedFile>,
}

/// Both secrets, and the channel on which the room gets their hashes.
pub(super) struct SecretSources {
    /// The join code, and then the moderator secret.
    sources: [SecretSource; 2],
    pub(super) hashes: watch::Sender<Secrets>,
}

impl SecretSource {
    pub(super) fn join_code(given: Option<&str>, file: Option<&Path>) -> Result<Self, Failure> {
        SecretSource::read(("join code", "join_code"), given, file)
    }

    pub(super) fn moderator(given: Option<&str>, file: Option<&Path>) -> Result<Self, Failure> {
        SecretSource::read(("moderator secret", "moderator_secret"), given, file)
    }

    fn read(
        (what, label): (&'static str, &'static str),
        given: Option<&str>,
        path: Option<&Path>,
    ) -> Result<SecretSource, Failure> {
        let mut source = SecretSource { what, label, text: None, file: None };
        if let Some(given) = given {
            let flag =
                format!("--{} (or INDELIBLE_{})", what.replace(' ', "-"), label.to_uppercase());
            let bad = |why| Failure::new(Status::Usage, format!("{flag}: {why}"));
            source.text = Some(parse(given, &flag).map_err(bad)?);
        } else if let Some(path) = path {
            let (file, bytes) = WatchedFile::read(path).map_err(|it| Failure::file(path, &it))?;
            let bad = |why| Failure::new(Status::Config, format!("{}: {why}", path.display()));
            (source.text, source.file) = (Some(parse_file(&bytes, path).map_err(bad)?), Some(file));
        }
        Ok(source)
    }

    /// Waits for a reload, and returns the path with the file's secret or its error. Cancel safe.
    async fn next(&mut self) -> (String, Result<String, String>) {
        let Some(file) = &mut self.file else { return std::future::pending().await };
        let text = file.next().await.and_then(|bytes| parse_file(&bytes, file.path()));
        (file.path().display().to_string(), text)
    }
}

impl SecretSources {
    pub(super) fn new(code: SecretSource, moderator: SecretSource) -> Result<Self, Failure> {
        let hashes = hash([code.text.as_deref(), moderator.text.as_deref()])
            .map_err(|why| Failure::new(Status::Usage, why))?;
        Ok(SecretSources { sources: [code, moderator], hashes: watch::Sender::new(hashes) })
    }

    /// Replaces the source of the join code, and returns the code.
    pub(super) fn set_join_code(&mut self, source: SecretSource) -> Result<String, Failure> {
        let code = source.text.clone().unwrap_or_default();
        self.replace(0, code.clone()).map_err(|why| Failure::new(Status::Usage, why))?;
        self.sources[0] = source;
        Ok(code)
    }

    /// Reloads the files for ever. After an error, the former secret stays.
    pub(super) async fn follow(mut self, monitor: &GatewayMonitor) {
        for source in self.sources.iter().filter(|source| source.file.is_some()) {
            monitor.set_reload_failed(source.label, false);
        }
        loop {
            let [code, moderator] = &mut self.sources;
            let (index, (path, text)) = tokio::select! {
                reloaded = code.next() => (0, reloaded),
                reloaded = moderator.next() => (1, reloaded),
            };
            let outcome = text.and_then(|text| self.replace(index, text));
            let SecretSource { what, label, .. } = self.sources[index];
            monitor.set_reload_failed(label, outcome.is_err());
            match outcome {
                Ok(true) => tracing::warn!(
                    target: LOG_TARGET,
                    "loaded a new {what} from {path}; the previous one is no longer valid"
                ),
                Ok(false) => {
                    tracing::info!(target: LOG_TARGET, "reloaded {path}; the {what} is unchanged");
                }
                Err(why) => tracing::error!(
                    target: LOG_TARGET,
                    "failed to reload {path}: {why}. The previous {what} remains valid"
                ),
            }
        }
    }

    /// Replaces one secret, and returns whether its hash has changed.
    fn replace(&mut self, index: usize, text: String) -> Result<bool, String> {
        let mut texts = self.sources.each_ref().map(|source| source.text.as_deref());
        texts[index] = Some(&text);
        let hashes = hash(texts)?;
        self.sources[index].text = Some(text);
        Ok(self.hashes.send_if_modified(|former| std::mem::replace(former, hashes) != hashes))
    }
}

fn hash([code, moderator]: [Option<&str>; 2]) -> Result<Secrets, String> {
    let join_code = code.map(Secret::join_code);
    if join_code.is_some() && join_code == moderator.map(Secret::join_code) {
        return Err("the moderator secret is the same as the join code; choose a different secret"
            .to_owned());
    }
    Ok(Secrets { join_code, moderator: moderator.map(Secret::moderator) })
}

fn parse_file(bytes: &[u8], path: &Path) -> Result<String, String> {
    parse(&text::decode(bytes).map_err(|error| error.to_string())?, &path.display().to_string())
}

/// Validates a secret. `source` names its flag or its file in a warning.
fn parse(text: &str, source: &str) -> Result<String, String> {
    let text = text.trim();
    let is_invisible = Secret::join_code(text) == Secret::join_code("");
    if is_invisible || text.len() > SECRET_BYTES_MAX || text.contains(['\n', '\r']) {
        return Err(format!(
            "expected a single line with a secret of 1 to {SECRET_BYTES_MAX} bytes"
        ));
    }
    if text.chars().count() < SECRET_CHARS_ADVISED {
        tracing::warn!(
            target: LOG_TARGET,
            "{source}: the secret is easy to guess; use at least {SECRET_CHARS_ADVISED} characters"
        );
    }
    Ok(text.to_owned())
}
