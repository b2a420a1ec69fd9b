//! A test for service authors: runs two programs of one service side by side, as a rolling upgrade
//! does.

use bytes::Bytes;
use fastrand::Rng;

use super::{
    ANSWER, CHECKSUM, CheckError, EXTENT, Flaw, Input, SNAPSHOT, Step, VIEW_SIZE, record, replay,
};
use crate::paxos::{Command, Request};
use crate::rsm::{Executor, StateMachine};

/// Tests that a cluster can move from the `old` program to the `new` one, node by node.
///
/// The check first runs [`check`](super::check()) on the new program. The old program then applies
/// the same log, up to the activation of a version that it does not know. Until then both must
/// agree on everything except the answers to queries. A command that arrives before its version
/// must also change nothing, since its client is told that it was refused. So `commands` should
/// include the new commands.
///
/// # Errors
///
/// Returns the first flaw. A difference between the programs is a [`Flaw::Version`].
pub fn check_upgrade<Old: StateMachine, New: StateMachine>(
    old: impl Fn() -> Old,
    new: impl Fn() -> New,
    commands: impl IntoIterator<Item = impl Into<Bytes>>,
    seed: u64,
) -> Result<(), CheckError> {
    let mut rng = Rng::with_seed(seed);
    let commands: Vec<Bytes> = commands.into_iter().map(Into::into).collect();
    let log = record(new(), &commands, &mut rng)?;
    compare_old(old(), &log)?;
    check_refused_commands(new(), &log)?;
    replay(&new, &log, &mut rng)
}

/// Applies the log to the old program, for as long as that program knows the active version.
fn compare_old<M: StateMachine>(machine: M, log: &[Step]) -> Result<(), CheckError> {
    let mut replica = Executor::new(machine);
    for step in log {
        // In a cluster, the old program is gone before this activation. Applying it would panic.
        if replica.check_version(&step.input.command).is_err() {
            break;
        }
        let mut shown = step.input.catch(|| step.input.apply(&mut replica))?;
        // Neither is replicated: a new program may answer new queries, and may gain a frozen view.
        shown.retain(|(name, _)| ![ANSWER, VIEW_SIZE].contains(name));
        if let Some((_, what)) =
            step.difference(&shown, "in the new implementation", "in the old one")
        {
            let what = format!("under version {}, {what}", replica.version());
            return Err(step.input.error(Flaw::Version, &what));
        }
    }
    Ok(())
}

/// Checks that each refused command has the effect of an empty one. The state need not stay the
/// same, because any command advances log time.
fn check_refused_commands<M: StateMachine>(machine: M, log: &[Step]) -> Result<(), CheckError> {
    let mut replica = Executor::new(machine);
    for step in log {
        let Input { slot, command, .. } = &step.input;
        let refused = step.input.catch(|| {
            let request = command.request()?;
            Some((request, replica.missing_version(*slot, &request.body)?))
        })?;
        // Any other command is applied as recorded, to keep this replica level with the first.
        let Some((request, version)) = refused else {
            step.input.catch(|| replica.apply(*slot, command))?;
            continue;
        };
        let command = Command::Request(Request { body: Bytes::new(), ..request.clone() });
        let empty = Input { command, ..step.input.clone() };
        let mut shown = empty.catch(|| empty.apply(&mut replica))?;
        // Only the state must agree. The client gets a refusal in place of either reply.
        shown.retain(|(name, _)| [SNAPSHOT, CHECKSUM, EXTENT].contains(name));
        if let Some((_, what)) = step.difference(&shown, "with the command", "without it") {
            let what = format!(
                "a command that requires version {version} took effect before that version was \
                 activated, so {what}"
            );
            return Err(step.input.error(Flaw::Version, &what));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rsm::versions::testing::Counter;

    fn checked(old: &'static str, new: &'static str) -> Result<(), CheckError> {
        let (old, new) = (|| Counter::knowing(1).with(old), || Counter::knowing(2).with(new));
        check_upgrade(old, new, ["add", "tag", "add tag"], 1)
    }

    /// Fails if the check misses one of these mistakes, or reports one in a correct upgrade.
    #[test]
    fn each_mistake_of_an_upgrade_is_named() {
        let cases = [
            ("", "early field", Flaw::Version, "slot 0: under version 1, the snapshot differs"),
            ("", "early command", Flaw::Version, "slot 1: under version 1, the reply differs"),
            ("lenient", "lenient", Flaw::Version, "slot 2: a command that requires version"),
            ("", "forgets version", Flaw::Snapshot, "on a replica restored after slot"),
        ];
        for (old, new, flaw, text) in cases {
            let error = checked(old, new).expect_err(new);
            assert!(error.flaw == flaw && error.to_string().contains(text), "{new}: {error:?}");
        }
        assert_eq!(checked("", ""), Ok(()));
    }
}
