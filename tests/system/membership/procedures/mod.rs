//! Tests that each documented procedure works on a cluster that other procedures have changed.
//!
//! The tests act as an operator does: they use only commands, and the certificates of `indelible
//! certs`. The cluster file is updated only after a removal, so most steps find it out of date.

mod certificates;
mod deployment;
mod members;
mod recovery;

use libtest_mimic::{Failed, Trial};

use crate::support::test;
use deployment::Deployment;

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("membership::procedures::procedures_work_twice_in_different_orders", twice),
        test("membership::procedures::a_majority_that_has_moved_is_found", moved_majority),
    ]
}

#[derive(Clone, Copy, Debug)]
enum Procedure {
    /// Moves the member with this id, and makes it the leader.
    Move(u16),
    Join(u16),
    Remove(u16),
    Replace(u16),
    RenewCertificates,
    ReplaceAuthority,
    Retention,
    Backup,
    Restore,
}

/// Fails if `join` or `remove` does not find a leader that has moved, if `certs` refuses the
/// authority that a restored cluster has kept, if a new member gets the old cluster's name, or if
/// `restore` does not explain how to renumber the members.
async fn twice() -> Result<(), Failed> {
    use Procedure::{
        Backup, Join, Move, Remove, RenewCertificates, Replace, ReplaceAuthority, Restore,
        Retention,
    };
    // The restore renumbers the members 1, 2 and 3.
    let first = [
        Move(1),
        Join(3),
        Remove(0),
        Replace(3),
        RenewCertificates,
        ReplaceAuthority,
        Retention,
        Backup,
        Restore,
    ];
    // This restore loses the writes after its backup, and keeps certificates of two clusters.
    let second = [
        Join(3),
        RenewCertificates,
        Backup,
        Retention,
        Restore,
        Replace(2),
        Move(3),
        Remove(1),
        ReplaceAuthority,
    ];
    run(&[first, second].concat()).await
}

/// Fails if `join` calls the members only at their listed addresses, or if `remove` loses track of
/// the others when the last member at a listed address leaves.
async fn moved_majority() -> Result<(), Failed> {
    use Procedure::{Join, Move, Remove};
    run(&[Move(1), Move(2), Join(3), Remove(0)]).await
}

/// Takes a new cluster of three through these procedures, and checks it after each one.
async fn run(procedures: &[Procedure]) -> Result<(), Failed> {
    let mut deployment = Deployment::start().await?;
    for (index, procedure) in procedures.iter().enumerate() {
        if let Err(failed) = step(&mut deployment, *procedure).await {
            let (cause, logs) = (failed.message().unwrap_or_default(), deployment.log_tails());
            return Err(format!("after {:?}: {cause}\n{logs}", &procedures[..=index]).into());
        }
    }
    deployment.stop_and_audit().await
}

async fn step(deployment: &mut Deployment, procedure: Procedure) -> Result<(), Failed> {
    match procedure {
        Procedure::Move(id) => members::relocate(deployment, id).await?,
        Procedure::Join(id) => members::join(deployment, id).await?,
        Procedure::Remove(id) => members::remove(deployment, id).await?,
        Procedure::Replace(id) => members::replace(deployment, id).await?,
        Procedure::RenewCertificates => certificates::renew(deployment).await?,
        Procedure::ReplaceAuthority => certificates::replace_authority(deployment).await?,
        Procedure::Retention => recovery::truncate(deployment).await?,
        Procedure::Backup => recovery::back_up(deployment).await?,
        Procedure::Restore => recovery::restore(deployment).await?,
    }
    deployment.check().await
}
