//! The table of the services that the program runs.
//!
//! Commands and tools look a service up here instead of matching on it. The key is the cluster's
//! identity, which appears in its file, its stores and its handshakes. An identity is
//! `NAME/SERVICE`, or `NAME` for the default service, or `NAME/chat/lock/poll` for `all`.
//!
//! An application's own service has no row, and its cluster has the identity of the default
//! service. Such a cluster differs only in the name from [`StateMachine::service`], which nodes
//! report and stores record.

use super::all::{self, All};
use super::chat::{self, Chat, Message};
use super::hosted::BoxedMachine;
use super::lock::{self, Locks};
use super::poll::{self, Polls};
use crate::cluster::{ALL, ALL_SUFFIX, Cluster, Service, split_identity};
#[cfg(doc)]
use crate::rsm::StateMachine;
use crate::wire::client::Entry;
use crate::wire::service_tag;

/// A row of the table: the description of one service.
#[derive(Debug)]
pub(crate) struct ServiceSpec {
    /// The name in flags, cluster files, stores and backups; equal to [`StateMachine::service`].
    pub(crate) name: &'static str,
    /// The value of [`Cluster::service`].
    pub(crate) service: Service,
    /// Creates the state machine in its initial state.
    pub(crate) machine: fn() -> BoxedMachine,
    /// Decodes an archive entry into a line of `--log-file`.
    pub(crate) line_of: fn(&Entry) -> Option<String>,
    /// Decodes the chat message in an archive entry, if there is one.
    pub(crate) message_of_entry: fn(&[u8]) -> Option<Message>,
    /// Decodes the chat message in a command, if there is one.
    pub(crate) message_of_command: fn(&[u8]) -> Option<Message>,
    /// Whether each archive entry equals the command that was decided in its slot.
    pub(crate) archives_commands: bool,
    /// Whether the archive records the service's ordinary commands or their results.
    pub(crate) has_history: bool,
    /// Whether slots serve as fencing tokens, which a restored cluster must not use again.
    pub(crate) has_fencing_tokens: bool,
    /// Whether the supervisor of polls runs beside each replica.
    pub(crate) has_supervisor: bool,
    /// Whether a command is one of that supervisor.
    pub(crate) is_from_supervisor: fn(&[u8]) -> bool,
    /// An example of a client's command line, with `FILE` for the cluster file.
    pub(crate) example: &'static str,
}

/// All services. The first is the default.
static SERVICES: [ServiceSpec; 4] = [
    ServiceSpec {
        name: Service::Chat.name(),
        service: Service::Chat,
        machine: || Box::new(Chat),
        line_of: chat::logged,
        message_of_entry: Message::decode,
        message_of_command: Message::decode,
        archives_commands: true,
        has_history: true,
        has_fencing_tokens: false,
        has_supervisor: false,
        is_from_supervisor: |_| false,
        example: "indelible chat -f FILE --name ann",
    },
    ServiceSpec {
        name: Service::Lock.name(),
        service: Service::Lock,
        machine: || Box::new(Locks::default()),
        line_of: lock::logged,
        message_of_entry: |_| None,
        message_of_command: |_| None,
        archives_commands: false,
        has_history: false,
        has_fencing_tokens: true,
        has_supervisor: false,
        is_from_supervisor: |_| false,
        example: "indelible lock -f FILE backup -- sleep 10",
    },
    ServiceSpec {
        name: Service::Poll.name(),
        service: Service::Poll,
        machine: || Box::new(Polls::default()),
        line_of: poll::logged,
        message_of_entry: |_| None,
        message_of_command: |_| None,
        archives_commands: false,
        has_history: true,
        has_fencing_tokens: false,
        has_supervisor: true,
        is_from_supervisor: poll::is_from_supervisor,
        example: "indelible poll client -f FILE --name ann --results ann.results",
    },
    ServiceSpec {
        name: ALL,
        service: Service::Chat,
        machine: || Box::new(All::default()),
        line_of: all::logged,
        message_of_entry: |entry| Message::decode(service_tag::split_line(entry)?.2),
        message_of_command: all::message_of_command,
        archives_commands: false,
        has_history: true,
        has_fencing_tokens: true,
        has_supervisor: true,
        is_from_supervisor: all::is_from_supervisor,
        // The user may have claimed any person's name in the web UI.
        example: "indelible chat -f FILE --name terminal",
    },
];

