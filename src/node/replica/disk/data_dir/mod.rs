//! [`DataDir`]: whether the node still has the files that it opened.
//!
//! Every second a job checks ([`space`](crate::replica::disk::space)) that the paths of the data
//! directory, `engine`, and `raft` lead to the directories that were opened, that they are
//! writable, and that every file that the node relies on still has its name. If not, the data
//! directory is *lost*, until the node is started again. The process continues, because its end
//! would destroy data that only open files hold, and because a service manager would start it again
//! on an empty directory.
//!
//! Without its data directory, a node behaves as follows:
//! - A leader first hands over its leadership.
//! - After that, the node neither sends nor accepts messages. It does not vote, and acknowledges
//!   nothing.
//! - Raft does not learn of a finished sync, because an entry in a removed file must not count in a
//!   majority.
//! - Writes are refused: with `NOT_LEADER` by a member of a cluster, and with `INTERNAL` by a node
//!   that is alone.
//! - A node that is alone and has replayed its log serves reads, from memory and open files. Every
//!   other node replies `READ_ERROR`, and its client asks the next node.
//! - Stale reads are served.
//! - After SIGTERM, the process exits with the cause as its error.
//!
//! # Fatal errors
//! A node without its directory fails at the next file that it creates, which may be before the
//! next check. An error that may have this cause starts a check, and waits for it for at most
//! [`SUSPECT_NS`]. It stops the process only if the directory is in place. The log itself fails if
//! it syncs a segment that was removed. So an entry that is only in a removed file is never
//! acknowledged, even before the next check.
//!
//! # Reads on a node that is alone
//! The node applies no more entries, so some committed ones may remain unapplied. Their writes get
//! a reply with an unknown effect, and a read sees the state without them. This state has every
//! acknowledged write.
//!
//! # Returning to service
//! The node never resumes the use of the directory, because Raft and the engine have missed too
//! much. It must be restarted when the directory is in place again.

use crate::replica::Phase;
use crate::replica::core::Core;
use crate::{FatalError, identity};
use beachdb_base::Nanos;
use beachdb_engine::manifest::{parse_table_file_name, table_file_name};
use beachdb_env::{DirFate, Disk, HeldDir, IoError, IoResult};
use beachdb_raft::Role;
use beachdb_wal::LogKind;
use std::collections::BTreeSet;
use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The longest time that a fatal error waits for the check that may explain it.
const SUSPECT_NS: u64 = 2_000_000_000;
/// Most missing files that a message names.
const NAMED_FILES: usize = 3;
/// What to do without `LOCK`, which every start creates.
const START_AGAIN: &str = "if nothing else was removed, no data is lost: start the node again";
/// What to do without `IDENTITY`: nothing starts in a directory that has data and no such file.
const PUT_IDENTITY_BACK: &str = "if nothing else was removed, no data is lost. Restore the file from a backup of this directory, and \
    start the node again. Without a backup, use beachd rejoin for a member of a cluster, or beachd recover for the only copy";

/// The directories that the node has opened, and whether they are still in place.
#[derive(Debug, Default)]
pub(crate) struct DataDir {
    /// The data directory, `engine`, and `raft`. If they could not be opened at startup, a later
    /// check opens them.
    held: Option<HeldDirs>,
    state: State,
    /// Why the last check failed, if it did.
    check_error: Option<String>,
}

#[derive(Debug, Default)]
enum State {
    /// As far as is known.
    #[default]
    InPlace,
    /// The loss of the directory may explain this error. The node waits for a check, at most
    /// `until`.
    Suspect {
        fatal: FatalError,
        until: Nanos,
    },
    Lost {
        reason: String,
        hands_over: bool,
    },
}

type HeldDirs = Arc<[(PathBuf, Arc<dyn HeldDir>)]>;

/// Numbers of the files that a node relies on.
#[derive(Clone, Default, Debug)]
pub(crate) struct LiveFiles {
    pub segments: Vec<u64>,
    pub tables: Vec<u64>,
}

/// The job that checks the directory.
pub(crate) struct DirCheck {
    dir: PathBuf,
    held: Option<HeldDirs>,
    live: LiveFiles,
}

/// The result of a [`DirCheck`].
pub(crate) struct DirReport {
    held: Option<HeldDirs>,
    finding: IoResult<Finding>,
}

enum Finding {
    InPlace,
    Lost(String),
    /// These files are not in the directory. The node itself may have removed some of them since
    /// the job was submitted.
    Missing(LiveFiles),
}

