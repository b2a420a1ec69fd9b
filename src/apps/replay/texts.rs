//! Short texts for the commands of the services, as the cells of a replay show them.

use crate::cluster::{ALL, Service};
use crate::node::trace::annotation::{Description, Moderation, TextOf};
use crate::paxos::Request;
use crate::services::all::moderation::{Measure, NameChange, Who};
use crate::services::all::topics;
use crate::services::chat::Message;
use crate::services::table::ServiceSpec;
use crate::services::{all, lock, poll};
use crate::tools::local::journal::shortened;
use crate::wire::service_message::ServiceMessage;
use crate::wire::service_tag;

/// The number of bytes that the page shows of a name or a text.
const BYTES_MAX: usize = 48;

const OPEN_POLL: &str = "open a poll";

/// Returns the function that describes the commands of a service for a replay.
///
/// A replay is made to be shared, and cannot be recalled. It therefore omits all content that the
/// cluster can delete later, except chat messages.
pub(crate) fn for_replay(spec: &ServiceSpec) -> TextOf {
    match spec.service {
        _ if spec.name == ALL => {
            |command| redacted_all(command).map(Description::from).or_else(|| of_all(command))
        }
        Service::Poll => {
            |command| redacted_poll(command).or_else(|| of_poll(command)).map(Description::from)
        }
        Service::Chat | Service::Lock => of(spec),
    }
}

/// Describes a command without its content, if it has content that a replay omits.
fn redacted_all(command: &[u8]) -> Option<String> {
    let command = service_tag::split_deadline(command).1;
    match command.split_first()? {
        (&(service_tag::CHAT | service_tag::LOCK), _) => None,
        (&service_tag::POLL, body) => redacted_poll(body),
        (&service_tag::TOPIC, _) => redacted_topic(topics::Command::decode(command)?),
        _ => match all::Command::decode(command)? {
            all::Command::Open { .. } => Some(OPEN_POLL.to_owned()),
            all::Command::Moderate { measure: Measure::Pin(notice), .. } if !notice.is_empty() => {
                Some("pin a notice".to_owned())
            }
            _ => None,
        },
    }
}

fn redacted_poll(command: &[u8]) -> Option<String> {
    matches!(poll::Ask::decode(command)?, poll::Ask::Open { .. }).then(|| OPEN_POLL.to_owned())
}

fn redacted_topic(command: topics::Command) -> Option<String> {
    use topics::Action;
    let (name, action) = name_and_action(command);
    match action {
        Action::Append(_) => Some(format!("append to topic {name}")),
        Action::Keep(_) => Some(format!("set register {name}")),
        Action::Put(_) | Action::PutSameType(_) => Some(format!("put key {name}")),
        Action::Delete | Action::DeleteKey => None,
    }
}

/// Returns the function that describes the commands of a service, including their values.
pub(crate) fn of(spec: &ServiceSpec) -> TextOf {
    match spec.service {
        _ if spec.name == ALL => of_all,
        Service::Chat => |command| of_chat(command).map(Description::from),
        Service::Lock => |command| of_lock(command).map(Description::from),
        Service::Poll => |command| of_poll(command).map(Description::from),
    }
}

fn of_all(command: &[u8]) -> Option<Description> {
    let command = service_tag::split_deadline(command).1;
    Some(match command.split_first()? {
        (&service_tag::CHAT, body) => {
            Description { text: of_chat(body)?, moderation: Some(Moderation::Message) }
        }
        (&service_tag::LOCK, body) => of_lock(body)?.into(),
        (&service_tag::POLL, body) => of_poll(body)?.into(),
        (&service_tag::TOPIC, _) => of_topic(topics::Command::decode(command)?).into(),
        _ => {
            let command = all::Command::decode(command)?;
            Description { moderation: moderation(&command), text: of_room(command) }
        }
    })
}

fn moderation(command: &all::Command) -> Option<Moderation> {
    use all::Command;
    Some(match command {
        Command::Say { .. } => Moderation::Message,
        Command::Open { .. } => Moderation::Poll,
        Command::Hide { line, .. } => Moderation::HidesMessage(*line),
        Command::Moderate { measure: Measure::HidePoll(_), .. } => Moderation::HidesPoll,
        Command::Moderate { measure: Measure::People { hides: true, .. }, .. } => {
            Moderation::HidesPerson
        }
        _ => return None,
    })
}

fn of_chat(command: &[u8]) -> Option<String> {
    Message::decode(command).map(|message| line(&message.sender, &message.text))
}

/// Returns the text of a chat message.
pub(super) fn line(sender: &[u8], text: &[u8]) -> String {
    format!("{}: {}", short(sender), short(text))
}

