//! Tests `packaging/third-party-licenses` on a project with one vendored crate.

use std::fs;

use libtest_mimic::Failed;

use crate::support::{Output, Run, command, data};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/third-party-licenses");

const VENDORED: &str =
    "source.crates-io.replace-with = 'vendored'\nsource.vendored.directory = 'vendor'";

/// Fails if the license of bundled code is omitted, or if a crate without a license is packaged
/// although the script lists no reason for it.
pub(super) fn every_crate_has_a_license() -> Result<(), Failed> {
    let licenses = [("LICENSE-MIT", "Copyright Ann"), ("c/zlib/COPYING", "Copyright Bob")];
    collect("bundler", &licenses)?.prints(0, "Copyright Ann")?;
    collect("bundler", &licenses)?.prints(0, "Copyright Bob")?;
    collect("bare", &[])?.fails(1, "bare v1.0.0 has no license file")?;
    collect("fxhash", &[])?.prints(0, "used under the Apache License").map(drop)
}

/// Runs the script in a project whose only dependency has this name and these additional files.
fn collect(name: &str, files: &[(&str, &str)]) -> Result<Output, Failed> {
    let folder = data()?;
    let package = |name| format!("[package]\nname = '{name}'\nversion = '1.0.0'\n");
    let own = package("program") + &format!("[dependencies]\n{name} = '1'\n[workspace]");
    let project = [("Cargo.toml", &*own), ("src/lib.rs", ""), (".cargo/config.toml", VENDORED)];
    let manifest = package(name) + "license = 'MIT'\nauthors = ['Ann']";
    let checksums = (".cargo-checksum.json", r#"{"files": {}}"#);
    let vendored = [&[("Cargo.toml", &*manifest), ("src/lib.rs", ""), checksums], files].concat();
    for (root, files) in [(".", &project[..]), (&format!("vendor/{name}"), &vendored)] {
        for (path, text) in files {
            let path = folder.path().join(root).join(path);
            fs::create_dir_all(path.parent().ok_or("no parent")?)?;
            fs::write(path, text)?;
        }
    }
    command(env!("CARGO"), "generate-lockfile --offline").current_dir(&folder).run()?.success()?;
    command(SCRIPT, "").env("CARGO", env!("CARGO")).current_dir(&folder).run()
}
