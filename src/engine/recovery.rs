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

use super::EngineOptions;
use super::context::Context;
use super::edit::State;
use super::error::EngineError;
use super::manifest::{self, Manifest, TMP_SUFFIX, parse_table_file_name, remove_or_warn};
use super::table_dir::TableDir;
use super::unused_files::UnusedFiles;
use super::version::Version;
use super::versions::Versions;
use beachdb_env::{DirEntry, Disk, Env};
use beachdb_wal::LogKind;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Runs all steps. On a full disk, the result has no manifest, and is read-only.
pub(super) fn open(env: &Env, options: EngineOptions) -> Result<Context, EngineError> {
    env.disk.create_dir_all(&options.dir)?;

    // Steps 1 to 3.
    let DirContents { files, current, mut state, may_return, dir, version } =
        DirContents::read(env, &options)?;
    // Never reuse a number, not even one of a file that no edit names.
    let highest = files.iter().filter_map(|f| file_number(&f.name)).max().unwrap_or(0);
    state.next_file = state.next_file.max(highest + 1).max(1);

    // Step 4.
    let mut manifest = Manifest::new(Arc::clone(&env.disk), options.dir.clone());
    let mut rotate = |state: &mut State| {
        let number = state.next_file;
        state.next_file += 1;
        manifest.rotate(number, state).map(|()| number)
    };
    let mut rotated = rotate(&mut state);
    // Unreferenced files may be what fills the disk. Remove those that no power loss can make
    // necessary again, and retry.
    if let (Err(e), Some(current)) = (&rotated, current)
            && e.is_disk_full()
            // If a second manifest exists, a power loss could leave either of them.
            && files.iter().filter(|f| is_manifest(&f.name)).count() == 1
    {
        remove_orphans(env, &options, &files, &state, (current, &may_return));
        rotated = rotate(&mut state);
    }

    let mut read_only = None;
    let mut left = Vec::new();
    match rotated {
        Ok(number) => {
            // Step 5.
            remove_orphans(env, &options, &files, &state, (number, &BTreeSet::new()));
            manifest.preallocate()?;
        }
        Err(e) if e.is_disk_full() && current.is_some() => {
            // `Engine::tick` retries step 4 before any flush, and step 5 follows it. Until
            // then, the owner may not release its log (`Engine::releasable`).
            log::warn!("open: starting read-only error={:?}", e.to_string());
            read_only = Some(format!("the disk is full: {e}"));
            // No manifest has this number yet.
            left = orphans(&options, &files, &state, (state.next_file, &BTreeSet::new()));
        }
        Err(e) => return Err(e),
    }

    let cx = Context::new(env, options, dir, Versions::new(state, version, manifest));
    Ok(Context { unused: UnusedFiles::new(left), read_only, ..cx })
}

/// Runs steps 1 to 3, which change nothing.
pub(super) fn open_read_only(env: &Env, options: EngineOptions) -> Result<Context, EngineError> {
    let DirContents { state, dir, version, .. } = DirContents::read(env, &options)?;
    let manifest = Manifest::new(Arc::clone(&env.disk), options.dir.clone());
    let cx = Context::new(env, options, dir, Versions::new(state, version, manifest));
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
}

impl DirContents {
    fn read(env: &Env, options: &EngineOptions) -> Result<Self, EngineError> {
        let disk = &*env.disk;
        let dir = options.dir.as_path();
        let files = disk.list(dir)?;
        let current = manifest::read_current(disk, dir)?;
        let (state, may_return) = match current {
            Some(number) => read_manifest(disk, dir, number)?,
            None => (new_state(options, &files)?, BTreeSet::new()),
        };
        let dir = TableDir::new(Arc::clone(&env.disk), options);
        let version = Version::of_state(&dir.cache, &dir.path, &state, &files)?;
        Ok(Self { files, current, state, may_return, dir, version })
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

/// What the manifest in `dir` says; there must be one.
pub(super) fn read_state(disk: &dyn Disk, dir: &Path) -> Result<State, EngineError> {
    match manifest::read_current(disk, dir)? {
        Some(number) => Ok(read_manifest(disk, dir, number)?.0),
        None => {
            let path = dir.join(manifest::CURRENT);
            Err(EngineError::corrupt(&path, 0, "the name of the manifest", "no such file"))
        }
    }
}

/// Whether an engine may have made a file of this name, finished or not.
pub(super) fn is_engine_file(name: &str) -> bool {
    let name = name.strip_suffix(TMP_SUFFIX).unwrap_or(name);
    name == manifest::CURRENT || file_number(name).is_some()
}

fn new_state(options: &EngineOptions, files: &[DirEntry]) -> Result<State, EngineError> {
    match files.iter().find(|f| parse_table_file_name(&f.name).is_some()) {
        None => Ok(State::default()),
        Some(sstable) => Err(EngineError::CurrentMissing {
            path: options.dir.join(manifest::CURRENT),
            example: sstable.name.clone(),
        }),
    }
}

/// File numbers start at 1 and a manifest's must fit 32 bits; no directory gets as far as this in
/// its life. A name with a higher number is somebody else's, and must not push ours to the end of
/// the range.
const FILE_NUMBER_MAX: u64 = 1 << 31;

/// The number of a file of ours, finished or not.
fn file_number(name: &str) -> Option<u64> {
    let name = name.strip_suffix(TMP_SUFFIX).unwrap_or(name);
    parse_table_file_name(name)
        .or_else(|| LogKind::Manifest.parse_file_name(name))
        .filter(|&number| number <= FILE_NUMBER_MAX)
}

fn is_manifest(name: &str) -> bool {
    LogKind::Manifest.parse_file_name(name).is_some()
}

/// What `state` does not name, but for the manifest and sstables with these numbers. Files that are
/// not ours are none of it, and `CURRENT.tmp` is removed by who makes a manifest.
fn orphans(
    options: &EngineOptions,
    files: &[DirEntry],
    state: &State,
    (manifest_number, stay): (u64, &BTreeSet<u64>),
) -> Vec<PathBuf> {
    let is_orphan = |name: &str| {
        let unfinished = name.ends_with(TMP_SUFFIX);
        let old_manifest =
            LogKind::Manifest.parse_file_name(name).is_some_and(|n| n != manifest_number);
        let orphan_sstable = parse_table_file_name(name)
            .is_some_and(|n| !state.tables.contains_key(&n) && !stay.contains(&n));
        file_number(name).is_some() && (unfinished || old_manifest || orphan_sstable)
    };
    let found = files.iter().filter(|file| !file.is_dir && is_orphan(&file.name));
    found.map(|file| options.dir.join(&file.name)).collect()
}

/// Removes the [`orphans`].
fn remove_orphans(
    env: &Env,
    options: &EngineOptions,
    files: &[DirEntry],
    state: &State,
    kept: (u64, &BTreeSet<u64>),
) {
    for path in orphans(options, files, state, kept) {
        log::info!("open: removing an unreferenced file file={path:?}");
        remove_or_warn(&*env.disk, &path);
    }
}
