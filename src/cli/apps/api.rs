//! The flags of the HTTP API, which `web` and `local` share.

use std::net::SocketAddr;
use std::path::PathBuf;

use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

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

#[derive(clap::Args)]
pub(crate) struct ApiArgs {
    /// Serve the HTTP API for messages, locks and polls at this address. Without --tokens, it must
    /// be a loopback address, such as 127.0.0.1:7081
    #[arg(long, env = "INDELIBLE_API", value_name = "[HOST:]PORT", value_parser = address::http)]
    #[arg(num_args = 0..=1, default_missing_value = "127.0.0.1:7081")]
    api: Option<String>,
    /// File of API tokens, one `NAME SECRET` per line. A secret needs at least 16 bytes. To
    /// restrict a token, add permissions after its secret: an access level (`read` or `write`) and
    /// the resources that it may use (`room`, `locks`, `polls`, `topics`, `topic:NAME`). The file
    /// is reloaded when it changes, and on SIGHUP. Configuring tokens disables the API's Host
    /// header check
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

    /// Reads the tokens and opens the port, if the API is on. `has_entry_rules` says whether the
    /// page has a join code or a login, which the API must not bypass. Needs a tokio runtime.
    pub(crate) fn open(&self, has_entry_rules: bool) -> Result<Option<Api>, Failure> {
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
            TokenFile::of_list(list)
                .map_err(|why| Failure::new(Status::Usage, format!("--api-tokens: {why}")))
        });
        let tokens = tokens.or(listed).transpose()?;
        let listener = listener::listen(wanted).map_err(|error| match error {
            listener::Error::Taken(_) => {
                let line =
                    format!("{wanted} is already in use; choose a different address with --api");
                Failure::new(Status::Unavailable, line)
            }
            listener::Error::Unknown(_, why) => {
                let line =
                    format!("--api {wanted}: {why}. Expected HOST:PORT, such as 127.0.0.1:7081");
                Failure::new(Status::Usage, line)
            }
            listener::Error::Other(..) | listener::Error::Unprotected(_) => {
                Failure::new(Status::Unavailable, error)
            }
        })?;
        let address = listener.local_addr().map_err(|error| Failure::system(&error))?;
        let danger = if address.ip().to_canonical().is_loopback() {
            has_entry_rules.then_some("let clients bypass the web UI's join code or login")
        } else {
            Some("let other machines write as any user without authentication")
        };
        if let (Some(danger), None) = (danger, &tokens) {
            let line = format!(
                "--api {wanted} would {danger}; pass --tokens FILE, with one `NAME SECRET` line \
                 per client"
            );
            return Err(Failure::new(Status::Usage, line));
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
                 the hard limit (shown by `ulimit -Hn`), or lower --api-streams"
            );
            return Err(Failure::new(Status::Usage, line));
        }
        Ok(streams)
    }
}

impl Api {
    /// Returns the startup message with the API's URL.
    pub(crate) fn line(&self) -> String {
        format!(
            "The API is running; see {}/v1/openapi.json for its routes",
            http::url(self.address)
        )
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
