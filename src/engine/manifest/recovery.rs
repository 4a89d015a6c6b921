//! Opening an engine's directory.
//!
//! 1. Read `CURRENT`, which names the manifest. Without it the directory is new, unless it contains
//!    sstables.
//! 2. Replay the manifest's edits. A torn last edit was never acknowledged, and is dropped.
//! 3. Check that every sstable of the state exists and has the recorded length. A difference is
//!    fatal, and nothing has been changed so far. No sstable is opened, so other damage fails the
//!    read that meets it.
//! 4. Write a new manifest with the whole state, and make `CURRENT` name it.
//! 5. Remove the files that the state does not name: unfinished sstables, old manifests, and
//!    temporary files.
//!
//! Step 4 precedes step 5 because the end of the old manifest may be only in the page cache. A
//! power loss could undo its last edit, and the sstables that this edit removed would be needed
//! again.
//!
//! Time and memory grow with the number of sstables, not with the data.

use crate::EngineOptions;
use crate::context::Context;
use crate::error::EngineError;
use crate::manifest::state::State;
use crate::manifest::version::Version;
use crate::manifest::version_set::VersionSet;
use crate::manifest::{self, Manifest, TMP_SUFFIX, parse_table_file_name, remove_or_warn};
use crate::space::table_dir::TableDir;
use crate::space::unused_files::UnusedFiles;
use beachdb_env::{DirEntry, Disk, Env};
use beachdb_wal::LogKind;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Runs all steps. On a full disk, the result has no manifest, and is read-only.
pub(crate) fn open(env: &Env, options: EngineOptions) -> Result<Context, EngineError> {
    env.disk.create_dir_all(&options.dir)?;

    // Steps 1 to 3.
    let mut found = DirContents::read(env, &options)?;
    // Never reuse a number, not even one of a file that no edit names.
    let highest = found.files.iter().filter_map(|f| file_number(&f.name)).max().unwrap_or(0);
    found.state.next_file = found.state.next_file.max(highest + 1);

    // Step 4.
    let mut rotated = found.rotate();
    // Unreferenced files may be what fills the disk. Remove those that no power loss can make
    // necessary again, and retry. If a second manifest exists, a power loss could leave either one.
    if let (Err(e), Some(current)) = (&rotated, found.current)
        && e.is_disk_full()
        && found.files.iter().filter(|f| is_manifest(&f.name)).count() == 1
    {
        found.remove_orphans(current, &found.may_return);
        rotated = found.rotate();
    }

    match rotated {
        Ok(number) => {
            // Step 5.
            found.remove_orphans(number, &BTreeSet::new());
            found.manifest.preallocate()?;
            Ok(found.into_context(env, options))
        }
        Err(e) if e.is_disk_full() && found.current.is_some() => {
            // `Engine::tick` retries step 4 before any flush, and step 5 follows it. Until
            // then, the owner may not release its log (`Engine::releasable`).
            log::warn!("open: starting read-only error={:?}", e.to_string());
            let read_only = Some(format!("the disk is full: {e}"));
            // No manifest has this number yet.
            let unused = UnusedFiles::new(found.orphans(found.state.next_file, &BTreeSet::new()));
            Ok(Context { unused, read_only, ..found.into_context(env, options) })
        }
        Err(e) => Err(e),
    }
}

/// Runs steps 1 to 3, which change nothing.
pub(crate) fn open_read_only(env: &Env, options: EngineOptions) -> Result<Context, EngineError> {
    let cx = DirContents::read(env, &options)?.into_context(env, options);
    Ok(Context { read_only: Some("the database was opened read-only".to_owned()), ..cx })
}

/// The result of steps 1 to 3, which change nothing.
struct DirContents {
    files: Vec<DirEntry>,
    current: Option<u64>,
    state: State,
    /// See [`manifest::Replay`].
    may_return: BTreeSet<u64>,
    dir: TableDir,
    version: Version,
    /// It has no file before step 4.
    manifest: Manifest,
}

impl DirContents {
    fn read(env: &Env, options: &EngineOptions) -> Result<Self, EngineError> {
        let disk = &*env.disk;
        let dir = options.dir.as_path();
        let files = disk.list(dir)?;
        let current = manifest::read_current(disk, dir)?;
        let is_sstable = |file: &&DirEntry| parse_table_file_name(&file.name).is_some();
        let (state, may_return) = match current {
            Some(number) => read_manifest(disk, dir, number)?,
            None if let Some(sstable) = files.iter().find(is_sstable) => {
                let (path, example) = (dir.join(manifest::CURRENT), sstable.name.clone());
                return Err(EngineError::CurrentMissing { path, example });
            }
            None => Default::default(),
        };
        let dir = TableDir::new(Arc::clone(&env.disk), options);
        let version = Version::of_state(&dir, &state, &files)?;
        let manifest = Manifest::new(Arc::clone(&dir.disk), dir.path.clone());
        Ok(Self { files, current, state, may_return, dir, version, manifest })
    }

