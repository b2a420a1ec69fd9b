//! Describes the holes in the members' logs in words, because a narrow terminal omits the `HOLES`
//! column.

use crate::client::admin::MemberReport;
use crate::paxos::Slot;

/// Returns a line for each member that has holes.
pub(super) fn lines(reports: &[MemberReport]) -> String {
    let line = |report: &MemberReport| {
        let slots = describe(&report.status.as_ref().ok()?.holes)?;
        Some(format!("\nnode {} is missing {slots}", report.member.id.0))
    };
    reports.iter().filter_map(line).collect()
}

/// Returns a phrase such as `slots 1, 4 to 6`, or `None` if there are no holes.
fn describe(holes: &[(Slot, Slot)]) -> Option<String> {
    let range = |&(from, to): &(Slot, Slot)| match to.since(from) {
        0 | 1 => from.to_string(),
        _ => format!("{from} to {}", to.0 - 1),
    };
    let noun = match holes {
        [] => return None,
        [(from, to)] if to.since(*from) == 1 => "slot",
        _ => "slots",
    };
    let ranges: Vec<String> = holes.iter().map(range).collect();
    Some(format!("{noun} {}", ranges.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if the end of a range counts as missing, or if the noun has the wrong number.
    #[test]
    fn holes_are_described_with_inclusive_ranges() {
        let cases = [
            (&[][..], None),
            (&[(1, 2)], Some("slot 1")),
            (&[(4, 7)], Some("slots 4 to 6")),
            (&[(1, 2), (4, 6)], Some("slots 1, 4 to 5")),
        ];
        for (holes, expected) in cases {
            let holes = Vec::from_iter(holes.iter().map(|&(from, to)| (Slot(from), Slot(to))));
            assert_eq!(describe(&holes).as_deref(), expected);
        }
    }
}
