//! Every public path of release 0.2.0, which has all paths of 0.1.0, too, and the paths that each
//! later release has added.
//!
//! The test is that this file compiles. The lists come from the rustdoc JSON of their releases, and
//! that of 0.3.0 from the `pub` items in its public modules. All include hidden items. Never remove
//! a name: give a moved or renamed item an alias in `src/compat.rs`.
//!
//! cargo-semver-checks treats hidden items as removed, so run it on a copy without the
//! `#[doc(hidden)]` lines. It should report only new variants in the enums of the wire protocol.

#[test]
#[rustfmt::skip]
#[allow(unused_imports)]
fn every_released_path_can_be_imported() {
    { use indelible::{Archive, Client, Cluster, Context, NodeId, Reply, Server, Slot, StateMachine,
        Storage, audit, backup, cli, client, cluster, demo, disk, local, lock_client, locker,
        master, monitoring, net, node, paxos, poll_client, poll_supervisor, poller, rsm, scenes,
        server, services, shelf, sim, steward, text, tls, transport, wal, web, wire}; }
    { use indelible::audit::{Acknowledged, Book, Exhibit, Failed, Invariant, Ledger, Place, Proof,
        Read, Refuted, Slots, compare, trace}; }
    { use indelible::audit::trace::{Broken, Line, Replay, Replayed, Rule, Sent, Started, Teller,
        Written}; }
    { use indelible::backup::{Error, Fetched, Header, Reader, fetch, restore}; }
    { use indelible::cli::{Demo, DemoArgs, Failure, KillArgs, LiveArgs, LockPlayArgs, LostDiskArgs,
        Master, MasterArgs, PlaceArgs, Play, PollPlayArgs, Status, ViewsArgs, main, runtime}; }
    { use indelible::client::{Client, Error, IN_FLIGHT_MAX, Lease, LinkError, Notice, Options, Page,
        Present, Probe, Refused, Reply, Standing, Ticket, View, Way, leased, new_id}; }
    { use indelible::client::leased::{Error, Notices}; }
    { use indelible::cluster::{Access, Cluster, ELECTION_DEFAULT, ELECTION_POLLS, Error,
        MEMBERS_MAX, Member, Service, is_address, is_name, revise}; }
    { use indelible::demo::{Error, Options, kill, live, locks, lost_disk, polls, proof, storm,
        views}; }
    { use indelible::demo::kill::{Options, play}; }
    { use indelible::demo::live::play; }
    { use indelible::demo::locks::play; }
    { use indelible::demo::lost_disk::play; }
    { use indelible::demo::polls::play; }
    { use indelible::demo::proof::{Audited, prove}; }
    { use indelible::demo::storm::{Acknowledgement, Storm}; }
    { use indelible::demo::views::{Ground, Loopback, Options, Step, play, steps}; }
    { use indelible::disk::{ballast, hook, lock, presence, slots, stderr, sync, verdict}; }
    { use indelible::disk::ballast::{free, hold}; }
    { use indelible::disk::hook::{Registration, fail, register}; }
    { use indelible::disk::lock::{Lock, Refusal}; }
    { use indelible::disk::presence::Presence; }
    { use indelible::disk::slots::{Found, Slots, VALUE_BYTES_MAX}; }
    { use indelible::disk::stderr::{flush, write}; }
    { use indelible::disk::sync::{data, drop_cache, file, folder, name, read_through, replace}; }
    { use indelible::disk::verdict::{Verdict, line}; }
    { use indelible::local::{Driven, Error, Options, Pause, Place, Rig, Verdict, driven, driver,
        folder, idle, place, ports, process, rig, tied}; }
    { use indelible::local::driven::{Drive, Driven, Driving, FRAME_BYTES_MAX, State,
        TEXT_BYTES_MAX}; }
    { use indelible::local::driver::drive; }
    { use indelible::local::folder::RunFolder; }
    { use indelible::local::idle::{Started, Verdict, judge, leader}; }
    { use indelible::local::place::Place; }
    { use indelible::local::ports::Ports; }
    { use indelible::local::process::{Output, Process}; }
    { use indelible::local::rig::{Error, Options, Rig}; }
    { use indelible::local::tied::{die_with, end_with_stdin}; }
    { use indelible::lock_client::{Ear, Error, LockClient, Locker, Outcome, PATIENCE_DEFAULT,
        Questions, TTL_DEFAULT, Terms, Want}; }
    { use indelible::locker::{Ear, Error, LockClient, Locker, Outcome, PATIENCE_DEFAULT, Questions,
        TTL_DEFAULT, Terms, Want}; }
    { use indelible::master::{Error, Options, parse, run}; }
    { use indelible::master::parse::{CLIENTS_MAX, Command, SKIP_MAX}; }
    { use indelible::monitoring::{Monitor, is_under_systemd}; }
    { use indelible::net::{connect, resolve}; }
    { use indelible::node::{Beside, Draft, Error, Event, LOG_BYTES, NoHeir, Node, Obstacle, Output,
        Pace, RecoveredFiles, Storage, Unchanged, copied, replay}; }
    { use indelible::paxos::{Accept, Accepted, AcceptorState, Ballot, Canvass, CanvassAnswer,
        CatchUp, CatchUpAsk, Chain, Change, Claim, ClientId, Command, Config, Decide, Difference,
        Digest, Echo, Effects, Envelope, Ground, Handover, Heard, Heartbeat, Holds, HoldsAmong,
        Incarnation, Input, Limits, Listener, Members, Message, Network, NodeId, Notice, Observed,
        Observer, PValue, Persister, Pledged, Preempted, Prepare, Promise, ReadId, Recall,
        Recollection, Record, Rejection, Rejoin, Released, Removed, Replica, Request, RequestNumber,
        Resend, Run, Seal, Seat, Slot, Tap, Tenure, Testimony, Timing, Transfer, Wal, ballot,
        claims, command, concord, config, durable, invariants, members, message, notice, observer,
        replica, state_check, tap}; }
    { use indelible::paxos::ballot::{Ballot, Incarnation, NodeId, Slot}; }
    { use indelible::paxos::claims::{Claim, Ground, persist_before_send}; }
    { use indelible::paxos::command::{ClientId, Command, Request, RequestNumber}; }
    { use indelible::paxos::concord::Difference; }
    { use indelible::paxos::config::{Config, Limits, Timing}; }
    { use indelible::paxos::durable::{AcceptorState, Chain, ClaimsNothing, Effects, Network,
        Persister, Record, Released, Vote, Wal}; }
    { use indelible::paxos::invariants::{Broken, Proposed, Verdict, a1, a2, a3, a4, a5, l1, l2, r1,
        r2, r3, r4, r5, watermark}; }
    { use indelible::paxos::members::{Change, Impossible, Members, Seat}; }
    { use indelible::paxos::message::{Accept, Accepted, Canvass, CanvassAnswer, CatchUp, CatchUpAsk,
        Decide, Digest, Echo, Envelope, Handover, Heartbeat, Holds, HoldsAmong, Message, PValue,
        Pledged, Preempted, Prepare, Promise, Recall, Recollection, Rejoin, Removed, Resend, Run,
        Seal, Testimony, Transfer}; }
    { use indelible::paxos::notice::{Notice, ReadId, Rejection}; }
    { use indelible::paxos::observer::{Listener, Observed, Observer}; }
    { use indelible::paxos::replica::{Input, Replica}; }
    { use indelible::paxos::state_check::Difference; }
    { use indelible::paxos::tap::{Listener, Observed, Observer}; }
    { use indelible::poll_client::{Error, Kept, PollClient, Poller, ResultError, Results, Terms,
        Vote}; }
    { use indelible::poll_supervisor::{Launch, MISSED, Options, Revival, clock, heartbeat,
        note_start, note_stop, run}; }
    { use indelible::poller::{Error, Kept, PollClient, Poller, ResultError, Results, Terms, Vote}; }
    { use indelible::rsm::{Applied, Archive, Caller, Context, Executor, Extent, Fate, Flip, Flipped,
        Guard, Keep, Kept, MemoryShelf, Notice, Outcome, Rolling, Sessions, Shelf, ShelfError,
        SlotEffect, Snapshot, SnapshotStore, SnapshotToken, StateMachine, Turn, archive, caller,
        executor, flipped, hash, machine, sessions, shelf, snapshot}; }
    { use indelible::rsm::archive::Archive; }
    { use indelible::rsm::caller::{Caller, Guard}; }
    { use indelible::rsm::executor::{Applied, CHECKPOINT_SLOTS, Executor, SlotEffect}; }
    { use indelible::rsm::flipped::{Flip, Flipped}; }
    { use indelible::rsm::hash::Rolling; }
    { use indelible::rsm::machine::{Context, Notice, StateMachine}; }
    { use indelible::rsm::sessions::{ENDED_SLOTS, Outcome, REPLIES_MAX, Sessions}; }
    { use indelible::rsm::shelf::{Extent, MemoryShelf, Shelf, ShelfError, SnapshotStore,
        SnapshotToken, contract, memory}; }
    { use indelible::rsm::shelf::contract::run; }
    { use indelible::rsm::shelf::memory::MemoryShelf; }
    { use indelible::rsm::snapshot::Snapshot; }
    { use indelible::scenes::{Cell, Contents, Moment, Script, Sent, State, What, book, film, own,
        recorder, recording, run, traces}; }
    { use indelible::scenes::book::{BOOK, Chapter, Scene, lines}; }
    { use indelible::scenes::film::{Film, STEPS, STEP_MS}; }
    { use indelible::scenes::own::lines; }
    { use indelible::scenes::recorder::{DOWN, Recorder}; }
    { use indelible::scenes::recording::Recording; }
    { use indelible::scenes::run::{lines, moments}; }
    { use indelible::scenes::traces::{Error, lines}; }
    { use indelible::server::{CLIENTS_MAX, CLIENTS_PER_ADDRESS, Callers, ChangeError, Commits,
        Counts, Error, Figures, Histogram, JoinError, LineOf, LogFileError, Meter, Newcomer,
        Options, STRANGERS_MAX, Server, change_members, format_replacement, join, raise_file_limit,
        run, run_member}; }
    { use indelible::services::{chat, hosted, lock, poll, printed, word}; }
    { use indelible::services::chat::{Chat, History, HistoryAsk, LOGGED_BYTES_MAX, Message,
        PAGE_BYTES_MAX, logged}; }
    { use indelible::services::hosted::Hosted; }
    { use indelible::services::lock::{Answer, Ask, Broken, By, Edge, Hold, Line, Locks, Mode,
        Question, Refusal, Said, TOLD_MAX, Told, Wait, Waiter, Word, names, words}; }
    { use indelible::services::lock::names::{cut, list}; }
    { use indelible::services::lock::words::{Answer, Ask, Broken, By, EDGES_MAX, Edge, Hold,
        LABEL_BYTES_MAX, Line, Mode, NAMES_MAX, NAME_BYTES_MAX, PAGE_BYTES_MAX, Question,
        REASON_BYTES_MAX, Refusal, Said, Told, Wait, Waiter, Word}; }
    { use indelible::services::poll::{Answer, Ask, Backup, Closed, Member, Office, Poll, PollId,
        Polls, Question, Refusal, Row, Said, Server, Settled, Tally, Told, Why, Word, office,
        words}; }
    { use indelible::services::poll::office::{ADDRESS_BYTES_MAX, Backup, Office, SERVERS_MAX,
        Server}; }
    { use indelible::services::poll::words::{Answer, Ask, ENTRY_BYTES_MAX, FOR_MS_MAX, NAMES_MAX,
        NAME_BYTES_MAX, PAGE_BYTES_MAX, QUESTION_BYTES_MAX, Question, Refusal, Said, Told,
        UNSETTLED_MAX, Word}; }
    { use indelible::services::printed::{is_harmful, print, print_plainly, read}; }
    { use indelible::services::word::Word; }
    { use indelible::shelf::{DiskShelf, ReadShelf}; }
    { use indelible::sim::{Camera, Ears, Findings, HEADING, Line, Report, Shot, Sink, Total, Tracer,
        Weather, explore, history, linear, run, run_filmed, run_in, run_many, run_told, weather,
        witness}; }
    { use indelible::sim::explore::{Counterexample, Counts, World, run, run_leaving, run_telling}; }
    { use indelible::sim::history::{Answer, Ask, History, Ledger, Model, Moment, OpId, Operation,
        Seen, Told}; }
    { use indelible::sim::linear::{STEPS_MAX, Verdict, WIDTH_MAX}; }
    { use indelible::sim::weather::{Disk, Load, Network, Polling, Process, Tenancy, Weather}; }
    { use indelible::sim::witness::Contradiction; }
    { use indelible::steward::{Launch, MISSED, Options, Revival, clock, heartbeat, note_start,
        note_stop, run}; }
    { use indelible::text::{Cause, Lines, ReadError, Reader, Unreadable, decode, normalize}; }
    { use indelible::tls::{Certificate, Error, Failed, Mode, NOTICE, ReadHalf, Stream, Tls,
        WriteHalf, alert, authority, connect, date, install, installed, session_id}; }
    { use indelible::tls::authority::{Authority, Owner, Pair, read_certificate}; }
    { use indelible::transport::{Frames, HELLO_PATIENCE, book, give_up_after, incoming, listener,
        outgoing, prepare, tally}; }
    { use indelible::transport::book::{AddressBook, Book}; }
    { use indelible::transport::incoming::{Ear, Identity, Incoming, PeerConnection, Refused, Sink,
        greet, hear_peer, meet}; }
    { use indelible::transport::listener::{Error, listen, listen_to_others}; }
    { use indelible::transport::outgoing::{Outgoing, QUEUE_BYTES_MAX, QUEUE_MESSAGES_MAX, Traffic,
        to_all}; }
    { use indelible::transport::tally::{Counted, Tally}; }
    { use indelible::wal::{ClusterFacts, Contents, Error, Identity, MemoryWal, Options, Recovery,
        Store, contract, error, fatal_line, identity, memory, store}; }
    { use indelible::wal::contract::run; }
    { use indelible::wal::error::Error; }
    { use indelible::wal::identity::Identity; }
    { use indelible::wal::memory::MemoryWal; }
    { use indelible::wal::store::{Options, Recovery, Store}; }
    { use indelible::web::{guard, live, page, room, site}; }
    { use indelible::web::guard::Guard; }
    { use indelible::web::live::{Feed, NodeState, Press, State, attend, routes}; }
    { use indelible::web::room::{Clusters, serve}; }
    { use indelible::web::site::{File, MESSAGE_BYTES_MAX, SOCKET, TABS_MAX, Tab, files, serve}; }
    { use indelible::wire::{client, codec, drop, frame, hello, introduction, protocol}; }
    { use indelible::wire::client::{Entry, FromNode, NoChange, NodeStatus, Order, Outcome, Refusal,
        Role, SnapshotPart, ToNode, Transfer}; }
    { use indelible::wire::codec::{Malformed, decode, encode}; }
    { use indelible::wire::drop::{Dropper, Loss}; }
    { use indelible::wire::frame::{ANSWER_BYTES_MAX, BODY_BYTES_MAX, BadFrame,
        INTRODUCTION_BYTES_MAX, PEER_BYTES_MAX, REQUEST_BYTES_MAX, VERSION, codec, framed, open,
        open_known, seal}; }
    { use indelible::wire::hello::{ANOTHER_CLUSTER, Caller, Greeting, Hello, MAGIC, PROTOCOL,
        is_lasting, names_another_cluster, names_missing_right, names_plain_node,
        names_wrong_setting, speaks_only}; }
    { use indelible::wire::introduction::{Configuration, Connections, Introduction, Members, Place,
        Stores}; }
    { use indelible::wire::protocol::{BACKUP, CHANGING, DENYING, HANDOVER, INTRODUCED, LEAVING,
        LOSING, NEWEST, OLDEST, Since}; }
}

