//! What the model knows about a cluster at the end of a script, for the outcome of a replay.

use std::collections::BTreeMap;

use super::Cluster;

impl Cluster {
    /// Returns the text of the message in each slot in which a majority has voted for one in the
    /// same ballot, whether or not a server knows that.
    pub(in crate::master::model) fn chosen_texts(&self) -> BTreeMap<usize, &str> {
        let mut chosen = BTreeMap::new();
        for (vote @ (slot, _), value) in self.servers.iter().flat_map(|it| &it.all_votes) {
            let voters = self.servers.iter().filter(|it| it.all_votes.contains_key(vote));
            if let Some(message) = value
                && self.is_majority(voters.count())
            {
                chosen.insert(*slot, message.text.as_str());
            }
        }
        chosen
    }

    pub(in crate::master::model) fn running(&self) -> Vec<usize> {
        self.ids().filter(|id| !self.servers[*id].is_down).collect()
    }

    /// Whether a server reaches a majority with working disks, which need not include its own.
    pub(in crate::master::model) fn reaches_majority(&self, server: usize) -> bool {
        self.is_majority(self.side(server).len())
    }
}
