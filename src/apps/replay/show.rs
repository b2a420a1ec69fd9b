//! Formats events in fixed columns: node, lane, receivers, message.

use std::fmt::Write as _;
use std::time::Duration;

use super::timeline::Packet;
use crate::paxos::{
    AcceptorState, Ballot, Chain, ClientId, Command, Difference, Digest, Envelope, Input, Message,
    NodeId, Notice, PValue, Record, Rejection, Replica, Request, RequestNumber, Run, Slot,
};
use crate::text::date;

/// Returns the request with this name in scripts: the client's letter and a number.
pub(super) fn request(name: &str) -> Option<Request> {
    let mut chars = name.chars();
    let letter = chars.next().filter(char::is_ascii_lowercase)?;
    Some(Request {
        client: ClientId(u128::from(u32::from(letter))),
        number: RequestNumber(chars.as_str().parse().ok()?),
        low_water: RequestNumber(1),
        ttl_ms: 0,
        time_ms: 0,
        body: bytes::Bytes::new(),
    })
}

/// Returns the name of a request in scripts.
pub(super) fn name(request: &Request) -> String {
    format!("{}{}", letter(request.client), request.number)
}

/// Returns the letter of a client. In scripts, the letter is the id. The simulator's lock holders
/// and voters have their index in the bits above the lowest 32, and get capital letters.
pub(super) fn letter(client: ClientId) -> char {
    let nth = |first: u8, at: u128| char::from(first + (at % 26) as u8);
    match client.0 {
        id @ 0x61..=0x7a => char::from(id as u8),
        id if id < 1 << 32 => nth(b'a', id),
        id => nth(b'A', id >> 32),
    }
}

pub(super) fn command(command: &Command) -> String {
    match command {
        Command::Noop => "noop".to_owned(),
        Command::End(client) => format!("end of {}", letter(*client)),
        Command::Wake(time_ms) => format!("wake at {time_ms}"),
        Command::Request(request) => name(request),
        // The switch has no part in what a replay explains.
        Command::SwitchHash(left, request) if left.is_empty() => name(request),
        Command::RequestAfter(left, request) | Command::SwitchHash(left, request) => {
            let left: String = left.iter().copied().map(letter).collect();
            format!("{} after {left} left", name(request))
        }
        Command::SetTime(time_ms) => {
            format!("set cluster clock back to {}", date(Duration::from_millis(*time_ms)))
        }
        Command::Members(members) => format!("members {members}"),
        Command::Activate(_) | Command::Retain(_) | Command::TimeCheck(_) => command.to_string(),
    }
}

fn commands(all: &[Command]) -> String {
    all.iter().map(command).collect::<Vec<_>>().join(" ")
}

pub(super) fn ballot(ballot: Option<Ballot>) -> String {
    ballot.map_or("-".to_owned(), |ballot| ballot.to_string())
}

/// Formats a run, such as `0..2 [a1 a2] after 0`.
fn run(run: &Run) -> String {
    let all = commands(&run.commands);
    format!("{} {}..{} [{all}] after {}", run.ballot, run.first, run.end(), run.after)
}

fn pvalues(all: &[PValue]) -> String {
    let one = |p: &PValue| format!("{}:{}@{}", p.slot, command(&p.command), p.ballot);
    all.iter().map(one).collect::<Vec<_>>().join(" ")
}

fn chain(chain: Option<Chain>) -> String {
    chain.map_or("-".to_owned(), |chain| format!("{} {}..{}", chain.ballot, chain.from, chain.end))
}

