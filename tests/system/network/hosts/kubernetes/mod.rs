//! Runs the commands of `docs/kubernetes.md` on the manifests of `packaging/kubernetes`.
//!
//! `control_plane` has the real API server and controllers, which admit and create the pods.
//! `kubelet` stands in for the machine that runs them, each in a `container`. The scenarios act
//! through `operator`. `machines` has the real scheduler in place of that stand-in.

mod container;
mod control_plane;
mod kubelet;
mod machines;
mod operator;

use std::path::Path;

use libtest_mimic::Failed;

use super::{Scenario, id_in};
use crate::support::need::Need;
use crate::support::{Run, exit, until};
use operator::{Operator, commands};

const ADMISSION: &str = "kubernetes::overlays_meet_restricted_pod_security";
const DAILY: &str = "kubernetes::survives_a_rollout_and_lost_volumes";
const RESTORE: &str = "kubernetes::a_nightly_backup_is_restored_with_tls_into_five";
const MACHINES: &str = "kubernetes::a_drain_and_a_rollout_keep_the_majority";
const FIVE: &str = "kubernetes::machine_hosts_at_most_two_of_five_members";
const GUARDS: &str = "kubernetes::rollout_needs_the_pin_and_the_secrets";

pub(super) const NAMES: [&str; 6] = [ADMISSION, DAILY, RESTORE, MACHINES, FIVE, GUARDS];

const APPLY: &str = "kubectl apply -k packaging/kubernetes";

/// A text of the commands that restart all members at once, and wait for them.
const RESTART: &str = "--wait=false\n$ packaging/kubernetes/rollout";

/// A text of the last commands of a restore.
const START_RESTORED: &str = "--wait=false
$ packaging/kubernetes/rollout
$ kubectl rollout status deployment/indelible-gateway
$ packaging/kubernetes/pin";

/// Returns what a scenario needs beside network namespaces.
pub(super) fn needs(name: &str) -> &'static [Need] {
    if NAMES.contains(&name) { &[Need::Kubernetes, Need::Program("openssl")] } else { &[] }
}

pub(super) fn play(name: &str, data: &Path) -> Option<Scenario> {
    let name = NAMES.into_iter().find(|it| *it == name)?;
    let data = data.to_owned();
    Some(Box::pin(async move {
        let mut operator = Operator::new(&data).await?;
        match name {
            ADMISSION => admission(&operator),
            DAILY => daily(&mut operator).await,
            MACHINES => machines::play(&mut operator).await,
            FIVE => machines::five(&mut operator).await,
            GUARDS => machines::guards(&mut operator).await,
            _ => restore(&mut operator).await,
        }
    }))
}

/// Fails if an overlay does not build, alone or with all others, if an object has an unknown field,
/// or if a pod keeps a capability. The API server only warns of a template; the other scenarios
/// create the pods of all overlays.
fn admission(operator: &Operator) -> Result<(), Failed> {
    const OVERLAYS: [&str; 5] = ["plaintext", "backup", "five", "trial", "maintenance"];
    let apply = |flags: &str| {
        let script = format!("{APPLY} --dry-run=server --warnings-as-errors {flags}");
        operator.plane.shell(&script).run()
    };
    apply("")?.success()?;
    for overlay in OVERLAYS {
        operator.enable(overlay)?;
        apply("")?.success()?;
        operator.disable(overlay)?;
    }
    OVERLAYS.iter().try_for_each(|overlay| operator.enable(overlay))?;
    apply("--validate=strict")?.success()?;

    // The controls: the server does check the templates of all kinds, and refuses such a pod.
    for file in ["members.yaml", "gateways.yaml", "backup/job.yaml"] {
        operator.edit(file, "drop: [ALL]", "drop: [CHOWN]")?;
    }
    let warned = apply("")?.fails(1, "would violate PodSecurity \"restricted")?;
    for container in ["node", "gateway", "backup"] {
        assert!(warned.err.contains(&format!("container \"{container}\"")), "{}", warned.err);
    }
    let mut pod = operator.plane.shell("kubectl run unrestricted --image=indelible");
    pod.run()?.fails(1, "forbidden: violates PodSecurity \"restricted").map(drop)
}

