//! The grid of the page, built from moments as `src/apps/web/page/model.js` does it.

use std::collections::BTreeMap;

use indelible::internals::apps::replay::{Cell, Contents, Moment, What};

/// The state that the page shows after a run.
#[derive(Debug, Default)]
pub(crate) struct Grid {
    pub(crate) nodes: Vec<Node>,
}

#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) role: &'static str,
    /// Every slot below this one is known to be decided.
    pub(crate) decided: u64,
    pub(crate) promised: Option<String>,
    pub(crate) mark: u64,
    /// The slots that the disk has confirmed, each with its ballot and its value.
    pub(crate) cells: BTreeMap<u64, (Option<String>, String)>,
    writing: Option<Contents>,
}

impl Grid {
    pub(crate) fn after(moments: &[Moment]) -> Grid {
        let mut grid = Grid::default();
        for Moment { n, what, .. } in moments {
            match (n, what) {
                (_, What::Cluster(members)) => grid.nodes = vec![Node::new(); (*members).into()],
                (Some(node), what) => grid.nodes[usize::from(node.0)].change(what),
                (None, _) => {}
            }
        }
        grid
    }

    /// Formats the grid like the output of `status` and `disk` after [`plain`].
    pub(crate) fn lines(&self) -> Vec<String> {
        let promised = |node: &Node| node.promised.clone().unwrap_or("-".to_owned());
        let status = self.nodes.iter().enumerate().map(|(id, node)| match node.role {
            "down" => format!("n{id} down"),
            role => format!("n{id} {role} promised {} decided {}", promised(node), node.decided),
        });
        let disks = self.nodes.iter().enumerate().map(|(id, node)| {
            let cell = |(slot, (ballot, value)): (&u64, &(Option<String>, String))| {
                format!("{slot}:{value}@{}", ballot.as_deref().unwrap_or("learned"))
            };
            let cells: Vec<String> = node.cells.iter().map(cell).collect();
            let (promised, mark) = (promised(node), node.mark);
            format!("n{id} holds promised {promised} mark {mark} [{}]", cells.join(" "))
        });
        status.chain(disks).collect()
    }
}

impl Node {
    fn new() -> Node {
        let (cells, promised) = (BTreeMap::new(), None);
        Node { role: "follows", decided: 0, promised, mark: 0, cells, writing: None }
    }

    fn change(&mut self, what: &What) {
        match what {
            What::Wrote(change) => self.writing = Some(change.clone()),
            What::Synced {} => {
                let change = self.writing.take().expect("a sync after a write");
                self.write(change);
            }
            What::Killed {} => {
                (self.role, self.decided, self.writing) = ("down", self.mark, None);
            }
            What::Started(disk) => {
                *self = Node::new();
                self.write(disk.clone());
                self.decided = self.mark;
            }
            What::Role(role) => self.role = role,
            What::Decided(below) => self.decided = below.0,
            _ => {}
        }
    }

    fn write(&mut self, Contents { promised, mark, trimmed, cells }: Contents) {
        (self.promised, self.mark) = (promised, mark.0);
        for Cell(slot, ballot, value) in cells {
            self.cells.insert(slot.0, (ballot, value));
        }
        self.cells = self.cells.split_off(&trimmed.0);
    }
}

/// Reduces a line of `status` or `disk` to what the page shows. Returns `None` for other lines.
pub(crate) fn plain(line: &str) -> Option<String> {
    let line = match (line.split_once(" end "), line.split_once(" chain "), line.split_once(" [")) {
        (None, Some((disk, _)), Some((_, cells))) => format!("{disk} [{cells}"),
        (Some((status, _)), ..) => status.to_owned(),
        _ if line.ends_with("  down") => line.to_owned(),
        _ => return None,
    };
    Some(line.split_whitespace().collect::<Vec<_>>().join(" "))
}
