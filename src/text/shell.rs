//! Builds the command lines that the program prints for users to paste.

use std::env;
use std::ffi::OsStr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::LazyLock;

use crate::text::terminal::harmless;

/// The name of the installed binary.
const NAME: &str = "indelible";

/// The environment variable that passes [`program`] to a helper process. The helper runs under a
/// display name, which is not a command.
pub(crate) const PROGRAM_VARIABLE: &str = "INDELIBLE_HELPER_PROGRAM";

/// Quotes a word for a shell, if necessary.
pub(crate) fn quote(word: &[u8]) -> String {
    if word.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-_./:=,@+".contains(byte)) {
        return harmless(word);
    }
    if harmless(word).as_bytes() == word {
        return format!("'{}'", harmless(word).replace('\'', r"'\''"));
    }
    format!("$'{}'", word.escape_ascii())
}

/// Like [`quote`], for a path or a flag.
pub(crate) fn quote_os(word: impl AsRef<OsStr>) -> String {
    quote(word.as_ref().as_encoded_bytes())
}

/// Returns the shell word that runs this binary.
pub(crate) fn program() -> &'static str {
    static PROGRAM: LazyLock<String> = LazyLock::new(|| {
        let own = |_| program_started_as(&env::args_os().next().unwrap_or_default());
        env::var(PROGRAM_VARIABLE).unwrap_or_else(own)
    });
    &PROGRAM
}

/// Returns `indelible` if that command runs this binary, and otherwise the quoted `path`.
pub(crate) fn program_started_as(path: &OsStr) -> String {
    if path.is_empty() || is_on_path() { NAME.to_owned() } else { quote_os(path) }
}

/// Whether the first `indelible` on the PATH is this binary, or a link to it.
fn is_on_path() -> bool {
    let executable = |path: &Path| {
        let file = path.metadata().ok()?;
        (file.is_file() && file.mode() & 0o111 != 0).then(|| (file.dev(), file.ino()))
    };
    let directories = env::var_os("PATH").unwrap_or_default();
    let found = env::split_paths(&directories).find_map(|it| executable(&it.join(NAME)));
    found.is_some() && found == env::current_exe().ok().and_then(|own| executable(&own))
}
