//! Tests the checkers on random histories of a real object, both correct and damaged.

use super::*;

/// The progress of a simulated client's current operation.
#[derive(Clone, Copy)]
enum Stage {
    Idle,
    Asked(OpId),
    Done(OpId, Slot),
}

/// A log that several clients use at once. Each operation takes effect at a random moment between
/// its invocation and its answer. Sometimes a client disappears for ever.
struct ConcurrentLog {
    rng: Rng,
    history: History<AppendLog>,
    log: AppendLog,
    slots: u64,
    asked: Vec<Stage>,
    names: Vec<u128>,
    outputs: BTreeMap<OpId, Told>,
    crashes_left: usize,
}

impl ConcurrentLog {
    fn fill(seed: u64, operations: usize, clients: usize) -> History<AppendLog> {
        let mut concurrent = ConcurrentLog {
            rng: Rng::with_seed(seed),
            history: History::new(),
            log: AppendLog::default(),
            slots: 0,
            asked: vec![Stage::Idle; clients],
            names: (0..clients as u128).collect(),
            outputs: BTreeMap::new(),
            crashes_left: WIDTH_MAX - clients,
        };
        let mut now = 0;
        while concurrent.history.operations().len() < operations {
            now += concurrent.rng.u64(0..3);
            let client = concurrent.rng.usize(0..clients);
            concurrent.step(now, client);
        }
        concurrent.history
    }

    fn step(&mut self, now: u64, client: usize) {
        if self.crashes_left > 0 && self.rng.u8(..) == 0 {
            self.crashes_left -= 1;
            self.names[client] += 1_000;
            self.asked[client] = Stage::Idle;
            return;
        }
        self.asked[client] = match self.asked[client] {
            Stage::Idle => Stage::Asked(self.ask(now, client)),
            Stage::Asked(op) => Stage::Done(op, self.effect(op)),
            Stage::Done(op, at) => {
                let output = self.outputs.remove(&op).expect("it took effect");
                self.history.answer(op, now, at, output);
                Stage::Idle
            }
        };
    }

    fn ask(&mut self, now: u64, client: usize) -> OpId {
        let number = self.history.operations().len() as u64;
        let line = format!("{client} {number}");
        let ask = if self.rng.bool() { Ask::Read } else { append(number, &line) };
        self.history.invoke(ClientId(self.names[client]), now, ask)
    }

    fn effect(&mut self, op: OpId) -> Slot {
        let input = self.history.operations[op.0].input.clone();
        self.outputs.insert(op, self.log.apply(None, &input));
        // Leaves a slot empty now and then, like a slot that a leader fills with a no-op.
        self.slots += u64::from(self.rng.u8(0..10) == 0);
        let at = Slot(self.slots);
        if !AppendLog::is_read(&input) {
            self.slots += 1;
            self.history.decided(op, at);
        }
        at
    }
}

#[test]
fn whatever_a_real_object_did_passes_at_the_first_attempt() {
    for seed in 0..500 {
        let history = ConcurrentLog::fill(seed, 200, 1 + (seed % 6) as usize);
        let witness = history.check_witness(AppendLog::default());
        assert_eq!(witness, Ok(()), "seed {seed}");
        let is_relevant = |one: &&Operation<AppendLog>| one.at().is_some();
        let steps = history.operations().iter().filter(is_relevant).count() as u64;
        let search = history.check_linear(AppendLog::default());
        let Verdict::Linear { steps: taken } = search else { panic!("seed {seed}: {search:?}") };
        assert!(taken <= steps, "seed {seed}: {taken} of {steps}");
    }
}

/// Checks that the search also succeeds without the slots, which normally provide its first guess.
#[test]
fn the_search_needs_no_slots() {
    let mut conclusive = 0;
    for seed in 0..100 {
        let mut history = ConcurrentLog::fill(seed, 60, 3);
        for operation in &mut history.operations {
            operation.decided.clear();
            operation.answer.iter_mut().for_each(|answer| answer.at = Slot(0));
        }
        let search = history.check_linear(AppendLog::default());
        assert!(!is_refused(&search), "seed {seed}: {search:?}");
        conclusive += usize::from(is_linear(&search));
    }
    assert!(conclusive >= 90, "{conclusive} of 100 judged");
}

/// Picks two answered operations with different answers: two reads or two writes.
fn a_pair(rng: &mut Rng, history: &History<AppendLog>, reads: bool) -> Option<(usize, usize)> {
    let answered = |one: &Operation<AppendLog>| one.answer.is_some() && one.is_read() == reads;
    let all = history.operations.iter().enumerate().filter(|(_, one)| answered(one));
    let all: Vec<usize> = all.map(|(index, _)| index).collect();
    let (one, other) = (*rng.choice(&all)?, *rng.choice(&all)?);
    let output = |index: usize| history.operations[index].answer.clone().map(|reply| reply.output);
    (output(one) != output(other)).then_some((one, other))
}

