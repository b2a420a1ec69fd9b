//! A step-by-step demonstration of view changes in the replicated chat. Each step has its own
//! cluster, an introduction, and a final check.
//!
//! View v has the primary v mod n. A view lasts while its primary lives and the others receive its
//! messages. When the primary dies, the next replica in the ring starts an election. The new
//! primary begins its view with every command that the old view may have decided. Each check
//! compares all logs and disks with the clients' acknowledgements, so any lost, duplicated or
//! reordered message makes the step fail.

mod ground;
mod step_cluster;
mod steps;
mod succession;

use std::io::Write;
use std::str::FromStr;

use super::Error;
pub use ground::{Ground, Loopback};
use step_cluster::StepContext;

/// The options of the views demo.
#[derive(Clone, Debug)]
pub struct Options {
    /// The options that all demos have.
    pub common: super::Options,
    /// The number f of replicas that may be dead at the same time; the cluster has 2f+1.
    pub f: u16,
    /// The seed that selects the lost messages, in steps that lose messages.
    pub seed: u64,
}

/// A step of the demonstration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// No replica dies.
    Normal,
    /// The first primary dies.
    PrimaryDies,
    /// f primaries die in succession, each as soon as it has taken over.
    InARow,
    /// The first primary dies together with the f-1 replicas that would follow it.
    AtOnce,
    /// A slot stays empty as long as the first primary lives.
    SkippedSlot,
    /// Messages are lost.
    Loss,
    /// All replicas die, and come back from their disks.
    Recovery,
}

impl Step {
    /// All steps, in the order in which they are played.
    pub const ALL: [Step; 7] = [
        Step::Normal,
        Step::PrimaryDies,
        Step::InARow,
        Step::AtOnce,
        Step::SkippedSlot,
        Step::Loss,
        Step::Recovery,
    ];

    /// Returns the name of the step.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Step::Normal => "normal",
            Step::PrimaryDies => "primary-dies",
            Step::InARow => "in-a-row",
            Step::AtOnce => "at-once",
            Step::SkippedSlot => "skipped-slot",
            Step::Loss => "loss",
            Step::Recovery => "recovery",
        }
    }

    /// Returns the introduction to the step.
    #[must_use]
    pub fn sentence(self) -> &'static str {
        match self {
            Step::Normal => {
                "The first primary assigns a log slot to each message, and all nodes execute the \
                 messages in slot order."
            }
            Step::PrimaryDies => {
                "The primary is killed while clients write. The next node starts a new view, and \
                 no acknowledged message is lost."
            }
            Step::InARow => {
                "Each primary is killed right after it takes over, until only a bare majority of \
                 the nodes is left."
            }
            Step::AtOnce => {
                "The primary and the nodes next in line are killed at once, leaving a bare \
                 majority. The first surviving node takes over."
            }
            Step::SkippedSlot => {
                "The primary skips a slot. Later slots are decided, but cannot be executed until \
                 a new primary fills the gap with a no-op."
            }
            Step::Loss => {
                "Nodes and clients drop some of their network messages. Retries ensure that no \
                 chat message is lost or duplicated."
            }
            Step::Recovery => "All nodes are killed at once, and recover from their disks.",
        }
    }
}

impl FromStr for Step {
    type Err = Error;

    fn from_str(name: &str) -> Result<Step, Error> {
        let step = Step::ALL.into_iter().find(|step| step.name() == name);
        step.ok_or_else(|| Error::NoStep(name.to_owned()))
    }
}

/// Returns the names of all steps, for error messages.
pub(super) fn names_of_all() -> String {
    Step::ALL.map(Step::name).join(", ")
}

/// Returns the steps with these names; all steps if `names` is empty.
///
/// # Errors
///
/// If no step has one of the names.
pub fn steps(names: &[String]) -> Result<Vec<Step>, Error> {
    if names.is_empty() {
        return Ok(Step::ALL.to_vec());
    }
    names.iter().map(|name| name.parse()).collect()
}

/// Runs the steps and describes them on `out`. Must run on the main thread, inside a `LocalSet`.
///
/// # Errors
///
/// If a cluster cannot be created or does not become ready, or if a check fails.
pub async fn play(
    options: &Options,
    steps: &[Step],
    ground: &mut dyn Ground,
    out: &mut dyn Write,
) -> Result<(), Error> {
    let (f, replicas) = (options.f, step_cluster::replicas(options));
    writeln!(
        out,
        "Each step starts a new cluster of {replicas} nodes, of which {f} may fail. {} clients \
         keep\nsending messages. A view is the period during which one node is the primary (the \
         leader).",
        super::harness::CLIENTS
    )?;
    let mut context = StepContext { options, ground, out };
    for step in steps {
        writeln!(context.out, "\nStep: {}\n  {}", step.name(), step.sentence())?;
        steps::play(*step, &mut context).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_is_known_by_its_name() {
        for step in Step::ALL {
            assert_eq!(step.name().parse::<Step>().ok(), Some(step));
        }
        let error = "half".parse::<Step>().expect_err("no step");
        assert!(error.to_string().contains("unknown step `half`; the steps are normal, primary-"));
    }
}
