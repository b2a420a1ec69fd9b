//! Chooses the cluster of stores that have lost their file `identity`.

use super::args::ClusterArgs;
use super::exit::{Failure, Status};
use super::logging;
use crate::cluster::describe_identity;
use crate::paxos::Command;
use crate::services::chat::Message;
use crate::services::table;
use crate::storage::wal::Contents;

/// Returns the identity of the cluster that the flags name, or else that of the default cluster.
/// Fails if the stores contradict its service.
pub(crate) fn assume_cluster(flags: &ClusterArgs, stores: &[Contents]) -> Result<String, Failure> {
    let identity = flags.identity_or_default()?;
    let (cluster, (_, service)) = (describe_identity(&identity), table::split(&identity));
    let states = Vec::from_iter(stores.iter().map(Contents::state));
    let commands = states.iter().flat_map(|state| state.votes(Default::default()));
    let requests = commands.filter_map(|(_, vote)| Command::request(&vote.command));
    let (chat, others): (Vec<_>, Vec<_>) = requests.partition(|request| {
        let is_own =
            service != table::DEFAULT && (service.message_of_command)(&request.body).is_some();
        !is_own && Message::decode(&request.body).is_some()
    });
    let recorded = stores.iter().find_map(Contents::service).and_then(table::named);
    let contradiction = match recorded {
        Some(recorded) if recorded != service => {
            Some(format!("the data belongs to the `{}` service", recorded.name))
        }
        Some(_) => None,
        // A chat room may hold other requests too, which `--service chat` confirms.
        None if service == table::DEFAULT => (!others.is_empty() && flags.service().is_none())
            .then(|| "the log contains commands that are not chat messages".to_owned()),
        None => (!chat.is_empty() && others.is_empty())
            .then(|| "the log contains only commands of the `chat` service".to_owned()),
    };
    if let Some(evidence) = contradiction {
        let line = format!(
            "the file `identity` is missing or corrupted, and cluster {cluster} cannot be assumed, \
             because {evidence}. Pass the original cluster file (-f FILE), or --service"
        );
        return Err(Failure::new(Status::Config, line));
    }
    if !flags.is_given() {
        logging::print_warning(&format!(
            "the file `identity` is missing or corrupted; assuming the cluster name {:?} and the \
             `{}` service. If that is wrong, pass the original cluster file (-f FILE)",
            table::split(&identity).0,
            service.name
        ));
    }
    Ok(identity)
}
