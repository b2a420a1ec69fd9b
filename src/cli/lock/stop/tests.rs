//! Tables of the rules for a stop. The processes and the times are made up, so no test has a race.

use super::Ending::{Await, Terminate};
use super::*;
use crate::tools::signals::Masks;

const KEEPER: i32 = 11;
const COMMAND: i32 = 12;
const SUBJECT: i32 = 20;

/// The id of the front, and thus of the job's process group and session.
const JOB: i32 = 10;

/// Returns a child of the command that has run since the machine started.
fn worker() -> Process {
    Process::example(SUBJECT, COMMAND, JOB)
}

/// Returns a process in a session of its own.
fn detached(pid: i32, parent: i32) -> Process {
    Process::example(pid, parent, pid)
}

fn ignoring(signal: Signal, mut process: Process) -> Process {
    process.masks = Masks::example(&[signal], &[]);
    process
}

fn handling(signal: Signal, mut process: Process) -> Process {
    process.masks = Masks::example(&[], &[signal]);
    process
}

fn new_stop() -> Stop {
    Stop::new(Process::example(JOB, 1, JOB), Process::example(COMMAND, KEEPER, JOB))
}

fn sent(signal: Signal, reach: Reach) -> Sent {
    Sent::new(signal, reach, Instant::now(), Vec::new())
}

/// Returns what the signal means for the last of the running processes.
fn ending_of_last(stop: &Stop, sent: &Sent, running: &[Process]) -> Option<Ending> {
    let last = running.last().expect("a process").id;
    let work = stop.work_at(sent, running.to_vec());
    work.into_iter().find(|(process, _)| process.id == last).map(|(_, ending)| ending)
}

/// Fails if work that the signal has missed gets no SIGTERM, or if other work gets a second signal.
#[test]
fn workers_get_sigterm_only_if_the_stop_signal_missed_them() {
    let (term, hup) = (Signal::TERM, Signal::HUP);
    let mut other_group = worker();
    other_group.group = SUBJECT;
    let mut nested = worker();
    nested.is_nested = true;
    let cases = [
        ("signal for the front", term, Reach::Front, worker(), Some(Terminate)),
        ("signal for `lock`", term, Reach::Lock, worker(), Some(Terminate)),
        ("signal for the group", term, Reach::Group, worker(), Some(Await)),
        ("different group", term, Reach::Group, other_group.clone(), Some(Terminate)),
        ("signal for all", term, Reach::All, other_group, Some(Await)),
        ("ignored signal", term, Reach::Group, ignoring(term, worker()), Some(Terminate)),
        ("survived hangup", hup, Reach::Group, handling(hup, worker()), Some(Terminate)),
        ("job of an inner `lock`", term, Reach::All, nested, None),
    ];
    for (case, signal, reach, process, expected) in cases {
        let ending = ending_of_last(&new_stop(), &sent(signal, reach), &[process]);
        assert_eq!(ending, expected, "{case}");
    }
}

/// Fails if a different session or an adoption alone makes a daemon, if a listing that is newer
/// than `LAG` counts, if a later listing replaces the time of the first, or if a daemon's
/// descendants are work.
#[test]
fn a_daemon_was_adopted_before_the_signal() {
    let orphan = detached(SUBJECT, KEEPER);
    let in_job_session = Process::example(SUBJECT, KEEPER, JOB);
    let helper = detached(21, SUBJECT);
    let family = vec![orphan.clone(), helper.clone(), Process::example(22, 21, 21)];
    let just_before = LAG - Duration::from_millis(1);
    // The processes, and how long before the signal the first was listed as the keeper's child.
    let cases = [
        ("setsid -f", vec![orphan.clone()], vec![LAG], None),
        ("listed again", vec![orphan.clone()], vec![LAG, Duration::ZERO], None),
        ("descendant of a daemon", family.clone(), vec![LAG], None),
        ("su -c, or setsid &", vec![detached(SUBJECT, COMMAND)], vec![], Some(Terminate)),
        ("orphaned by the stop", vec![orphan.clone()], vec![], Some(Terminate)),
        ("possibly orphaned by the stop", vec![orphan], vec![just_before], Some(Terminate)),
        ("descendant of such an orphan", family, vec![just_before], Some(Terminate)),
        ("orphan in the job's session", vec![in_job_session.clone()], vec![LAG], Some(Await)),
        ("su -c in the background", vec![in_job_session, helper], vec![LAG], Some(Terminate)),
    ];
    for (case, running, listings, expected) in cases {
        let (mut stop, sent) = (new_stop(), sent(Signal::TERM, Reach::Group));
        for before in listings {
            stop.on_children(vec![running[0].id], sent.at - before);
        }
        assert_eq!(ending_of_last(&stop, &sent, &running), expected, "{case}");
    }
}

