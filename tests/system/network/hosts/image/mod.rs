//! A stand-in for the image of `packaging/Dockerfile`: its programs, on top of the host's.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use libtest_mimic::Failed;

use crate::support::{PROGRAM, entries};

pub(super) const ROOT: &str = env!("CARGO_MANIFEST_DIR");
pub(super) const DOCKERFILE: &str = include_str!("../../../../../packaging/Dockerfile");

/// The script that runs a command in a container of the image.
pub(super) const CONTAINER: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/network/hosts/image/container.sh");

pub(super) const USER: u32 = 10001;
pub(super) const WORKDIR: &str = "/home/indelible";

/// Creates what [`CONTAINER`] needs in `data`. The file `hosts` is `/etc/hosts` of all containers.
pub(super) fn install(data: &Path) -> Result<(), Failed> {
    fs::create_dir(data.join("root"))?;
    fs::create_dir(data.join("bin"))?;
    fs::write(data.join("hosts"), "")?;
    set_mode(&data.join("bin"), 0o755)?;
    set_mode(&data.join("hosts"), 0o644)?;
    for script in entries(&Path::new(ROOT).join("packaging/image"))? {
        add_program(data, &script, &script.file_name().ok_or("a name")?.to_string_lossy())?;
    }
    add_program(data, PROGRAM.as_ref(), "indelible")
}

pub(super) fn add_program(data: &Path, program: &Path, name: &str) -> Result<(), Failed> {
    let copy = data.join("bin").join(name);
    fs::copy(program, &copy)?;
    set_mode(&copy, 0o755)
}

/// Returns the environment variables of the image.
pub(super) fn variables() -> impl Iterator<Item = (&'static str, &'static str)> {
    let lines = DOCKERFILE.lines().filter_map(|line| line.strip_prefix("ENV "));
    let own = lines.flat_map(str::split_whitespace).filter_map(|it| it.split_once('='));
    own.chain([("PATH", "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")])
}

pub(super) fn set_mode(path: &Path, mode: u32) -> Result<(), Failed> {
    Ok(fs::set_permissions(path, Permissions::from_mode(mode))?)
}
