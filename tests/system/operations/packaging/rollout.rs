//! A table of the pod that `packaging/kubernetes/rollout` replaces, for the states of all pods.

use libtest_mimic::Failed;

use crate::support::{Run, command};

/// Runs one round of the script on the pods in `PODS`, and prints what it would delete.
const ONE_ROUND: &str = r#"
    kubectl() {
        case "$1 $2" in
            "get statefulset") echo "1 1 $COUNT new" ;;
            "get pods") echo "$PODS" ;;
            "delete pod") echo "deleted $3" ;;
        esac
    }
    date() { echo 0; }
    sleep() { exit; }
    . packaging/kubernetes/rollout"#;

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
/// not ready, or if the script waits without a reason, or advises to restart ready members.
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
            let restarts_all = said.contains("kubectl delete pod -l app=indelible");
            assert_eq!(restarts_all, unready == pods.len(), "{pods:?}: {said}");
        }
    }
    Ok(())
}
