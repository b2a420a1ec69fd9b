//! The fault injection flags of `node` and `local`.

use crate::cli::common::message_loss::{FAULTS, LossArgs};

/// The flags that only the master program passes to its nodes.
#[derive(clap::Args, Debug)]
pub(super) struct ScriptArgs {
    /// Campaign and step down only on the orders of `indelible master`, never after a timeout
    #[arg(long, env = "INDELIBLE_SCRIPTED", requires = "allow_faults", hide = true)]
    pub(super) scripted: bool,
    /// Drop all messages to this member from the start. This flag can be repeated
    #[arg(long, env = "INDELIBLE_CUT_LINK", value_name = "ID", value_delimiter = ',')]
    #[arg(requires = "allow_faults", hide = true)]
    pub(super) cut_link: Vec<u16>,
}

/// The faults of a member.
#[derive(clap::Args, Debug)]
pub(super) struct FaultArgs {
    /// Accept fault injection commands from `indelible link` and from test programs, such as
    /// `indelible master`
    #[arg(long, env = "INDELIBLE_ALLOW_FAULTS", help_heading = FAULTS, hide_short_help = true)]
    pub(super) allow_faults: bool,
    /// Create a gap in the log by skipping this slot. Later slots cannot be executed until the next
    /// elected leader fills the gap. Applies only if this member is the leader when the log reaches
    /// the slot. This flag can be repeated
    #[arg(long, env = "INDELIBLE_SKIP_SLOT", value_name = "SLOT")]
    #[arg(value_delimiter = ',', help_heading = FAULTS, hide_short_help = true)]
    pub(super) leave_slot_empty: Vec<u64>,
    #[command(flatten)]
    pub(super) lossy: LossArgs,
}

impl FaultArgs {
    /// Returns these flags for a child process.
    pub(super) fn to_flags(&self) -> impl Iterator<Item = String> {
        let allow = self.allow_faults.then(|| "--allow-faults".to_owned());
        let slots = self.leave_slot_empty.iter().map(|slot| format!("--leave-slot-empty={slot}"));
        allow.into_iter().chain(slots).chain(self.lossy.to_flags())
    }
}