impl DirCheck {
    /// Blocks.
    pub fn run(self, disk: &dyn Disk) -> DirReport {
        let held = match self.held.clone().map_or_else(|| hold(disk, &self.dir), Ok) {
            Ok(held) => held,
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                let finding = Ok(Finding::Lost(explain(&e.path, &DirFate::Removed)));
                return DirReport { held: None, finding };
            }
            Err(e) => return DirReport { held: None, finding: Err(e) },
        };
        let finding = self.examine(disk, &held);
        DirReport { held: Some(held), finding }
    }

    fn examine(self, disk: &dyn Disk, held: &HeldDirs) -> IoResult<Finding> {
        // The directories come last. Otherwise, an unmount between the two checks would be reported
        // as a removal of files.
        let files = self.check_files(disk);
        for (path, dir) in held.iter() {
            let fate = dir.fate()?;
            if fate != DirFate::InPlace {
                return Ok(Finding::Lost(explain(path, &fate)));
            }
        }
        files
    }

    fn check_files(mut self, disk: &dyn Disk) -> IoResult<Finding> {
        let [engine, raft] = identity::PARTS.map(|part| self.dir.join(part));
        let there = numbers(disk, &engine, parse_table_file_name)?;
        self.live.tables.retain(|number| !there.contains(number));
        let there = numbers(disk, &raft, |name| LogKind::RaftLog.parse_file_name(name))?;
        self.live.segments.retain(|id| !there.contains(id));
        if !self.live.is_empty() {
            return Ok(Finding::Missing(self.live));
        }
        for (name, todo) in
            [(identity::NAME, PUT_IDENTITY_BACK), (identity::LOCK_NAME, START_AGAIN)]
        {
            let path = self.dir.join(name);
            if !disk.exists(&path)? {
                return Ok(Finding::Lost(what_to_do(&path, &DirFate::Removed, todo)));
            }
        }
        Ok(Finding::InPlace)
    }
}

fn hold(disk: &dyn Disk, dir: &Path) -> IoResult<HeldDirs> {
    let parts = identity::PARTS.map(|part| dir.join(part));
    let paths = std::iter::once(dir.to_path_buf()).chain(parts);
    paths.map(|path| disk.hold_dir(&path).map(|held| (path, held))).collect()
}

fn numbers(
    disk: &dyn Disk,
    dir: &Path,
    parse: impl Fn(&str) -> Option<u64>,
) -> IoResult<BTreeSet<u64>> {
    Ok(disk.list(dir)?.iter().filter_map(|entry| parse(&entry.name)).collect())
}

/// What happened, and what to do.
fn explain(path: &Path, fate: &DirFate) -> String {
    let todo = match fate {
        DirFate::InPlace => "there is nothing to do",
        DirFate::ReadOnly => {
            "check the kernel log for disk errors, mount it writable, and start the node again"
        }
        DirFate::Renamed(_) => {
            "its files are intact: stop the node, rename it back, and start the node again"
        }
        DirFate::Unmounted => {
            "stop the node, mount the right file system, and start the node again"
        }
        DirFate::Removed => "data that only this node had is lost when the process ends",
    };
    what_to_do(path, fate, todo)
}

fn what_to_do(path: &Path, fate: &DirFate, todo: &str) -> String {
    format!("{} {fate} while the node ran; {todo}", path.display())
}

impl LiveFiles {
    const fn is_empty(&self) -> bool {
        self.segments.is_empty() && self.tables.is_empty()
    }

    /// Those that `now` has, too.
    fn still_in(mut self, now: &Self) -> Self {
        self.segments.retain(|id| now.segments.contains(id));
        self.tables.retain(|number| now.tables.contains(number));
        self
    }

    fn explain(&self, dir: &Path) -> String {
        let [engine, raft] = identity::PARTS.map(|part| dir.join(part));
        let tables = self.tables.iter().map(|number| engine.join(table_file_name(*number)));
        let segments = self.segments.iter().map(|id| raft.join(LogKind::RaftLog.file_name(*id)));
        let count = self.tables.len() + self.segments.len();
        let named = tables.chain(segments).take(NAMED_FILES).map(|path| path.display().to_string());
        let named = named.collect::<Vec<_>>().join(", ");
        let more = if count > NAMED_FILES { ", …" } else { "" };
        let files = if count == 1 { "a file was" } else { "files were" };
        format!(
            "{files} removed while the node ran ({count}: {named}{more}); data that was only in them is lost when the process ends"
        )
    }

    pub fn of(core: &Core) -> Self {
        Self { segments: core.log.segments(), tables: core.machine.table_numbers() }
    }
}

