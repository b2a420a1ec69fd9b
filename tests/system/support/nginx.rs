//! A real nginx on loopback.

use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use libtest_mimic::Failed;

use super::{Child, Run, until};

/// Starts nginx as one process in this folder, and waits until it listens at the port.
pub(crate) async fn nginx(folder: &Path, servers: &str, port: u16) -> Result<Child, Failed> {
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let temporary = temporary.map(|kind| format!("{kind}_temp_path nginx;")).concat();
    let text = format!(
        "daemon off; master_process off; pid nginx.pid; error_log nginx.log; events {{}}
         http {{ access_log off; {temporary} {servers} }}"
    );
    fs::write(folder.join("nginx.conf"), text)?;
    let path = format!("{}:/usr/sbin", std::env::var("PATH")?);
    let mut nginx = Command::new("nginx");
    let mut nginx = nginx.env("PATH", path).args(["-c", "nginx.conf", "-p"]).arg(folder).start()?;
    until("nginx listens", async || {
        assert!(nginx.is_alive(), "nginx refuses its configuration");
        Ok(TcpStream::connect(("127.0.0.1", port)).is_ok())
    })
    .await?;
    Ok(nginx)
}