fn of_lock(command: &[u8]) -> Option<String> {
    Some(match lock::Ask::decode(command)? {
        lock::Ask::Lock { names, .. } => format!("lock {}", short(&names.join(&b','))),
        lock::Ask::Unlock { name, .. } => format!("unlock {}", short(&name)),
        lock::Ask::Break { name, .. } => format!("break {}", short(&name)),
        lock::Ask::Cancel => "a client stops waiting for a lock".to_owned(),
    })
}

/// Names the client of a request to the lock service: its session, and its label if it sends one.
pub(crate) fn lock_client(spec: &ServiceSpec, request: &Request) -> Option<String> {
    let body = match spec.service {
        _ if spec.name == ALL => {
            service_tag::split_deadline(&request.body).1.strip_prefix(&[service_tag::LOCK])?
        }
        Service::Lock => &request.body[..],
        Service::Chat | Service::Poll => return None,
    };
    Some(match lock::Ask::decode(body)? {
        lock::Ask::Lock { label, .. } if !label.is_empty() => {
            format!("session {} ({})", request.client, short(&label))
        }
        _ => format!("session {}", request.client),
    })
}

fn of_poll(command: &[u8]) -> Option<String> {
    Some(match poll::Ask::decode(command)? {
        poll::Ask::Join { name } => format!("{} joins", short(&name)),
        poll::Ask::Leave => "a voter leaves".to_owned(),
        poll::Ask::Open { question, .. } => format!("open poll: {}", short(&question)),
        poll::Ask::Vote { poll, yes } => {
            format!("vote {} in poll {poll}", if yes { "yes" } else { "no" })
        }
        poll::Ask::Close { poll } => format!("close poll {poll}"),
        poll::Ask::Confirm { name, up_to } => {
            format!("{} acknowledges the results up to poll {up_to}", short(&name))
        }
        poll::Ask::Preside { server, .. } => format!("node {} becomes the primary", server.id),
        poll::Ask::Attend { server, .. } => format!("node {} joins as a backup", server.id),
        poll::Ask::Dismiss { id, .. } => format!("node {id} is no longer a backup"),
    })
}

fn of_room(command: all::Command) -> String {
    use all::Command;
    match command {
        Command::Say { by, text, .. } => line(&by.name.shown, &text),
        Command::Claim { by } => format!("{} joins", shown(&by.name)),
        Command::Identify { by } => format!("{} returns", shown(&by.name)),
        Command::Free { name, .. } => format!("free the name {}", shown(&name)),
        Command::Block { name, .. } => format!("block the name {}", shown(&name)),
        Command::Hide { line, .. } => format!("hide the message in slot {line}"),
        Command::Open { poll, .. } => format!("open poll: {}", short(poll.question.as_bytes())),
        // The page is shown to others, and must not tell who has voted for what.
        Command::Vote { poll, .. } => format!("a vote in poll {poll}"),
        Command::Close { poll, .. } => format!("close poll {poll}"),
        Command::Moderate { measure, .. } => of_measure(measure),
    }
}

fn of_measure(measure: Measure) -> String {
    match measure {
        Measure::People { who, change, .. } => {
            let verb = match change {
                Some(NameChange::Free) => "free",
                Some(NameChange::Block) => "block",
                None => "hide messages from",
            };
            let names: Vec<String> = match who {
                Who::Names(names) => names.iter().map(shown).collect(),
                Who::Author { name, .. } => vec![shown(&name)],
            };
            format!("{verb} {}", short(names.join(", ").as_bytes()))
        }
        Measure::HidePoll(poll) => format!("hide poll {poll}"),
        Measure::Close(true) => "close the chat room".to_owned(),
        Measure::Close(false) => "open the chat room".to_owned(),
        Measure::RestrictPolls(true) => "only moderators may open polls".to_owned(),
        Measure::RestrictPolls(false) => "anyone may open polls".to_owned(),
        Measure::Pin(notice) if notice.is_empty() => "remove the pinned notice".to_owned(),
        Measure::Pin(notice) => format!("pin: {}", short(notice.as_bytes())),
    }
}

/// Returns the shortened name of a command's topic or key, and what the command does to it.
fn name_and_action(command: topics::Command) -> (String, topics::Action) {
    use topics::{Action, Command};
    let (topic, action) = match command {
        Command::Append(append) => (append.topic, Action::Append(append.data)),
        Command::Delete { topic } => (topic, Action::Delete),
        Command::Write(write) | Command::Key(write) => (write.topic, write.action),
    };
    (short(topic.as_bytes()), action)
}

