//! Creates a random script whose output the model can predict.

use fastrand::Rng;

use super::cluster::{Cluster, WINDOW};
use super::command::{Command, Script};

/// The kinds of commands. Each script uses only some faults, so that those meet more often.
#[derive(Clone, Copy, Debug)]
enum Kind {
    Send,
    AllClear,
    Print,
    Restart,
    Crash,
    Bomb,
    Skip,
    Partition,
    Client,
    Disk,
}

struct Generator {
    rng: Rng,
    script: Script,
    cluster: Cluster,
}

pub(super) fn script(seed: u64, tracks_disks: bool) -> Script {
    use Kind::*;
    let mut rng = Rng::with_seed(seed);
    let servers = [1, 2, 3, 3, 3, 3, 3, 4, 5, 5][rng.usize(..10)];
    let clients = rng.usize(1..=3);
    let mut kinds = vec![Send, Send, Send, AllClear, AllClear, Print, Print, Restart, Restart];
    for fault in [Crash, Bomb, Skip, Partition, Client] {
        kinds.extend(vec![fault; rng.usize(0..=2)]);
    }
    if tracks_disks {
        kinds.extend([Disk; 3]);
    }
    let script = Script { servers, clients, commands: Vec::new() };
    let mut generator = Generator { rng, script, cluster: Cluster::start(servers, clients) };
    for _ in 0..generator.rng.usize(12..40) {
        let kind = kinds[generator.rng.usize(..kinds.len())];
        generator.add_random(kind);
    }
    generator.add_ending(tracks_disks);
    generator.script
}

impl Generator {
    /// Adds a command, unless it is invalid now or has an ambiguous effect.
    fn add(&mut self, command: Command) {
        let mut cluster = self.cluster.clone();
        if cluster.execute(&command) {
            self.cluster = cluster;
            self.script.commands.push(command);
        }
    }

    /// Returns a random server, with a preference for the leader.
    fn server(&mut self) -> usize {
        let leader = self.cluster.leader().filter(|_| self.rng.u8(0..3) == 0);
        leader.unwrap_or_else(|| self.rng.usize(..self.script.servers))
    }

    fn add_random(&mut self, kind: Kind) {
        let (server, other) = (self.server(), self.server());
        let mut some = vec![server, other];
        some.dedup();
        some.truncate(self.rng.usize(1..=2));
        let client = self.rng.usize(..self.script.clients);
        let is_heads = self.rng.bool();
        let command = match kind {
            Kind::Send => {
                for _ in 0..self.rng.usize(1..=3) {
                    let client = self.rng.usize(..self.script.clients);
                    let text = format!("m{}", self.script.commands.len());
                    self.add(Command::Send { client, text });
                }
                return;
            }
            Kind::AllClear => Command::AllClear,
            Kind::Print if is_heads => Command::PrintLog(client),
            Kind::Print => Command::PrintDisk(server),
            Kind::Restart => Command::Restart(server),
            Kind::Crash => Command::Crash(some),
            Kind::Bomb => Command::Bomb(self.rng.usize(..=3 * self.script.servers)),
            Kind::Skip if self.rng.u8(0..16) == 0 => Command::Skip(WINDOW),
            Kind::Skip => Command::Skip(self.rng.usize(1..=4)),
            Kind::Partition if is_heads => Command::Partition(some),
            Kind::Partition => Command::Heal,
            Kind::Client if is_heads => Command::CrashClient(client),
            Kind::Client => Command::RestartClient(client),
            Kind::Disk if is_heads => Command::Stall(server),
            Kind::Disk => Command::CutPower(server),
        };
        self.add(command);
    }

    /// Ends all faults, and prints every log and disk.
    fn add_ending(&mut self, tracks_disks: bool) {
        let Script { servers, clients, .. } = self.script;
        if tracks_disks {
            (0..servers).for_each(|server| self.add(Command::CutPower(server)));
        }
        (0..servers).for_each(|server| self.add(Command::PrintDisk(server)));
        self.add(Command::Heal);
        (0..clients).for_each(|client| self.add(Command::RestartClient(client)));
        (0..servers).for_each(|server| self.add(Command::Restart(server)));
        self.add(Command::AllClear);
        (0..clients).for_each(|client| self.add(Command::PrintLog(client)));
    }
}
