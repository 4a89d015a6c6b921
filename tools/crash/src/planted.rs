//! `beach-crash planted`: checks that real crashes reveal bugs of [`mod@beachdb_base::planted`].
//!
//! Only in a build with `--cfg beach_planted`. Most of the other bugs need several nodes, more
//! data, or other requests: the simulator finds them (`beach-sim planted`). And what ext4 makes
//! durable by itself cannot be missed on it: each commit of its journal takes along all names, and
//! the data of files that are being written back. So `SegmentDirNotSynced`, `TableDirNotSynced`,
//! `CheckpointDirNotSynced`, and `TableNotSynced` are the simulator's, too.

use super::oracle::Violation;
use super::plan::Mode;
use super::point::Point;
use super::process::failed;
use super::{RunOptions, TargetKind, cycle};
use beachdb_base::planted::Bug;
use std::path::Path;

/// A bug, and what shows it.
#[derive(Clone, Copy, Debug)]
pub struct Prey {
    /// The bug.
    pub bug: Bug,
    /// The crash that shows it.
    pub mode: Mode,
    /// Where.
    pub target: TargetKind,
    /// Crashes strike here; nothing: wherever the seed says.
    pub points: &'static [Point],
}

const fn prey(bug: Bug, mode: Mode, target: TargetKind, points: &'static [Point]) -> Prey {
    Prey { bug, mode, target, points }
}

/// All that must be found.
pub const PREY: &[Prey] = {
    use Mode::{Kill, Power};
    use TargetKind::{Daemon, Engine};
    &[
        prey(Bug::FlushClaimsTooMuch, Kill, Engine, &[]),
        prey(Bug::TombstonesDropped, Kill, Engine, &[]),
        prey(Bug::InputsRemovedEarly, Kill, Engine, &[Point::CompactionBeforeDelete]),
        prey(Bug::TornBatch, Kill, Engine, &[]),
        prey(Bug::LogNotSynced, Power, Engine, &[]),
        prey(Bug::LogNotSynced, Power, Daemon, &[]),
        prey(Bug::RecoveryTrustsCache, Power, Engine, &[]),
    ]
};

/// Cycles that must pass without the bug.
const SOUND_CYCLES: u64 = 10;

/// Runs crash cycles until one reveals the bug. Returns the cycle and its first violation. `Err` if
/// cycles also fail without the bug, because a failure then proves nothing.
pub fn hunt(
    prey: Prey,
    settings: &RunOptions,
    dir: &Path,
) -> Result<Option<(u64, String)>, Violation> {
    let settings = RunOptions {
        targets: vec![prey.target],
        mode: prey.mode,
        points: prey.points.to_vec(),
        planted: None,
        ..settings.clone()
    };
    let sound = RunOptions { cycles: SOUND_CYCLES, ..settings.clone() };
    if cycle::run(&sound, dir)?.failed > 0 {
        return Err(failed("the same crashes also fail without the bug"));
    }
    let settings = RunOptions { planted: Some(prey.bug.name().into()), ..settings };
    let summary = cycle::run(&settings, dir)?;
    let Some(path) = summary.artifacts.first() else { return Ok(None) };
    let artifact = super::artifact::load(path)?;
    let seen = artifact.violations.first().map(ToString::to_string).unwrap_or_default();
    Ok(Some((artifact.cycle + 1, seen)))
}
