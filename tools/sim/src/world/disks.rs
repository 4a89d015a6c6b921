//! What an operator does with the disk of a stopped machine.

use beachdb_env::sim::{CrashKind, SimDisk, SimRandom};

/// An empty disk that does not record its operations, because no check reads them.
#[must_use]
pub fn new_disk(seed: u64) -> SimDisk {
    let disk = SimDisk::new(seed);
    disk.forget_operations();
    disk
}

/// Runs an offline command on the repaired disk of a stopped node. One run in `crash_one_in` plans
/// a crash, after which the command is repeated. Also returns whether it crashed.
pub fn run_offline<T>(
    disk: &SimDisk,
    random: &mut SimRandom,
    crash_one_in: u64,
    mut command: impl FnMut(&mut SimRandom) -> T,
) -> (T, bool) {
    repair(disk);
    disk.restart();
    if random.chance(1, crash_one_in) {
        disk.crash_at(disk.op_count() + random.below(40));
    }

    let outcome = command(random);
    if !disk.is_down() {
        return (outcome, false);
    }

    disk.crash(if random.chance(2, 3) { CrashKind::PowerLoss } else { CrashKind::Process });
    disk.restart();
    (command(random), true)
}

/// Removes the planned faults and the size limit of a disk.
pub fn repair(disk: &SimDisk) {
    disk.clear_faults();
    disk.set_capacity(None);
}