fn message(message: &Message) -> String {
    let kind = message.kind();
    let rest = match message {
        Message::Prepare(m) => m.ballot.to_string(),
        Message::Promise(m) => {
            let shown = pvalues(&m.accepted);
            let highest = ballot(m.accepted_in);
            format!("{} mark {} in {highest} [{shown}]", m.ballot, m.mark)
        }
        Message::Preempted(m) => format!("{} by {}", m.refused, m.promised),
        Message::Accept(m) => format!("{} watermark {}", run(&m.run), m.watermark),
        Message::Accepted(m) => format!("{} {}..{}", m.ballot, m.from, m.up_to),
        Message::Resend(m) => m.ballot.to_string(),
        Message::Decide(m) => format!("{} watermark {}", m.ballot, m.watermark),
        Message::Heartbeat(m) => {
            let (watermark, decided) = (m.watermark, m.decided);
            let known: String = m.digests.iter().map(|(node, it)| state(Some(*node), it)).collect();
            format!("{} round {} watermark {watermark} decided {decided}{known}", m.ballot, m.round)
        }
        Message::Echo(m) => {
            let own: String = m.digest.iter().map(|it| state(None, it)).collect();
            format!("{} round {} decided {}{own}", m.ballot, m.round, m.decided)
        }
        Message::Canvass(m) => format!("{} decided {}", m.round, m.decided),
        Message::CanvassAnswer(m) => {
            let answer = if m.yes { "yes" } else { "no" };
            let promised = ballot(m.promised);
            format!("{} {answer} promised {promised} decided {}", m.round, m.decided)
        }
        Message::CatchUpAsk(m) => format!("from {}", m.from),
        Message::CatchUp(m) => {
            let trimmed = if m.trimmed == Slot(0) {
                String::new()
            } else {
                format!(" trimmed below {}", m.trimmed)
            };
            let (first, decided) = (m.first, m.decided);
            format!("from {first} [{}] decided {decided}{trimmed}", commands(&m.commands))
        }
        Message::Transfer(m) => format!("{} bytes", m.body.len()),
        Message::Pledged(m) => {
            let one = |(node, _, count): &(NodeId, _, u64)| format!(" {node} {count}");
            let others: String = m.others.iter().map(one).collect();
            format!("{}{others}", m.pledges)
        }
        Message::Recall(m) => format!("store {}", m.incarnation.0),
        Message::Recollection(m) => format!("store {} commitments {}", m.of.0, m.pledges),
        Message::Rejoin(m) => format!("store {}", m.incarnation.0),
        Message::Holds(m) => format!("below {}", m.below),
        Message::Handover(m) => m.ballot.to_string(),
        Message::HoldsAmong(m) => format!("below {} in {}", m.holds.below, m.configuration),
        Message::Removed(m) => format!("since {}", m.since),
        Message::LinkProbe(m) => format!("between {} and {}", m.successor, m.voter),
        Message::ForkProbe(m) => format!("decided {}", m.decided),
        Message::ForkCheck(m) => format!("configuration {} since {}", m.configuration, m.since),
        Message::Testimony(m) => {
            let (promised, chain) = (ballot(m.promised), chain(m.chain));
            let (mark, shown) = (m.mark, pvalues(&m.accepted));
            format!("for {} promised {promised} mark {mark} chain {chain} [{shown}]", m.to.0)
        }
    };
    format!("{kind} {rest}")
}

pub(crate) fn record(record: &Record) -> String {
    match record {
        Record::Promised(ballot) => format!("Promised {ballot}"),
        Record::Accepted(accepted) => format!("Accepted {}", run(accepted)),
        Record::Learned { first, commands: all } => {
            format!("Learned from {first} [{}]", commands(all))
        }
        Record::Decided(mark) => format!("Decided {mark}"),
        Record::Incarnation { node, incarnation } => {
            format!("Incarnation {node} {}", incarnation.0)
        }
        Record::Trimmed { below, .. } => format!("Trimmed {below}"),
        Record::Standing { pledges, votes } => format!("Standing {pledges} votes {votes}"),
        Record::Heard { node, pledges, .. } => format!("Heard {node} {pledges}"),
        Record::Moved { node, incarnation, .. } => format!("Moved {node} {}", incarnation.0),
        Record::Testified { node, incarnation } => format!("Testified {node} {}", incarnation.0),
        Record::Lost { below, .. } => format!("Lost below {below}"),
        Record::Members { at, members } => format!("Members from {at} [{members}]"),
        Record::Imported { promised, chain: runs, accepted } => {
            let (promised, chain, shown) = (ballot(*promised), chain(*runs), pvalues(accepted));
            format!("Imported promised {promised} chain {chain} [{shown}]")
        }
    }
}

