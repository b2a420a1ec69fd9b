//! Records the annotations of a trace: receipts, roles, the times of decisions, and faults.

use super::Recorder;
use crate::apps::replay::actions::Action;
use crate::apps::replay::moment::What;
use crate::apps::replay::narration::{self, Phrase};
use crate::node::trace::annotation::{Annotation, Fault, Receipt, Role};
use crate::paxos::{Ballot, NodeId, Slot, Takeover};

impl Recorder {
    pub(crate) fn record_annotation(&mut self, us: u64, node: NodeId, annotation: &Annotation) {
        match annotation {
            Annotation::Receipt(receipt) => self.record_receipt(us, node, *receipt),
            Annotation::Takeover(takeover) => self.record_takeover(us, node, takeover),
            Annotation::StepDown(reason) => {
                let t = self.act(us, node, Action::Does(narration::step_down(reason)));
                self.set_role(t, node, "follows");
            }
            Annotation::Role(role, promised) => self.record_role(us, node, *role, *promised),
            Annotation::DecidedBelow(end) => self.record_decision(us, node, *end),
            Annotation::Fault(fault) => self.record_fault(us, node, fault),
            // Details come with their line. `merge` turns a scripted step-down into a `StepDown`.
            Annotation::Details(_) | Annotation::ScriptedStepDown => {}
        }
    }

    /// Whether a leader has yet to decide slots that it has taken over or filled.
    pub(in crate::apps::replay) fn is_taking_over(&self) -> bool {
        self.nodes.iter().any(|node| node.role == "leads" && node.decided < node.adopted.end)
    }

    fn record_receipt(&mut self, us: u64, node: NodeId, receipt: Receipt) {
        let Some((message, lost)) = self.links.receive(node, receipt) else { return };
        self.arrow_ends.extend(lost.into_iter().map(|id| (node, What::Lost(id))));
        let known = self.node(node);
        // A heartbeat has no arrow, but its effects must follow it all the same.
        known.last_cause = known.last_cause.max(message.t);
        let Some(id) = message.id else { return };

        // In one step, a node receives first and acts then.
        if known.turn.is_some_and(|turn| !turn.is_receiving) {
            self.end_turn(node);
        }
        let t = self.act(us, node, Action::Gets { kind: message.kind, from: vec![receipt.from] });
        self.push(t, node, What::Got(id));
        if let Some(turn) = &mut self.node(node).turn {
            turn.is_receiving = true;
        }
    }

    fn record_takeover(&mut self, us: u64, node: NodeId, takeover: &Takeover) {
        let t = self.begin_turn(us, node);
        for phrase in narration::takeover(takeover) {
            self.steps.act(t, node, Action::Does(phrase));
        }
        self.node(node).adopted = takeover.first..takeover.end;
        self.set_role(t, node, "leads");
    }

    fn record_role(&mut self, us: u64, node: NodeId, role: Role, promised: Option<Ballot>) {
        let before = self.node(node).role;
        let role = match role {
            Role::Follower => "follows",
            Role::PreCandidate => "canvasses",
            Role::Candidate => "campaigns",
            Role::Leader => "leads",
        };
        if role == before {
            return;
        }
        let t = self.begin_turn(us, node);
        let phrases = match (before, role) {
            ("canvasses", "follows") => vec![Phrase("abandon", "the pre-vote".to_owned())],
            (_, "canvasses") => vec![Phrase("have", "no known leader".to_owned())],
            _ => narration::role(before, role, promised),
        };
        for phrase in phrases {
            self.steps.act(t, node, Action::Does(phrase));
        }
        self.set_role(t, node, role);
    }

    fn record_decision(&mut self, us: u64, node: NodeId, end: Slot) {
        let known = self.node(node);
        let first = known.decided;
        if end <= first {
            return;
        }
        // A leader fetches the slots below its own proposals from a peer.
        let leads = known.role == "leads" && first >= known.adopted.start;
        let t = self.act(us, node, Action::Decides { first, end, leads });
        self.know(t, node, end);
    }

    fn record_fault(&mut self, us: u64, node: NodeId, fault: &Fault) {
        let t = self.act(us, node, Action::Does(narration::fault(fault)));
        if let Fault::LinkLoss { to, percent } = *fault {
            let cut = &mut self.node(node).cut;
            cut.retain(|peer| *peer != to);
            if percent >= 100 {
                cut.push(to);
            }
            let cut = cut.clone();
            self.push(t, node, What::Cut(cut));
            self.show_repetitions_again();
        }
    }
}
