//! The join code that `local` keeps in its directory, so that a restart cannot open a closed room.

use std::ffi::OsString;
use std::fs;
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use crate::cli::common::exit::Failure;
use crate::storage::disk::sync;

/// The file with the generated code.
const GENERATED: &str = "join-code.txt";

/// The file with the path of the last `--join-code-file`.
const REMEMBERED: &str = "join-code.path";

/// The number of hexadecimal digits in a generated code. That many digits of a UUID are random.
const DIGITS: usize = 12;

/// Returns the file in which `local` remembers the path of the code file.
pub(super) fn record(dir: &Path) -> PathBuf {
    dir.join(REMEMBERED)
}

/// Returns the code file that an earlier run was given.
pub(super) fn remembered(dir: &Path) -> Result<Option<PathBuf>, Failure> {
    let record = record(dir);
    match fs::read(&record) {
        Ok(path) => Ok(Some(OsString::from_vec(path).into())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Failure::file(&record, &error)),
    }
}

/// Records the code file for later runs, which may have a different working directory.
pub(super) fn remember(dir: &Path, file: &Path) -> Result<(), Failure> {
    let file = std::path::absolute(file).map_err(|error| Failure::file(file, &error))?;
    let record = record(dir);
    fs::write(&record, file.as_os_str().as_bytes()).map_err(|error| Failure::file(&record, &error))
}

/// Forgets the earlier codes, so that a code that was replaced does not become valid again.
pub(super) fn forget(dir: &Path) -> Result<(), Failure> {
    for path in [record(dir), dir.join(GENERATED)] {
        if let Err(error) = fs::remove_file(&path)
            && error.kind() != ErrorKind::NotFound
        {
            return Err(Failure::file(&path, &error));
        }
    }
    Ok(())
}

/// Returns the file with the generated code. The first call creates it.
pub(super) fn generated(dir: &Path) -> Result<PathBuf, Failure> {
    let path = dir.join(GENERATED);
    if !path.exists() {
        generate(&path).map_err(|error| Failure::file(&path, &error))?;
    }
    Ok(path)
}

fn generate(path: &Path) -> io::Result<()> {
    let digits = uuid::Uuid::new_v4().simple().to_string();
    let mut file = fs::File::options().write(true).create_new(true).mode(0o600).open(path)?;
    writeln!(file, "{}", &digits[..DIGITS])?;
    sync::data(&file)
}
