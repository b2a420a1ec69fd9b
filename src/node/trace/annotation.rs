//! Annotations: the lines of a trace that only the replay needs, such as receipts and roles.
//!
//! They hold what users wrote only if the trace is written for `--replay`.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Line;
use crate::node::node_message::NodeMessage;
use crate::paxos::{
    Ballot, ClientId, Command, Envelope, Message, NodeId, Observed, Record, Replica, RequestNumber,
    Run, Slot, Takeover,
};
use crate::stand_in;
use crate::wire::codec;

/// A function that describes the body of a request, if the body is known to it.
pub(crate) type TextOf = fn(&[u8]) -> Option<Description>;

/// What a replay knows about a command.
pub(crate) struct Description {
    pub(crate) text: String,
    pub(crate) moderation: Option<Moderation>,
}

impl From<String> for Description {
    fn from(text: String) -> Description {
        Description { text, moderation: None }
    }
}

/// Marks a command whose text can be hidden, or that hides earlier texts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Moderation {
    Message,
    Poll,
    HidesMessage(Slot),
    HidesPoll,
    HidesPerson,
}

/// The text of a no-op.
pub(crate) const NOOP: &str = "no-op";

/// The maximum number of values in one annotation, which keeps its line readable for the replay.
const VALUES_MAX: usize = 1000;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Annotation {
    /// The details of the next event. Like its time, the details of a start come after it.
    Details(Details),
    /// The node begins to lead.
    Takeover(Takeover),
    /// The node stops leading, for this reason. Its new role follows.
    StepDown(String),
    /// Like `StepDown`, on the order of a script. The node does not know the reason.
    ScriptedStepDown,
    /// The node has another role than that of a leader, and has promised this ballot.
    Role(Role, Option<Ballot>),
    /// The node is about to handle a peer's message.
    Receipt(Receipt),
    /// The core has just learned that all slots below this one are decided.
    DecidedBelow(Slot),
    /// A fault is injected at the node.
    Fault(Fault),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Role {
    Follower,
    PreCandidate,
    Candidate,
    Leader,
}

/// A received message. Its checksum equals that in the [`Details`] of its sender's line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Receipt {
    pub(crate) from: NodeId,
    pub(crate) checksum: u32,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Fault {
    /// The node dies after this number of Prepares and Accepts.
    Bomb(u64),
    /// The leader leaves this number of slots empty.
    Skip(u64),
    /// The node leaves these slots empty if it leads.
    EmptySlots(Vec<Slot>),
    /// The node drops this percentage of its messages to a peer.
    LinkLoss { to: NodeId, percent: u8 },
    /// The node drops this fraction of all its messages.
    Loss(f64),
}

impl Role {
    pub(crate) fn of(replica: &Replica) -> Role {
        if replica.is_leading() {
            Role::Leader
        } else if replica.is_campaigning() {
            Role::Candidate
        } else if replica.is_in_pre_vote() {
            Role::PreCandidate
        } else {
            Role::Follower
        }
    }
}

impl Receipt {
    pub(crate) fn of(envelope: &Envelope) -> Receipt {
        Receipt { from: envelope.from, checksum: checksum(envelope) }
    }
}

fn checksum(envelope: &Envelope) -> u32 {
    crc32fast::hash(&codec::encode(&envelope.message))
}

/// The parts of an event that its line leaves out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Details {
    /// The last commands in a message, in a record, or on the disk of a starting node. `None`
    /// in a trace without texts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) values: Option<Vec<Value>>,
    /// The answer to a pre-vote.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) yes: Option<bool>,
    /// The watermark of a `Decide`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) watermark: Option<Slot>,
    /// The kind of a message between nodes that a `Transfer` carries.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) kind: Option<String>,
    /// The checksum of a message, by which its [`Receipt`] names it.
    pub(crate) checksum: Option<u32>,
    /// Whether a message is dropped at once, by `--drop-messages` or for lack of a connection.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_dropped: bool,
    /// Whether a starting node will record its receipts, roles and faults. Release 0.5.0 does not.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_receipts: bool,
}

/// A command in a slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Value {
    pub(crate) slot: Slot,
    /// The ballot of the proposal or vote; `None` for a command that is learned by catch-up.
    pub(crate) ballot: Option<Ballot>,
    pub(crate) text: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) moderation: Option<Moderation>,
    /// The request in the command. Different requests can have the same text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) request: Option<RequestId>,
}

/// The identity of a client's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct RequestId {
    pub(crate) session: ClientId,
    pub(crate) number: RequestNumber,
}

impl Value {
    pub(crate) fn of(
        slot: Slot,
        ballot: Option<Ballot>,
        command: &Command,
        text_of: TextOf,
    ) -> Value {
        let Description { text, moderation } = describe(command, text_of);
        let request =
            command.request().map(|it| RequestId { session: it.client, number: it.number });
        Value { slot, ballot, text, moderation, request }
    }
}