#[test]
#[rustfmt::skip]
#[allow(unused_imports)]
fn every_path_that_0_3_has_added_can_be_imported() {
    { use indelible::paxos::{ForkCheck, message::ForkCheck as _}; }
    { use indelible::{apps, storage, tools}; }
    { use indelible::apps::{demo, master, replay, web}; }
    { use indelible::apps::demo::{Error, Options, kill, live, locks, lost_disk, polls, proof,
        views}; }
    { use indelible::apps::demo::kill::{Options, play}; }
    { use indelible::apps::demo::live::play; }
    { use indelible::apps::demo::locks::play; }
    { use indelible::apps::demo::lost_disk::play; }
    { use indelible::apps::demo::polls::play; }
    { use indelible::apps::demo::proof::{Audited, prove}; }
    { use indelible::apps::demo::views::{Ground, Loopback, Options, Step, play, steps}; }
    { use indelible::apps::master::{Error, Options, parse, run}; }
    { use indelible::apps::master::parse::{CLIENTS_MAX, Command, SKIP_MAX}; }
    { use indelible::apps::replay::{Cell, Contents, Moment, Script, Sent, State, What, book,
        from_script, from_sim, recorder, recording, run, traces}; }
    { use indelible::apps::replay::book::{BOOK, Chapter, Scene, lines}; }
    { use indelible::apps::replay::from_script::lines; }
    { use indelible::apps::replay::from_sim::{STEPS, STEP_MS, SimRecorder}; }
    { use indelible::apps::replay::recorder::{DOWN, Recorder}; }
    { use indelible::apps::replay::recording::Recording; }
    { use indelible::apps::replay::run::{lines, moments}; }
    { use indelible::apps::replay::traces::{Error, lines}; }
    { use indelible::apps::web::{guard, live, page, room, site}; }
    { use indelible::apps::web::guard::Guard; }
    { use indelible::apps::web::live::{Feed, NodeState, Press, State, attend, routes}; }
    { use indelible::apps::web::room::{Clusters, serve}; }
    { use indelible::apps::web::site::{File, MESSAGE_BYTES_MAX, SOCKET, TABS_MAX, Tab, files,
        serve}; }
    { use indelible::cli::run; }
    { use indelible::net::{dns, tls}; }
    { use indelible::net::dns::{connect, resolve}; }
    { use indelible::net::tls::{Certificate, Error, Failed, Mode, NOTICE, ReadHalf, Stream, Tls,
        WriteHalf, alert, authority, connect, date, install, installed, session_id}; }
    { use indelible::net::tls::authority::{Authority, Owner, Pair, read_certificate}; }
    { use indelible::node::trace; }
    { use indelible::node::trace::{Line, Sent, Started, Teller, Written}; }
    { use indelible::paxos::doubles; }
    { use indelible::paxos::doubles::NullWal; }
    { use indelible::paxos::message::ForkCheck; }
    { use indelible::rsm::{ArchiveError, ArchiveStore, CheckError, Flaw, MemoryArchive,
        archive_store, check}; }
    { use indelible::rsm::archive_store::{ArchiveError, ArchiveStore, Extent, MemoryArchive,
        SnapshotStore, SnapshotToken, contract, memory}; }
    { use indelible::rsm::archive_store::contract::run; }
    { use indelible::rsm::archive_store::memory::MemoryArchive; }
    { use indelible::server::{Stats, monitoring, transport}; }
    { use indelible::server::monitoring::{Monitor, is_under_systemd}; }
    { use indelible::server::transport::{Frames, HELLO_PATIENCE, address_book, give_up_after,
        incoming, listener, outgoing, prepare, tally}; }
    { use indelible::server::transport::address_book::AddressBook; }
    { use indelible::server::transport::incoming::{Identity, Incoming, PeerConnection, Refused,
        Sink, greet, hear_peer, meet}; }
    { use indelible::server::transport::listener::{Error, listen, listen_to_others}; }
    { use indelible::server::transport::outgoing::{Outgoing, QUEUE_BYTES_MAX, QUEUE_MESSAGES_MAX,
        Traffic, to_all}; }
    { use indelible::server::transport::tally::{Counted, Tally}; }
    { use indelible::services::lock::{ServiceMessage, client, messages}; }
    { use indelible::services::lock::client::{Ear, Error, LockClient, Outcome, PATIENCE_DEFAULT,
        Questions, TTL_DEFAULT, Terms, Want}; }
    { use indelible::services::lock::messages::{Answer, Ask, Broken, By, EDGES_MAX, Edge, Hold,
        LABEL_BYTES_MAX, Line, Mode, NAMES_MAX, NAME_BYTES_MAX, PAGE_BYTES_MAX, Question,
        REASON_BYTES_MAX, Refusal, Said, ServiceMessage, Told, Wait, Waiter}; }
    { use indelible::services::poll::{ServiceMessage, client, messages, roles, supervisor}; }
    { use indelible::services::poll::client::{Error, Kept, PollClient, ResultError, Results, Terms,
        Vote}; }
    { use indelible::services::poll::messages::{Answer, Ask, ENTRY_BYTES_MAX, FOR_MS_MAX, NAMES_MAX,
        NAME_BYTES_MAX, PAGE_BYTES_MAX, QUESTION_BYTES_MAX, Question, Refusal, Said, ServiceMessage,
        Told, UNSETTLED_MAX}; }
    { use indelible::services::poll::roles::{ADDRESS_BYTES_MAX, Backup, Office, SERVERS_MAX,
        Server}; }
    { use indelible::services::poll::supervisor::{Launch, MISSED, Options, Revival, clock,
        heartbeat, note_start, note_stop, run}; }
    { use indelible::sim::{Scenario, Sinks, checks, faults}; }
    { use indelible::sim::checks::{history, linearizability, slot_order}; }
    { use indelible::sim::checks::history::{Answer, Ask, History, Ledger, Model, Moment, OpId,
        Operation, Seen, Told}; }
    { use indelible::sim::checks::linearizability::{STEPS_MAX, Verdict, WIDTH_MAX}; }
    { use indelible::sim::checks::slot_order::Contradiction; }
    { use indelible::sim::faults::scenario; }
    { use indelible::sim::faults::scenario::{Disk, Load, LockWorkload, Network, PollWorkload,
        Process, Scenario}; }
    { use indelible::storage::{archive, disk, wal}; }
    { use indelible::storage::archive::{DiskArchive, ReadOnlyArchive}; }
    { use indelible::storage::disk::{ballast, hook, lock, presence, slots, stderr, sync, verdict}; }
    { use indelible::storage::disk::ballast::{free, hold}; }
    { use indelible::storage::disk::hook::{Registration, fail, register}; }
    { use indelible::storage::disk::lock::{Lock, Refusal}; }
    { use indelible::storage::disk::presence::Presence; }
    { use indelible::storage::disk::slots::{Found, Slots, VALUE_BYTES_MAX}; }
    { use indelible::storage::disk::stderr::{flush, write}; }
    { use indelible::storage::disk::sync::{data, drop_cache, file, folder, name, read_through,
        replace}; }
    { use indelible::storage::disk::verdict::{Verdict, line}; }
    { use indelible::storage::wal::{ClusterFacts, CommitMode, Contents, Error, Identity, MemoryWal,
        Options, Recovery, Store, contract, error, fatal_line, identity, memory, store}; }
    { use indelible::storage::wal::contract::run; }
    { use indelible::storage::wal::error::Error; }
    { use indelible::storage::wal::identity::Identity; }
    { use indelible::storage::wal::memory::MemoryWal; }
    { use indelible::storage::wal::store::{CommitMode, Options, Recovery, Store}; }
    { use indelible::text::escape; }
    { use indelible::text::escape::{is_harmful, print, print_plainly, read}; }
    { use indelible::tools::{audit, backup, load, local}; }
    { use indelible::tools::audit::{Acknowledged, Book, Exhibit, Failed, Invariant, Ledger, Place,
        Proof, Read, Refuted, Slots, compare, trace}; }
    { use indelible::tools::audit::trace::{Broken, Replay, Replayed, Rule}; }
    { use indelible::tools::backup::{Error, Fetched, Header, Reader, Recovered, Stores, StoresError,
        fetch, restore}; }
    { use indelible::tools::load::{Amount, Error, Load, Tally, Work, storm}; }
    { use indelible::tools::load::storm::{Acknowledgement, Storm}; }
    { use indelible::tools::local::{Driven, Error, Options, Pause, Place, Rig, Verdict, driven,
        driver, folder, idle, place, ports, process, rig, tied}; }
    { use indelible::tools::local::driven::{Drive, Driven, Driving, FRAME_BYTES_MAX, State,
        TEXT_BYTES_MAX}; }
    { use indelible::tools::local::driver::drive; }
    { use indelible::tools::local::folder::RunFolder; }
    { use indelible::tools::local::idle::{Started, Verdict, judge, leader}; }
    { use indelible::tools::local::place::Place; }
    { use indelible::tools::local::ports::Ports; }
    { use indelible::tools::local::process::{Output, Process}; }
    { use indelible::tools::local::rig::{Error, Options, Rig}; }
    { use indelible::tools::local::tied::{die_with, end_with_stdin}; }
    { use indelible::wire::service_message; }
    { use indelible::wire::service_message::ServiceMessage; }
}

