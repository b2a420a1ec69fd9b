//! The flags that make a process drop messages, for fault injection.

use crate::wire::drop::Loss;

/// The `--help` heading of all fault injection flags.
pub(crate) const FAULTS: &str = "Fault injection (for testing)";

/// The messages that are lost on purpose.
#[derive(clap::Args, Clone, Copy, Debug)]
pub(crate) struct LossArgs {
    /// Drop this fraction (0 to 1) of the messages that this process sends. Connections stay open,
    /// and the protocol retransmits lost messages
    #[arg(long, env = "INDELIBLE_DROP", default_value = "0", value_name = "SHARE")]
    #[arg(value_parser = share, help_heading = FAULTS, hide_short_help = true)]
    drop_messages: f64,
    /// Random seed for choosing which messages to drop. The seed is combined with the node or
    /// client ID
    #[arg(long, env = "INDELIBLE_DROP_SEED", default_value_t = 0, value_name = "SEED")]
    #[arg(help_heading = FAULTS, hide_short_help = true)]
    drop_seed: u64,
}

impl LossArgs {
    /// Returns these flags for a child process.
    pub(crate) fn to_flags(self) -> impl Iterator<Item = String> {
        let LossArgs { drop_messages: share, drop_seed: seed } = self;
        let words = [format!("--drop-messages={share}"), format!("--drop-seed={seed}")];
        words.into_iter().filter(move |_| share > 0.0)
    }

    /// Returns the message loss that the flags configure.
    pub(crate) fn loss(self) -> Loss {
        Loss::new(self.drop_messages, self.drop_seed).expect("the parser takes no other share")
    }
}

fn share(text: &str) -> Result<f64, String> {
    let share = text.parse().ok().filter(|share| Loss::new(*share, 0).is_some());
    share.ok_or_else(|| "expected a fraction between 0 and 1".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_lies_between_0_and_1() {
        assert_eq!(
            ["0", "1", "0.05", ".3"].map(|text| share(text).ok()),
            [0.0, 1.0, 0.05, 0.3].map(Some)
        );
        for bad in ["", "-0.1", "1.01", "NaN", "inf", "5%"] {
            share(bad).expect_err(bad);
        }
    }
}
