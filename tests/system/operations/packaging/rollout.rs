//! Tests which pod `packaging/kubernetes/rollout` replaces, and when it advises a restart.

use libtest_mimic::Failed;

use crate::support::{Run, command};

/// Runs one round of the script on the pods in `PODS`, and prints what it would delete.
const ONE_ROUND: &str = r#"
    kubectl() {
        case "$1 $2" in
            "get statefulset") case $5 in *replicas*) echo "1 1 $COUNT new" ;; esac ;;
            "get configmap") echo pinned ;;
            "get pods") echo "$PODS" ;;
            "delete pod") echo "deleted $3" ;;
        esac
    }
    date() { echo 0; }
    sleep() { exit; }
    . packaging/kubernetes/rollout"#;

/// Runs the script on a simulated clock, and prints the time after each round. Each argument has
/// the pods of one round, and a round takes 20 seconds.
const ROUNDS: &str = r#"
    now=0
    for pods; do
        eval "pods_at_$now=\$pods"
        now=$((now + 20))
    done
    end=$now now=0
    set --
    kubectl() {
        case "$1 $2" in
            "get statefulset") echo "1 1 3 new" ;;
            "get pods") eval "echo \"\$pods_at_$now\"" ;;
            "get events") return 1 ;;
        esac
    }
    date() { echo "$now"; }
    sleep() {
        echo "time $now"
        now=$((now + 20))
        [ "$now" -lt "$end" ] || exit 0
    }
    . packaging/kubernetes/rollout"#;

const RESTART_ALL: &str = "kubectl delete pod -l app=indelible";

#[derive(Clone, Copy, Debug, PartialEq)]
enum State {
    Ready,
    Unready,
    Down,
    Absent,
}

#[derive(Clone, Copy, Debug)]
struct Pod {
    state: State,
    is_outdated: bool,
}

const PODS: [Pod; 7] = [
    Pod { state: State::Ready, is_outdated: false },
    Pod { state: State::Ready, is_outdated: true },
    Pod { state: State::Unready, is_outdated: false },
    Pod { state: State::Unready, is_outdated: true },
    Pod { state: State::Down, is_outdated: false },
    Pod { state: State::Down, is_outdated: true },
    Pod { state: State::Absent, is_outdated: true },
];

impl Pod {
    /// Returns the line that kubectl prints. The id chooses among the forms of a state.
    fn line(self, id: usize) -> String {
        let fields = match (self.state, id % 3) {
            (State::Ready, _) => ",Running,True,",
            (State::Unready, _) => ",Running,False,",
            (State::Down, 0) => ",Pending,,",
            (State::Down, 1) => ",Running,False,CrashLoopBackOff",
            (State::Down, _) => ",Running,False,0",
            (State::Absent, 0) => return String::new(),
            (State::Absent, _) => "2026-01-01T00:00:00Z,Running,True,",
        };
        format!("indelible-{id},{},{fields}\n", if self.is_outdated { "old" } else { "new" })
    }
}

/// Fails if a crashed pod keeps its old revision, if a running member is stopped while another is
/// not ready, or if the script waits without a reason, or advises a restart at once.
pub(super) fn choices() -> Result<(), Failed> {
    for count in [3, 5] {
        for row in 0..PODS.len().pow(count) {
            let mut kinds: Vec<_> =
                (0..count).map(|id| row / PODS.len().pow(id) % PODS.len()).collect();
            // Three pods come in every order, and each combination of five in one.
            if count == 5 {
                if !kinds.is_sorted() {
                    continue;
                }
                kinds.rotate_left(row % 5);
            }
            check(&kinds.into_iter().map(|kind| PODS[kind]).collect::<Vec<_>>())?;
        }
    }
    Ok(())
}

fn check(pods: &[Pod]) -> Result<(), Failed> {
    let lines: String = pods.iter().enumerate().map(|(id, pod)| pod.line(id)).collect();
    let mut shell = command("sh", "-c");
    shell.arg(ONE_ROUND).current_dir(env!("CARGO_MANIFEST_DIR"));
    let said = shell.env("COUNT", pods.len().to_string()).env("PODS", lines).run()?.success()?;

    let unready = pods.iter().filter(|pod| pod.state != State::Ready).count();
    let may_end = |pod: &Pod| match pod.state {
        State::Ready => unready == 0,
        State::Unready => unready == 1,
        State::Down => true,
        State::Absent => false,
    };
    match pods.iter().rposition(|pod| pod.is_outdated && may_end(pod)) {
        Some(id) => assert_eq!(said, format!("deleted indelible-{id}\n"), "{pods:?}"),
        None if unready == 0 => assert_eq!(said, "all members are up to date and ready\n"),
        None => {
            assert_eq!(said.matches("waiting for indelible-").count(), unready, "{pods:?}: {said}");
            let is_held_back = pods.iter().any(|pod| pod.is_outdated && pod.state != State::Absent);
            assert_eq!(said.contains("could lose its quorum"), is_held_back, "{pods:?}: {said}");
            assert!(!said.contains(RESTART_ALL), "{pods:?}: {said}");
        }
    }
    Ok(())
}

/// Fails if the advice to restart all members comes during a healthy start, comes twice or never,
/// or counts time in which a member was ready, could not be scheduled, or was being replaced.
pub(super) fn restart_advice() -> Result<(), Failed> {
    let pod = |state, id| Pod { state, is_outdated: false }.line(id);
    let all = |state| (0..3).map(|id| pod(state, id)).collect::<String>();
    let beside_unready =
        |first: &str| [first, &pod(State::Unready, 1), &pod(State::Down, 2)].concat();
    let (absent, down, unready) = (&all(State::Absent), &all(State::Down), &all(State::Unready));

    assert_eq!(advice_times(&[absent, down, unready, &all(State::Ready)])?, [0; 0]);
    assert_eq!(advice_times(&[absent, down, unready, unready, down, unready, down])?, [60]);

    let one_ready = &beside_unready(&pod(State::Ready, 0));
    let unschedulable = &beside_unready("indelible-0,new,,Pending,,,False\n");
    let replaced = &beside_unready(&Pod { state: State::Down, is_outdated: true }.line(0));
    for pods in [one_ready, unschedulable, replaced] {
        assert_eq!(advice_times(&[pods; 6])?, [0; 0], "{pods}");
        assert_eq!(advice_times(&[down, down, pods, down, down, down, down])?, [100], "{pods}");
    }

    // The advice is not repeated after the cluster has had a ready member again.
    assert_eq!(advice_times(&[down, down, down, down, one_ready, down, down, down, down])?, [60]);
    Ok(())
}

/// Returns the times, in seconds, at which the script advises a restart of all members.
fn advice_times(rounds: &[&String]) -> Result<Vec<u32>, Failed> {
    let mut shell = command("sh", "-c");
    shell.args([ROUNDS, "rollout"]).args(rounds).current_dir(env!("CARGO_MANIFEST_DIR"));
    let said = shell.run()?.success()?;
    let mut times = Vec::new();
    for after_advice in said.split(RESTART_ALL).skip(1) {
        let time = after_advice.lines().find_map(|line| line.strip_prefix("time "));
        times.push(time.ok_or("the round did not end")?.parse()?);
    }
    Ok(times)
}