/// Fails if a signal for all processes is assumed to reach one outside the unit, or to miss one
/// inside it.
#[test]
fn a_stop_of_the_unit_reaches_only_its_control_group() {
    let daemon = detached(SUBJECT, KEEPER);
    let cases = [
        ("worker inside", worker(), false, Some(Await)),
        ("worker outside", worker(), true, Some(Terminate)),
        ("daemon inside", daemon.clone(), false, Some(Await)),
        ("daemon outside", daemon, true, None),
    ];
    for (case, process, is_outside, expected) in cases {
        let (mut stop, mut sent) = (new_stop(), sent(Signal::TERM, Reach::All));
        if process.parent == KEEPER {
            stop.on_children(vec![process.id], sent.at - LAG);
        }
        sent.outside.extend(is_outside.then_some(process.id));
        assert_eq!(ending_of_last(&stop, &sent, &[process]), expected, "{case}");
    }
}

/// Fails if the command gets no signal or two.
#[test]
fn a_signal_is_forwarded_if_it_has_missed_the_command() {
    // The reach, whether the command has left the control group, and whether it has the signal.
    let cases = [
        (Reach::Front, false, false),
        (Reach::Lock, false, false),
        (Reach::Group, false, true),
        (Reach::All, false, true),
        (Reach::All, true, false),
    ];
    for (reach, is_outside, expected) in cases {
        let (mut stop, mut sent) = (new_stop(), sent(Signal::TERM, reach));
        sent.outside.extend(is_outside.then_some(stop.command.id));
        assert_eq!(stop.on_signal(sent, Vec::new()), expected, "{reach:?}, outside: {is_outside}");
    }
}

/// Fails if a trap's service must be adopted to be spared, or if a new worker is mistaken for such
/// a service.
#[test]
fn a_new_process_is_judged_by_its_state() {
    let (term, hup) = (Signal::TERM, Signal::HUP);
    // The third value tells whether the process was running when the keeper learned of the signal.
    let cases = [
        ("setsid in a trap", Reach::Group, true, detached(SUBJECT, COMMAND), None),
        ("nohup in a trap", Reach::Front, true, ignoring(hup, worker()), None),
        ("started later", Reach::Group, false, handling(term, worker()), None),
        ("would have died of the signal", Reach::Group, true, worker(), None),
        ("may have handled it", Reach::Group, true, handling(term, worker()), Some(Await)),
        ("may have ignored it", Reach::Group, true, ignoring(term, worker()), Some(Terminate)),
        ("no trap has run yet", Reach::Front, false, worker(), Some(Terminate)),
    ];
    for (case, reach, was_running, process, expected) in cases {
        let mut sent = sent(term, reach);
        let process = process.started_now();
        sent.running.extend(was_running.then(|| process.clone()));
        assert_eq!(ending_of_last(&new_stop(), &sent, &[process]), expected, "{case}");
    }
}

/// Fails if a supervisor's repeated stop kills the work, or if a person cannot give up.
#[test]
fn only_a_second_signal_from_a_user_kills_the_job() {
    let cases = [
        (Signal::INT, Reach::Group, WINDOW, true),
        (Signal::TERM, Reach::Front, WINDOW, true),
        (Signal::INT, Reach::Group, Duration::ZERO, false),
        (Signal::TERM, Reach::Group, WINDOW, false),
        (Signal::TERM, Reach::All, WINDOW, false),
        (Signal::HUP, Reach::Front, WINDOW, false),
    ];
    for (signal, reach, after_end, expected) in cases {
        let sent = sent(signal, reach);
        let case = format!("{signal:?} for {reach:?} after {after_end:?}");
        assert_eq!(is_giving_up(&sent, sent.at - after_end), expected, "{case}");
    }
}
