//! The steps of the demonstration: the actions on the replicas, and the required results.

use std::ops::Range;
use std::time::Duration;

use super::Step;
use super::step_cluster::{Setting, StepCluster, StepContext, replicas};
use super::succession::View;
use crate::apps::demo::harness::{CLIENTS, names};
use crate::apps::demo::{Error, refuted};
use crate::apps::master::counted;
use crate::paxos::{NodeId, Slot};
use crate::wire::client::NodeStatus;

/// The number of messages sent before and after the fault of a step.
const MESSAGES: usize = 100;

/// The slot that the primary leaves empty. Slots below the empty one are filled.
const SKIPPED: u64 = 10;

/// The slots after the skipped slot, which hold one blocked message per client.
const BLOCKED_SLOTS: Range<u64> = SKIPPED + 1..SKIPPED + 1 + CLIENTS as u64;

/// How long the demo checks that the skipped slot stays empty. Filling it would take less time.
const HOLE_CHECK_DELAY: Duration = Duration::from_secs(1);

/// The two loss rates: a low rate, and a rate at which most requests need a retry.
const LOSS_RATES: [f64; 2] = [0.05, 0.3];

pub(super) async fn play(step: Step, context: &mut StepContext<'_>) -> Result<(), Error> {
    match step {
        Step::Normal => normal(context).await,
        Step::PrimaryDies => primaries_die(context, 1).await,
        Step::InARow => primaries_die(context, context.options.f).await,
        Step::AtOnce => at_once(context).await,
        Step::SkippedSlot => skipped_slot(context).await,
        Step::Loss => loss(context).await,
        Step::Recovery => recovery(context).await,
    }
}

async fn normal(context: &mut StepContext<'_>) -> Result<(), Error> {
    let mut step = context.start(Setting::steady()).await?;
    step.harness.wait_for_acks(2 * MESSAGES).await?;
    let view = step.view().await?;
    if view != FIRST_VIEW {
        return Err(refuted(format!("no node failed, but the view changed to {}", view.number)));
    }
    step.print_status()?;
    step.end().await?.prove("all nodes are in view 0, and node 0 is the primary").await
}

async fn primaries_die(context: &mut StepContext<'_>, deaths: u16) -> Result<(), Error> {
    let mut step = context.start(Setting::steady()).await?;
    let mut view = step.view().await?;
    for _ in 0..deaths {
        step.harness.wait_for_acks(MESSAGES).await?;
        view = step.kill_primary(view, &[view.primary]).await?;
    }
    step.harness.wait_for_acks(MESSAGES).await?;
    step.print_status()?;
    step.end().await?.prove(&claim(view)).await
}

async fn at_once(context: &mut StepContext<'_>) -> Result<(), Error> {
    let (f, members) = (context.options.f, replicas(context.options));
    let mut step = context.start(Setting::steady()).await?;
    let view = step.view().await?;
    let in_ring = |place| NodeId((view.primary.0 + place) % members);
    let victims: Vec<NodeId> = (0..f).map(in_ring).collect();
    step.harness.wait_for_acks(MESSAGES).await?;
    let view = step.kill_primary(view, &victims).await?;
    step.harness.wait_for_acks(MESSAGES).await?;
    step.print_status()?;
    step.end().await?.prove(&claim(view)).await
}

async fn skipped_slot(context: &mut StepContext<'_>) -> Result<(), Error> {
    let flags = vec![format!("--leave-slot-empty={SKIPPED}")];
    let mut step = context.start(Setting { flags, ..Setting::steady() }).await?;
    watch_hole(&mut step).await?;
    step.print_status()?;
    let view = step.view().await?;
    let view = step.kill_primary(view, &[view.primary]).await?;
    step.harness.wait_for_acks(MESSAGES).await?;
    step.print_status()?;
    let finished = step.end().await?;
    let has = |slot| finished.acknowledged.iter().any(|it| it.slot == slot);
    if has(SKIPPED) || !BLOCKED_SLOTS.into_iter().all(has) {
        return Err(refuted(format!(
            "skipped slot {SKIPPED} was not filled with a no-op, or a later message is missing \
             from its original slot"
        )));
    }
    let hole = format!("slot {SKIPPED} holds a no-op, and the blocked messages kept their slots");
    finished.prove(&format!("{hole};\n  {}", claim(view))).await
}