/// Whether the loss of the directory can cause such an error.
pub(super) fn may_come_from_loss(fatal: &FatalError) -> bool {
    use io::ErrorKind::{NotADirectory, NotFound, ReadOnlyFilesystem, StaleNetworkFileHandle};
    let first: &(dyn Error + 'static) = &*fatal.source;
    let mut causes = std::iter::successors(Some(first), |&error| error.source());
    causes.any(|error| {
        let of_io = error.downcast_ref::<io::Error>().map(io::Error::kind);
        let kind = of_io.or_else(|| error.downcast_ref::<IoError>().map(IoError::kind));
        let gone = [NotADirectory, NotFound, ReadOnlyFilesystem, StaleNetworkFileHandle];
        kind.is_some_and(|kind| gone.contains(&kind))
    })
}

impl DataDir {
    /// Opens the directories before the node serves anything. After an unmount or a rename, they
    /// would seem to be removed.
    pub fn open(disk: &dyn Disk, dir: &Path) -> Self {
        Self { held: hold(disk, dir).ok(), ..Self::default() }
    }

    /// Why it is lost, if it is.
    pub fn lost(&self) -> Option<&str> {
        match &self.state {
            State::Lost { reason, .. } => Some(reason),
            State::InPlace | State::Suspect { .. } => None,
        }
    }

    /// Whether nothing may rely on it now.
    pub const fn is_in_doubt(&self) -> bool {
        !matches!(self.state, State::InPlace)
    }

    /// The job that checks the directory.
    pub fn check_job(&self, dir: &Path, live: LiveFiles) -> DirCheck {
        DirCheck { dir: dir.to_path_buf(), held: self.held.clone(), live }
    }

    /// Records the error of a check, or its success. Returns whether this differs from the last
    /// check.
    fn check_ended(&mut self, error: Option<String>) -> bool {
        let is_news = self.check_error != error;
        self.check_error = error;
        is_news
    }

    pub const fn hands_over(&self) -> bool {
        matches!(self.state, State::Lost { hands_over: true, .. })
    }

    /// Takes the result of a check.
    pub fn checked(&mut self, core: &Core, report: DirReport) {
        let now_live = LiveFiles::of(core);

        self.held = report.held.or_else(|| self.held.take());
        let error = report.finding.as_ref().err().map(ToString::to_string);
        if self.check_ended(error.clone()) {
            match error {
                Some(error) => log::warn!("directory: cannot be examined error={error:?}"),
                None => log::info!("directory: can be examined again"),
            }
        }
        let reason = match report.finding {
            Ok(Finding::InPlace) => return,
            Ok(Finding::Lost(reason)) => reason,
            Ok(Finding::Missing(files)) => {
                let missing = files.still_in(&now_live);
                if missing.is_empty() {
                    return;
                }
                missing.explain(&core.config.dir)
            }
            Err(_) => return,
        };
        match &self.state {
            State::Lost { .. } => return,
            State::Suspect { fatal, .. } => {
                log::error!(
                    "directory: a part of the node has failed error={:?}",
                    fatal.to_string()
                );
            }
            State::InPlace => {}
        }
        log::error!(
            "directory: lost, this node refuses writes and does not vote until it is restarted reason={reason:?}"
        );
        let hands_over = core.raft.role() == Role::Leader && !core.is_alone();
        self.state = State::Lost { reason, hands_over };
    }

    /// The loss of the directory may explain this error. The node stops unless a check confirms
    /// that.
    pub fn suspect(&mut self, now: Nanos, fatal: FatalError) {
        self.state = State::Suspect { fatal, until: now.plus(SUSPECT_NS) };
    }

    /// A check has ended. If the directory is still only suspect, it does not explain the error.
    pub fn end_suspicion(&mut self, now: Nanos) {
        if let State::Suspect { until, .. } = &mut self.state {
            *until = now;
        }
    }

    /// When the node stops with the error that made the directory suspect.
    pub const fn suspect_until(&self) -> Option<Nanos> {
        match self.state {
            State::Suspect { until, .. } => Some(until),
            State::InPlace | State::Lost { .. } => None,
        }
    }

    /// Whether the directory is lost, and the node no longer takes part in its cluster.
    pub const fn has_left_cluster(&self) -> bool {
        matches!(self.state, State::Lost { hands_over: false, .. })
    }

    /// No other voter is left to hand leadership over to.
    pub fn end_handover(&mut self) {
        if let State::Lost { hands_over, .. } = &mut self.state {
            *hands_over = false;
            log::warn!("directory: this node no longer takes part in its cluster");
        }
    }

    /// Why the directory is in doubt; empty if it is not.
    pub fn doubt(&self) -> String {
        match &self.state {
            State::Lost { reason, .. } => reason.clone(),
            State::Suspect { fatal, .. } => fatal.to_string(),
            State::InPlace => String::new(),
        }
    }

    /// The error with which the node ends now: after a signal, or if the directory does not explain
    /// an earlier error.
    pub fn take_fatal(&mut self, now: Nanos, phase: Phase) -> Option<FatalError> {
        match std::mem::take(&mut self.state) {
            State::Suspect { fatal, until } if until <= now => Some(fatal),
            State::Lost { reason, hands_over: false } if phase != Phase::Running => {
                Some(FatalError::new(crate::types::DATA_DIR, io::Error::other(reason)))
            }
            state => {
                self.state = state;
                None
            }
        }
    }
}

#[cfg(test)]
mod tests;
