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

use super::machine::{Health, Machine};
use beachdb_node::OpenError;
use beachdb_server::ServerError;
use std::error::Error;

/// The parts of a node that use its disk, as `FatalError::what` names them.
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

/// Whether a failed operation or a flipped bit explains an error of a running node.
pub fn may_fail(machine: &Machine, reason: &str) -> bool {
    machine.disk.is_down()
        || machine.faults.has_failure && names(reason, &FAILED)
        || machine.health == Health::Rotten && names(reason, &DAMAGED)
}

/// Whether a node may have stopped itself like this.
pub fn may_stop(machine: &Machine, error: &ServerError) -> bool {
    let uses_disk = !matches!(error, ServerError::Fatal(it) if !USE_THE_DISK.contains(&it.what));
    uses_disk && may_fail(machine, &error.to_string())
}

/// Whether an error names a full disk.
pub fn lacks_space(error: &dyn Error) -> bool {
    names(&error.to_string(), &FULL)
}

/// The node's own reason for a refused start.
pub fn open_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a OpenError> {
    if let Some(ServerError::Open(error)) = error.downcast_ref() { Some(error) } else { None }
}

/// Whether a start may be refused like this, and will succeed when it is repeated.
pub fn may_refuse(machine: &Machine, is_full: bool, error: &(dyn Error + 'static)) -> bool {
    !matches!(open_error(error), Some(OpenError::Unfit { .. } | OpenError::Damaged { .. }))
        && (may_fail(machine, &error.to_string()) || is_full && lacks_space(error))
}

/// Whether it is refused because of damage, and will be refused again: such a node must rejoin.
pub fn is_damage(error: &(dyn Error + 'static)) -> bool {
    match open_error(error) {
        Some(OpenError::Damaged { .. }) => true,
        Some(OpenError::Unfit { .. }) => false,
        _ => names(&error.to_string(), &DAMAGED),
    }
}
