//! A test for service authors. Checks that a state machine is deterministic, that its snapshot
//! holds the whole state, and that it accepts arbitrary bytes.
//!
//! A first replica applies a generated log, and its observable state is recorded after each slot. A
//! second replica replays the same log later. A third replica replays it too, and is restored from
//! snapshots at random slots. A difference in the second replica is nondeterminism. A difference in
//! only the third is a snapshot bug. Snapshots of a large state are compared only after some slots.

#[cfg(test)]
mod tests;
mod upgrade;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;

use super::call::{Call, panic_message};
use super::caller::Caller;
use super::executor::{Executor, SlotEffect};
use super::frozen::{self, FrozenState, Read};
use super::machine::StateMachine;
use super::sessions::Outcome;
use crate::paxos::{ClientId, Command, Request, RequestNumber, Slot};

pub use upgrade::check_upgrade;

/// The text for an optional value that a machine does not provide.
const NO_VALUE: &str = "none";

/// The pause after the first replica's run, long enough to expose a clock that counts seconds.
const PAUSE: Duration = Duration::from_secs(1);

/// The log time of the first slot, in milliseconds since 1970.
const START_MS: u64 = 1_700_000_000_000;

/// The maximum jump of log time to reach a deadline: a year.
const JUMP_MS_MAX: u64 = 365 * 24 * 3600 * 1000;

/// The times to live of the three concurrent sessions. The first session never ends.
const TTL_MS: [u64; 3] = [0, 10_000, 60_000];

/// The minimum number of fuzzed commands.
const FUZZED_MIN: usize = 256;

/// The total size of the snapshots after which they are no longer compared at each slot.
const SNAPSHOT_BUDGET_BYTES: usize = 256 << 20;

/// The factor by which the intervals between compared snapshots grow, once that budget is spent.
const INTERVAL_FACTOR: u64 = 4;

/// The number of bytes of a snapshot that are recorded. A checksum covers the rest.
const SNAPSHOT_BYTES_MAX: usize = 1 << 20;

/// The number of bytes of a value that an error shows.
const EXCERPT_BYTES: usize = 48;

/// The first flaw that [`check`] found. The message says what differed, and after which command.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("slot {slot}: {detail}")]
#[non_exhaustive]
pub struct CheckError {
    /// The kind of the flaw.
    pub flaw: Flaw,
    /// The slot of the generated log at which the flaw was detected.
    pub slot: Slot,
    detail: String,
}

/// A kind of flaw in a state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Flaw {
    /// Two replicas differ after the same commands.
    Nondeterminism,
    /// A replica differs after it was restored from a snapshot, or cannot read the snapshot.
    Snapshot,
    /// [`state_hash`](StateMachine::state_hash) misses a change, or differs for equal states.
    StateHash,
    /// A method panicked.
    Panic,
    /// The new program differs from the old one before its version is active, or a command has an
    /// effect although it is refused. Only [`check_upgrade`] finds this flaw.
    Version,
}

/// Tests that replicas of a state machine stay equal. `make` returns a new, empty machine.
///
/// The generated log first has `commands` in order, from random sessions. The commands then repeat,
/// mixed with fuzzed bytes, wake-ups and session ends. Each command is also used as a query, so
/// `commands` may include queries. After each slot, replicas must agree on the reply, the notices,
/// the archive, the answer to the query, the snapshot, the deadline and the state hash. The same
/// `seed` gives the same log. A frozen view must write the snapshot of its slot, also after later
/// commands. All of this repeats for each version that the machine knows.
///
/// After 256 MiB of snapshots, the check compares and restores them at growing intervals, and after
/// the last slot. It holds the whole log and several copies of the state in memory.
///
/// The check sleeps for one second, to expose use of a clock. A flaw is found only if these
/// commands make it visible in a compared value.
///
/// # Errors
///
/// Returns the first flaw.
pub fn check<M: StateMachine>(
    make: impl Fn() -> M,
    commands: impl IntoIterator<Item = impl Into<Bytes>>,
    seed: u64,
) -> Result<(), CheckError> {
    let mut rng = Rng::with_seed(seed);
    let commands: Vec<Bytes> = commands.into_iter().map(Into::into).collect();
    let log = record(make(), &commands, &mut rng)?;
    replay(make, &log, &mut rng)
}

