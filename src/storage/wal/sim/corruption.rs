//! Corrupts a copy of the simulated files, and checks what a start makes of that copy.
//!
//! - No value is ever recovered that the intact log lacks, even from a log that is refused.
//! - A log that is accepted ends where the intact one ends, and has no trimmed value.
//! - sled never opens a file in which it would overwrite acknowledged values.
//! - A torn write is not taken for damage.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use fastrand::Rng;

use super::machine::Machine;
use super::sled_bytes::SledBytes;
use super::{FINGERPRINT, Model, Violation};
use crate::storage::wal::device::BLOCK_BYTES;
use crate::storage::wal::error::Error;
use crate::storage::wal::high_water::StoredMark;
use crate::storage::wal::load::{AcceptedLog, Condition, LogFiles};
use crate::storage::wal::log_codec::Mark;
use crate::storage::wal::sled_file::SledFile;
use crate::storage::wal::sled_file::format::Index;

/// The number of corrupted copies at each start.
const TRIALS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Damage {
    FlippedBit,
    ZeroedBlock,
    UnreadableBlock,
    /// Destroys the header of one frame, which exposes an imitation in its value.
    LostHeader,
    /// Destroys several frames from a removal on, which hides that a number was used twice.
    LostRemoval,
    /// Undoes the write of a segment's first block, which brings back the header of an earlier use.
    LostSegmentStart,
    /// Leaves sled's file intact.
    UnreadableTailBlock,
}

/// Checks a torn copy and some corrupted copies of the files, whose intact log is `model`.
pub(super) fn check(rng: &mut Rng, machine: &Machine, model: &Model) -> Result<(), Violation> {
    let Some(intact) = machine.state().sled_bytes.clone() else { return Ok(()) };
    check_torn_write(rng, machine, model, intact.clone())?;
    for _ in 0..TRIALS {
        let mut file = intact.clone();
        let damage = *rng.choice(&DAMAGES).expect("the list is not empty");
        let end = corrupt(rng, &mut file, damage);
        let copy = machine.copy_of_tail();
        // Only the mark reveals a loss at the end. Any other damage must show without its help.
        let later_flushes = file.flushes.iter().filter(|flush| **flush > end).count();
        let is_unreadable = matches!(damage, Damage::UnreadableBlock | Damage::UnreadableTailBlock);
        let needs_mark = later_flushes <= 2 && !is_unreadable;
        let mark = if needs_mark || rng.bool() { model.mark } else { model.mark_at_start };
        if mark == model.mark && rng.u8(..4) == 0 {
            copy.state().corrupt_tail(rng);
        }
        if damage == Damage::UnreadableTailBlock {
            copy.state().make_tail_unreadable(rng);
        }
        // With an index, the real sled would have zeroed the old header at its start.
        let has_index = rng.bool() && damage != Damage::LostSegmentStart;
        let index = if has_index { file.index() } else { Index::default() };
        let outcome = check_corrupted(&files(file, &index, copy), machine, model, mark);
        let mut state = machine.state();
        state
            .trace_event(format_args!("a copy with {damage:?} before position {end}: {outcome:?}"));
        state.counts.corruptions += 1;
        state.counts.salvages += u64::from(outcome? == Outcome::Salvaged);
    }
    Ok(())
}

const DAMAGES: [Damage; 7] = [
    Damage::FlippedBit,
    Damage::ZeroedBlock,
    Damage::UnreadableBlock,
    Damage::LostHeader,
    Damage::LostRemoval,
    Damage::LostSegmentStart,
    Damage::UnreadableTailBlock,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Harmless,
    Salvaged,
    Refused,
}

/// Damages the file, and returns the position at which the damage ends.
fn corrupt(rng: &mut Rng, file: &mut SledBytes, damage: Damage) -> usize {
    let length = file.end();
    // Damage near the end is the hardest to tell from a torn write.
    let first = if rng.u8(..3) == 0 { file.frames.len().saturating_sub(8) } else { 0 };
    let frame = file.frames[rng.usize(first..file.frames.len())];
    let at = rng.usize(frame..length.min(frame + BLOCK_BYTES));
    let block = at / BLOCK_BYTES * BLOCK_BYTES;
    let lost = match damage {
        Damage::FlippedBit => {
            file.overwrite(at..at + 1, |bytes| bytes[0] ^= 1 << rng.u8(..8));
            return at;
        }
        Damage::UnreadableBlock => {
            file.make_unreadable(block);
            return block + BLOCK_BYTES;
        }
        Damage::LostSegmentStart => return file.undo_segment_start(frame),
        Damage::UnreadableTailBlock => return 0,
        Damage::ZeroedBlock => block..block + BLOCK_BYTES,
        Damage::LostHeader => frame..frame + 16,
        Damage::LostRemoval => {
            // A start removes a dropped commit in a flush of its own.
            let is_first = |at: &&usize| file.flushes.contains(at);
            let from = *rng
                .choice(Vec::from_iter(file.removals.iter().filter(is_first)))
                .unwrap_or(&frame);
            let later = file.frames.iter().filter(|at| **at > from).nth(rng.usize(..12));
            from..*later.unwrap_or(&length)
        }
    };
    let end = lost.end.min(length);
    file.overwrite(lost.start..end, |bytes| bytes.fill(0));
    end
}

