//! When a node may stop itself, refuse to start, or fail to read: after a failure that the world
//! injected, and for that reason.
//!
//! The state of its disk decides which errors are excused:
//!
//! - crashed just now: every error of a part that uses it
//! - failed with EIO: an error that names it; also later read errors, because several readers may
//!   share a page
//! - is full: a refusal to start that names it
//! - has a flipped bit: an error that names damage, until it is rebuilt
//!
//! Never excused: what raft calls fatal (two leaders in one term, a difference below the commit
//! index), an entry or a row that cannot be understood, and an engine and a log that do not fit
//! together. Checksums protect all of these from the disk. An excuse covers only the stop whose
//! reason matches the injected failure.

use super::slot::{Health, Slot};
use beachdb_node::{FatalError, OpenError};

/// The parts of a node that use its disk, as [`FatalError::what`] names them.
const USE_THE_DISK: [&str; 3] = ["the log", "the engine", "replay of the log"];
/// What an injected failure of an operation is called.
const FAILED: [&str; 3] = ["Input/output error", "EIO", "injected"];
/// What a full disk is called.
const FULL: [&str; 2] = ["No space left", "ENOSPC"];
/// What damage is called.
const DAMAGED: [&str; 4] = ["corrupt", "damage", "checksum", "is missing"];

/// Whether any of `words` is in what an error says; every layer repeats the one below.
fn names(text: &str, words: &[&str]) -> bool {
    words.iter().any(|word| text.contains(word))
}

/// Whether the part that has failed uses the disk.
#[must_use]
pub fn uses_the_disk(fatal: &FatalError) -> bool {
    USE_THE_DISK.contains(&fatal.what)
}

/// Whether an error names the failure or the lack of space that its disk was given.
#[must_use]
pub fn is_injected(error: &str, has_failure: bool, is_full: bool) -> bool {
    has_failure && names(error, &FAILED) || is_full && names(error, &FULL)
}

/// Whether a node may have stopped itself like this.
#[must_use]
pub fn may_stop(slot: &Slot, fatal: &FatalError) -> bool {
    if !uses_the_disk(fatal) {
        return false;
    }
    let text = fatal.to_string();
    slot.host.disk.is_down()
        || (slot.excused && names(&text, &FAILED))
        || (slot.health == Health::Rotten && names(&text, &DAMAGED))
}

/// Whether a node whose disk did something wrong may refuse to start like this, and will start when
/// it is asked again.
#[must_use]
pub fn may_refuse(slot: &Slot, error: &OpenError) -> bool {
    let text = error.to_string();
    let fits = !matches!(error, OpenError::Unfit { .. } | OpenError::Damaged { .. });
    fits && is_injected(&text, slot.excused, slot.cramped)
}

/// Whether a read may fail with this reason.
#[must_use]
pub fn may_fail_a_read(slot: &Slot, reason: &str) -> bool {
    slot.host.disk.is_down()
        || (slot.excused && names(reason, &FAILED))
        || (slot.health == Health::Rotten && names(reason, &DAMAGED))
}

/// Whether it is refused because of damage, and will be refused again: such a node must rejoin.
#[must_use]
pub fn is_damage(error: &OpenError) -> bool {
    match error {
        OpenError::Damaged { .. } => true,
        OpenError::Unfit { .. } => false,
        other => names(&other.to_string(), &DAMAGED),
    }
}