/// Compares the other replicas with the recorded log.
fn replay<M: StateMachine>(
    make: impl Fn() -> M,
    log: &[Step],
    rng: &mut Rng,
) -> Result<(), CheckError> {
    // A machine that reads a clock must see another time than the first replica did.
    std::thread::sleep(PAUSE);
    let mut replica = Executor::new(make());
    for step in log {
        let shown = step.input.catch(|| step.input.apply(&mut replica))?;
        step.compare(&shown, None)?;
    }
    // A large state should not stay in memory beside the next replica.
    drop(replica);
    replay_with_restores(&make, log, rng)?;
    check_views(make(), log)?;
    check_hash_changes(log)
}

/// A slot of the generated log.
#[derive(Clone)]
struct Input {
    slot: Slot,
    command: Command,
    /// The bytes that the client sent, which also serve as the query. Empty without a client.
    sent: Bytes,
    /// Whether the snapshots after this slot are compared.
    has_snapshot: bool,
    /// The length of the snapshot that was last taken after this slot.
    snapshot_bytes: Cell<usize>,
}

/// A slot of the generated log, and the first replica's observable values after it.
struct Step {
    input: Input,
    shown: Vec<Value>,
}

/// A compared value with its name.
type Value = (&'static str, Bytes);

/// A frozen view, and the snapshot that it must write.
struct ExpectedView {
    view: Box<dyn FrozenState>,
    snapshot: Vec<u8>,
}

const SNAPSHOT: &str = "the snapshot";
const CHECKSUM: &str = "the snapshot's checksum";
const STATE_HASH: &str = "the state hash";
const EXTENT: &str = "the size or hash of the archive";
const VIEW_SIZE: &str = "the size of the `FrozenState`";
const DEADLINE: &str = "the deadline";
const ANSWER: &str = "the result of `query`";

/// Generates the log, and applies it to the first replica.
fn record<M: StateMachine>(
    machine: M,
    commands: &[Bytes],
    rng: &mut Rng,
) -> Result<Vec<Step>, CheckError> {
    let bodies = bodies(commands, rng);
    let mut replica = Executor::new(machine);
    let mut recorder = Recorder::default();
    let mut generator = Generator { rng, time_ms: START_MS, sessions: [1, 2, 3] };
    for version in 1..=replica.newest_version() {
        for (at, sent) in bodies.iter().enumerate() {
            // Each later version is activated before the first command of its round, so that all
            // commands run under it.
            let event = if version > replica.version() {
                Some(Command::Activate(version))
            } else if at >= commands.len() {
                generator.event(&replica)
            } else {
                // The author's commands first run undisturbed, so that they reach the states that
                // they were written for.
                None
            };
            if let Some(command) = event {
                recorder.apply(recorder.input(command, Bytes::new()), &mut replica)?;
            }
            let request = generator.request(&replica, sent.clone());
            let mut input = recorder.input(Command::Request(request.clone()), sent.clone());
            // Even a large state is compared at the end of each version, so no flaw goes unseen
            // because it came after the last snapshot.
            input.has_snapshot |= at + 1 == bodies.len();
            // The log holds what a node would propose. An error still shows what the client sent.
            input.command = Command::Request(input.catch(|| admit(&replica, request))?);
            recorder.apply(input, &mut replica)?;
        }
    }
    Ok(recorder.log)
}

/// Returns the commands, an empty one, and then the commands again, each with a fuzzed copy.
fn bodies(commands: &[Bytes], rng: &mut Rng) -> Vec<Bytes> {
    let mut bodies = commands.to_vec();
    bodies.push(Bytes::new());
    for at in 0..commands.len().max(FUZZED_MIN) {
        // Without any command there is no model, and only random bytes are sent.
        let model = commands.get(at % commands.len().max(1));
        bodies.extend(model.cloned());
        bodies.push(fuzz(model.map_or(&[], |model| model), rng));
    }
    bodies
}

/// Records the log, and selects the slots after which snapshots are compared.
#[derive(Default)]
struct Recorder {
    log: Vec<Step>,
    /// The total size of the snapshots so far.
    snapshot_bytes: usize,
    /// The next slot with a snapshot, and its distance from the previous one.
    next: Slot,
    interval: u64,
}

impl Recorder {
    fn input(&self, command: Command, sent: Bytes) -> Input {
        let slot = Slot(self.log.len() as u64);
        Input {
            slot,
            command,
            sent,
            has_snapshot: slot >= self.next,
            snapshot_bytes: Cell::default(),
        }
    }

    fn apply<M: StateMachine>(
        &mut self,
        input: Input,
        replica: &mut Executor<M>,
    ) -> Result<(), CheckError> {
        let step = Step { shown: input.catch(|| input.apply(replica))?, input };
        if step.input.has_snapshot {
            self.snapshot_bytes += step.input.snapshot_bytes.get();
            // A snapshot after each slot would take too long for a large state. With growing
            // intervals, their number is logarithmic in the length of the log.
            let is_spent = self.snapshot_bytes > SNAPSHOT_BUDGET_BYTES;
            self.interval = if is_spent { self.interval.max(1) * INTERVAL_FACTOR } else { 1 };
            self.next = step.input.slot.plus(self.interval);
        }
        self.log.push(step);
        Ok(())
    }
}

/// Generates random requests, session ends and wake-ups for the log.
struct Generator<'r> {
    rng: &'r mut Rng,
    time_ms: u64,
    /// The numbers of the open sessions, in the order of [`TTL_MS`].
    sessions: [u32; TTL_MS.len()],
}