/// Fails to compile if an item of release 0.4.0 is renamed, moved or made private without an alias.
#[test]
#[rustfmt::skip]
#[allow(unused_imports)]
fn every_path_that_0_4_has_added_can_be_imported() {
    { use indelible::apps::demo::storm; }
    { use indelible::apps::demo::storm::{Acknowledgement, Storm}; }
    { use indelible::apps::replay::{film, own}; }
    { use indelible::apps::replay::film::{Film, STEPS, STEP_MS}; }
    { use indelible::apps::replay::own::lines; }
    { use indelible::audit::StoreLog; }
    { use indelible::backup::{Recovered, Stores, StoresError}; }
    { use indelible::client::ClientStatus; }
    { use indelible::local::{LocalCluster, local_cluster}; }
    { use indelible::local::idle::check_idle; }
    { use indelible::local::local_cluster::{Error, LocalCluster, Options}; }
    { use indelible::lock_client::{LockNotices, TIMEOUT_DEFAULT}; }
    { use indelible::locker::{LockNotices, TIMEOUT_DEFAULT}; }
    { use indelible::node::{NoSuccessor, PendingSnapshot}; }
    { use indelible::node::trace::LineEncoder; }
    { use indelible::paxos::{CommitmentReport, LinkProbe, MemberEntry, PreVote, PreVoteAnswer,
        RecoveryResponse, Retain, RetentionPolicy, RollbackReport}; }
    { use indelible::paxos::members::MemberEntry; }
    { use indelible::paxos::message::{CommitmentReport, LinkProbe, PreVote, PreVoteAnswer,
        RecoveryResponse, RollbackReport}; }
    { use indelible::poll_client::StoredResult; }
    { use indelible::poll_supervisor::{clear_stop_marker, write_stop_marker}; }
    { use indelible::poller::StoredResult; }
    { use indelible::rsm::{FrozenState, Shortage, SnapshotBytes, Spool, TableUsage, WriteSnapshot,
        check_upgrade}; }
    { use indelible::scenes::{from_script, from_sim}; }
    { use indelible::scenes::from_script::lines; }
    { use indelible::scenes::from_sim::{STEPS, STEP_MS, SimRecorder}; }
    { use indelible::server::transport::{HELLO_TIMEOUT, book}; }
    { use indelible::server::transport::address_book::Book; }
    { use indelible::server::transport::book::{AddressBook, Book}; }
    { use indelible::server::transport::incoming::{Ear, read_peer}; }
    { use indelible::services::lock::NOTIFIED_MAX; }
    { use indelible::services::lock::client::{LockNotices, Locker, TIMEOUT_DEFAULT}; }
    { use indelible::services::lock::words::ServiceMessage; }
    { use indelible::services::poll::client::{Poller, StoredResult}; }
    { use indelible::services::poll::supervisor::{clear_stop_marker, write_stop_marker}; }
    { use indelible::services::poll::words::ServiceMessage; }
    { use indelible::sim::{Observation, ObservationSink, run_observed, run_traced}; }
    { use indelible::sim::checks::history::AppendLog; }
    { use indelible::sim::explore::run_with_progress; }
    { use indelible::sim::history::AppendLog; }
    { use indelible::sim::weather::{LockWorkload, PollWorkload, Scenario}; }
    { use indelible::steward::{clear_stop_marker, write_stop_marker}; }
    { use indelible::tools::audit::StoreLog; }
    { use indelible::tools::audit::trace::{Line, Sent, Started, Teller, Written}; }
    { use indelible::tools::local::{LocalCluster, local_cluster}; }
    { use indelible::tools::local::idle::check_idle; }
    { use indelible::tools::local::local_cluster::{Error, LocalCluster, Options}; }
    { use indelible::transport::{HELLO_TIMEOUT, address_book}; }
    { use indelible::transport::address_book::{AddressBook, Book}; }
    { use indelible::transport::incoming::read_peer; }
    { use indelible::wal::CommitMode; }
    { use indelible::wal::store::CommitMode; }
    { use indelible::wire::retention; }
    { use indelible::wire::client::ClockStatus; }
    { use indelible::wire::introduction::ServiceVersions; }
    { use indelible::wire::retention::{History, RetentionReport}; }
}

