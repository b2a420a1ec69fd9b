//! The flags of the HTTP API, which `web` and `local` share.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::web::reach::Reach;
use crate::apps::api::{self, TokenFile, TokenFileError};
use crate::apps::web::monitor::GatewayMonitor;
use crate::cli::common::address;
use crate::cli::common::exit::{Failure, Status};
use crate::cluster::Cluster;
use crate::net::http;
use crate::net::limits::raise_file_limit;
use crate::server::transport::listener;

/// The connections that streams must leave for other calls, unless that is over half of all.
const CALL_CONNECTIONS: u64 = 512;

/// The setting that gives the API's address, as messages name it.
const FLAG: &str = "--api (or INDELIBLE_API)";

/// A rule for who may enter the gateway, which the API must not bypass.
pub(crate) enum EntryRule<'a> {
    /// A join code or a login from the flags or variables of this run.
    Given,
    /// A join code that `local` will generate.
    Generated,
    /// The join code of an earlier run of `local`, which left this file.
    Remembered(&'a Path),
    /// A proxy, whose requests may look like local ones.
    Proxy,
}

#[derive(clap::Args)]
pub(crate) struct ApiArgs {
    /// Serve the HTTP API for keys, topics, messages, locks and polls at this address. Without
    /// --tokens, it must be a loopback address, such as 127.0.0.1:7081
    #[arg(long, env = "INDELIBLE_API", value_name = "[HOST:]PORT", value_parser = address::http)]
    #[arg(num_args = 0..=1, default_missing_value = "127.0.0.1:7081")]
    api: Option<String>,
    /// File of API tokens, one `NAME SECRET` per line. A secret needs at least 16 bytes. To
    /// restrict a token, add permissions after its secret: an access level (`read` or `write`) and
    /// the resources that it may use (`room`, `locks`, `polls`, `topics`, `topic:NAME`). The file
    /// is reloaded when it changes, and on SIGHUP. Without tokens, the API rejects requests that
    /// come through a proxy or use a host name other than localhost
    #[arg(long, env = "INDELIBLE_TOKENS", value_name = "FILE", requires = "api")]
    tokens: Option<PathBuf>,
    /// Comma-separated API tokens, in the same format as the lines of the --tokens file. Command
    /// lines are visible to other users of this machine, so prefer the environment variable or
    /// --tokens
    #[arg(long, env = "INDELIBLE_API_TOKENS", hide_env_values = true, value_name = "LIST")]
    #[arg(requires = "api", conflicts_with = "tokens")]
    api_tokens: Option<String>,
    /// Maximum number of concurrent streaming API requests. Defaults to 256, or fewer if the open
    /// file limit (`ulimit -Hn`) is below 1024. Each stream uses one connection, and API
    /// connections are capped at half of the open file limit
    #[arg(long, env = "INDELIBLE_API_STREAMS", value_name = "COUNT", requires = "api")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    api_streams: Option<u16>,
}

/// The API's listening socket and tokens, before serving starts.
pub(crate) struct Api {
    listener: TcpListener,
    address: SocketAddr,
    tokens: Option<TokenFile>,
    streams_max: usize,
}

impl ApiArgs {
    pub(crate) fn is_on(&self) -> bool {
        self.api.is_some()
    }

