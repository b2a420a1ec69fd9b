//! The manifests on several machines, with the real scheduler. No pod runs.

use libtest_mimic::Failed;

use super::APPLY;
use super::operator::{Operator, commands};
use crate::support::{Run, exit, until};

const SCHEDULER: &str = "kube-scheduler --kubeconfig=config --leader-elect=false --secure-port=0";

const CONTROLLERS: &str = "kube-controller-manager --kubeconfig=config --leader-elect=false \
    --secure-port=0 --controllers=persistentvolume-binder,garbagecollector";

/// Creates the machines in `$names`, and as many volumes, which each of them can mount.
const MACHINES: &str = r#"
    for name in $names; do
        echo "{apiVersion: v1, kind: Node, status: {capacity: {cpu: 4, memory: 16Gi, pods: 50}},
            metadata: {name: $name, labels: {kubernetes.io/hostname: $name}}}"
        echo ---
        echo "{apiVersion: v1, kind: PersistentVolume, metadata: {name: $name},
            spec: {capacity: {storage: 10Gi}, accessModes: [ReadWriteOnce], storageClassName: disk,
                csi: {driver: disk.example, volumeHandle: $name}}}"
        echo ---
    done | cat <(echo ---) - <(echo "{apiVersion: storage.k8s.io/v1, kind: StorageClass,
        provisioner: disk.example, allowVolumeExpansion: true, metadata: {name: disk,
            annotations: {storageclass.kubernetes.io/is-default-class: 'true'}}}") | kubectl apply -f -
    kubectl taint nodes --all node.kubernetes.io/not-ready-"#;

/// The taint of a machine that is being drained.
const DRAINED: &str = "node.kubernetes.io/unschedulable:NoSchedule";

/// The lines of `members.yaml` that release 0.5.0 lacks.
const NEW_LINES: [&str; 2] = ["updateStrategy:", "minDomains:"];

/// Fails if the manifests cannot be applied over those of 0.5.0, if a rollout stops a member while
/// another is not ready, if a drain puts two members on one machine, if `trial` does not allow that,
/// or if the volumes cannot grow.
pub(super) async fn play(operator: &mut Operator) -> Result<(), Failed> {
    operator.plane.serve(SCHEDULER)?;
    operator.plane.serve(CONTROLLERS)?;
    run(operator, &format!("names='a b c'{MACHINES}"))?;
    NEW_LINES.iter().try_for_each(|it| operator.edit("members.yaml", it, &format!("#{it}")))?;
    run(operator, APPLY)?;
    let machines = placed(operator, 3).await?;
    NEW_LINES.iter().try_for_each(|it| operator.edit("members.yaml", &format!("#{it}"), it))?;
    upgrade_without_member_0(operator).await?;

    let drained = &machines[0];
    run(operator, &format!("kubectl taint node {drained} {DRAINED}"))?;
    run(operator, "kubectl delete pod indelible-0 --force")?;
    let reason = "kubectl get pod indelible-0 -o 'jsonpath={.status.conditions[*].message}'";
    wait(operator, &format!("{reason} | grep 'topology spread'")).await?;
    operator.enable("trial")?;
    run(
        operator,
        &format!(
            "{APPLY}; kubectl wait --for=jsonpath={{.status.observedGeneration}}=3 sts/indelible"
        ),
    )?;
    run(operator, "kubectl delete pod indelible-0")?;
    assert!(machines[1..].contains(&placed(operator, 3).await?[0]));

    let pods = "kubectl get pods -l app=indelible -o 'jsonpath={..metadata.uid}'";
    let before = run(operator, pods)?;
    operator.edit("members.yaml", "storage: 10Gi", "storage: 20Gi")?;
    run(operator, &format!("{}{APPLY}", commands("--cascade=orphan")?))?;
    let sizes = run(operator, "kubectl get pvc,sts -o 'jsonpath={..requests.storage}'")?;
    assert_eq!((sizes.as_str(), run(operator, pods)?), ("20Gi 20Gi 20Gi 20Gi", before));
    Ok(())
}