/// Fails to compile if an item of release 0.5.0 is renamed, moved or made private without an alias.
#[test]
#[rustfmt::skip]
#[allow(unused_imports)]
fn every_path_that_0_5_has_added_can_be_imported() {
    { use indelible::{ClientId, ClusterId, Entry, NodeError, NodeStatus, Pace, Role,
        __forward_methods, __forward_state_machine, __unless_listed}; }
    { use indelible::client::{ErrorKind, expect_id}; }
    { use indelible::paxos::TimeCheck; }
    { use indelible::rsm::{forward, forward_state_machine}; }
    { use indelible::rsm::forward::{Bytes, forward_state_machine, methods, unless_listed}; }
    { use indelible::wire::retention::RetentionHold; }
}

/// Fails to compile if an item of release 0.6.0 is renamed, moved or made private without an alias.
#[test]
#[rustfmt::skip]
#[allow(unused_imports)]
fn every_path_that_0_6_has_added_can_be_imported() {
    { use indelible::cli::{ALLOCATOR, Allocator}; }
    { use indelible::net::tls::session_id; }
    { use indelible::wire::client::{Alert, FirstRequest}; }
    { use indelible::wire::multiplex::{SessionCall, SessionEvent}; }
}

/// Fails to compile if an item of release 0.7.0 is renamed, moved or made private without an alias.
#[test]
#[rustfmt::skip]
#[allow(unused_imports)]
fn every_path_that_0_7_has_added_can_be_imported() {
    { use indelible::client::{NoChange, Retain, RetentionReport}; }
    { use indelible::paxos::ForkProbe; }
    { use indelible::paxos::message::ForkProbe; }
}