impl Generator<'_> {
    /// Returns the next request of a random session.
    fn request<M: StateMachine>(&mut self, replica: &Executor<M>, body: Bytes) -> Request {
        let at = self.rng.usize(..TTL_MS.len());
        let client = self.session(at);
        let number = RequestNumber(replica.sessions().last(client).map_or(1, |last| last.0 + 1));
        self.time_ms += self.rng.u64(..100);
        let ttl_ms = TTL_MS[at];
        let time_ms = self.time_ms;
        Request { client, number, low_water: number, ttl_ms, time_ms, body }
    }

    /// Sometimes returns a command that no client sends: a wake-up, or the end of a session.
    fn event<M: StateMachine>(&mut self, replica: &Executor<M>) -> Option<Command> {
        match self.rng.u8(..16) {
            0 => {
                // The first session has no time to live, and so cannot end.
                let at = self.rng.usize(1..TTL_MS.len());
                let ended = self.session(at);
                // An ended session accepts no request, so a new one with an unused number replaces
                // it.
                self.sessions[at] += TTL_MS.len() as u32;
                Some(Command::End(ended))
            }
            1 | 2 => {
                // As in a cluster, a wake-up comes only for a deadline. One that stands for "never"
                // would push log time to the end of its range.
                let deadline = replica.deadline().filter(|it| *it < self.time_ms + JUMP_MS_MAX)?;
                self.time_ms = self.time_ms.max(deadline);
                Some(Command::Wake(self.time_ms))
            }
            _ => None,
        }
    }

    /// Returns an open session's id. The session number is in the high bits, which errors print.
    fn session(&self, at: usize) -> ClientId {
        ClientId(u128::from(self.sessions[at]) << 96)
    }
}

/// Returns random bytes, or a command that is truncated, extended, or changed in one byte.
fn fuzz(model: &[u8], rng: &mut Rng) -> Bytes {
    let mut bytes = model.to_vec();
    match rng.u8(..4) {
        0 => bytes.truncate(rng.usize(..=model.len())),
        1 => bytes.push(rng.u8(..)),
        // An empty model has no byte to change. The mask is never 0, so the byte does change.
        2 if !model.is_empty() => bytes[rng.usize(..model.len())] ^= rng.u8(1..),
        _ => bytes = (0..rng.usize(..32)).map(|_| rng.u8(..)).collect(),
    }
    bytes.into()
}

/// Calls `guard` and `admit` on a request, as a node does before proposing it. The guard's result
/// is ignored, because nodes without certificates do not call the guard.
fn admit<M: StateMachine>(replica: &Executor<M>, request: Request) -> Request {
    let caller = Caller { name: "client", is_member: false, admins: &BTreeSet::new() };
    let guard = || replica.machine().guard()(&caller, &request.body);
    let _result = Call::of("guard").by(request.client).run(guard);
    replica.admit(request)
}

/// Applies the log to a replica that is replaced by a restored one after random slots.
fn replay_with_restores<M: StateMachine>(
    make: impl Fn() -> M,
    log: &[Step],
    rng: &mut Rng,
) -> Result<(), CheckError> {
    let mut replica = Executor::new(make());
    let mut earlier = None;
    let mut restored_at = None;
    for (at, step) in log.iter().enumerate() {
        let Step { input, .. } = step;
        step.compare(&input.catch(|| input.apply(&mut replica))?, restored_at)?;
        // A restore is checked against the recorded snapshot, so it needs a slot that has one.
        if !input.has_snapshot {
            continue;
        }
        // Where snapshots are rare, each is used. Otherwise one in four is, so that a restored
        // replica also runs for some slots, in which a lost field can show.
        let is_rare = log.get(at + 1).is_none_or(|next| !next.input.has_snapshot);
        if !is_rare && rng.u8(..4) > 0 {
            continue;
        }
        let snapshot = input.catch(|| replica.snapshot())?;
        replica = Executor::on(make(), replica.archive().clone());
        // A restart restores into a new machine, and a transfer into one with an earlier state.
        let mut lagging = earlier.replace(snapshot.clone());
        // Each case gets half of the restores. `is_some` only saves a random draw at the first.
        if lagging.is_some() && !rng.bool() {
            lagging = None;
        }
        for snapshot in lagging.iter().chain([&snapshot]) {
            let mut stream = Trickle(&snapshot.machine);
            if let Err(why) = input.catch(|| replica.restore_state(snapshot, &mut stream))? {
                let what =
                    format!("`try_restore` rejected the state machine's own snapshot: {why}");
                return Err(input.error(Flaw::Snapshot, &what));
            }
        }
        restored_at = Some(input.slot);
        step.compare(&input.catch(|| input.state(&replica))?, restored_at)?;
    }
    Ok(())
}

