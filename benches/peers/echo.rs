//! A server that sends back each frame: the limit that sockets and wake-ups set on this machine.

use std::path::Path;
use std::process::Command;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::Outcome;
use super::load::Session;
use super::servers::{Server, retry};

/// The argument that makes this program the echo server.
pub(crate) const ROLE: &str = "--be-the-echo-server";

const FRAME_BYTES: usize = 256;

pub(crate) struct Echo {
    pub(crate) servers: Vec<Server>,
    port: u16,
}

pub(crate) async fn start(folder: &Path) -> Outcome<Echo> {
    let port = super::servers::free_ports(1)?[0];
    let mut command = Command::new(std::env::current_exe()?);
    command.args([ROLE, &port.to_string()]);
    let server = Server::start(command, &folder.join("echo"))?;
    let echo = Echo { servers: vec![server], port };
    retry(|| echo.session()).await?;
    Ok(echo)
}

/// Serves until the process is killed.
pub(crate) fn serve() -> Outcome<()> {
    let port: u16 = std::env::args().next_back().ok_or("no port")?.parse()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let listener = TcpListener::bind(("127.0.0.1", port)).await?;
        loop {
            let (mut stream, _) = listener.accept().await?;
            stream.set_nodelay(true)?;
            tokio::spawn(async move {
                let mut frame = [0; FRAME_BYTES];
                while stream.read_exact(&mut frame).await.is_ok() {
                    stream.write_all(&frame).await?;
                }
                std::io::Result::Ok(())
            });
        }
    })
}

impl Echo {
    pub(crate) async fn session(&self) -> Outcome<Caller> {
        let stream = TcpStream::connect(("127.0.0.1", self.port)).await?;
        stream.set_nodelay(true)?;
        Ok(Caller(stream))
    }
}

pub(crate) struct Caller(TcpStream);

impl Session for Caller {
    async fn write(&mut self, _key: &str, mut value: Vec<u8>) -> Outcome<()> {
        self.0.write_all(&value).await?;
        self.0.read_exact(&mut value).await?;
        Ok(())
    }
}