fn of_topic(command: topics::Command) -> String {
    use topics::Action;
    let (topic, action) = name_and_action(command);
    match action {
        Action::Append(data) | Action::Keep(data) => {
            format!("topic {topic}: {}", short(&data.bytes))
        }
        Action::Put(data) | Action::PutSameType(data) => {
            format!("key {topic}: {}", short(&data.bytes))
        }
        Action::Delete => format!("delete topic {topic}"),
        Action::DeleteKey => format!("delete key {topic}"),
    }
}

fn shown(name: &all::Name) -> String {
    short(&name.shown)
}

fn short(text: &[u8]) -> String {
    shortened(text, BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::table;

    /// Fails if a command is decoded as that of another service, or if a cut splits a character.
    #[test]
    fn each_service_names_its_commands() {
        let text = |service, command: &[u8]| {
            of(table::named(service).expect(service))(command).map(|it| it.text)
        };
        let said =
            Message { sender: "ann".into(), text: format!("a{}", "\u{fc}".repeat(99)).into() };
        let cut = format!("ann: a{}\u{2026}", "\u{fc}".repeat(23));
        let vote = poll::Ask::Vote { poll: poll::PollId(3), yes: true }.encode();
        let unlock = lock::Ask::Unlock { name: "x".into(), token: None, session: None }.encode();
        let cases = [
            ("chat", service_tag::CHAT, said.encode(), &*cut),
            ("poll", service_tag::POLL, vote, "vote yes in poll 3"),
            ("lock", service_tag::LOCK, unlock, "unlock x"),
        ];
        for (service, tag, command, expected) in cases {
            assert_eq!(text(service, &command).as_deref(), Some(expected));
            assert_eq!(text(ALL, &service_tag::tagged(tag, &command)).as_deref(), Some(expected));
        }
        let by = all::Actor::new("ann", all::Proof::None);
        let vote = all::Command::Vote { by: by.clone(), poll: poll::PollId(3), choice: 1 };
        let cases = [
            (all::Command::Claim { by }.encode(), "ann joins"),
            (vote.encode(), "a vote in poll 3"),
            (topics::Command::Delete { topic: "jobs".to_owned() }.encode(), "delete topic jobs"),
        ];
        for (command, expected) in cases {
            assert_eq!(text(ALL, &command).as_deref(), Some(expected));
        }
    }

    /// Fails if a replay shows the value of a key, a register or an event.
    #[test]
    fn a_replay_omits_values_and_events() {
        use topics::{Action, Command, Data, Write};
        let data = || Data { is_json: false, bytes: "secret".into() };
        let spec = table::named(ALL).expect("a service");
        let cases = [
            (Action::Put(data()), "put key db"),
            (Action::PutSameType(data()), "put key db"),
            (Action::Keep(data()), "set register db"),
            (Action::Append(data()), "append to topic db"),
        ];
        for (action, expected) in cases {
            let write = Write {
                by: all::Actor::new("ann", all::Proof::None),
                topic: "db".to_owned(),
                action,
                once: None,
                if_last: None,
                fence: None,
            };
            for command in [Command::Write(write.clone()), Command::Key(write)] {
                let text = |text_of: TextOf| text_of(&command.encode()).expect("a text").text;
                assert_eq!(text(for_replay(spec)), expected);
                // `inspect` shows the log as it is.
                assert!(text(of(spec)).ends_with("secret"));
            }
        }
    }

    /// Fails if a replay shows a poll's question or a pinned notice, or omits a chat message.
    #[test]
    fn a_replay_omits_questions_and_notices_but_not_messages() {
        let by = all::Actor::new("ann", all::Proof::None);
        let pin = |notice: &str| {
            all::Command::Moderate { by: by.clone(), measure: Measure::Pin(notice.into()) }.encode()
        };
        let open = poll::Ask::Open { question: "secret".into(), for_ms: None }.encode();
        let poll =
            all::messages::NewPoll { question: "secret".into(), choices: Vec::new(), for_ms: None };
        let said = Message { sender: "ann".into(), text: "hello".into() }.encode();
        let cases = [
            (ALL, pin("secret"), "pin a notice"),
            (ALL, pin(""), "remove the pinned notice"),
            (ALL, all::Command::Open { by: by.clone(), key: None, poll }.encode(), OPEN_POLL),
            (ALL, service_tag::tagged(service_tag::POLL, &open), OPEN_POLL),
            ("poll", open, OPEN_POLL),
            (ALL, service_tag::tagged(service_tag::CHAT, &said), "ann: hello"),
            ("chat", said, "ann: hello"),
        ];
        for (service, command, expected) in cases {
            let text_of = for_replay(table::named(service).expect(service));
            assert_eq!(text_of(&command).expect("a text").text, expected);
        }
    }
}