fn swap_answers(history: &mut History<AppendLog>, (one, other): (usize, usize)) {
    let first = history.operations[one].answer.clone().expect("answered");
    let second = history.operations[other].answer.clone().expect("answered");
    for (index, reply) in [(one, &second), (other, &first)] {
        let answer = history.operations[index].answer.as_mut().expect("answered");
        (answer.at, answer.output) = (reply.at, reply.output.clone());
    }
}

/// Damages 500 histories by exchanging two operations. Returns three counts: histories refused by
/// the witness check, refused by the search, and left inconclusive by the search.
fn refused(damage: impl Fn(&mut Rng, &mut History<AppendLog>) -> bool) -> (u32, u32, u32) {
    let (mut damaged, mut witness, mut search, mut inconclusive) = (0, 0, 0, 0);
    for seed in 0.. {
        let mut rng = Rng::with_seed(seed);
        let mut history = ConcurrentLog::fill(seed, 60, 3);
        if !damage(&mut rng, &mut history) {
            continue;
        }
        let is_caught = history.check_witness(AppendLog::default()).is_err();
        let verdict = history.check_linear(AppendLog::default());
        assert!(is_caught || is_linear(&verdict), "seed {seed}: the witness has an order");
        witness += u32::from(is_caught);
        search += u32::from(is_refused(&verdict));
        inconclusive += u32::from(!is_refused(&verdict) && !is_linear(&verdict));
        damaged += 1;
        if damaged == 500 {
            break;
        }
    }
    (witness, search, inconclusive)
}

#[test]
fn the_answers_of_two_reads_exchanged_are_caught() {
    let (witness, search, inconclusive) = refused(|rng, history| {
        let pair = a_pair(rng, history, true);
        pair.inspect(|pair| swap_answers(history, *pair)).is_some()
    });
    // In the remaining cases the reads overlapped, or nothing between them reveals the exchange.
    assert!(witness >= 490 && search >= 490, "{witness}, {search}, {inconclusive}");
}

#[test]
fn the_slots_of_two_writes_exchanged_are_caught() {
    let (witness, ..) = refused(|rng, history| {
        let Some((one, other)) = a_pair(rng, history, false) else { return false };
        let slots = [one, other].map(|index| history.operations[index].at().expect("answered"));
        for (index, slot) in [(one, slots[1]), (other, slots[0])] {
            history.operations[index].decided = vec![slot];
            history.operations[index].answer.as_mut().expect("answered").at = slot;
        }
        true
    });
    assert!(witness >= 490, "{witness}");
}

#[test]
fn the_replies_of_two_writes_exchanged_are_always_caught() {
    let all = refused(|rng, history| {
        let pair = a_pair(rng, history, false);
        pair.inspect(|pair| swap_answers(history, *pair)).is_some()
    });
    assert_eq!(all, (500, 500, 0));
}

/// Whether any order of the operations explains the answers, found by recursion over all orders.
fn some_order(history: &History<AppendLog>, taken: &[usize], model: AppendLog) -> bool {
    let all = history.operations();
    let left = || (0..all.len()).filter(|index| !taken.contains(index));
    if left().all(|index| all[index].answer.is_none()) {
        return true;
    }
    left().any(|next| {
        let precedes = |before: usize| {
            let returned = all[before].answer.as_ref().map(|answer| answer.returned);
            returned.is_some_and(|returned| returned < all[next].invoked)
        };
        let mut model = model;
        let computed = model.apply(None, &all[next].input);
        let fits = all[next].answer.as_ref().is_none_or(|answer| answer.output == computed);
        let taken: Vec<usize> = taken.iter().copied().chain([next]).collect();
        fits && !left().any(precedes) && some_order(history, &taken, model)
    })
}

#[test]
fn the_search_agrees_with_a_trial_of_all_orders() {
    let mut verdicts = [0; 2];
    for seed in 0..2_000 {
        let mut rng = Rng::with_seed(seed);
        let mut history = ConcurrentLog::fill(seed, 7, 3);
        if let Some(pair) = a_pair(&mut rng, &history, true) {
            swap_answers(&mut history, pair);
        }
        let expected = some_order(&history, &[], AppendLog::default());
        let search = history.check_linear(AppendLog::default());
        assert_eq!(is_linear(&search), expected, "seed {seed}: {search:?} {history:?}");
        assert_eq!(is_refused(&search), !expected, "seed {seed}: {search:?}");
        verdicts[usize::from(expected)] += 1;
    }
    assert!(verdicts.iter().all(|count| *count > 200), "{verdicts:?} tell too little");
}
