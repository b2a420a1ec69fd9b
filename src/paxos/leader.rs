//! The state of a node that leads or tries to lead (PMMC 2.3).
//!
//! This module holds data only. The actions are in `election::campaigning` and `leading`.

pub(super) mod commander;
mod flow;
pub(super) mod handover;
pub(super) mod heartbeat;
pub(super) mod intake;
pub(super) mod leading;
mod link_check;

use std::collections::{BTreeMap, BTreeSet};

use super::ballot::{Ballot, NodeId, Slot};
use super::command::Command;
use super::election::scout::Scout;
use super::members::Members;
use commander::Commander;
use handover::HandingOver;
use heartbeat::Heartbeats;
use intake::Intake;
use link_check::LinkCheck;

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
    /// The time at which the campaign is given up.
    pub(super) until: u64,
    /// The time at which silent members are asked again.
    pub(super) retry_at: u64,
    /// The waiting requests of a leader that campaigns again in order to fill empty slots.
    pub(super) intake: Option<Box<Intake>>,
}

/// Leadership in one ballot.
#[derive(Clone, Debug)]
pub(super) struct Lead {
    pub(super) ballot: Ballot,
    /// The commands adopted in phase 1, until every slot below `first` is known here.
    pub(super) adopted: Option<Vec<Command>>,
    /// The first slot of this ballot: the highest decided mark of its quorum.
    pub(super) first: Slot,
    /// The member whose promise had that mark.
    pub(super) first_from: NodeId,
    /// The slot after the last adopted command. Reads wait until everything below is decided.
    pub(super) adopted_end: Slot,
    /// The number of no-ops that fill empty slots among the adopted commands.
    pub(super) filled: u64,
    pub(super) commander: Commander,
    pub(super) intake: Intake,
    pub(super) pulse: Heartbeats,
    /// The last watermark sent to the other nodes.
    pub(super) told: Slot,
    /// The time at which undecided commands are sent again.
    pub(super) retry_at: u64,
    /// The time of the last proposal.
    pub(super) proposed_at: u64,
    /// The time at which undecided commands were last sent to each node that asked for them, or
    /// for which they were large.
    pub(super) resent_at: BTreeMap<NodeId, u64>,
    /// The time at which large commands are sent again to each peer that should have them by now.
    pub(super) vote_due: BTreeMap<NodeId, u64>,
    /// The peers that lag too far to accept new commands, and so get none.
    pub(super) lagging: BTreeSet<NodeId>,
    /// The hand-over to a peer, if one is under way.
    pub(super) handover: Option<HandingOver>,
    /// The check of a possible successor's links, if one is under way.
    pub(super) link_check: Option<LinkCheck>,
    /// The learners that echo heartbeats, each with the time of its last echo and the slots that
    /// it lacked then.
    pub(super) learners: BTreeMap<NodeId, (u64, std::ops::Range<Slot>)>,
    /// The end of the configuration, if it is near. No command may follow the change of members.
    pub(super) closing: Option<Closing>,
}

/// The progress of a change of members.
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
            filled: _,      // for logs
            commander,
            intake,
            pulse: _,
            told,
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
        format!("{first} {adopted:?} {commander} {intake:?} {told} {resent:?} {closing:?}")
    }
}

impl Leadership {
    /// Everything that determines the future behaviour, as text: see
    /// [`Replica::search_key`](super::Replica::search_key).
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

    /// The requests taken from clients.
    pub(super) fn intake(&self) -> Option<&Intake> {
        match self {
            Leadership::None => None,
            Leadership::Campaign(campaign) => campaign.intake.as_deref(),
            Leadership::Lead(lead) => Some(&lead.intake),
        }
    }

    /// The requests from clients, to take more.
    pub(super) fn intake_mut(&mut self) -> Option<&mut Intake> {
        match self {
            Leadership::None => None,
            Leadership::Campaign(campaign) => campaign.intake.as_deref_mut(),
            Leadership::Lead(lead) => Some(&mut lead.intake),
        }
    }
}
