//! The commands of a script, as the model and the generator see them.

use std::fmt;

/// A valid line of a script, after `start`.
#[derive(Clone, Debug)]
pub(super) enum Command {
    Send { client: usize, text: String },
    Crash(Vec<usize>),
    Restart(usize),
    AllClear,
    Bomb(usize),
    Skip(usize),
    PrintLog(usize),
    PrintDisk(usize),
    CrashClient(usize),
    RestartClient(usize),
    Partition(Vec<usize>),
    Heal,
    Stall(usize),
    CutPower(usize),
}

#[derive(Clone, Debug)]
pub(super) struct Script {
    pub(super) servers: usize,
    pub(super) clients: usize,
    pub(super) commands: Vec<Command>,
}

impl Script {
    pub(super) fn tracks_disks(&self) -> bool {
        self.commands.iter().any(|it| matches!(it, Command::Stall(_) | Command::CutPower(_)))
    }
}

impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.tracks_disks() {
            writeln!(f, "trackDisks")?;
        }
        writeln!(f, "start {} {}", self.servers, self.clients)?;
        self.commands.iter().try_for_each(|command| writeln!(f, "{command}"))
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |ids: &[usize]| Vec::from_iter(ids.iter().map(usize::to_string)).join(" ");
        match self {
            Command::Send { client, text } => write!(f, "sendMessage {client} {text}"),
            Command::Crash(servers) => write!(f, "crashServer {}", list(servers)),
            Command::Restart(server) => write!(f, "restartServer {server}"),
            Command::AllClear => write!(f, "allClear"),
            Command::Bomb(fuse) => write!(f, "timeBombLeader {fuse}"),
            Command::Skip(count) => write!(f, "skipSlots {count}"),
            Command::PrintLog(client) => write!(f, "printText client\nprintChatLog {client}"),
            Command::PrintDisk(server) => write!(f, "printText disk\nprintDisk {server}"),
            Command::CrashClient(client) => write!(f, "crashClient {client}"),
            Command::RestartClient(client) => write!(f, "restartClient {client}"),
            Command::Partition(servers) => write!(f, "partition {}", list(servers)),
            Command::Heal => write!(f, "healPartition"),
            Command::Stall(server) => write!(f, "stallDisk {server}"),
            Command::CutPower(server) => write!(f, "cutPower {server}"),
        }
    }
}
