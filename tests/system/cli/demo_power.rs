//! Tests of `demo power`.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;

use super::demonstrations::shows_power_demo;
use super::demos::numbers;
use crate::support::need::{self, Need};
use crate::support::processes::{Process, survivors};
use crate::support::{PROGRAM, Run, TIMEOUT, command, data, entries, exit, indelible};
use crate::support::{test_if, until};

/// The exit status of a demo whose check has failed.
const FAILED: i32 = 70;

/// The ID of a user and a group without privileges.
const NOBODY: u32 = 65534;

pub(super) fn tests() -> Vec<Trial> {
    let name = |name| format!("cli::demo_power::{name}");
    let (seccomp, gcc) = (Need::SeccompListener, Need::Program("gcc"));
    vec![
        need::test(&name("only_the_control_loses_messages_in_sled_mode"), &[seccomp], || {
            story("", "its write-ahead log in sled")
        }),
        need::test(&name("only_the_control_loses_messages_in_tail_mode"), &[seccomp], || {
            story("--commit tail", "its write-ahead log before")
        }),
        need::test(&name("fails_if_fsync_does_nothing"), &[seccomp, gcc], without_fsync),
        need::test(&name("claims_nothing_where_it_cannot_run"), &[seccomp, gcc], unsupported),
        Trial::test(name("names_a_low_open_file_limit"), few_files),
        need::test(
            &name("cannot_run_with_an_unreadable_binary"),
            &[seccomp, Need::Root],
            unreadable,
        ),
        test_if(&name("no_node_outlives_the_demo"), &[seccomp], interrupted),
    ]
}

/// Fails if a node replies before its fsync, or if the demo rolls back too much or too little.
fn story(flags: &str, log: &str) -> Result<(), Failed> {
    let folder = data()?;
    let output = indelible(&format!("demo power {flags}")).current_dir(&folder).run()?;
    let errors = output.err.clone();
    let out = output.success()?;
    assert!(!errors.contains("corrupt"), "{errors}");
    assert!(entries(folder.path())?.is_empty());
    let paragraphs: Vec<&str> = out.split("\n\n").collect();
    let [introduction, majority, all, audit, summary, control, result] = paragraphs[..] else {
        return Err(format!("unexpected paragraphs:\n{out}").into());
    };
    assert!(introduction.contains(log), "{out}");
    assert!(shows_power_demo(&out), "the manual shows different output:\n{out}");

    let counts = |step: &str, word: &str| -> Vec<Vec<usize>> {
        step.lines().filter(|line| line.contains(word)).map(numbers).collect()
    };
    // Each acknowledged message is on three disks, of which at least one loses power in step 1.
    for (step, victims, copies) in [(majority, 3, 100), (all, 5, 3 * 200)] {
        let (losses, recoveries) = (counts(step, " lost "), counts(step, " recovered "));
        assert_eq!((losses.len(), recoveries.len()), (victims, victims), "{out}");
        // Only a log that was read before and after the failure gives one of these phrases.
        assert!(
            step.contains(" lost its unsynced ") || step.contains("no promise or vote"),
            "{out}"
        );
        assert!(recoveries.iter().map(|recovery| recovery[1]).sum::<usize>() >= copies, "{out}");
        assert!(step.contains("  Writes resumed "), "{out}");
    }
    assert!(audit.contains("  proved: 5 stores of 5 members\n"), "{out}");
    let [acknowledged, found, 0, 0] = numbers(summary)[..] else { return Err(out.into()) };
    assert!(acknowledged > 200 && found == acknowledged, "{out}");

    // The disks of the control were honest for the first message.
    let [gone, total] = counts(control, " on no disk")[0][..] else { return Err(out.into()) };
    assert!(0 < gone && gone < total, "{out}");
    assert!(control.contains(": message ") && result.contains(&format!(" lost {gone},")), "{out}");
    Ok(())
}

/// Returns a command that runs the program under `seccomp_parent.c`, which is built in `folder`.
pub(crate) fn under_filter(folder: &Path, mode: &str, line: &str) -> Result<Command, Failed> {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/cli/seccomp_parent.c");
    let parent = folder.join("seccomp_parent");
    command("gcc", "-o").arg(&parent).arg(source).run()?.success()?;
    let mut program = command(parent, mode);
    program.arg(*PROGRAM).args(line.split(' ')).current_dir(folder);
    Ok(program)
}

/// Fails if the probe mistakes a disabled fsync for a system on which the demo cannot run.
fn without_fsync() -> Result<(), Failed> {
    let folder = data()?;
    let output = under_filter(folder.path(), "skip-fsync", "demo power --keep")?.run()?;
    let output = output.fails(FAILED, "is unreadable after the power failure")?;
    assert!(output.out.contains("The power fails") && !output.out.contains("Summary"));
    Ok(())
}

fn unsupported() -> Result<(), Failed> {
    let folder = data()?;
    let output = under_filter(folder.path(), "listen", "demo power --keep")?.run()?;
    let output = output.fails(exit::UNAVAILABLE, "a parent process already uses seccomp")?;
    assert_eq!(output.out, "");
    assert!(!folder.path().join("data").exists(), "the demo has created a cluster");
    Ok(())
}

/// Fails if the demo runs out of descriptors midway, and blames a disk.
fn few_files() -> Result<(), Failed> {
    let folder = data()?;
    let mut demo = command("sh", "-c");
    demo.args(["ulimit -n 48; exec \"$0\" demo power", *PROGRAM]).current_dir(&folder);
    demo.run()?.fails(FAILED, "the open file limit is 48").map(drop)
}

/// Fails if the probe inspects only the demo's own process.
fn unreadable() -> Result<(), Failed> {
    // An ordinary user may be unable to reach the build directory.
    let folder = tempfile::tempdir_in("/tmp")?;
    let binary = folder.path().join("indelible");
    fs::copy(*PROGRAM, &binary)?;
    for path in [folder.path(), &binary] {
        fs::set_permissions(path, Permissions::from_mode(0o711))?;
    }
    let mut demo = command(&binary, "demo power");
    let output = demo.uid(NOBODY).gid(NOBODY).current_dir(&folder).run()?;
    output.fails(exit::UNAVAILABLE, "cannot inspect the open files").map(drop)
}

/// Fails if the demo's nodes keep running, or keep waiting for an answer to an fsync call.
async fn interrupted() -> Result<(), Failed> {
    for signal in [Signal::INT, Signal::KILL] {
        let folder = data()?;
        let mut demo =
            indelible("demo power").current_dir(&folder).stdout(Stdio::null()).start()?;
        let parent = Process::of(demo.id()).ok_or("the demo has exited")?;
        let all_nodes = async || Ok(Some(parent.descendants()).filter(|nodes| nodes.len() >= 5));
        let nodes = until("five nodes run", all_nodes).await?;
        demo.signal(signal)?;
        assert!(!demo.ended().await?.success());
        assert_eq!(survivors(&nodes, TIMEOUT), []);
    }
    Ok(())
}