fn files(file: SledBytes, index: &Index, device: Machine) -> LogFiles<'static, SledBytes, Machine> {
    let sled = SledFile::read(file, index).expect("the only error is an unreadable block");
    LogFiles { store: Path::new("copy"), sled, device, fingerprint: FINGERPRINT }
}

fn stored(mark: Mark) -> StoredMark {
    StoredMark { mark, may_be_outdated: false }
}

/// Adds a flush whose first block a power cut has garbled, together with the end of the padding.
fn check_torn_write(
    rng: &mut Rng,
    machine: &Machine,
    model: &Model,
    mut file: SledBytes,
) -> Result<(), Violation> {
    let end = file.end();
    if file.flushes.last() != Some(&end) {
        return Ok(());
    }
    let mut message = vec![1; rng.usize(1..3 * BLOCK_BYTES)];
    // Imitations are recognized only after an intact padding has followed the last start.
    if file.flushes_since_start() > 1 && rng.bool() {
        message.extend([1, 2].into_iter().flat_map(|tag| file.imitate_padding(tag)));
    }
    file.change(model.mark.next, Some(&message));
    // If the tear reaches the padding's tag, a copy of that padding looks like a second flush.
    file.is_cleaning_due &= end % BLOCK_BYTES <= BLOCK_BYTES - size_of::<u64>();
    file.flush();
    let block = end / BLOCK_BYTES * BLOCK_BYTES;
    file.overwrite(block..block + BLOCK_BYTES, |bytes| rng.fill(bytes));
    let index = file.index();
    let expected = machine.state().sled.clone();
    match files(file, &index, machine.copy_of_tail()).load(stored(model.mark)) {
        Ok(AcceptedLog { condition: Condition::Intact { values, .. }, .. })
            if values
                .iter()
                .map(|(number, value)| (number, &value[..]))
                .eq(expected.iter().map(|(number, value)| (number, &value[..]))) =>
        {
            Ok(())
        }
        Ok(_) => Err("a torn write was taken for corruption, or changed the values".to_owned()),
        Err(error) => Err(format!("a torn write made the log unusable: {error}")),
    }
}

fn check_corrupted(
    files: &LogFiles<'_, SledBytes, Machine>,
    machine: &Machine,
    model: &Model,
    mark: Mark,
) -> Result<Outcome, Violation> {
    // No start has removed these values yet, so their commit may still take effect.
    let pending = machine.state().sled.clone().split_off(&model.mark.next);
    let readable = files.confirmed_values().map_err(|error| error.to_string())?;
    check_values(&readable, model, &pending)?;
    let log = match files.load(stored(mark)) {
        Ok(log) => log,
        Err(Error::Damaged { .. }) => return Ok(Outcome::Refused),
        Err(error) => return Err(format!("corruption was reported as a different error: {error}")),
    };
    check_values(&log.found.values, model, &pending)?;
    let next = log.decoded.encoder.mark().next;
    if next < model.mark.next {
        let end = model.mark.next;
        return Err(format!("a corrupted log was accepted without its records {next}..{end}"));
    }
    if !matches!(log.condition, Condition::Damaged) {
        return Ok(Outcome::Harmless);
    }
    match log.found.values.first() {
        Some((number, _)) if *number < model.first() => {
            Err(format!("the trimmed log record {number} was salvaged"))
        }
        Some(_) | None => Ok(Outcome::Salvaged),
    }
}

fn check_values(
    values: &[(u64, Bytes)],
    model: &Model,
    pending: &BTreeMap<u64, Vec<u8>>,
) -> Result<(), Violation> {
    for (number, value) in values.iter().filter(|(number, _)| *number >= model.first()) {
        let is_possible = match model.values.get(number) {
            Some(acknowledged) => acknowledged == value,
            None => {
                let removed = model.removed.iter().map(|(at, bytes)| (at, bytes));
                pending.iter().chain(removed).any(|(at, bytes)| at == number && bytes == value)
            }
        };
        if !is_possible {
            return Err(format!(
                "log record {number} was recovered with content that it never had"
            ));
        }
    }
    Ok(())
}