/// The service of a cluster whose file specifies none.
pub(crate) static DEFAULT: &ServiceSpec = &SERVICES[0];

/// Returns the service with this name; `None` for an application's own service.
pub(crate) fn named(name: &str) -> Option<&'static ServiceSpec> {
    SERVICES.iter().find(|spec| spec.name == name)
}

/// Lists the names of all services for a message: `"chat", "lock", "poll" or "all"`.
pub(crate) fn names() -> String {
    let [others @ .., last] = SERVICES.each_ref().map(|spec| format!("{:?}", spec.name));
    format!("{} or {last}", others.join(", "))
}

/// Returns the service of a cluster.
pub(crate) fn of(cluster: &Cluster) -> &'static ServiceSpec {
    split(&cluster.identity()).1
}

/// Splits the identity of a cluster into its name and its service.
pub(crate) fn split(identity: &str) -> (&str, &'static ServiceSpec) {
    let (name, service) = split_identity(identity);
    (name, named(service).unwrap_or(DEFAULT))
}

/// Returns the service that a store has recorded, or else the service in its cluster's identity.
///
/// # Errors
///
/// If the store records a service that the table lacks.
pub(crate) fn of_store(
    identity: &str,
    recorded: Option<&str>,
) -> Result<&'static ServiceSpec, UnknownService> {
    let Some(name) = recorded else { return Ok(split(identity).1) };
    named(name).ok_or_else(|| UnknownService(name.to_owned()))
}

/// The name of a service that the table lacks.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the store belongs to {}, but this binary can run only {}", describe(.0), names())]
pub(crate) struct UnknownService(String);

/// Names a service in a message. A custom service may have the empty name.
pub(crate) fn describe(service: &str) -> String {
    match service {
        "" => "an unnamed service".to_owned(),
        name => format!("the service {name:?}"),
    }
}

impl ServiceSpec {
    /// Returns the identity of a cluster that has this name and runs this service.
    pub(crate) fn identity(&self, name: &str) -> String {
        let suffix = if self.name == ALL { ALL_SUFFIX.to_owned() } else { self.service.suffix() };
        format!("{name}{suffix}")
    }

    /// Applies this service and its default election timeout to a cluster that was given by flags.
    pub(crate) fn configure(&self, cluster: Cluster) -> Cluster {
        let (service, election) = (self.service, self.service.election());
        let cluster = Cluster { service, election, ..cluster };
        if self.name == ALL { cluster.with_all_services() } else { cluster }
    }
}

impl PartialEq for ServiceSpec {
    fn eq(&self, other: &ServiceSpec) -> bool {
        self.name == other.name
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rsm::StateMachine;

    /// Fails if a row has the machine or the identity of another, or if two rows have one name.
    #[test]
    fn each_row_is_found_by_its_name_and_by_its_cluster() {
        for spec in &SERVICES {
            let cluster = Cluster::from_addresses("a/b", &["a:1".to_owned()]).expect("a cluster");
            let cluster = spec.configure(cluster);
            assert_eq!((spec.machine)().service(), spec.name);
            assert!(named(spec.name).is_some_and(|found| std::ptr::eq(found, spec)));
            assert_eq!(split(&cluster.identity()), ("a/b", spec));
            assert_eq!(cluster.election, cluster.service.election());
        }
        assert_eq!(names(), r#""chat", "lock", "poll" or "all""#);
    }

    /// Fails if a cluster name that ends in `/chat` or `/all` is mistaken for a service suffix.
    #[test]
    fn the_default_service_has_no_suffix() {
        assert_eq!(split("team/chat"), ("team/chat", DEFAULT));
        assert_eq!(split("team/all"), ("team/all", DEFAULT));
    }

    /// Fails if an unknown service counts as the default, or if a store needs a record.
    #[test]
    fn recorded_service_takes_precedence_over_the_store_identity() {
        let name = |identity, recorded| of_store(identity, recorded).map(|spec| spec.name);
        assert_eq!((name("room", None), name("vault/lock", None)), (Ok("chat"), Ok("lock")));
        assert_eq!(name("room", Some("poll")), Ok("poll"));
        for identity in ["room", "vault/lock"] {
            assert_eq!(name(identity, Some("kv")), Err(UnknownService("kv".to_owned())));
        }
    }
}
