//! Refuses to run a node without TLS, unless it stays on loopback or the user passes `--tls off`.
//!
//! The server checks the address that it has bound, but only after its store was created or opened.
//! This check comes first, so that a refused command changes nothing.

use super::RunArgs;
use super::revive::Own;
use crate::cli::common::certificate::{Selection, node_directory};
use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::shell::quote_os;
use crate::cli::common::suggested_flags::SuggestedFlags;
use crate::net::tls;
use crate::server::transport::listener;
use crate::text::invocation::PROGRAM;

/// Fails if the node has no certificate although it needs one.
pub(super) fn check(own: &Own<'_>, args: &RunArgs) -> Result<(), Failure> {
    if own.named.is_tls_off() || tls::installed(&own.cluster.identity()).is_some() {
        return Ok(());
    }
    let selection = own.named.selection();
    let cause = if selection.has_tls_table()? {
        let missing = quote_os(node_directory(&selection.default_directory(), own.node));
        format!("the cluster file has a [tls] table, but {missing} does not exist")
    } else if let Some(address) = exposed_address(own, args) {
        format!("anyone who can reach {address} could read and write all data")
    } else {
        return Ok(());
    };
    let line = format!("cannot start without TLS: {cause}. {}", remedies(own, selection));
    Err(Failure::new(Status::Config, line))
}

/// Returns the address at which the node would listen, if other machines could connect to it.
fn exposed_address<'a>(own: &Own<'a>, args: &'a RunArgs) -> Option<&'a str> {
    if let Some(listen) = &args.listen {
        return listener::would_expose(listen, false).then_some(listen);
    }
    // A member that the file does not list has its address in its store. The server checks that.
    let listed = own.cluster.member(own.node).map(|member| member.address.as_str());
    let address = args.address.as_deref().or(listed)?;
    let are_others = listener::are_others_elsewhere(own.cluster, own.node, address);
    listener::would_expose(address, are_others).then_some(address)
}

fn remedies(own: &Own<'_>, selection: Selection<'_>) -> String {
    let directory = selection.default_directory();
    let (out, certs) = (quote_os(&directory), quote_os(node_directory(&directory, own.node)));
    let issue = match (own.cluster.member(own.node), selection.file) {
        (Some(_), file) => {
            let cluster = SuggestedFlags { file, ..SuggestedFlags::default() }.words(own.cluster);
            format!("make {cluster}")
        }
        (None, Some(file)) => format!("node {} -f {}", own.node.0, quote_os(file)),
        (None, None) => format!("node {}", own.node.0),
    };
    let issue = format!("{PROGRAM} certs {issue} --out {out}");
    let arguments: Vec<_> = std::env::args_os().skip(1).map(quote_os).collect();
    let again = format!("{PROGRAM} {}", arguments.join(" "));
    format!(
        "To use TLS, run `{issue}` on the one machine that keeps the cluster's CA, copy {certs} \
         to this machine, and run `{again} --certs {certs}`. If the cluster runs without TLS on \
         a trusted network, set INDELIBLE_TLS=off or run `{again} --tls off`"
    )
}
