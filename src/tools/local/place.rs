//! The location of a node: its address, and a command prefix that runs a process there.
//!
//! On this machine the address is a loopback port, and no prefix is needed. Some tests create hosts
//! in network namespaces; there the address is the host's, and the prefix is `nsenter`. `nsenter`
//! replaces itself with the node (`exec`), so signals to the child reach the node.

use std::ffi::OsString;
use std::path::Path;

/// The location of a node: its network address, and a command prefix that runs a process there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    /// Host and port, as written in the cluster file.
    pub address: String,
    /// The command prefix, such as `["nsenter", "--net=/proc/1234/ns/net", "--"]`. The program in
    /// the prefix must `exec` the command that follows. Empty for this machine.
    pub enter: Vec<String>,
}

impl Place {
    /// Returns a place on this machine: a port on the loopback address.
    #[must_use]
    pub fn loopback(port: u16) -> Place {
        Place { address: format!("127.0.0.1:{port}"), enter: Vec::new() }
    }

    /// Returns the program and arguments that make `program` run at this place with `args`.
    pub(super) fn line(&self, program: &Path, args: &[OsString]) -> (OsString, Vec<OsString>) {
        let enter = self.enter.iter().map(OsString::from);
        let mut words = enter.chain([program.into()]).chain(args.iter().cloned());
        (words.next().unwrap_or_default(), words.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if the program does not follow the command prefix.
    #[test]
    fn the_command_follows_the_prefix() {
        let line = |enter: &[&str]| {
            let enter = enter.iter().map(|word| (*word).to_owned()).collect();
            let place = Place { enter, ..Place::loopback(7000) };
            place.line(Path::new("/bin/node"), &["--id=0".into()])
        };
        assert_eq!(line(&[]), ("/bin/node".into(), vec!["--id=0".into()]));
        let inside = ["--net=x".into(), "--".into(), "/bin/node".into(), "--id=0".into()];
        assert_eq!(line(&["nsenter", "--net=x", "--"]), ("nsenter".into(), inside.into()));
    }
}