/// A stream that returns only a few bytes at a time, as a stream may.
struct Trickle<'a>(&'a [u8]);

impl Read for Trickle<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        // Short reads expose a `restore_from` that expects one `read` to fill its buffer.
        let length = buffer.len().min(1 + self.0.len() / 2);
        self.0.read(&mut buffer[..length])
    }
}

/// Checks that a frozen view writes the snapshot of its slot: at once, and after the next command.
fn check_views<M: StateMachine>(machine: M, log: &[Step]) -> Result<(), CheckError> {
    let mut replica = Executor::new(machine);
    let mut last_view: Option<ExpectedView> = None;
    for Step { input, .. } in log {
        input.catch(|| replica.apply(input.slot, &input.command))?;
        // A node writes a view while it applies later commands, which must not show in the view.
        if let Some(earlier) = &last_view {
            earlier.check(input, "a `FrozenState` changed when a later command was applied")?;
        }
        last_view = input.catch(|| {
            // Freezing must not panic after any command. A machine without views has none to check.
            let view = replica.frozen_state()?;
            // The comparison costs a snapshot, which a large state gets only after some slots.
            if !input.has_snapshot {
                return None;
            }
            Some(ExpectedView { view, snapshot: replica.machine().snapshot() })
        })?;
        if let Some(current) = &last_view {
            let flaw = "the output of `FrozenState::write_to` differs from that of `snapshot`";
            current.check(input, flaw)?;
        }
    }
    Ok(())
}

impl ExpectedView {
    /// Writes the view after the slot of `input`. `flaw` describes a difference from the snapshot.
    fn check(&self, input: &Input, flaw: &str) -> Result<(), CheckError> {
        let mut written = Vec::new();
        match frozen::write(&*self.view, &mut written) {
            Ok(()) if written == self.snapshot => Ok(()),
            Ok(()) => Err(input.error(Flaw::Snapshot, flaw)),
            Err(error) => Err(input.error(Flaw::Snapshot, &error.to_string())),
        }
    }
}

/// Checks that the state hash changes whenever the snapshot does.
fn check_hash_changes(log: &[Step]) -> Result<(), CheckError> {
    // A step without a snapshot has no checksum to compare.
    let has_snapshots = |pair: &&[Step; 2]| pair.iter().all(|step| step.input.has_snapshot);
    for [before, after] in log.array_windows().filter(has_snapshots) {
        let stays = |name| before.value(name) == after.value(name);
        // An activation may change the layout of the snapshot alone.
        let is_changed = !stays(CHECKSUM) && !matches!(after.input.command, Command::Activate(_));
        // Nodes compare only the hash, and would miss a divergence in what it leaves out. A machine
        // without a hash always shows "none".
        if is_changed && stays(STATE_HASH) && after.value(STATE_HASH) != NO_VALUE {
            let what = "the snapshot changed, but the state hash did not";
            return Err(after.input.error(Flaw::StateHash, what));
        }
    }
    Ok(())
}

impl Input {
    /// Applies this slot, and returns its effects and the state after it.
    fn apply<M: StateMachine>(&self, replica: &mut Executor<M>) -> Vec<Value> {
        let applied = replica.apply(self.slot, &self.command);
        let reply = match applied.fate {
            SlotEffect::Request { outcome: Outcome::Applied(_, reply), .. } => reply,
            _ => Bytes::new(),
        };
        let notices = applied.notices.iter().flat_map(|notice| {
            [format!("to {}: ", notice.session).as_bytes(), &notice.body, b"; "].concat()
        });
        let entry = replica.archive().page(self.slot, 0).pop().map(|(_, body)| body);
        let mut shown = vec![
            ("the reply", reply),
            ("the list of client notifications", notices.collect()),
            ("the archive entry", entry.unwrap_or_default()),
            (EXTENT, replica.archive().extent().to_string().into()),
        ];
        shown.extend(self.state(replica));
        shown
    }

