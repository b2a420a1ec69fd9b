//! Injects disk, network and clock faults into a node, through the preloaded library `faults.c`.

use libtest_mimic::Failed;
use tempfile::TempDir;

use super::{Run, command};

/// With `faults.c` or `bad_disk.c`, a block that begins with these bytes cannot be read.
pub(crate) const BAD_SECTOR: &[u8] = b"<bad sector>";

/// Compiles `faults.c` into this folder. Returns the command prefix that preloads it into a node.
pub(crate) fn preloading(faults: &TempDir) -> Result<impl Fn(u16) -> Vec<String> + use<>, Failed> {
    let (folder, library) = (faults.path().to_owned(), faults.path().join("faults.so"));
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/support/faults.c");
    command("gcc", "-shared -fPIC -o").arg(&library).arg(source).run()?.success()?;
    Ok(move |node| {
        let preload = format!("LD_PRELOAD={}", library.display());
        vec!["env".to_owned(), preload, format!("FAULTS={}/{node}", folder.display())]
    })
}
