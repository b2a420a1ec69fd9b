//! `indelible web`: the chat room in a browser.

mod page;
pub(super) mod reach;
mod secrets;

use std::path::{Path, PathBuf};

use futures_util::future::OptionFuture;
use tokio_util::sync::CancellationToken;

use super::api::{Api, ApiArgs};
use crate::apps::web::guard::warn_of_remote_hosts;
use crate::apps::web::monitor::GatewayMonitor;
use crate::apps::web::room::Clusters;
use crate::cli::common::args::{ClusterArgs, check_rereadable, service};
use crate::cli::common::certificate::{Holder, Selection, TlsFlag, TlsParser};
use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::suggested_flags::SuggestedFlags;
use crate::cli::common::{address, environment, given_id};
use crate::client;
use crate::cluster::{Cluster, Service};
use crate::net::limits::raise_file_limit;
use crate::net::tls::{self, Mode, Tls};
use crate::server::monitoring::systemd;
use crate::services::table::{self, ServiceSpec};
use crate::tools::blocking::Blocking;
use crate::tools::signals::{on_hangup, server_stop_signal};
use crate::wire::cluster_id::ClusterId;
pub(crate) use page::{DEFAULT_LISTEN, PageArgs, WebPage};

/// Serve the chat room to browsers, and the HTTP API to programs.
///
/// On a cluster with the `all` service, the web UI offers timestamped messages, protected names,
/// moderation, polls and locks. On a chat cluster, it offers only messages; if you also pass the
/// files of a poll cluster and a lock cluster, users can vote and see which locks are held.
///
/// The web UI survives the failure of any node. If you run `web` on several machines and list the
/// other gateways with --others, browsers also fail over between gateways.
///
/// Both ports serve /livez, /readyz and /metrics without a token. The gateway is ready when a
/// majority of the members responds. SIGHUP reloads the certificates and all files that contain
/// secrets.
///
/// A gateway serves the cluster with the specified ID or, without an ID, the cluster that it finds
/// at a majority of the addresses. It stays with that cluster, so restart the gateway if the
/// cluster is restored or recreated.
///
/// To listen beyond loopback or behind a --trusted-proxy, the web UI needs a join code,
/// --user-header or --open. The web UI does not support TLS, so put a reverse proxy in front of it
/// on an untrusted network. Press Ctrl-C to stop the gateway.
#[derive(clap::Args)]
#[command(after_long_help = "\
Examples:
  indelible web -f team.toml
  indelible web -f team.toml --listen 0.0.0.0:7080 --join-code-file code.txt
  indelible web -f team.toml --api 127.0.0.1:7081 --tokens tokens.txt
  indelible web room.toml hall.toml vault.toml
  indelible web room.toml --listen 10.0.0.1:7080 --others 10.0.0.2:7080 --join-code-file code.txt")]
pub(crate) struct WebArgs {
    /// Configuration files of the clusters to serve. Pass either one cluster that runs all
    /// services, or one chat cluster plus at most one poll cluster and one lock cluster
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Cluster configuration files. This flag is an alternative to passing them as positional
    /// arguments
    #[arg(long, short = 'f', env = "INDELIBLE_CLUSTER_FILE", value_name = "FILE")]
    #[arg(num_args = 1.., conflicts_with = "files")]
    cluster_file: Vec<PathBuf>,
    /// Addresses of all members in node ID order, starting at 0. Use this instead of a cluster file
    #[arg(long, env = "INDELIBLE_REPLICAS", value_name = "HOST:PORT,HOST:PORT..")]
    #[arg(value_delimiter = ',', conflicts_with_all = ["files", "cluster_file"])]
    replicas: Vec<String>,
    /// Name of the cluster, for use with --replicas [default: room]
    #[arg(long, env = "INDELIBLE_CLUSTER_NAME", value_name = "NAME")]
    cluster_name: Option<String>,
    /// Service that the cluster runs, for use with --replicas [default: chat]
    #[arg(long, env = "INDELIBLE_SERVICE", value_name = "SERVICE", value_parser = service)]
    service: Option<&'static ServiceSpec>,
    /// Expected cluster ID, as shown by `indelible status`. Pass one ID per cluster file, in the
    /// same order. A cluster with the same name but a different ID is rejected
    #[arg(long, env = "INDELIBLE_CLUSTER_ID", value_name = "ID", value_delimiter = ',')]
    cluster_id: Vec<ClusterId>,
    /// Address of the web UI. Use 0.0.0.0:7080 to accept connections from other machines [default:
    /// 127.0.0.1:7080, or disabled if --api is set]
    #[arg(long, env = "INDELIBLE_WEB_LISTEN", value_name = "[HOST:]PORT")]
    #[arg(value_parser = address::http)]
    listen: Option<String>,
    /// Directory containing a certificate created by `indelible certs client`. Pass one directory
    /// for all clusters, or one per cluster file, in the same order. The web UI and the API write
    /// on behalf of their users, so the certificate's name must be listed in `admins` in the
    /// cluster file. If that file has a `[tls]` table, the default is the only `certs/client-NAME`
    /// beside it
    #[arg(long, env = "INDELIBLE_CERTS", value_name = "DIR", value_delimiter = ',')]
    certs: Vec<PathBuf>,
    /// TLS mode for connections to the nodes: `require` (the default with a certificate), `prefer`
    /// while the cluster migrates to TLS, or `off`
    #[arg(long, env = "INDELIBLE_TLS", value_name = "off|prefer|require")]
    #[arg(value_parser = TlsParser, hide_possible_values = true)]
    tls: Option<TlsFlag>,
    #[command(flatten)]
    page: PageArgs,
    #[command(flatten)]
    api: ApiArgs,
}