    /// Returns a replica's observable state. The state hash comes last, so that it is reported as
    /// the flaw only if all other values are equal.
    fn state<M: StateMachine>(&self, replica: &Executor<M>) -> Vec<Value> {
        let snapshot = self.has_snapshot.then(|| {
            let bytes = replica.snapshot().machine;
            self.snapshot_bytes.set(bytes.len());
            let checksum =
                format!("{} bytes with checksum {:08x}", bytes.len(), crc32fast::hash(&bytes));
            // The log keeps this for each slot. A slice would keep the whole snapshot in memory.
            let start = Bytes::copy_from_slice(&bytes[..bytes.len().min(SNAPSHOT_BYTES_MAX)]);
            [(SNAPSHOT, start), (CHECKSUM, checksum.into())]
        });
        let others = [
            (VIEW_SIZE, number(replica.view_size())),
            (ANSWER, replica.query(&self.sent)),
            (DEADLINE, number(replica.deadline())),
            (STATE_HASH, number(replica.state_hash())),
        ];
        snapshot.into_iter().flatten().chain(others).collect()
    }

    /// Turns a panic into an error.
    fn catch<T>(&self, run: impl FnOnce() -> T) -> Result<T, CheckError> {
        let outcome = catch_unwind(AssertUnwindSafe(run));
        outcome.map_err(|payload| self.error(Flaw::Panic, panic_message(&*payload)))
    }

    fn error(&self, flaw: Flaw, what: &str) -> CheckError {
        let input = match &self.command {
            Command::End(session) => format!("the end of session {session}"),
            Command::Wake(_) => "a wake-up".to_owned(),
            Command::Activate(version) => format!("the activation of version {version}"),
            _ => format!("the command {}", excerpt(&self.sent, 0)),
        };
        CheckError { flaw, slot: self.slot, detail: format!("{what} (while checking {input})") }
    }
}

impl Step {
    fn value(&self, name: &str) -> &Bytes {
        let found = self.shown.iter().find(|(known, _)| *known == name);
        &found.expect("all replicas show the same values after a slot").1
    }

    /// Compares another replica's values with this step's. `restored_at` is its last restore.
    fn compare(&self, shown: &[Value], restored_at: Option<Slot>) -> Result<(), CheckError> {
        // The replica without restores has passed already, so a difference after one is its fault.
        let (flaw, whom) = match restored_at {
            None => (Flaw::Nondeterminism, "on a second replica with the same log".to_owned()),
            Some(slot) => (Flaw::Snapshot, format!("on a replica restored after slot {slot}")),
        };
        let Some((name, what)) = self.difference(shown, "on the original replica", &whom) else {
            return Ok(());
        };
        // The hash is compared last. If it alone differs, the states are equal and the hash is
        // wrong.
        Err(self.input.error(if name == STATE_HASH { Flaw::StateHash } else { flaw }, &what))
    }

    /// Names and describes the first value in which `shown` differs from this step. In the
    /// description, `own` labels the value of this step, and `other` the differing value.
    fn difference(
        &self,
        shown: &[Value],
        own: &str,
        other: &str,
    ) -> Option<(&'static str, String)> {
        let (name, found) = shown.iter().find(|(name, found)| self.value(name) != found)?;
        let expected = self.value(name);
        // These values are descriptions, in which an offset means nothing.
        if [CHECKSUM, STATE_HASH, EXTENT, VIEW_SIZE, DEADLINE].contains(name) {
            let expected = String::from_utf8_lossy(expected);
            let found = String::from_utf8_lossy(found);
            let what = format!("{name} differs: {expected} {own}, but {found} {other}");
            return Some((*name, what));
        }
        let at = expected.iter().zip(found).take_while(|(one, other)| one == other).count();
        let (expected, found) = (excerpt(expected, at), excerpt(found, at));
        let what = format!("{name} differs at byte {at}: {expected} {own}, but {found} {other}");
        Some((name, what))
    }
}

/// Formats an optional number as a compared value.
fn number(value: Option<u64>) -> Bytes {
    Bytes::from(value.map_or_else(|| NO_VALUE.to_owned(), |value| value.to_string()))
}

/// Quotes the bytes around an offset.
fn excerpt(bytes: &[u8], at: usize) -> String {
    let start = at.saturating_sub(EXCERPT_BYTES / 2);
    let end = bytes.len().min(start + EXCERPT_BYTES);
    let dots = |is_cut| if is_cut { ".." } else { "" };
    format!(
        "{}\"{}\"{}",
        dots(start > 0),
        bytes[start..end].escape_ascii(),
        dots(end < bytes.len())
    )
}