    /// Reads the tokens and opens the port, if the API is on. Needs a tokio runtime.
    pub(crate) fn open(&self, entry_rule: Option<EntryRule<'_>>) -> Result<Option<Api>, Failure> {
        let Some(wanted) = &self.api else { return Ok(None) };
        let tokens = self.tokens.as_deref().map(|path| {
            TokenFile::read(path).map_err(|error| match error {
                TokenFileError::Io(error) => Failure::file(path, &error),
                TokenFileError::Bad(why) => {
                    Failure::new(Status::Config, format!("{}: {why}", path.display()))
                }
            })
        });
        let listed = self.api_tokens.as_deref().map(|list| {
            TokenFile::of_list(list).map_err(|why| {
                Failure::new(
                    Status::Usage,
                    format!("--api-tokens (or INDELIBLE_API_TOKENS): {why}"),
                )
            })
        });
        let tokens = tokens.or(listed).transpose()?;
        let listener = listener::listen(wanted).map_err(|error| match error {
            listener::Error::Taken(_) => {
                let line =
                    format!("{wanted} is already in use; choose a different address with {FLAG}");
                Failure::new(Status::Unavailable, line)
            }
            listener::Error::Unknown(_, why) => {
                let line =
                    format!("{wanted}: {why}. {FLAG} expects HOST:PORT, such as 127.0.0.1:7081");
                Failure::new(Status::Usage, line)
            }
            listener::Error::Other(..) | listener::Error::Unprotected(_) => {
                Failure::new(Status::Unavailable, error)
            }
        })?;
        let address = listener.local_addr().map_err(|error| Failure::system(&error))?;
        if tokens.is_none() {
            check_needs_no_tokens(address, entry_rule)?;
        }
        Ok(Some(Api { listener, address, tokens, streams_max: self.streams_max()?.into() }))
    }

    /// Returns the limit on streams. Refuses one with which they could lock out writes.
    fn streams_max(&self) -> Result<u16, Failure> {
        let connections = raise_file_limit() / 2;
        let room = connections - CALL_CONNECTIONS.min(connections / 2);
        let room = u16::try_from(room).unwrap_or(u16::MAX);
        let streams = self.api_streams.unwrap_or(api::STREAMS_DEFAULT.min(room));
        if streams > room {
            let line = format!(
                "--api-streams {streams}: the open file limit allows at most {room} streams; raise \
                 the hard limit (shown by `ulimit -Hn`), or lower --api-streams (or \
                 INDELIBLE_API_STREAMS)"
            );
            return Err(Failure::new(Status::Usage, line));
        }
        Ok(streams)
    }
}

/// Refuses an API without tokens that would admit more users than the web UI or this machine has.
fn check_needs_no_tokens(
    address: SocketAddr,
    entry_rule: Option<EntryRule<'_>>,
) -> Result<(), Failure> {
    let danger = match entry_rule {
        _ if listener::is_exposed(&address) => {
            "let other machines write as any user without authentication".to_owned()
        }
        Some(EntryRule::Given) => "let clients bypass the web UI's join code or login".to_owned(),
        Some(EntryRule::Remembered(record)) => format!(
            "let clients bypass the join code of an earlier run. To stop requiring that code, \
             delete {}",
            record.display()
        ),
        Some(EntryRule::Generated) => {
            "let clients bypass the join code that is generated for the web UI".to_owned()
        }
        Some(EntryRule::Proxy) => {
            "be open to anyone who can reach it through the proxy in --trusted-proxy (or \
             INDELIBLE_TRUSTED_PROXY)"
                .to_owned()
        }
        None => return Ok(()),
    };
    let line = format!(
        "without tokens, the API at {address} would {danger}. To require tokens, pass --tokens \
         FILE (or INDELIBLE_TOKENS), with one `NAME SECRET` line per client, or list them in \
         INDELIBLE_API_TOKENS"
    );
    Err(Failure::new(Status::Usage, line))
}

impl Api {
    pub(crate) fn has_tokens(&self) -> bool {
        self.tokens.is_some()
    }

    /// Returns the startup message with the API's URL.
    pub(crate) fn line(&self) -> String {
        let state = match Reach::of(self.address) {
            Reach::Container => "listens only inside this container",
            Reach::Address | Reach::Network(_) | Reach::PublishedPort => "is running",
        };
        format!("The API {state}; see {}/v1/openapi.json for its routes", http::url(self.address))
    }

    /// Serves these clusters until `ending` is cancelled. `hosts` are the allowed DNS names.
    pub(crate) async fn serve(
        self,
        clusters: &[Cluster],
        hosts: &[String],
        monitor: &GatewayMonitor,
        ending: CancellationToken,
    ) {
        api::serve(self.listener, clusters, self.tokens, self.streams_max, hosts, monitor, ending)
            .await;
    }
}
