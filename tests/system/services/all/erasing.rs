//! Tests of `backup --erase-hidden`.

use std::fs;
use std::path::Path;

use indelible::paxos::NodeId;
use libtest_mimic::Failed;

use super::room::Room;
use super::{NODES, formatted, output, running, say, verified};
use crate::support::{PROGRAM, Run, command, entries};

const SECRET: &str = "hunter2-is-my-password";

/// Whether any file at or below this path has the secret in its bytes.
fn has_secret(path: &Path) -> Result<bool, Failed> {
    if path.is_dir() {
        return entries(path)?.iter().try_fold(false, |found, it| Ok(found || has_secret(it)?));
    }
    Ok(fs::read(path)?.windows(SECRET.len()).any(|bytes| bytes == SECRET.as_bytes()))
}

/// Fails if a backup of a running cluster, to a pipe or from stores keeps hidden or cut text, or
/// does not say what it has erased; if the new cluster has the text in any file; or if that cluster
/// lacks a line or fails `verify` or `audit`.
pub(super) async fn leaves_no_byte() -> Result<(), Failed> {
    let mut old = running(1).await?;
    say(&old, &format!("{SECRET}, in history that is cut"))?;
    let first = say(&old, "hello")?;
    output(&old, &format!("retention --yes --before {first}"))?;
    let secret = say(&old, SECRET)?;
    Room::open(&old).hide(secret).await?;
    say(&old, "oops")?;
    let shown = output(&old, "chat")?;
    output(&old, "backup --to=whole.backup")?;
    let summary = output(&old, "backup --to=live.backup --erase-hidden")?;
    assert!(summary.contains("erased: 1 hidden lines, 0 hidden polls"), "{summary}");
    let piped =
        format!("'{PROGRAM}' backup {} --to - --erase-hidden | cat >piped.backup", old.flag);
    command("sh", "-c").arg(piped).current_dir(old.folder()).run()?.success()?;
    old.shut_down(NodeId(0)).await?;
    output(&old, "backup --to=cold.backup --from-store=node-0 --erase-hidden")?;
    assert!(has_secret(&old.path("whole.backup"))? && has_secret(&old.store(NodeId(0)))?);
    for backup in ["live.backup", "piped.backup", "cold.backup"] {
        old.offline(&format!("backup --check {backup}")).run()?.success()?;
        assert!(!has_secret(&old.path(backup))?, "{backup}");
    }

    let mut new = formatted(3)?;
    for node in NODES {
        new.wipe(node)?;
        let restore = format!("restore --id={} --ballast=0 --first-slot=5000", node.0);
        new.on_store(node, &restore).arg(old.path("live.backup")).run()?.success()?;
        let log = format!("--log-file={}", new.path(&format!("{}.executed", node.0)).display());
        new.set_flags_of(node, &[&log, "--snapshot-every=2"]);
    }
    new.up().await?;
    assert_eq!(output(&new, "chat")?, shown);
    say(&new, "and on")?;
    verified(&new, "0.executed").await?;
    output(&new, "backup --to=next.backup")?;
    new.kill_all(&NODES);
    output(&new, "audit node-0 node-1 node-2")?;
    assert!(!has_secret(new.folder())?);
    Ok(())
}
