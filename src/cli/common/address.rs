//! Parses the values of flags that take an address.

use crate::cluster::is_address;

/// Parses an address that other machines connect to.
pub(crate) fn host_and_port(text: &str) -> Result<String, String> {
    match is_address(text) && !text.contains('/') {
        true => Ok(text.to_owned()),
        false => Err("expected HOST:PORT, as in 10.0.0.1:7100".to_owned()),
    }
}

/// Parses the address of an HTTP port. A port alone is one of the loopback interface, so that only
/// an explicit host opens it to other machines.
pub(crate) fn http(text: &str) -> Result<String, String> {
    let is_port = |text: &str| text.parse::<u16>().is_ok();
    match text.rsplit_once(':') {
        None if is_port(text) => Ok(format!("127.0.0.1:{text}")),
        Some((host, port)) if is_port(port) && !host.is_empty() && !host.contains('/') => {
            Ok(text.to_owned())
        }
        _ => Err("expected HOST:PORT or a port, as in 0.0.0.0:8080 or 8080".to_owned()),
    }
}

/// Like [`http`], for the monitoring port of a member, which nobody could find if it were port 0.
pub(crate) fn monitoring(text: &str) -> Result<String, String> {
    host_and_port(&http(text)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a port alone is refused or opened to other machines, or if a URL passes as a host.
    #[test]
    fn bare_port_means_a_loopback_address() {
        assert_eq!(http("8080").as_deref(), Ok("127.0.0.1:8080"));
        for text in ["0.0.0.0:8080", "[::1]:0", "localhost:80"] {
            assert_eq!(http(text).as_deref(), Ok(text));
        }
        for text in [":8080", "localhost", "http://a:8080", "80800", "a:b"] {
            http(text).expect_err(text);
            host_and_port(text).expect_err(text);
        }
        monitoring("0").expect_err("no fixed port");
    }
}