/// Fails to compile if an item of release 0.9.0 is renamed, moved or made private without an alias.
#[test]
#[rustfmt::skip]
#[allow(unused_imports)]
fn every_path_that_0_9_has_added_can_be_imported() {
    { use indelible::services::kv::{Change, Condition, Error, KeyValue, KvClient, VALUE_BYTES_MAX,
        Watch}; }
}

/// Fails to compile if a new private field takes away an auto trait that the release had.
#[test]
fn the_archive_may_cross_a_panic_boundary() {
    fn check<T: std::panic::UnwindSafe + std::panic::RefUnwindSafe>() {}
    check::<indelible::shelf::DiskShelf>();
}

/// Fails to compile if a method with a released name is gone.
#[test]
fn renamed_methods_keep_their_released_names() {
    use indelible::paxos::{AcceptorState, Members, NodeId, Record, Replica};
    use indelible::transport::{book::Book, incoming::Sink};

    #[expect(dead_code, reason = "it only has to compile")]
    fn call(sink: &impl Sink) {
        drop(sink.note_receiving(NodeId(0)));
    }
    let _ = (AcceptorState::pledges, Record::pledges, Members::seat, Replica::is_canvassing);
    let _ = (Book::hear, Book::hear_of, Book::note_replaced, Replica::note_replaced);
    let _ = (indelible::Client::standing, indelible::Context::tell, indelible::local::Rig::judge);
    let _ = (indelible::locker::Locker::ear, indelible::poller::Poller::told);
}
