//! `indelible web`: the chat room in a browser.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use axum::http::uri::Authority;
use tokio_util::sync::CancellationToken;

use crate::apps::web::room::{self, Clusters};
use crate::cli::common::exit::{Failure, Status};
use crate::cli::lock::interrupted;
use crate::client;
use crate::cluster::{Cluster, Service};
use crate::net::tls::{self, Mode, Tls};
use crate::server::raise_file_limit;
use crate::server::transport::listener;

/// Serve the chat room to browsers.
///
/// The page shows the log of the room, and sends new messages. If files of a poll cluster and a
/// lock cluster are given, too, people can open polls and vote, and see which locks are held.
///
/// The page survives the failure of any node. If you run `web` on several machines, and name the
/// others with --others, the page also fails over between them.
///
/// The page has no authentication and no TLS: on an open network, put a reverse proxy in front.
/// Ctrl-C ends the command.
#[derive(clap::Args)]
#[command(after_long_help = "\
Examples:
  indelible web room.toml
  indelible web room.toml hall.toml vault.toml
  indelible web room.toml --listen 10.0.0.1:7080 --others 10.0.0.2:7080,10.0.0.3:7080")]
pub(crate) struct WebArgs {
    /// Cluster files: of the chat room, and of at most one poll cluster and one lock cluster
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Address for browsers. 0.0.0.0:7080 opens the page to other machines
    #[arg(long, env = "INDELIBLE_WEB_LISTEN", value_name = "HOST:PORT")]
    #[arg(default_value = "127.0.0.1:7080")]
    listen: String,
    /// Addresses of this page on other machines. Browsers go there when this command ends
    #[arg(long, env = "INDELIBLE_WEB_OTHERS", value_name = "HOST:PORT,HOST:PORT..")]
    #[arg(value_delimiter = ',', value_parser = authority)]
    others: Vec<Authority>,
    /// DNS name under which browsers may open the page, beside IP addresses and localhost
    #[arg(long, env = "INDELIBLE_WEB_HOST", value_name = "NAME", value_delimiter = ',')]
    host: Vec<String>,
    /// Folder with the certificate that `indelible certs client` makes: one for all clusters, or
    /// one for each file, in the same order. The page sends under the names of all visitors, so
    /// the name in its certificate must be in `admins` of the cluster file
    #[arg(long, env = "INDELIBLE_CERTS", value_name = "DIR", value_delimiter = ',')]
    certs: Vec<PathBuf>,
}

pub(crate) fn run(args: &WebArgs) -> Result<(), Failure> {
    let clusters = clusters(args)?;
    raise_file_limit();
    crate::cli::runtime()?.block_on(async {
        let interrupted = interrupted()?;
        let listener = listener::listen(&args.listen).map_err(|error| listen_failure(&error))?;
        let address = listener.local_addr().map_err(|error| Failure::system(&error))?;
        crate::cli::write_line(&opened(address))?;
        let ending = CancellationToken::new();
        let serving = room::serve(listener, clusters, &args.host, &args.others, ending.clone());
        let end = async {
            interrupted.await;
            ending.cancel();
        };
        let (served, ()) = tokio::join!(serving, end);
        served.map_err(|error| Failure::system(&error))
    })
}

/// Reads the files, and checks that there is one chat cluster and at most one of each other kind.
fn clusters(args: &WebArgs) -> Result<Clusters, Failure> {
    let usage = |line: String| Failure::new(Status::Usage, line);
    let WebArgs { files, certs, .. } = args;
    if certs.len() > 1 && certs.len() != files.len() {
        return Err(usage("--certs: give one folder, or one for each cluster file".to_owned()));
    }
    let [mut chat, mut polls, mut locks] = [None, None, None];
    for (at, file) in files.iter().enumerate() {
        let cluster = Cluster::read(file)?;
        client::keep_members(&cluster, Some(file));
        if let Some(folder) = certs.get(at).or(certs.first()) {
            install(folder, &cluster, file)?;
        }
        let place = match cluster.service {
            Service::Chat => &mut chat,
            Service::Poll => &mut polls,
            Service::Lock => &mut locks,
        };
        let (service, path) = (cluster.service.name(), file.display());
        if let Some((first, _)) = place {
            let line = format!("{first} and {path} are both {service} clusters: give one");
            return Err(usage(line));
        }
        *place = Some((path, cluster));
    }
    let none = || usage("none of the files is of a chat cluster: give one".to_owned());
    Ok(Clusters {
        chat: chat.ok_or_else(none)?.1,
        polls: polls.map(|(_, cluster)| cluster),
        locks: locks.map(|(_, cluster)| cluster),
    })
}

/// Installs the certificate for a cluster.
fn install(folder: &Path, cluster: &Cluster, file: &Path) -> Result<(), Failure> {
    let tls = Tls::read(Mode::Require, folder, cluster, Some(file))?;
    let name = tls.name();
    // The page only reads locks.
    if cluster.service != Service::Lock && !tls.access().admins.contains(&name) {
        let line = format!(
            "the page speaks under the names of all visitors: add \"{name}\" to `admins` in {}",
            file.display()
        );
        return Err(Failure::new(Status::NotOwner, line));
    }
    tls::install(cluster, tls);
    Ok(())
}

fn authority(text: &str) -> Result<Authority, String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte);
    let parsed = text.parse().ok().filter(|_| text.bytes().all(is_plain));
    parsed.ok_or_else(|| "expected HOST:PORT, as in 10.0.0.2:7080".to_owned())
}

fn listen_failure(error: &listener::Error) -> Failure {
    match error {
        listener::Error::Taken(address) => {
            let line = format!("{address} is in use: choose another address with --listen");
            Failure::new(Status::Unavailable, line)
        }
        listener::Error::Unknown(..) => Failure::new(Status::Usage, error),
        listener::Error::Other(..) => Failure::new(Status::Unavailable, error),
    }
}

/// Returns the line that names the address of the page.
fn opened(address: SocketAddr) -> String {
    if !address.ip().is_unspecified() {
        return format!("The room is open at http://{address}/");
    }
    let (here, port) = (SocketAddr::from((Ipv4Addr::LOCALHOST, address.port())), address.port());
    format!("The room is open at http://{here}/, and for others at port {port} of this machine")
}
