//! The file `service-name`: names a store's service if the cluster's identity does not.
//!
//! The identity of a cluster distinguishes only chat, locks and polls, so a custom service looks
//! like chat. This file names the custom service, so that other state machines are refused.
//!
//! A wrong name would lock the right program out, so the name is recorded only if it is certain:
//!
//! - The service that the identity implies is never recorded. `indelible` runs that service by
//!   default, even when it is started on an application's store by mistake.
//! - A store that already holds commands records nothing. The state machine that applied them is
//!   unknown, and need not be the one that starts now.
//! - A state machine without a name is never refused, and is recorded as the empty name. That name
//!   excludes only the service that the identity implies, so the application can choose a name
//!   later.

use std::path::Path;

use super::error::Error;
use super::sealed::SealedFile;
use crate::cluster::{Service, split_identity};
use crate::paxos::{AcceptorState, Slot};

pub(super) const FILE_NAME: &str = "service-name";

const FILE: SealedFile = SealedFile { magic: b"INDELSVC", format: 1, name: "service name" };

/// Reads the name of the service; `None` if the store records none.
pub(super) fn read(store: &Path) -> Result<Option<String>, Error> {
    FILE.read(&store.join(FILE_NAME))
}

/// Records the name of the service, unless the identity of the cluster implies it.
pub(super) fn write(store: &Path, cluster: &str, service: &str) -> Result<(), Error> {
    if service == Service::of_identity(cluster).name() {
        return Ok(());
    }
    FILE.write(&store.join(FILE_NAME), &service)
}

/// Refuses a service other than the recorded one. A store without commands records `service`.
pub(super) fn admit(
    store: &Path,
    cluster: &str,
    service: &str,
    state: &AcceptorState,
) -> Result<(), Error> {
    match read(store)? {
        Some(_) if service.is_empty() => Ok(()),
        Some(recorded) if recorded.is_empty() && service == split_identity(cluster).1 => {
            Err(Error::Foreign {
                path: store.to_owned(),
                found: "an unnamed custom service".to_owned(),
                expected: format!(
                    "{service:?}. Start the node with the application's own binary. If the store \
                     does belong to {service:?}, remove the file `{FILE_NAME}` from the store"
                ),
            })
        }
        Some(recorded) if recorded.is_empty() => write(store, cluster, service),
        Some(recorded) if recorded != service => Err(Error::Foreign {
            path: store.to_owned(),
            found: format!("the service {recorded:?}"),
            expected: format!(
                "{service:?}. Start the node with the binary that runs {recorded:?}. If the \
                 service was only renamed, remove the file `{FILE_NAME}` from the store"
            ),
        }),
        // In a used store, the state machine that starts now may be the wrong one.
        None if is_unused(state) => write(store, cluster, service),
        Some(_) | None => Ok(()),
    }
}

/// Whether the log has never held a command of a client.
fn is_unused(state: &AcceptorState) -> bool {
    let mut commands = state.votes(Slot(0)).map(|(_, vote)| &vote.command);
    state.trimmed() == Slot(0) && commands.all(|command| command.request().is_none())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::paxos::testing::command;
    use crate::paxos::{Command, Record};

    fn with(command: Command) -> AcceptorState {
        AcceptorState::replay([Record::Learned { first: Slot(0), commands: vec![command] }])
    }

    /// Fails if a later start replaces the record, if the refusal lacks a name, or if a state
    /// machine without a name is refused.
    #[test]
    fn a_store_records_the_service_of_its_first_start() {
        let folder = tempfile::tempdir().expect("a folder");
        let start = |service| admit(folder.path(), "room", service, &with(Command::Noop));
        start("kv").expect("the first start");
        for other in ["chat", "queue"] {
            let why = start(other).expect_err("another service").to_string();
            assert!(why.contains(&format!("the service \"kv\", not to \"{other}\"")), "{why}");
        }
        start("").and_then(|()| start("kv")).expect("nothing has changed");
    }

    /// Fails if chat may run on the store of an unnamed service, or if that service cannot restart
    /// or get a name after it has applied commands.
    #[test]
    fn unnamed_service_excludes_chat_and_can_be_named_later() {
        let folder = tempfile::tempdir().expect("a folder");
        admit(folder.path(), "room", "", &AcceptorState::default()).expect("the first start");
        let restart = |service| admit(folder.path(), "room", service, &with(command(1)));
        let why = restart("chat").expect_err("another service").to_string();
        assert!(why.contains("an unnamed custom service, not to \"chat\""), "{why}");
        restart("").and_then(|()| restart("kv")).expect("the same application");
        assert_eq!(read(folder.path()).expect("read").as_deref(), Some("kv"));
    }

    /// Fails if a start records an uncertain service name, which would lock another service out.
    #[test]
    fn uncertain_service_name_is_not_recorded() {
        let new = AcceptorState::default();
        let trimmed = new.clone().then(new.trim(Slot(10)));
        let cases = [
            ("room", "chat", &new),
            ("vault/lock", "lock", &new),
            ("room", "", &with(command(1))),
            ("room", "kv", &with(command(1))),
            ("room", "kv", &trimmed),
        ];
        for (cluster, service, state) in cases {
            let folder = tempfile::tempdir().expect("a folder");
            admit(folder.path(), cluster, service, state).expect("admitted");
            assert_eq!(read(folder.path()).expect("no damage"), None, "{service} on {state:?}");
        }
    }

    /// Fails if the layout changes under the same version, or if a damaged or newer file counts as
    /// absent.
    #[test]
    fn version_1_is_written_and_read() {
        let fixture = include_bytes!("../../../tests/fixtures/service-name.v1");
        let folder = tempfile::tempdir().expect("a folder");
        let (store, file) = (folder.path(), folder.path().join(FILE_NAME));
        write(store, "room", "kv").expect("written");
        assert_eq!(fs::read(&file).expect("a file"), fixture);
        assert_eq!(read(store).expect("read").as_deref(), Some("kv"));
        for at in 0..fixture.len() {
            let mut changed = *fixture;
            changed[at] ^= 2;
            fs::write(&file, changed).expect("written");
            let error = read(store).expect_err("refused");
            assert_eq!(matches!(error, Error::Newer { found: 3, .. }), at == 8, "{error}");
        }
    }
}
