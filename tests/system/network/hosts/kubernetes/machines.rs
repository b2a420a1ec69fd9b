//! The manifests on several machines, with the real scheduler. No pod runs.

use libtest_mimic::Failed;

use super::APPLY;
use super::operator::{Operator, commands};
use crate::support::{Run, until};

const SCHEDULER: &str = "kube-scheduler --kubeconfig=config --leader-elect=false --secure-port=0";

const CONTROLLERS: &str = "kube-controller-manager --kubeconfig=config --leader-elect=false \
    --secure-port=0 --controllers=persistentvolume-binder,garbagecollector";

/// Creates the machines `a`, `b` and `c`, and three volumes that each of them can mount.
const MACHINES: &str = r#"
    for name in a b c; do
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
    run(operator, MACHINES)?;
    NEW_LINES.iter().try_for_each(|it| operator.edit("members.yaml", it, &format!("#{it}")))?;
    run(operator, APPLY)?;
    let machines = placed(operator).await?;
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
    assert!(machines[1..].contains(&placed(operator).await?[0]));

    let pods = "kubectl get pods -l app=indelible -o 'jsonpath={..metadata.uid}'";
    let before = run(operator, pods)?;
    operator.edit("members.yaml", "storage: 10Gi", "storage: 20Gi")?;
    run(operator, &format!("{}{APPLY}", commands("--cascade=orphan")?))?;
    let sizes = run(operator, "kubectl get pvc,sts -o 'jsonpath={..requests.storage}'")?;
    assert_eq!((sizes.as_str(), run(operator, pods)?), ("20Gi 20Gi 20Gi 20Gi", before));
    Ok(())
}

/// Applies a change while member 0 is not ready, and checks that only its pod is replaced.
async fn upgrade_without_member_0(operator: &Operator) -> Result<(), Failed> {
    for (id, is_ready) in ["False", "True", "True"].iter().enumerate() {
        let status =
            format!("{{phase: Running, conditions: [{{type: Ready, status: '{is_ready}'}}]}}");
        run(
            operator,
            &format!(
                "kubectl patch pod indelible-{id} --subresource=status -p \"status: {status}\""
            ),
        )?;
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

/// Waits until each member has a machine, and returns these.
async fn placed(operator: &Operator) -> Result<Vec<String>, Failed> {
    let list = "kubectl get pods -l app=indelible -o 'jsonpath={.items[*].spec.nodeName}'";
    until("all members have a machine", async || {
        let machines: Vec<_> = run(operator, list)?.split_whitespace().map(str::to_owned).collect();
        Ok(Some(machines).filter(|machines| machines.len() == 3))
    })
    .await
}

fn run(operator: &Operator, script: &str) -> Result<String, Failed> {
    operator.plane.shell(script).run()?.success()
}

async fn wait(operator: &Operator, script: &str) -> Result<(), Failed> {
    until(script, async || Ok(operator.plane.shell(script).run()?.status == 0)).await
}