pub(crate) fn run(args: &WebArgs) -> Result<(), Failure> {
    let clusters = clusters(args)?;
    let flags = suggested_flags(args, &clusters)?;
    let listen = args.listen.as_deref().or((!args.api.is_on()).then_some(DEFAULT_LISTEN));
    let behind_page = listen.map(|_| for_page(&clusters)).transpose()?;
    if let Some(clusters) = &behind_page {
        args.page.check_service(clusters.chat.runs_all())?;
    }
    crate::cli::runtime()?.wait_for(async {
        let interrupted = server_stop_signal().map_err(|error| Failure::system(&error))?;
        let certificates: Vec<Tls> =
            clusters.iter().filter_map(|it| tls::installed(&it.identity())).collect();
        // The handler also keeps SIGHUP from ending a gateway that has nothing to reload.
        on_hangup(move || certificates.iter().for_each(Tls::renew))
            .map_err(|error| Failure::system(&error))?;
        let flag = "--listen (or INDELIBLE_WEB_LISTEN)";
        let page = listen.map(|listen| WebPage::prepare(&args.page, listen, flag)).transpose()?;
        let api = args.api.open(args.page.entry_rule())?;
        for line in page.iter().map(WebPage::line).chain(api.iter().map(Api::line)) {
            crate::cli::write_line(&line)?;
        }
        let ending = CancellationToken::new();
        let end = async {
            interrupted.await;
            ending.cancel();
        };
        let page = page.zip(behind_page);
        tokio::join!(serve(page, api, &clusters, &flags, &args.page.host, &ending), end);
        Ok(())
    })
}

/// Serves the page and the API, with one monitor for both, until `ending` is cancelled. `flags`
/// select each cluster in the commands that the log suggests. `hosts` are the allowed DNS names.
pub(crate) async fn serve(
    page: Option<(WebPage, Clusters)>,
    api: Option<Api>,
    clusters: &[Cluster],
    flags: &[String],
    hosts: &[String],
    ending: &CancellationToken,
) {
    raise_file_limit();
    // Beside a page, the names are meant for the page.
    if page.is_none() && api.as_ref().is_some_and(|api| !api.has_tokens()) {
        warn_of_remote_hosts(hosts, "the API has no tokens; pass --tokens (or INDELIBLE_TOKENS)");
    }
    let monitor = GatewayMonitor::new(clusters);
    let page = page.map(|(page, behind)| page.serve(behind, &monitor, ending.clone()));
    let api = api.map(|api| api.serve(clusters, hosts, &monitor, ending.clone()));
    let monitoring = async {
        let running = async { tokio::join!(monitor.run(flags), monitor.report_to_systemd()) };
        ending.run_until_cancelled(running).await;
        systemd::notify_stopping().await;
    };
    tokio::join!(OptionFuture::from(page), OptionFuture::from(api), monitoring);
}

fn usage(line: impl std::fmt::Display) -> Failure {
    Failure::new(Status::Usage, line)
}

fn cluster_files(args: &WebArgs) -> &[PathBuf] {
    if args.files.is_empty() { &args.cluster_file } else { &args.files }
}

/// Returns the flags with which a different command connects to each of the clusters.
fn suggested_flags(args: &WebArgs, clusters: &[Cluster]) -> Result<Vec<String>, Failure> {
    let files = if args.replicas.is_empty() { cluster_files(args) } else { &[] };
    let of_cluster = |(at, cluster): (usize, &Cluster)| {
        let flags = SuggestedFlags {
            file: files.get(at).map(PathBuf::as_path),
            cluster_id: id_in_flag(args, at, clusters.len())?,
            certs: args.certs.get(at).or(args.certs.first()).map(PathBuf::as_path),
            tls: args.tls.map(TlsFlag::name),
        };
        Ok(flags.words(cluster))
    };
    clusters.iter().enumerate().map(of_cluster).collect()
}