/// Formats the hash of a node's state at a slot: ` n1 20:beef` for slot 20.
fn state(node: Option<NodeId>, digest: &Digest) -> String {
    let who = node.map_or_else(String::new, |node| format!("{node} "));
    format!(" {who}{}:{:x}", digest.slot, digest.hash)
}

fn difference(it: &Difference) -> String {
    let alike: String = it.alike.iter().map(|node| format!(" {node}")).collect();
    let others: String = it.others.iter().map(|(node, hash)| state(Some(*node), hash)).collect();
    format!("{}..{} own {:x} alike [{alike} ] others [{others} ]", it.from, it.to, it.own)
}

fn notice(notice: &Notice) -> String {
    match notice {
        Notice::Differs(it) => format!("differs: {}", difference(it)),
        Notice::Stop(it) => format!("must stop: {}", difference(it)),
        Notice::Decided(slot, decided) => format!("decided {slot}:{}", command(decided)),
        Notice::Queued(client, number) => format!("queued {}{number}", letter(*client)),
        Notice::Rejected(client, number, why) => {
            format!("rejected {}{number}: {}", letter(*client), rejection(why))
        }
        Notice::ReadReady(read, index) => {
            format!("read {} can be served from the slots below {index}", read.0)
        }
        Notice::Stranded(peer) => format!("needs a snapshot: {peer} has trimmed the missing slots"),
        Notice::Transfer(peer, body) => format!("{peer} sent {} bytes", body.len()),
        Notice::Moved(peer, _) => format!("{peer} has moved"),
        Notice::Rejoined => "is now a voting member".to_owned(),
        Notice::Members(at, members) => format!("members from {at}: {members}"),
        Notice::Removed(since) => format!("removed from the cluster as of slot {since}"),
        Notice::Replaced(by) => format!("replaced by store {}", by.0),
        Notice::Forgot { by, told, held } => {
            format!("{by} knows of {told} promises and votes by this node, but the disk has {held}")
        }
        Notice::Unadmitted { by, earlier } => {
            format!("{by} knows this node by an earlier store ID, {}", earlier.0)
        }
        Notice::ReadRejected(read, why) => format!("read {} rejected: {}", read.0, rejection(why)),
    }
}

fn rejection(why: &Rejection) -> String {
    match why {
        Rejection::NotLeader(Some(leader)) => format!("{leader} leads"),
        Rejection::NotLeader(None) => "not the leader".to_owned(),
        Rejection::Busy => "busy".to_owned(),
        Rejection::Gap(number) => format!("request {number} has not arrived yet"),
    }
}

/// Formats the inputs of a node in one turn.
pub(super) fn inputs(node: NodeId, inputs: &[Input]) -> String {
    let mut out = String::new();
    for (index, input) in inputs.iter().enumerate() {
        let who = if index == 0 { node.to_string() } else { "  ".to_owned() };
        let what = match input {
            Input::Message(envelope) => {
                format!("from  {:<9} {}", envelope.from.to_string(), message(&envelope.message))
            }
            Input::Own(command) => format!("own   {}", self::command(command)),
            Input::Propose { request, .. } => {
                format!("asked           {}", name(request))
            }
            Input::Read(read) => format!("asked           read {}", read.0),
            Input::Reset(peer) => format!("lost  {peer}"),
            Input::Tick { elapsed } => format!("tick            {elapsed}"),
            Input::Flush => "flush".to_owned(),
            Input::Skip(count) => format!("skip            {count}"),
            Input::Heal => "heal".to_owned(),
            Input::Script(order) => format!("order           {order:?}"),
            Input::Trim(below) => format!("trim            below {below}"),
            Input::Install(below) => format!("install         below {below}"),
            Input::Hold(below) => format!("hold            below {below}"),
            Input::Transfer(to, body) => format!("transfer        {} bytes to {to}", body.len()),
            Input::SwitchHash => "switch hash".to_owned(),
            Input::Left(client) => format!("left            {}", letter(*client)),
            Input::Handover(successor) => format!("handover        to {successor}"),
            Input::Change(members) => format!("change          to {members}"),
            Input::Members(at, members) => format!("members         from {at}: {members}"),
        };
        writeln!(out, "{who}  {what}").expect("a string takes all");
    }
    out
}

