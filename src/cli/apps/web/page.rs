//! The flags and the listening socket of the chat page, shared by `web` and `local`.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use axum::http::HeaderName;
use axum::http::uri::Authority;
use ipnet::IpNet;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::reach::{self, Reach};
use super::secrets::{SecretSource, SecretSources};
use super::usage;
use crate::apps::web::monitor::GatewayMonitor;
use crate::apps::web::room::{self, Clusters, Rules, Settings};
use crate::cli::apps::api::EntryRule;
use crate::cli::common::exit::{Failure, Status};
use crate::net::http;
use crate::server::transport::listener;

/// The address of the page if none is given.
pub(crate) const DEFAULT_LISTEN: &str = "127.0.0.1:7080";

const HEADING: &str = "Web UI";

#[derive(clap::Args)]
pub(crate) struct PageArgs {
    /// Addresses of other gateways (`indelible web` processes) that serve the web UI. For a gateway
    /// behind a proxy, pass its URL. Browsers fail over to these gateways when this one stops
    #[arg(long, env = "INDELIBLE_WEB_OTHERS", value_name = "HOST:PORT,HOST:PORT..")]
    #[arg(value_delimiter = ',', value_parser = gateway, help_heading = HEADING)]
    others: Vec<String>,
    /// Allowed host name for the web UI, in addition to IP addresses and localhost. Use NAME:PORT
    /// to allow only one port. Include the name or address of any proxy, and the host names in
    /// --others. Requests for such a name need a join code, a login or --open. The API needs tokens
    /// instead
    #[arg(long, env = "INDELIBLE_WEB_HOST", value_name = "NAME", value_delimiter = ',')]
    #[arg(help_heading = HEADING)]
    pub(crate) host: Vec<String>,
    /// Code that users must enter to access the web UI. Case and whitespace are ignored. Command
    /// lines are visible to other users of this machine, so prefer the environment variable or
    /// --join-code-file
    #[arg(long, env = "INDELIBLE_JOIN_CODE", hide_env_values = true, value_name = "CODE")]
    #[arg(allow_hyphen_values = true, help_heading = HEADING)]
    pub(crate) join_code: Option<String>,
    /// File containing the join code. It is reloaded when it changes, and on SIGHUP
    #[arg(long, env = "INDELIBLE_JOIN_CODE_FILE", value_name = "FILE")]
    #[arg(conflicts_with = "join_code", help_heading = HEADING)]
    pub(crate) join_code_file: Option<PathBuf>,
    /// Serve the web UI to other machines or through a proxy even without a join code or a login.
    /// Anyone who can reach it can then read and post messages
    #[arg(long, env = "INDELIBLE_WEB_OPEN", help_heading = HEADING)]
    pub(crate) open: bool,
    /// Secret that grants moderator access. Moderators can hide messages, close polls, and block or
    /// release user names. Requires a cluster that runs all services
    #[arg(long, env = "INDELIBLE_MODERATOR_SECRET", hide_env_values = true)]
    #[arg(value_name = "SECRET", allow_hyphen_values = true, help_heading = HEADING)]
    moderator_secret: Option<String>,
    /// File containing the moderator secret. It is reloaded when it changes, and on SIGHUP
    #[arg(long, env = "INDELIBLE_MODERATOR_SECRET_FILE", value_name = "FILE")]
    #[arg(conflicts_with = "moderator_secret", help_heading = HEADING)]
    moderator_secret_file: Option<PathBuf>,
    /// Header in which a trusted proxy passes the user name, such as X-Remote-User. Users without
    /// this header are denied access
    #[arg(long, env = "INDELIBLE_USER_HEADER", value_name = "HEADER")]
    #[arg(requires = "trusted_proxy", help_heading = HEADING)]
    user_header: Option<HeaderName>,
    /// IP address or network of a trusted proxy. Only a trusted proxy may set X-Forwarded-For and
    /// the header named by --user-header. Behind a proxy, the web UI needs a join code, a login or
    /// --open, even on a loopback address
    #[arg(long, env = "INDELIBLE_TRUSTED_PROXY", value_name = "IP[/BITS]")]
    #[arg(value_delimiter = ',', value_parser = network, help_heading = HEADING)]
    trusted_proxy: Vec<IpNet>,
}