/// Returns the clusters that the flags name, and checks that no service appears in two of them.
fn clusters(args: &WebArgs) -> Result<Vec<Cluster>, Failure> {
    let files = cluster_files(args);
    check_certs(&args.certs, files.len())?;
    if !args.replicas.is_empty() {
        let (replicas, name) = (args.replicas.clone(), args.cluster_name.clone());
        let cluster = ClusterArgs::of_replicas(replicas, name, args.service).cluster()?;
        let id = id_in_flag(args, 0, 1)?;
        environment::warn_of_ignored_file(&cluster, id);
        expect_id(&cluster, id, None)?;
        client::pin_members(&cluster, None);
        if let Some((mode, folder)) = certificate(args, 0, None)? {
            // Only a cluster file lists the admins, so the nodes alone check the permissions.
            tls::install(&cluster, Tls::read(mode, &folder, &cluster, None)?);
        }
        return Ok(vec![cluster]);
    }
    if files.is_empty() {
        return Err(usage(
            "no cluster was specified; pass -f FILE or --replicas, or set INDELIBLE_CLUSTER_FILE",
        ));
    }
    let mut clusters: Vec<Cluster> = Vec::new();
    for (at, file) in files.iter().enumerate() {
        let (cluster, id_in_file) = given_id::read_file(file)?;
        let (service, path) = (table::of(&cluster).name, file.display());
        if cluster.runs_all() && files.len() > 1 {
            return Err(usage(format!(
                "{path} already provides chat, polls and locks; omit the other cluster files"
            )));
        }
        if let Some(first) = clusters.iter().position(|first| table::of(first).name == service) {
            let first = files[first].display();
            return Err(usage(format!(
                "{first} and {path} are both {service} clusters; pass only one"
            )));
        }
        expect_id(&cluster, id_in_flag(args, at, files.len())?, id_in_file)?;
        client::pin_members(&cluster, Some(file));
        if let Some((mode, folder)) = certificate(args, at, Some(file))? {
            install(mode, &folder, &cluster, file)?;
        }
        clusters.push(cluster);
    }
    Ok(clusters)
}

/// Selects the certificate for the cluster with the index `at`.
fn certificate(
    args: &WebArgs,
    at: usize,
    file: Option<&Path>,
) -> Result<Option<(Mode, PathBuf)>, Failure> {
    let certs = args.certs.get(at).or(args.certs.first()).map(PathBuf::as_path);
    Selection { tls: args.tls, certs, file }.select(Holder::Client)
}

/// Checks the number of certificate folders against the number of cluster files.
fn check_certs(certs: &[PathBuf], files: usize) -> Result<(), Failure> {
    if certs.len() > 1 && certs.len() != files {
        return Err(usage(
            "--certs (or INDELIBLE_CERTS): expected one directory, or one per cluster file",
        ));
    }
    Ok(())
}

/// Returns the `--cluster-id` of the cluster with the index `at`, of `count` clusters.
fn id_in_flag(args: &WebArgs, at: usize, count: usize) -> Result<Option<ClusterId>, Failure> {
    match args.cluster_id.len() {
        0 => Ok(None),
        given if given == count => Ok(Some(args.cluster_id[at])),
        _ => Err(usage(format!(
            "{}: expected one ID per cluster, in the same order as the cluster files",
            given_id::FLAG
        ))),
    }
}

/// Makes the gateway refuse other clusters, if it is given an id.
fn expect_id(
    cluster: &Cluster,
    in_flag: Option<ClusterId>,
    in_file: Option<ClusterId>,
) -> Result<(), Failure> {
    if let Some(id) = given_id::agreed(in_flag, in_file)? {
        client::expect_id(cluster, id);
    }
    Ok(())
}

/// Returns the clusters that back the web page. Fails if none of them runs the chat service.
pub(crate) fn for_page(clusters: &[Cluster]) -> Result<Clusters, Failure> {
    let of = |service| clusters.iter().find(|it| table::of(it).service == service).cloned();
    let none = || {
        usage(
            "the web UI requires a chat cluster; pass -f FILE for a cluster whose service is \
             `chat` or `all`",
        )
    };
    let chat = of(Service::Chat).ok_or_else(none)?;
    Ok(Clusters { chat, polls: of(Service::Poll), locks: of(Service::Lock) })
}

/// Installs the certificate for a cluster.
fn install(mode: Mode, folder: &Path, cluster: &Cluster, file: &Path) -> Result<(), Failure> {
    check_rereadable(file)?;
    let tls = Tls::read(mode, folder, cluster, Some(file))?;
    let name = tls.name();
    // A gateway holds locks under its own name, so a lock cluster asks for no admin rights.
    if cluster.service != Service::Lock && !tls.access().admins.contains(&name) {
        let line = format!(
            "the client certificate does not have admin permissions, which are required to write \
             on behalf of web UI users and API clients; add \"{name}\" to `admins` in {}",
            file.display()
        );
        return Err(Failure::new(Status::NotOwner, line));
    }
    tls::install(cluster, tls);
    Ok(())
}
