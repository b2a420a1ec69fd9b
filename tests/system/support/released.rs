//! The earlier releases: their table `tests/released/releases.txt`, their programs, and the stores
//! that they wrote.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use libtest_mimic::Failed;

use super::{Run, TestCluster, command, entries};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// A row of the table. A test that runs the binary of the [`newest`] release lists
/// `Need::Released(release)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Release {
    /// Such as `0.4.0`. This is also the name of its folder in `tests/released`.
    pub(crate) version: &'static str,
    /// The path to which `make released` builds the program. It builds only the newest release.
    pub(crate) program: &'static str,
}

impl Release {
    fn parse(row: &'static str) -> Release {
        let columns: Vec<&str> = row.split_whitespace().collect();
        let [version, commit] = columns[..] else {
            panic!("expected a version and a commit: {row}");
        };
        Release { version, program: format!("{ROOT}/target/released/indelible-{commit}").leak() }
    }

    pub(crate) fn is_built(&self) -> bool {
        Path::new(self.program).exists()
    }

    /// Returns the version for the name of a test, such as `0_4`.
    pub(crate) fn label(&self) -> String {
        self.version.strip_suffix(".0").unwrap_or(self.version).replace('.', "_")
    }

    /// Returns the path of a file that the release wrote.
    pub(crate) fn fixture(&self, name: &str) -> PathBuf {
        fixtures(self.version).join(name)
    }

    /// Returns the archive of the release's Python client, from which Python can import it.
    pub(crate) fn python_client(&self) -> PathBuf {
        self.fixture("python-client.zip")
    }
}

/// Returns all releases, oldest first.
pub(crate) fn all() -> &'static [Release] {
    static RELEASES: LazyLock<Vec<Release>> = LazyLock::new(|| {
        let lines = include_str!("../../released/releases.txt").lines();
        lines.filter(|line| !line.starts_with('#')).map(Release::parse).collect()
    });
    &RELEASES
}

/// Returns the release with this version, and all later ones.
pub(crate) fn since(version: &str) -> &'static [Release] {
    let at = all().iter().position(|release| release.version == version);
    &all()[at.unwrap_or_else(|| panic!("{version} is not in the table of releases"))..]
}

/// Returns the previous release, from which a rolling upgrade starts.
pub(crate) fn newest() -> &'static Release {
    all().last().expect("the table has rows")
}

/// Like [`TestCluster::command`], with any program, such as that of a release.
pub(crate) fn command_on(program: &str, cluster: &TestCluster, line: &str) -> Command {
    let mut command = command(program, line);
    command.arg(&cluster.flag).current_dir(cluster.folder());
    command
}

fn fixtures(version: &str) -> PathBuf {
    Path::new(ROOT).join("tests/released").join(version)
}

/// Unpacks those archived files of a version whose names begin with `prefix`.
pub(crate) fn unpack(version: &str, prefix: &str, folder: &Path) -> Result<(), Failed> {
    let name = if prefix.starts_with("team") { "team" } else { "stores" };
    unpack_archive(version, name, prefix, folder)
}

/// Like [`unpack`], from the archive with this name.
pub(crate) fn unpack_archive(
    version: &str,
    name: &str,
    prefix: &str,
    folder: &Path,
) -> Result<(), Failed> {
    let mut tar = command("tar", "--no-same-owner --wildcards -xJf");
    tar.arg(fixtures(version).join(format!("{name}.tar.xz"))).arg(format!("{prefix}*"));
    tar.current_dir(folder).run()?.success().map(drop)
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