/// Fails if members share a machine without need, if one gets three, if a member cannot return to
/// its machine while another machine is away, if `trial` leaves a member without a machine, if
/// crashed members do not get a change, or if `rollout` gives the wrong advice while it waits.
pub(super) async fn five(operator: &mut Operator) -> Result<(), Failed> {
    operator.plane.serve(SCHEDULER)?;
    operator.plane.serve(CONTROLLERS)?;
    operator.enable("five")?;
    run(operator, &format!("names='a b c d e'{MACHINES}\n{APPLY}"))?;
    assert_eq!(shares(operator, 5).await?, [1; 5]);
    let pending = rollout_advice(operator, "waiting for indelible-0").await?;
    assert!(!pending.contains("kubectl describe pod"), "{pending}");
    for (away, expected) in [("e", &[1, 1, 1, 2][..]), ("d", &[1, 2, 2]), ("c", &[2, 2])] {
        run(operator, &format!("kubectl taint node {away} {DRAINED}"))?;
        run(operator, "kubectl delete pod -l app=indelible --force")?;
        assert_eq!(shares(operator, expected.iter().sum()).await?, expected);
    }
    let reasons = "kubectl get pod -l app=indelible -o 'jsonpath={..conditions[*].message}'";
    wait(operator, &format!("{reasons} | grep 'topology spread'")).await?;
    let unschedulable = rollout_advice(operator, "kubectl describe pod indelible-").await?;
    assert_eq!(unschedulable.matches("cannot be scheduled").count(), 1, "{unschedulable}");
    assert!(!unschedulable.contains("kubectl delete pod"), "{unschedulable}");

    let placed = "kubectl get pod -l app=indelible --field-selector spec.nodeName=a -o name";
    let crashed = run(operator, placed)?;
    let states = ["waiting: {reason: CrashLoopBackOff}", "terminated: {exitCode: 137}"];
    for (pod, state) in crashed.lines().zip(states) {
        let status =
            format!("{{phase: Running, containerStatuses: [{{name: node, state: {{{state}}}}}]}}");
        run(operator, &format!("kubectl patch {pod} --subresource=status -p 'status: {status}'"))?;
    }
    operator.enable("trial")?;
    run(operator, APPLY)?;
    let rollout = "exec packaging/kubernetes/rollout > rollout.log 2>&1";
    let _rollout = operator.plane.shell(rollout).start()?;
    wait(operator, "[ $(grep -c ' deleted' rollout.log) = 5 ]").await?;
    run(operator, &format!("kubectl taint node b {DRAINED}"))?;
    run(operator, "kubectl delete pod -l app=indelible --force")?;
    assert_eq!(shares(operator, 5).await?, [5]);
    Ok(())
}

/// Creates events for member 0: its last warning first, and then an older warning, a later event
/// that is no warning, and a later warning of the pod that it has replaced.
const EVENTS: &str = r#"
    uid=$(kubectl get pod indelible-0 -o 'jsonpath={.metadata.uid}')
    event() {
        echo "{apiVersion: v1, kind: Event, metadata: {name: $1}, type: $2, reason: FailedMount,
            message: $1, lastTimestamp: '2026-01-01T00:00:0$3Z',
            involvedObject: {kind: Pod, namespace: room, name: indelible-0, uid: $4}}"
        echo ---
    }
    { echo ---; event last Warning 2 $uid; event older Warning 1 $uid; event normal Normal 3 $uid
        event replaced Warning 4 other; } | kubectl apply -f -"#;