/// Formats outgoing messages. Receivers of the same message share a line.
pub(super) fn sent(lane: &str, messages: &[Envelope]) -> String {
    let mut lines: Vec<(String, Vec<String>)> = Vec::new();
    for envelope in messages {
        let (what, to) = (message(&envelope.message), envelope.to.to_string());
        match lines.iter_mut().find(|(line, _)| *line == what) {
            Some((_, receivers)) => receivers.push(to),
            None => lines.push((what, vec![to])),
        }
    }
    let line =
        |(what, to): (String, Vec<String>)| format!("    {lane:<5} {:<9} {what}\n", to.join(" "));
    lines.into_iter().map(line).collect()
}

/// Formats the records of one commit. Only the first line names the lane `disk`, because the
/// records share one sync.
pub(super) fn records(records: &[Record]) -> String {
    let mut out = String::new();
    for (index, one) in records.iter().enumerate() {
        let lane = if index == 0 { "disk" } else { "" };
        writeln!(out, "    {lane:<5}           {}", record(one)).expect("a string takes all");
    }
    out
}

/// Formats the messages that a node sends to itself after its commit.
pub(super) fn own(messages: &[Envelope]) -> String {
    let line =
        |envelope: &Envelope| format!("    own             {}\n", message(&envelope.message));
    messages.iter().map(line).collect()
}

pub(super) fn notices(notices: &[Notice]) -> String {
    notices.iter().map(|it| format!("    told            {}\n", notice(it))).collect()
}

/// Formats messages with a label, such as `lost` or `held`.
pub(super) fn listed(what: &str, packets: &[Packet]) -> String {
    let line = |(_, envelope): &Packet| {
        let (from, to) = (envelope.from, envelope.to);
        format!("    {what:<5} {from} > {to}   {}\n", message(&envelope.message))
    };
    packets.iter().map(line).collect()
}

/// Returns the role of a node in one word.
pub(super) fn role(replica: &Replica) -> &'static str {
    if replica.is_leading() {
        "leads"
    } else if replica.is_campaigning() {
        "campaigns"
    } else if replica.is_in_pre_vote() {
        "canvasses"
    } else {
        "follows"
    }
}

/// Formats the status of a node: its role, its promise, the decided slots and the end of its log.
pub(super) fn status(replica: &Replica) -> String {
    let role = role(replica);
    let node = replica.config().node;
    let promised = ballot(replica.state().promised());
    let holes = replica.holes();
    let holes: Vec<String> = holes.iter().map(|(from, to)| format!("{from}..{to}")).collect();
    format!(
        "{node}  {role:<9} promised {promised} decided {} end {} holes [{}] outstanding {}\n",
        replica.decided(),
        replica.end(),
        holes.join(" "),
        replica.outstanding(),
    )
}

/// Formats the state that a node would load from its disk after a crash.
pub(super) fn disk(node: NodeId, state: &AcceptorState) -> String {
    let runs = chain(state.chain());
    let mut votes = Vec::new();
    for (slot, vote) in state.votes(Slot(0)) {
        let origin = vote.ballot.map_or("learned".to_owned(), |ballot| ballot.to_string());
        votes.push(format!("{slot}:{}@{origin}", command(&vote.command)));
    }
    let promised = ballot(state.promised());
    let (mark, votes) = (state.mark(), votes.join(" "));
    format!("{node}  holds           promised {promised} mark {mark} chain {runs} [{votes}]\n")
}
