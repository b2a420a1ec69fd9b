//! Copies of the members' stores run in isolation, and then meet the true members.
//!
//! Some seeds have this run beside their ordinary one, whose checks assume a single history. It
//! drives bare replicas, over links that come up late. It checks the rules of
//! `paxos::stores::dispute`, and that no node learns a value of the other side.

use fastrand::Rng;

use super::faults::features::Feature;
use crate::paxos::doubles::NullWal;
use crate::paxos::{
    AcceptorState, Change, ClientId, Command, Config, Envelope, Incarnation, Input, NodeId, Notice,
    Persister, Replica, Request, RequestNumber, Slot, Timing,
};

const ELECTION: u64 = 32;
const STORE: Incarnation = Incarnation(1);

/// The clients that write to the true members and to the copies.
const TRUE_CLIENT: ClientId = ClientId(1);
const COPY_CLIENT: ClientId = ClientId(2);

struct Process {
    replica: Replica,
    persister: Persister<NullWal>,
    outbox: Vec<Envelope>,
    /// The client whose writes this process may decide.
    client: ClientId,
    /// Whether the process has stopped with the advice to replace its store.
    is_blamed: bool,
}

impl Process {
    fn start(config: Config, state: AcceptorState, client: ClientId) -> Process {
        let replica = Replica::recover(config, state);
        let persister = Persister::new(NullWal);
        Process { replica, persister, outbox: Vec::new(), client, is_blamed: false }
    }

    /// Starts another process on a copy of this one's store.
    fn restarted(&self, client: ClientId) -> Process {
        Process::start(self.replica.config().clone(), self.replica.state().clone(), client)
    }

    fn step(&mut self, input: Input) {
        self.replica.record_applied(self.replica.decided(), []);
        let effects = self.replica.step(input).then(self.replica.step(Input::Flush));
        let mut released = self.persister.persist(effects).expect("cannot fail");
        for notice in released.take_notices() {
            self.is_blamed |= matches!(notice, Notice::Forgot { held: 1.., .. });
            if let Notice::Decided(Slot(slot), Command::Request(request)) = notice {
                assert_eq!(
                    request.client, self.client,
                    "invariant `forks` violated: slot {slot} has a command from the other side of \
                     the fork"
                );
            }
        }
        self.outbox.extend(released.into_messages());
    }

    fn write(&mut self) {
        let number = RequestNumber(self.replica.decided().0);
        let client = self.client;
        let body = bytes::Bytes::new();
        let request = Request { client, number, low_water: number, ttl_ms: 0, time_ms: 0, body };
        self.step(Input::Own(Command::Request(request)));
    }
}

/// Runs a group for some election timeouts. A message goes to the first process with its node id.
fn run_group(group: &mut [Process], writes: u64, rng: &mut Rng) {
    let count = group.len();
    let link_up_at: Vec<u64> = (0..count * count).map(|_| rng.u64(..ELECTION / 2)).collect();
    let mut in_flight: Vec<Vec<Envelope>> = vec![Vec::new(); count];
    for now in 0..8 * ELECTION + writes {
        for from in 0..count {
            let process = &mut group[from];
            process.step(Input::Tick { elapsed: 1 });
            for envelope in std::mem::take(&mut in_flight[from]) {
                process.step(Input::Message(envelope));
            }
            if (4 * ELECTION..4 * ELECTION + writes).contains(&now) {
                process.write();
            }
            for envelope in std::mem::take(&mut process.outbox) {
                let to = group.iter().position(|it| it.replica.config().node == envelope.to);
                if let Some(to) =
                    to.filter(|to| *to == from || link_up_at[from * count + to] <= now)
                {
                    in_flight[to].push(envelope);
                }
            }
        }
    }
}

fn stopped(group: &[Process]) -> usize {
    group.iter().filter(|process| process.replica.is_stopped()).count()
}

/// Runs the fork of this seed, if it has one. Panics if the wrong processes stop.
pub(super) fn run(seed: u64) {
    let Some(rng) = &mut Feature::Forks.draw(seed) else { return };
    let size = if rng.bool() { 3 } else { 5 };
    let quorum = usize::from(size / 2 + 1);
    let config = |id| Config::new(NodeId(id), STORE, size, Timing::from_election(ELECTION));
    let found = |id| Process::start(config(id), AcceptorState::default(), TRUE_CLIENT);
    let mut members: Vec<Process> = (0..size).map(found).collect();
    run_group(&mut members, 0, rng);
    rng.shuffle(&mut members);
    let mut copies = Vec::from_iter(members[..quorum].iter().map(|it| it.restarted(COPY_CLIENT)));
    run_group(&mut copies, rng.u64(1..100), rng);
    run_group(&mut members, rng.u64(1..100), rng);

    if rng.u8(0..3) == 0 {
        if size == 5 && rng.bool() {
            let removal = Change::Remove(members[4].replica.config().node);
            let next = members[0].replica.members_after(&removal).expect("a member");
            members.iter_mut().for_each(|it| it.step(Input::Change(next.clone())));
            run_group(&mut members, 1, rng);
            members.pop();
        }
        // The copies are old images, which have taken the places of a majority.
        copies.extend(members[quorum..].iter().map(|it| it.restarted(TRUE_CLIENT)));
        run_group(&mut copies, 8, rng);
        assert_eq!(
            stopped(&copies[..quorum]),
            quorum,
            "invariant `forks` violated: nodes restored from old images kept running"
        );
        // The operator starts the true stores in their places.
        copies.splice(..quorum, members[..quorum].iter().map(|it| it.restarted(TRUE_CLIENT)));
        run_group(&mut copies, 8, rng);
        return assert!(
            copies.iter().all(|it| it.replica.may_vote()),
            "invariant `forks` violated: an original store (not a copy) stopped voting"
        );
    }
    // One clone starts, beside its original or at the address of that.
    let clone = copies[0].restarted(COPY_CLIENT);
    let node = clone.replica.config().node;
    let held = clone.replica.state().commitments();
    let is_provable = members.iter().any(|it| it.replica.remembered(node, STORE) > held);
    let is_beside = rng.bool();
    if !is_beside {
        members.remove(0);
    }
    members.push(clone);
    run_group(&mut members, 8, rng);
    let clone = members.pop().expect("the clone is the last");
    let expected = if is_provable || is_beside { 0 } else { members.len() };
    assert_eq!(
        stopped(&members),
        expected,
        "invariant `forks` violated: an unexpected number of members stopped after a cloned store \
         started"
    );
    assert_eq!(
        clone.is_blamed,
        is_provable && !is_beside,
        "invariant `forks` violated: the clone was wrongly stopped or left running"
    );
    assert!(
        !members.iter().any(|it| it.is_blamed),
        "invariant `forks` violated: an original store (not a copy) was marked for replacement"
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_counts::count;

    /// Fails if a copy keeps running beside the true members, or if a true store is blamed.
    #[test]
    #[ignore = "full tier"]
    fn forks_stop_the_right_processes() {
        Feature::Forks.seeds().take(count(20, 200)).for_each(run);
    }
}