    /// Writes a new manifest, and returns its number.
    fn rotate(&mut self) -> Result<u64, EngineError> {
        let number = self.state.next_file;
        self.state.next_file += 1;
        self.manifest.rotate(number, &self.state).map(|()| number)
    }

    /// The engine's files that the state does not name, except for the manifest and the sstables
    /// with these numbers. The next new manifest removes `CURRENT.tmp`.
    fn orphans(&self, manifest: u64, stay: &BTreeSet<u64>) -> Vec<PathBuf> {
        let is_orphan = |name: &str| {
            let unfinished = name.ends_with(TMP_SUFFIX);
            let old_manifest =
                LogKind::Manifest.parse_file_name(name).is_some_and(|n| n != manifest);
            let orphan_sstable = parse_table_file_name(name)
                .is_some_and(|n| !self.state.tables.contains_key(&n) && !stay.contains(&n));
            file_number(name).is_some() && (unfinished || old_manifest || orphan_sstable)
        };
        let found = self.files.iter().filter(|file| !file.is_dir && is_orphan(&file.name));
        found.map(|file| self.dir.path.join(&file.name)).collect()
    }

    fn remove_orphans(&self, manifest: u64, stay: &BTreeSet<u64>) {
        for path in self.orphans(manifest, stay) {
            log::debug!("open: removing an unreferenced file file={path:?}");
            remove_or_warn(&*self.dir.disk, &path);
        }
    }

    fn into_context(self, env: &Env, options: EngineOptions) -> Context {
        let versions = VersionSet::new(self.state, self.version, self.manifest);
        Context::new(env, options, self.dir, versions)
    }
}

/// The state in the manifest, and the sstables that a power loss could make necessary again.
fn read_manifest(
    disk: &dyn Disk,
    dir: &Path,
    number: u64,
) -> Result<(State, BTreeSet<u64>), EngineError> {
    let path = dir.join(LogKind::Manifest.file_name(number));
    if !disk.exists(&path)? {
        let current = dir.join(manifest::CURRENT);
        let expected = format!("the name of a manifest that is there, not {}", path.display());
        return Err(EngineError::corrupt(&current, 0, expected, "a name without a file"));
    }
    let replay = manifest::replay(disk, &path, Some(number), &mut |_, _| {})?;
    if let Some(cut) = replay.torn_tail {
        log::warn!(
            "manifest: removed an incomplete edit that was never acknowledged reason={cut:?}"
        );
    }
    Ok((replay.state, replay.may_return))
}

/// Reads the state from the manifest in `dir`, which must exist.
pub(crate) fn read_state(disk: &dyn Disk, dir: &Path) -> Result<State, EngineError> {
    Ok(read_manifest(disk, dir, current_manifest(disk, dir)?)?.0)
}

/// The number of the manifest in `dir`; there must be one.
pub(crate) fn current_manifest(disk: &dyn Disk, dir: &Path) -> Result<u64, EngineError> {
    let path = dir.join(manifest::CURRENT);
    let missing = || EngineError::corrupt(&path, 0, "the name of the manifest", "no such file");
    manifest::read_current(disk, dir)?.ok_or_else(missing)
}

/// Whether an engine may have made a file of this name, finished or not.
pub(crate) fn is_engine_file(name: &str) -> bool {
    let name = name.strip_suffix(TMP_SUFFIX).unwrap_or(name);
    name == manifest::CURRENT || file_number(name).is_some()
}

/// File numbers start at 1, and a manifest's must fit 32 bits. No real directory reaches this
/// limit. A file with a higher number is not the engine's, and must not make it run out of numbers.
const FILE_NUMBER_MAX: u64 = 1 << 31;

/// The number in the name of an engine file, even a temporary one.
fn file_number(name: &str) -> Option<u64> {
    let name = name.strip_suffix(TMP_SUFFIX).unwrap_or(name);
    parse_table_file_name(name)
        .or_else(|| LogKind::Manifest.parse_file_name(name))
        .filter(|&number| number <= FILE_NUMBER_MAX)
}

fn is_manifest(name: &str) -> bool {
    LogKind::Manifest.parse_file_name(name).is_some()
}
