//! A temporary home folder, so that shells and browsers write nothing into the user's own.
//!
//! CI fails if the tests change the shell history, settings or caches in the real home directory.

use std::io;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use super::PROGRAM;

/// The variables that locate the Rust toolchain, and their defaults in the user's home.
const TOOLCHAIN: [(&str, &str); 2] = [("CARGO_HOME", ".cargo"), ("RUSTUP_HOME", ".rustup")];

/// An empty home folder. Dropping this value removes it.
pub(crate) struct Home(TempDir);

impl Home {
    pub(crate) fn new() -> io::Result<Home> {
        tempfile::Builder::new().prefix("home-").tempdir_in(env!("CARGO_TARGET_TMPDIR")).map(Home)
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    /// Makes this folder the home of a command, and of all processes that the command starts.
    pub(crate) fn give_to<'c>(&self, command: &'c mut Command) -> &'c mut Command {
        // Without these variables, programs derive the paths from `HOME`.
        for (name, _) in std::env::vars_os() {
            if name == "HISTFILE" || name.to_string_lossy().starts_with("XDG_") {
                command.env_remove(name);
            }
        }
        for (name, folder) in TOOLCHAIN {
            if let (None, Some(real_home)) = (std::env::var_os(name), std::env::home_dir()) {
                command.env(name, real_home.join(folder));
            }
        }
        // This user has installed the binary, so suggested commands begin with `indelible`.
        if let (Some(directory), Ok(path)) = (Path::new(*PROGRAM).parent(), std::env::var("PATH")) {
            command.env("PATH", format!("{}:{path}", directory.display()));
        }
        // Mesa, with which browsers draw, ignores `HOME` and looks up the user's real home.
        command.env("MESA_SHADER_CACHE_DISABLE", "true");
        command.env("HOME", self.path())
    }
}
