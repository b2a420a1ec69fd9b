//! The state of a node that leads or tries to lead (PMMC 2.3).
//!
//! This file holds only data. The logic is in `election` and `leading`.

pub(super) mod commander;
mod flow;
pub(super) mod handover;
pub(super) mod heartbeat;
pub(super) mod intake;
pub(super) mod leading;

use std::collections::{BTreeMap, BTreeSet};

use super::ballot::{Ballot, NodeId, Slot};
use super::command::Command;
use super::election::scout::Scout;
use super::members::Members;
use commander::Commander;
use handover::{HandingOver, LinkCheck};
use heartbeat::Heartbeats;
use intake::Intake;

/// The role of a replica, in addition to accepting and learning.
#[derive(Clone, Debug)]
pub(super) enum Leadership {
    /// The replica follows the current leader.
    None,
    /// The replica runs phase 1.
    Campaign(Campaign),
    /// The replica leads: phase 1 is finished.
    Lead(Box<Lead>),
}

/// A running phase 1.
#[derive(Clone, Debug)]
pub(super) struct Campaign {
    pub(super) scout: Scout,
    /// The time at which the campaign times out.
    pub(super) until: u64,
    /// The time at which Prepare is sent again to the members that have not promised.
    pub(super) retry_at: u64,
    /// The request queue, if a leader campaigns again to reconfigure or to fill holes.
    pub(super) intake: Option<Box<Intake>>,
}

/// The state of a leader in one ballot.
#[derive(Clone, Debug)]
pub(super) struct Lead {
    pub(super) ballot: Ballot,
    /// The commands adopted in phase 1, held back until every slot below `first` is known here.
    pub(super) adopted: Option<Vec<Command>>,
    /// The first slot of this ballot: the highest decided mark of its quorum.
    pub(super) first: Slot,
    /// The member whose promise reported `first` as its decided mark.
    pub(super) first_from: NodeId,
    /// The slot after the last adopted command. Reads wait until everything below is decided.
    pub(super) adopted_end: Slot,
    /// The slots of the no-ops among the adopted commands.
    pub(super) noops: Vec<Slot>,
    /// The members whose promises ended phase 1.
    pub(super) promised_by: Vec<NodeId>,
    pub(super) commander: Commander,
    pub(super) intake: Intake,
    pub(super) heartbeats: Heartbeats,
    /// The last watermark sent to the other nodes.
    pub(super) sent_watermark: Slot,
    /// The time at which undecided commands are sent again.
    pub(super) retry_at: u64,
    /// The time of the last proposal, or of the election before the first.
    pub(super) proposed_at: u64,
    /// The time of the last requested or large retransmission to each peer.
    pub(super) resent_at: BTreeMap<NodeId, u64>,
    /// The time at which large commands are sent again to each peer whose vote is overdue.
    pub(super) vote_due: BTreeMap<NodeId, u64>,
    /// The peers that are still catching up. They get no new proposals until they finish.
    pub(super) lagging: BTreeSet<NodeId>,
    /// The leadership transfer in progress, if any.
    pub(super) handover: Option<HandingOver>,
    /// The check of a possible successor's network links, if one is in progress.
    pub(super) link_check: Option<LinkCheck>,
    /// The last echo of each learner.
    pub(super) learners: BTreeMap<NodeId, LearnerEcho>,
    /// The reconfiguration in progress, if any. It must be this ballot's last proposal.
    pub(super) closing: Option<Closing>,
}

/// The progress that a learner has reported in an echo.
#[derive(Clone, Debug)]
pub(super) struct LearnerEcho {
    pub(super) received_at: u64,
    /// The learner's first undecided slot.
    pub(super) decided: Slot,
    /// The number of decided slots that the learner lacked at that time.
    pub(super) lag: u64,
}

/// The progress of a reconfiguration at the leader.
#[derive(Clone, Debug)]
pub(super) enum Closing {
    /// The leader proposes these members next.
    Due(Members),
    /// The change is proposed.
    Proposed,
}

impl Lead {
    #[cfg(feature = "sim")]
    fn search_key(&self) -> String {
        let Lead {
            ballot: _, // the commander's
            adopted,
            first,
            first_from: _,  // for a timeout
            adopted_end: _, // for reads
            noops: _,       // for logs
            promised_by: _, // for logs
            commander,
            intake,
            heartbeats: _,
            sent_watermark,
            retry_at: _,
            proposed_at: _,
            resent_at,
            vote_due: _, // follows from echoes
            lagging,
            handover: _,   // no search has one
            link_check: _, // for a handover
            learners: _,   // for status
            closing,
        } = self;
        let resent = (resent_at.keys(), lagging);
        let commander = commander.search_key();
        format!(
            "{first} {adopted:?} {commander} {intake:?} {sent_watermark} {resent:?} {closing:?}"
        )
    }
}

impl Leadership {
    /// The leader's part of [`Replica::search_key`](super::Replica::search_key).
    #[cfg(feature = "sim")]
    pub(super) fn search_key(&self) -> String {
        match self {
            Leadership::None => String::new(),
            Leadership::Campaign(Campaign { scout, until: _, retry_at: _, intake }) => {
                format!("{scout:?} {intake:?}")
            }
            Leadership::Lead(lead) => lead.search_key(),
        }
    }

    /// The ballot in which this node campaigns or leads.
    pub(super) fn ballot(&self) -> Option<Ballot> {
        match self {
            Leadership::None => None,
            Leadership::Campaign(campaign) => Some(campaign.scout.ballot),
            Leadership::Lead(lead) => Some(lead.ballot),
        }
    }

    /// The queue of client requests, if this node has one.
    pub(super) fn intake(&self) -> Option<&Intake> {
        match self {
            Leadership::None => None,
            Leadership::Campaign(campaign) => campaign.intake.as_deref(),
            Leadership::Lead(lead) => Some(&lead.intake),
        }
    }

    pub(super) fn intake_mut(&mut self) -> Option<&mut Intake> {
        match self {
            Leadership::None => None,
            Leadership::Campaign(campaign) => campaign.intake.as_deref_mut(),
            Leadership::Lead(lead) => Some(&mut lead.intake),
        }
    }
}