/// Fails if a pod writes to its root or cannot read its Secret, if a member's name resolves only
/// when it is ready, if the page or the API is open to all, if a drain may take both gateways, if a
/// setting needs more than the printed commands, if a member without its volume needs an operator,
/// if a pod that cannot start holds the recovery up, if a gateway outlives a restore, if the first
/// start or the restore pins no id, if the members log no election, or if their default log level
/// reaches a gateway or overrides the one in `settings.yaml`.
async fn daily(operator: &mut Operator) -> Result<(), Failed> {
    operator.follow("certs make").await?;
    operator.follow("secret generic indelible-tokens").await?;
    operator.run(&format!("set +e{}", commands("secret generic indelible-tokens")?)).await?;
    check_pinned(operator).await?;
    operator.send("first").await?;
    assert_eq!(operator.call(7081, "GET /v1/lines", "wrong", "").await?.status, 401);
    assert_eq!(operator.call(7080, "GET /", "", "").await?.status, 200);
    let logs = operator.kubelet.logs();
    assert!(
        !logs.contains("Set --join-code") && !logs.contains("not on a persistent volume"),
        "{logs}"
    );
    assert!(logs.contains("recovered") && logs.contains("became the leader"), "{logs}");
    let level_in = |pod| format!("kubectl exec {pod} -- printenv INDELIBLE_LOG");
    operator.expect(1, &level_in("deploy/indelible-gateway")).await?;
    let status = operator.run("kubectl exec indelible-0 -- indelible status").await?;
    assert!(!status.contains("INFO") && status.contains("encrypted"), "{status}");
    let written = operator.expect(1, "kubectl exec indelible-0 -- touch /tmp/file").await?;
    assert!(written.contains("Read-only file system"), "{written}");

    let budget = "--for=jsonpath={.status.desiredHealthy}=1 pdb/indelible-gateway";
    operator.run(&format!("kubectl wait --timeout=1m {budget}")).await?;

    operator.edit("settings.yaml", "HOST: indelible", "HOST: indelible,room.example")?;
    operator.edit("settings.yaml", "\ndata:\n", "\ndata:\n  INDELIBLE_LOG: warn\n")?;
    operator.run("kubectl rollout restart statefulset/indelible").await?;
    let changed = operator.follow("rollout restart deployment").await?;
    assert_eq!(changed.matches(" deleted").count(), 3, "{changed}");
    assert_eq!(operator.run(&level_in("indelible-0")).await?, "warn\n");
    let hosts = "kubectl exec deploy/indelible-gateway -- printenv INDELIBLE_WEB_HOST";
    operator.run(&format!("until {hosts} | grep room.example; do sleep 0.1; done")).await?;

    for _ in 0..2 {
        operator.follow("delete pvc/").await?;
        operator.run(&wait_until_ready("indelible-1")).await?;
    }
    assert!(operator.send("second").await?.contains("first"));

    // Member 0 alone must have all lines.
    let verify = "kubectl exec deploy/indelible-gateway -- indelible verify | grep identical";
    operator.run(&format!("until {verify}; do sleep 0.1; done")).await?;
    operator.run("kubectl label pvc/data-indelible-{1,2} lost=true").await?;
    operator.run("kubectl delete --wait=false pod/indelible-{1,2}").await?;
    operator.enable("maintenance")?;
    operator.run_twice(&commands("--from-store")?).await?;
    rename(operator)?;
    unpin(operator)?;
    let restore = commands("kubernetes/restore")?.replace("room.backup", "last.backup");
    operator.run_twice(&restore).await?;
    // All three members have a store again, so the recipe for several stores can run.
    operator.follow("store-1.tar").await?;
    operator.disable("maintenance")?;
    operator.run_twice(&commands(START_RESTORED)?).await?;
    operator.expect(exit::BUSY, &restore).await?;
    check_pinned(operator).await?;
    assert!(operator.send("third").await?.contains("second"));
    found_nothing(operator).await
}

fn rename(operator: &Operator) -> Result<(), Failed> {
    operator.edit("cluster.toml", "\"room\"", "\"room2\"")
}

fn unpin(operator: &Operator) -> Result<(), Failed> {
    operator.edit("settings.yaml", "  INDELIBLE_CLUSTER_ID:", "  # INDELIBLE_CLUSTER_ID:")
}

/// Fails unless the next containers get the id of the running cluster.
async fn check_pinned(operator: &mut Operator) -> Result<(), Failed> {
    let status = operator.run("kubectl exec indelible-0 -- indelible status").await?;
    let settings = container::read("configmaps", "indelible")?.ok_or("no such ConfigMap")?;
    assert_eq!(settings.get("INDELIBLE_CLUSTER_ID").ok_or("no id is pinned")?, id_in(&status)?);
    Ok(())
}

/// Fails if a member creates a store after the loss of all volumes.
async fn found_nothing(operator: &mut Operator) -> Result<(), Failed> {
    // Together, because a member could otherwise replace its store from those that still run.
    operator.run("kubectl delete --wait=false pvc,pod -l app=indelible").await?;
    for pod in ["indelible-0", "indelible-1", "indelible-2"] {
        until("the member waits for its cluster", async || {
            operator.kubelet.sync().await?;
            Ok(operator
                .kubelet
                .readiness(pod)
                .is_some_and(|text| text.contains("lost store replaced")))
        })
        .await?;
        let has_no_store = "test ! -e /var/lib/indelible/store/identity";
        operator.run(&format!("kubectl exec {pod} -- {has_no_store}")).await?;
    }
    Ok(())
}