/// Waits until every replica has a hole at the skipped slot, followed by one message per client.
/// Then checks that the hole remains.
async fn watch_hole(step: &mut StepCluster<'_>) -> Result<(), Error> {
    let has_hole = |status: &NodeStatus| {
        status.holes == [(Slot(SKIPPED), Slot(SKIPPED + 1))]
            && (status.applied, status.end) == (Slot(SKIPPED), Slot(BLOCKED_SLOTS.end))
    };
    let all_have = |answers: &[Option<NodeStatus>]| {
        answers.iter().all(|answer| answer.as_ref().is_some_and(has_hole)).then_some(())
    };
    step.wait_for("every node to report the gap in its log", all_have).await?;
    tokio::time::sleep(HOLE_CHECK_DELAY).await;
    // One later check is enough, because a slot that was filled never becomes empty again.
    step.wait_for("all nodes to report that the skipped slot is still empty", all_have).await?;
    let answered = step.harness.storm.acknowledged() as u64;
    if answered != SKIPPED {
        return Err(refuted(format!(
            "{answered} messages were acknowledged; expected only the {SKIPPED} before the skipped \
             slot"
        )));
    }
    writeln!(
        step.harness.out,
        "  Slot {SKIPPED} is empty on all nodes. One second later, the {CLIENTS} messages in \
         higher slots are still blocked."
    )?;
    Ok(())
}

async fn loss(context: &mut StepContext<'_>) -> Result<(), Error> {
    let seed = context.options.seed;
    for share in LOSS_RATES {
        let mut step = context.start(Setting { share, ..Setting::default_timeout() }).await?;
        step.harness.wait_for_acks(2 * MESSAGES).await?;
        let retried = step.harness.storm.retried();
        let percent = share * 100.0;
        let retries = counted(retried, "request");
        writeln!(
            step.harness.out,
            "  With {percent:.0}% message loss (seed {seed}), the clients retried {retries}."
        )?;
        if retried == 0 {
            return Err(refuted(
                "the clients never had to retry, so the simulated message loss had no effect",
            ));
        }
        let claim = format!("retries compensated for {percent:.0}% message loss");
        step.end().await?.prove(&claim).await?;
    }
    Ok(())
}

async fn recovery(context: &mut StepContext<'_>) -> Result<(), Error> {
    let mut step = context.start(Setting::default_timeout()).await?;
    step.harness.wait_for_acks(2 * MESSAGES).await?;
    let all = step.harness.cluster.alive();
    step.harness.kill(&all, &format!("all {} nodes", all.len())).await?;
    let before = all.iter().map(|node| step.executed(*node)).collect::<Result<Vec<_>, _>>()?;
    step.harness.restart(&all).await?;
    for (node, before) in all.iter().zip(&before) {
        if !step.executed(*node)?.starts_with(before) {
            let node = names(&[*node]);
            return Err(refuted(format!(
                "{node} lost or changed executed log entries after the restart"
            )));
        }
    }
    step.harness.wait_for_acks(MESSAGES).await?;
    step.print_status()?;
    step.end()
        .await?
        .prove("all nodes recovered and kept the log entries that they had executed")
        .await
}

/// The first view of every cluster.
const FIRST_VIEW: View = View { number: 0, primary: NodeId(0) };

fn claim(view: View) -> String {
    let View { number, primary: NodeId(primary) } = view;
    format!("all running nodes are in view {number}, and node {primary} is the primary")
}
