//! [`Ground`]: where a target keeps its files, and what a crash takes along.

use super::oracle::Violation;
use super::plan::{Mode, Plan};
use super::power::{FileSystem, Volume};
use super::process::{Process, copy_dir, failed, remove_dir};
use super::strike::Strike;
use std::fs;
use std::path::{Path, PathBuf};

/// The place of the database's files, and the way in which a crash affects them.
#[derive(Debug)]
pub struct Ground {
    data: PathBuf,
    volume: Option<Volume>,
}

impl Ground {
    /// An empty directory at `dir/name`, which in [`Mode::Power`] is on a volume of its own.
    pub fn new(dir: &Path, name: &str, mode: Mode, kind: FileSystem) -> Result<Self, Violation> {
        let data = dir.join(name);
        let volume = match mode {
            Mode::Kill => None,
            Mode::Power => Some(Volume::create(dir, &format!("{name}-disk"), kind)?),
        };
        let data = volume.as_ref().map_or(data, |volume| volume.at().join(name));
        let make = || remove_dir(&data).and_then(|()| fs::create_dir_all(&data));
        make().map_err(|e| failed(format!("{}: {e}", data.display())))?;
        Ok(Self { data, volume })
    }

    /// The directory.
    #[must_use]
    pub fn data(&self) -> &Path {
        &self.data
    }

    /// Has the files of `from` instead of its own, durably.
    pub fn fill(&self, from: &Path) -> Result<(), Violation> {
        copy_dir(from, &self.data).map_err(|e| failed(format!("{}: {e}", from.display())))?;
        self.volume.as_ref().map_or(Ok(()), Volume::restart)
    }

    /// What a process is to do at the end that it brings upon itself.
    #[must_use]
    pub fn strike(&self, plan: Plan) -> Strike {
        let volume = self.volume.as_ref().filter(|_| plan.mode == Mode::Power);
        let power = volume.map(|volume| volume.at().to_path_buf());
        let (at, pass) = plan.point().map_or((None, 1), |(point, pass)| (Some(point), pass));
        Strike { at, pass, power }
    }

    /// Whether `process`, which has ended, did so at the point of `plan`.
    pub fn was_struck(&self, process: &mut Process, plan: Plan) -> bool {
        // Without power another thread may end the process before the one that took it does.
        let without_power =
            || plan.mode == Mode::Power && self.volume.as_ref().is_some_and(|v| !v.has_power());
        plan.point().is_some() && (process.was_killed() || without_power())
    }

    /// The end of `process`, and of the power if there is any to lose; then the files are what the
    /// next start finds.
    pub fn crash(&self, process: &mut Process) -> Result<(), Violation> {
        if let Some(volume) = &self.volume {
            volume.cut()?;
        }
        process.kill();
        self.volume.as_ref().map_or(Ok(()), Volume::restart)
    }
}