/// Returns a script that waits until a pod, which has just been deleted, is ready again.
fn wait_until_ready(pod: &str) -> String {
    format!(
        "kubectl wait --timeout=1m --for=create pod/{pod}
         kubectl wait --timeout=1m --for=condition=Ready pod/{pod}"
    )
}

/// Fails if `plaintext` needs a certificate, if TLS cannot be turned on later, if a member gets
/// another's certificate, if a gateway or the Job is no admin, if a failed backup removes a
/// generation, if a refused restore changes a store, or if a former store is removed.
async fn restore(operator: &mut Operator) -> Result<(), Failed> {
    operator.enable("plaintext")?;
    operator.enable("backup")?;
    operator.edit("backup/job.yaml", "value: \"7\"", "value: \"2\"")?;
    operator.follow("secret generic indelible-tokens").await?;
    back_up(operator, "plain", "Succeeded").await?;

    operator.follow("certs make").await?;
    operator.disable("plaintext")?;
    operator.follow(RESTART).await?;
    operator.send(&"long ".repeat(30_000)).await?;
    save(operator).await?;
    back_up(operator, "second", "Succeeded").await?;
    operator.send("saved").await?;
    back_up(operator, "third", "Succeeded").await?;
    operator.send("later").await?;
    operator.run("kubectl delete secret indelible-client-backup").await?;
    back_up(operator, "refused", "Failed").await?;
    let files = operator.run_twice(&commands("cat latest")?).await?;
    let has = |generation: &str| files.contains(&format!(" {generation}-"));
    assert!(!has("1") && has("2") && has("3") && !has("4"), "{files}");

    let script = "packaging/kubernetes/restore";
    operator.expect(exit::BUSY, &format!("{script} room.backup")).await?;
    operator.enable("maintenance")?;
    let pinned = operator.expect(exit::CONFIG, &commands("kubernetes/restore")?).await?;
    assert!(pinned.contains("INDELIBLE_CLUSTER_ID"), "{pinned}");
    unpin(operator)?;
    let unapplied = operator.expect(exit::CONFIG, &format!("{script} room.backup")).await?;
    assert!(unapplied.contains("INDELIBLE_CLUSTER_ID"), "{unapplied}");
    let refused = operator.expect(exit::CONFIG, &format!("{APPLY}\n{script} room.backup")).await?;
    assert!(refused.contains("new cluster's name"), "{refused}");
    rename(operator)?;
    operator.enable("five")?;
    for line in ["[[node]]", "id", "address", "tls_name"] {
        operator.edit("cluster.toml", &format!("\n# {line}"), &format!("\n{line}"))?;
    }
    let torn = format!("head -c -9 room.backup > torn.backup\n{APPLY}\n{script} torn.backup");
    assert!(operator.expect(exit::DISK, &torn).await?.contains("is corrupted at byte"));
    let list = "kubectl exec indelible-0 -- ls /var/lib/indelible";
    assert_eq!(operator.run(list).await?, "lost+found\nstore\n");

    operator.follow("kubernetes/restore").await?;
    assert!(operator.run(list).await?.starts_with("former-"));
    operator.disable("maintenance")?;
    operator.follow(START_RESTORED).await?;
    check_pinned(operator).await?;
    let lines = operator.send("again").await?;
    assert!(lines.contains("saved") && !lines.contains("later"), "{lines}");
    let status = operator.run("kubectl exec indelible-4 -- indelible status").await?;
    assert!(status.contains("indelible-4:7000") && status.contains("encrypted"), "{status}");
    Ok(())
}

/// Fails if a backup that erases needs the read-only root, if others can read a saved backup, or if
/// a failed or damaged one replaces it.
async fn save(operator: &mut Operator) -> Result<(), Failed> {
    let save = commands("save room.backup deploy/indelible-gateway")?;
    operator.run(&save.replace("--to -", "--to - --erase-hidden")).await?;
    operator.run(&format!("{save}cp room.backup good")).await?;
    operator.expect(exit::USAGE, &save.replace("--to -", "--wrong")).await?;
    let damaged = save.replace("indelible backup --to -", "head -c 200000 /dev/zero");
    operator.expect(exit::DISK, &damaged).await?;
    let files =
        operator.run("cmp room.backup good; stat -c %a room.backup; ls room.backup*").await?;
    assert_eq!(files, "600\nroom.backup\nroom.backup.id\n");
    Ok(())
}

/// Runs the nightly Job once, and waits until its pod has this phase.
async fn back_up(operator: &mut Operator, job: &str, phase: &str) -> Result<(), Failed> {
    let script = format!(
        "kubectl create job {job} --from=cronjob/indelible-backup
         until kubectl get pod -l job-name={job} | grep {job}; do sleep 0.1; done
         kubectl wait --for=jsonpath={{.status.phase}}={phase} --timeout=1m pod -l job-name={job}
         kubectl delete job {job}"
    );
    operator.run(&script).await.map(drop)
}