impl Details {
    /// Returns the details of an event, if it has any.
    pub(crate) fn of(observed: Observed<'_>, text_of: Option<TextOf>) -> Option<Details> {
        let mut details = Details {
            values: text_of.and_then(|text_of| values(observed, text_of)),
            has_receipts: matches!(observed, Observed::Started(..)),
            ..Details::default()
        };
        if let Observed::Sent(envelope) = observed {
            details.checksum = Some(checksum(envelope));
            match &envelope.message {
                Message::CanvassAnswer(it) => details.yes = Some(it.yes),
                Message::Decide(it) => details.watermark = Some(it.watermark),
                Message::Transfer(it) => details.kind = inner_kind(&it.body).map(str::to_owned),
                _ => {}
            }
        }
        (details != Details::default()).then_some(details)
    }
}

/// Returns the commands of an event, if its kind has any.
fn values(observed: Observed<'_>, text_of: TextOf) -> Option<Vec<Value>> {
    let value = |slot, ballot, command: &Command| Value::of(slot, ballot, command, text_of);
    let consecutive = |first: Slot, ballot, commands: &[Command]| {
        let slots = (first.0..).map(Slot).zip(commands);
        last(slots.collect(), |(slot, command)| value(slot, ballot, command))
    };
    let of_run = |run: &Run| consecutive(run.first, Some(run.ballot), &run.commands);
    Some(match observed {
        Observed::Started(_, state, _) => {
            last(state.votes(Slot(0)).collect(), |(slot, it)| value(slot, it.ballot, &it.command))
        }
        Observed::Recorded(Record::Accepted(run)) => of_run(run),
        Observed::Recorded(Record::Learned { first, commands }) => {
            consecutive(*first, None, commands)
        }
        Observed::Sent(envelope) => match &envelope.message {
            Message::Accept(it) => of_run(&it.run),
            Message::CatchUp(it) => consecutive(it.first, None, &it.commands),
            Message::Promise(it) => {
                let votes = it.accepted.iter().collect();
                last(votes, |it| value(it.slot, Some(it.ballot), &it.command))
            }
            _ => return None,
        },
        _ => return None,
    })
}

/// Returns the name under which a replay knows the content of a `Transfer`.
fn inner_kind(body: &Bytes) -> Option<&'static str> {
    Some(match NodeMessage::decode(body)? {
        NodeMessage::TransferMessage(_) | NodeMessage::WantSnapshot => "Transfer",
        NodeMessage::Repair(_) => "Repair",
        NodeMessage::Post(_) | NodeMessage::First(_) | NodeMessage::End(_) => "Forward",
        NodeMessage::ForwardedQuery(..) | NodeMessage::Response(..) => "Read",
        NodeMessage::Clients(_) | NodeMessage::Report(_) => "Report",
    })
}

/// Converts the last [`VALUES_MAX`] items.
fn last<T>(items: Vec<T>, convert: impl Fn(T) -> Value) -> Vec<Value> {
    let skipped = items.len().saturating_sub(VALUES_MAX);
    items.into_iter().skip(skipped).map(convert).collect()
}

pub(crate) fn describe(command: &Command, text_of: TextOf) -> Description {
    let text = match command {
        Command::Request(request)
        | Command::RequestAfter(_, request)
        | Command::SwitchHash(_, request) => {
            if stand_in::matches(&request.body) {
                return "rejected request (resource limit reached)".to_owned().into();
            }
            let unknown = || "a request to the service".to_owned().into();
            return text_of(&request.body).unwrap_or_else(unknown);
        }
        Command::Noop => NOOP.to_owned(),
        Command::End(_) => "a client leaves".to_owned(),
        Command::Wake(_) => "a timer expires".to_owned(),
        Command::TimeCheck(check) => {
            check.order.as_ref().map_or("record the current time".to_owned(), ToString::to_string)
        }
        Command::SetTime(_) => "set the cluster clock back".to_owned(),
        Command::Members(members) => format!("the members are now {members}"),
        Command::Activate(version) => format!("activate service version {version}"),
        Command::Retain(order) => order.to_string(),
    };
    text.into()
}

impl Annotation {
    /// Appends the annotation as a line.
    pub(crate) fn write(&self, text: &mut Vec<u8>) {
        serde_json::to_writer(&mut *text, self).expect("an annotation has its JSON");
        text.push(b'\n');
    }
}

/// Any line of a trace file.
pub(crate) enum Entry {
    Line(Line),
    Annotation(Annotation),
}

impl Entry {
    pub(crate) fn read(text: &[u8]) -> Result<Entry, String> {
        serde_json::from_slice(text).map(Entry::Line).or_else(|error| {
            serde_json::from_slice(text).map(Entry::Annotation).map_err(|_| error.to_string())
        })
    }
}
