//! The place where a node runs: an address, and a command that enters the place.
//!
//! On this machine the address is a port on loopback, and no command is needed. Some tests create
//! hosts in network namespaces. There the address is the host's, and the command is `nsenter`. The
//! `nsenter` process *becomes* the node, so signals to this process reach the node.

use std::ffi::OsString;
use std::path::Path;

/// The place where a node runs: its address for other nodes, and the command that enters it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    /// Host and port, as written in the cluster file.
    pub address: String,
    /// The words to put before a command line so that it runs at this place, such as `["nsenter",
    /// "--net=/proc/1234/ns/net", "--"]`. The program named here must *become* the command. Empty
    /// for this machine.
    pub enter: Vec<String>,
}

impl Place {
    /// Returns a place on this machine: a port on the loopback address.
    #[must_use]
    pub fn loopback(port: u16) -> Place {
        Place { address: format!("127.0.0.1:{port}"), enter: Vec::new() }
    }

    /// Returns the program and arguments that make `program` run at this place with `args`.
    pub(super) fn line(&self, program: &Path, args: &[String]) -> (OsString, Vec<OsString>) {
        let enter = self.enter.iter().map(OsString::from);
        let mut words = enter.chain([program.into()]).chain(args.iter().map(OsString::from));
        (words.next().unwrap_or_default(), words.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if the program does not stand behind the words that enter the place.
    #[test]
    fn a_command_line_stands_behind_the_way_in() {
        let line = |enter: &[&str]| {
            let enter = enter.iter().map(|word| (*word).to_owned()).collect();
            let place = Place { enter, ..Place::loopback(7000) };
            place.line(Path::new("/bin/node"), &["--id=0".to_owned()])
        };
        assert_eq!(line(&[]), ("/bin/node".into(), vec!["--id=0".into()]));
        let inside = ["--net=x".into(), "--".into(), "/bin/node".into(), "--id=0".into()];
        assert_eq!(line(&["nsenter", "--net=x", "--"]), ("nsenter".into(), inside.into()));
    }
}