impl PageArgs {
    /// Whether people need a join code or a login.
    pub(crate) fn has_entry_rules(&self) -> bool {
        self.join_code.is_some() || self.join_code_file.is_some() || self.user_header.is_some()
    }

    /// The rule in these flags that an API without tokens would bypass.
    pub(crate) fn entry_rule(&self) -> Option<EntryRule<'static>> {
        if self.has_entry_rules() {
            return Some(EntryRule::Given);
        }
        (!self.trusted_proxy.is_empty()).then_some(EntryRule::Proxy)
    }

    /// Checks that a moderator secret is only given for a cluster that runs all services.
    pub(crate) fn check_service(&self, runs_all: bool) -> Result<(), Failure> {
        if !runs_all && (self.moderator_secret.is_some() || self.moderator_secret_file.is_some()) {
            return Err(usage(
                "moderation requires a cluster with service = \"all\"; omit --moderator-secret (or \
                 INDELIBLE_MODERATOR_SECRET) and --moderator-secret-file (or \
                 INDELIBLE_MODERATOR_SECRET_FILE)",
            ));
        }
        Ok(())
    }

    fn secrets(&self) -> Result<SecretSources, Failure> {
        let (given, file) = (self.join_code.as_deref(), self.join_code_file.as_deref());
        let code = SecretSource::join_code(given, file)?;
        let (given, file) =
            (self.moderator_secret.as_deref(), self.moderator_secret_file.as_deref());
        SecretSources::new(code, SecretSource::moderator(given, file)?)
    }
}

/// The page's listening socket and settings, before serving starts.
pub(crate) struct WebPage {
    listener: TcpListener,
    address: SocketAddr,
    /// The setting that gives the address, as messages name it.
    flag: &'static str,
    settings: Settings,
    secrets: SecretSources,
}

impl WebPage {
    /// Like [`WebPage::bind`], but refuses to admit other machines unless the flags allow that.
    pub(crate) fn prepare(
        args: &PageArgs,
        listen: &str,
        flag: &'static str,
    ) -> Result<WebPage, Failure> {
        let page = WebPage::bind(args, listen, flag)?;
        if page.is_exposed() && !args.has_entry_rules() && !args.open {
            let entrance = match args.trusted_proxy.is_empty() {
                true => format!("{listen}, the address in {flag},"),
                false => "the proxy in --trusted-proxy (or INDELIBLE_TRUSTED_PROXY)".to_owned(),
            };
            return Err(usage(format!(
                "anyone who can reach {entrance} could read and post in the chat room. Require a \
                 join code with --join-code-file FILE (or INDELIBLE_JOIN_CODE_FILE, or the code \
                 itself in INDELIBLE_JOIN_CODE), or a proxy's login with --user-header (or \
                 INDELIBLE_USER_HEADER). To admit everyone, pass --open (or INDELIBLE_WEB_OPEN=1)"
            )));
        }
        Ok(page)
    }

    /// Reads the secrets, and binds `listen`, the value of `flag`. Must run inside a tokio runtime.
    pub(crate) fn bind(
        args: &PageArgs,
        listen: &str,
        flag: &'static str,
    ) -> Result<WebPage, Failure> {
        let secrets = args.secrets()?;
        let listener = listener::listen(listen).map_err(|error| match error {
            listener::Error::Taken(address) => {
                let line =
                    format!("{address} is already in use; choose a different address with {flag}");
                Failure::new(Status::Unavailable, line)
            }
            listener::Error::Unknown(..) => Failure::new(Status::Usage, error),
            listener::Error::Other(..) | listener::Error::Unprotected(_) => {
                Failure::new(Status::Unavailable, error)
            }
        })?;
        let address = listener.local_addr().map_err(|error| Failure::system(&error))?;
        let rules = Rules {
            secrets: secrets.hashes.clone(),
            user_header: args.user_header.clone(),
            trusted_proxies: args.trusted_proxy.clone(),
            is_open: args.open,
        };
        let settings = Settings { hosts: args.host.clone(), others: args.others.clone(), rules };
        Ok(WebPage { listener, address, flag, settings, secrets })
    }