/// Fails if `rollout` replaces a ready member although a Secret or the pinned ID is missing, if it
/// demands the Secret of a member that does not exist, if it leaves a crashed member alone, or if it
/// does not say why a pod stays down.
pub(super) async fn guards(operator: &mut Operator) -> Result<(), Failed> {
    operator.plane.serve(SCHEDULER)?;
    operator.plane.serve(CONTROLLERS)?;
    run(operator, &format!("names='a b c'{MACHINES}\n{APPLY}"))?;
    placed(operator, 3).await?;
    (0..3).try_for_each(|id| set_ready(operator, id, "True"))?;
    run(operator, "kubectl rollout restart statefulset/indelible")?;
    let refuses = async |operator: &Operator, remedy: &str| {
        let output = operator.plane.shell("packaging/kubernetes/rollout").run_async().await?;
        assert!(!output.fails(exit::CONFIG, remedy)?.out.contains("deleted"));
        Ok::<_, Failed>(())
    };
    refuses(operator, "enable the plaintext overlay").await?;
    run(operator, "for id in 0 1; do kubectl create secret generic indelible-node-$id; done")?;
    refuses(operator, "the Secret indelible-node-2 is missing").await?;
    run(operator, "kubectl create secret generic indelible-node-2")?;
    refuses(operator, "First run packaging/kubernetes/pin").await?;
    run(operator, "kubectl delete secret indelible-node-{0,1,2}")?;

    let crashed = "{conditions: [{type: Ready, status: 'False'}], containerStatuses: \
                   [{name: node, state: {waiting: {reason: CrashLoopBackOff}}}]}";
    run(
        operator,
        &format!("kubectl patch pod indelible-0 --subresource=status -p \"status: {crashed}\""),
    )?;
    rollout_advice(operator, "\"indelible-0\" deleted").await?;
    run(operator, "kubectl delete pod indelible-0 --force")?;
    placed(operator, 3).await?;
    run(operator, EVENTS)?;
    rollout_advice(operator, "the last warning for indelible-0 is FailedMount: last").await?;

    set_ready(operator, 0, "True")?;
    operator.enable("plaintext")?;
    run(operator, APPLY)?;
    refuses(operator, "the cluster ID is not pinned").await?;
    let pinned = format!("INDELIBLE_CLUSTER_ID: \"{:032}\"", 1);
    operator.edit("settings.yaml", "# INDELIBLE_CLUSTER_ID: \"ID\"", &pinned)?;
    run(operator, APPLY)?;
    rollout_advice(operator, "\"indelible-2\" deleted").await.map(drop)
}

/// Reports that a member's pod is running, with this value of its condition `Ready`.
fn set_ready(operator: &Operator, id: usize, is_ready: &str) -> Result<(), Failed> {
    let status = format!("{{phase: Running, conditions: [{{type: Ready, status: '{is_ready}'}}]}}");
    let patch = format!("kubectl patch pod indelible-{id} --subresource=status");
    run(operator, &format!("{patch} -p \"status: {status}\"")).map(drop)
}

/// Runs `rollout` until it prints this advice, and returns its output.
async fn rollout_advice(operator: &Operator, advice: &str) -> Result<String, Failed> {
    run(operator, ": > advice.log")?;
    let rollout = "exec packaging/kubernetes/rollout >> advice.log 2>&1";
    let _rollout = operator.plane.shell(rollout).start()?;
    wait(operator, &format!("grep -F '{advice}' advice.log")).await?;
    run(operator, "cat advice.log")
}

/// Waits until so many members have a machine. Returns their numbers on these machines, sorted.
async fn shares(operator: &Operator, members: usize) -> Result<Vec<usize>, Failed> {
    let mut machines = placed(operator, members).await?;
    machines.sort();
    let mut shares: Vec<_> = machines.chunk_by(|a, b| a == b).map(<[_]>::len).collect();
    shares.sort_unstable();
    Ok(shares)
}

/// Applies a change while member 0 is not ready, and checks that only its pod is replaced.
async fn upgrade_without_member_0(operator: &Operator) -> Result<(), Failed> {
    for (id, is_ready) in ["False", "True", "True"].iter().enumerate() {
        set_ready(operator, id, is_ready)?;
    }
    run(operator, APPLY)?;
    let rollout = "exec packaging/kubernetes/rollout > rollout.log 2>&1";
    let _rollout = operator.plane.shell(rollout).start()?;
    wait(operator, "grep 'waiting for indelible-0' rollout.log").await?;
    let fields = "{range .items[?(@.metadata.deletionTimestamp)]}{.metadata.name}{end}";
    let ending =
        run(operator, &format!("kubectl get pods -l app=indelible -o 'jsonpath={fields}'"))?;
    assert_eq!(ending, "indelible-0");
    Ok(())
}

/// Waits until so many members have a machine, and returns these.
async fn placed(operator: &Operator, members: usize) -> Result<Vec<String>, Failed> {
    let list = "kubectl get pods -l app=indelible -o 'jsonpath={.items[*].spec.nodeName}'";
    until("all members have a machine", async || {
        let machines: Vec<_> = run(operator, list)?.split_whitespace().map(str::to_owned).collect();
        Ok(Some(machines).filter(|machines| machines.len() == members))
    })
    .await
}

fn run(operator: &Operator, script: &str) -> Result<String, Failed> {
    operator.plane.shell(script).run()?.success()
}

async fn wait(operator: &Operator, script: &str) -> Result<(), Failed> {
    until(script, async || Ok(operator.plane.shell(script).run()?.status == 0)).await
}
