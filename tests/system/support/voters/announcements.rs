//! The announcements that clients have printed, and the check that they agree.

use std::collections::BTreeMap;
use std::path::Path;

use indelible::cluster::Cluster;
use indelible::internals::tools::local::LocalCluster;
use libtest_mimic::Failed;

use super::WITNESS;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Roles {
    pub(crate) view: u64,
    pub(crate) primary: u16,
    pub(crate) backups: Vec<u16>,
}

impl Roles {
    pub(crate) fn new(view: u64, primary: u16, backups: &[u16]) -> Roles {
        Roles { view, primary, backups: backups.to_vec() }
    }
}

/// An announcement that a client has printed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Announced {
    number: u64,
    pub(super) roles: Roles,
    /// The complete line.
    line: String,
}

impl Announced {
    fn read(cluster: &Cluster, line: &str) -> Option<Announced> {
        let of = |address: &str| {
            let member = cluster.nodes.iter().find(|member| member.address == address)?;
            Some(member.id.0)
        };
        let (head, tail) = line.strip_prefix("announcement ")?.split_once(": primary ")?;
        let (number, view) = head.split_once(", view ")?;
        let mut parts = tail.split(", ");
        let primary = of(parts.next()?)?;
        let mut backups = Vec::new();
        for part in parts.filter(|part| *part != "no backup") {
            let (address, joined) = part.strip_prefix("backup ")?.split_once(' ')?;
            let joined = joined.strip_prefix("(joined at slot ")?.strip_suffix(')')?;
            joined.parse::<u64>().ok()?;
            backups.push(of(address)?);
        }
        let roles = Roles { view: view.parse().ok()?, primary, backups };
        Some(Announced { number: number.parse().ok()?, roles, line: line.to_owned() })
    }
}

/// Returns the announcements that a client has printed.
pub(super) fn announced(cluster: &LocalCluster, out: &Path) -> Result<Vec<Announced>, String> {
    let printed = std::fs::read_to_string(out).unwrap_or_default();
    let whole = printed.rfind('\n').map_or("", |end| &printed[..end]);
    let lines = whole.lines().filter(|line| line.starts_with("announcement "));
    let read =
        |line| Announced::read(cluster.cluster(), line).ok_or_else(|| format!("what is {line}"));
    lines.map(read).collect()
}

/// Checks that all clients, including dead ones, got the same announcements. The numbers must rise,
/// equal numbers must announce equal roles, and each view must have one primary. Returns the number
/// of different announcements.
pub(crate) fn check_announcements(cluster: &LocalCluster) -> Result<usize, Failed> {
    let mut announcements = BTreeMap::<u64, Announced>::new();
    for entry in std::fs::read_dir(cluster.folder())? {
        let path = entry?.path();
        if path.extension().is_none_or(|it| it != "out") {
            continue;
        }
        let mut last = 0;
        for announcement in announced(cluster, &path)? {
            let is_next = announcement.number > last;
            assert!(is_next, "{}: {} after {last}", path.display(), announcement.number);
            last = announcement.number;
            let known = announcements.entry(last).or_insert_with(|| announcement.clone());
            assert_eq!(*known, announcement, "two stories of one announcement");
        }
    }
    let announcements: Vec<Announced> = announcements.into_values().collect();
    for pair in announcements.windows(2) {
        let (one, next) = (&pair[0].roles, &pair[1].roles);
        let is_one = one.view == next.view && one.primary == next.primary;
        assert!(is_one || one.view < next.view, "{} -> {}", pair[0].line, pair[1].line);
    }
    for Announced { roles, line, .. } in &announcements {
        assert!(!roles.backups.contains(&roles.primary), "{line}");
        assert!(roles.primary != WITNESS.0 && !roles.backups.contains(&WITNESS.0), "{line}");
    }
    Ok(announcements.len())
}