    /// Whether other machines can reach the page. A proxy serves them even from loopback.
    pub(crate) fn is_exposed(&self) -> bool {
        let is_port_exposed =
            listener::is_exposed(&self.address) && !reach::is_published_on_loopback();
        is_port_exposed || !self.settings.rules.trusted_proxies.is_empty()
    }

    /// Requires the join code in this file. Returns a link to the page that includes the code.
    pub(crate) fn require_code(&mut self, file: &Path) -> Result<String, Failure> {
        let code = self.secrets.set_join_code(SecretSource::join_code(None, Some(file))?)?;
        // Whitespace in a code is ignored, and would end the link in a terminal.
        let code: String = code.split_whitespace().collect();
        Ok(format!("{}/#code={code}", http::url(self.address)))
    }

    /// Returns the startup message with the page's URL.
    pub(crate) fn line(&self) -> String {
        let (url, port) = (http::url(self.address), self.address.port());
        match Reach::of(self.address) {
            Reach::Address => format!("The room is open at {url}/"),
            Reach::Network(addresses) if addresses.is_empty() => {
                format!(
                    "The room is open at {url}/, and other machines can reach it on port {port}"
                )
            }
            Reach::Network(addresses) => {
                let urls: Vec<_> =
                    addresses.iter().map(|address| format!("http://{address}:{port}/")).collect();
                format!(
                    "The room is open at {url}/, and on other machines at {}",
                    urls.join(" or ")
                )
            }
            Reach::PublishedPort => {
                format!("The room is open at {url}/ if this container's port {port} is published")
            }
            Reach::Container => format!(
                "The web UI listens only inside this container, at {url}/. To reach it from the \
                 host, set {} to 0.0.0.0:{port}, and publish that port",
                self.flag
            ),
        }
    }

    /// Serves these clusters until `ending` is cancelled.
    pub(crate) async fn serve(
        self,
        clusters: Clusters,
        monitor: &GatewayMonitor,
        ending: CancellationToken,
    ) {
        let serving =
            room::serve_with(self.listener, clusters, self.settings, monitor, ending.clone());
        tokio::join!(serving, ending.run_until_cancelled(self.secrets.follow(monitor)));
    }
}

/// Parses `HOST:PORT` or a page URL. A URL is normalized to end with a slash.
fn gateway(text: &str) -> Result<String, String> {
    let text = text.trim();
    let url = text.strip_prefix("https://").or(text.strip_prefix("http://"));
    let (host, path) = url.map_or((text, ""), |rest| rest.split_once('/').unwrap_or((rest, "")));
    let has_only = |text: &str, others: &[u8]| {
        text.bytes().all(|byte| byte.is_ascii_alphanumeric() || others.contains(&byte))
    };
    if host.parse::<Authority>().is_err()
        || !has_only(host, b".-_:[]")
        || !has_only(path, b".-_~%/")
    {
        return Err(
            "expected HOST:PORT or a URL, such as 10.0.0.2:7080 or https://b.example/".into()
        );
    }
    Ok(url.map_or_else(|| text.to_owned(), |_| format!("{}/", text.trim_end_matches('/'))))
}

fn network(text: &str) -> Result<IpNet, String> {
    let address = |_| text.trim().parse().map(|address: IpAddr| address.to_canonical().into());
    let network = text.trim().parse().or_else(address);
    network
        .map_err(|_| "expected an IP address or network, such as 127.0.0.1 or 10.0.0.0/24".into())
}
