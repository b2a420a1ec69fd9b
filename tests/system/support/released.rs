//! Unpacks the stores that earlier releases wrote, which are archived in `tests/released`.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use libtest_mimic::Failed;

use super::{Run, command, entries};

/// The commit of release 0.3.0.
pub(crate) const RELEASE_0_3: &str = "ed00de3";

/// Unpacks those files of a commit's archive whose names begin with `prefix`.
pub(crate) fn unpack(commit: &str, prefix: &str, folder: &Path) -> Result<(), Failed> {
    let name = if prefix.starts_with("team") { "team" } else { "stores" };
    let archive = format!("{}/tests/released/{commit}/{name}.tar.xz", env!("CARGO_MANIFEST_DIR"));
    let mut tar = command("tar", "--no-same-owner --wildcards -xJf");
    tar.args([archive, format!("{prefix}*")]).current_dir(folder).run()?.success().map(drop)
}

/// Returns the checksum of every file below these folders, and 0 for each folder.
pub(crate) fn checksums(folders: &[PathBuf]) -> Result<BTreeMap<PathBuf, u32>, Failed> {
    let mut found = BTreeMap::new();
    for folder in folders {
        for path in entries(folder)? {
            if path.is_dir() {
                found.extend(checksums(std::slice::from_ref(&path))?);
                found.insert(path, 0);
            } else {
                found.insert(path.clone(), crc32fast::hash(&fs::read(path)?));
            }
        }
    }
    Ok(found)
}
