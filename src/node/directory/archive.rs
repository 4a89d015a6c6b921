//! [`ArchiveSource`]: checks, restores, and exports an archive of `beachctl backup --follow`.
//!
//! ```text
//!  the newest state   base ─▶ replay all pieces ─────────────────────▶ the new engine
//!  an earlier moment  base ─▶ replay to the moment ─▶ its keys ─┬────▶ the new engine
//!                     newest base ─▶ replay all pieces ─▶ rows ─┘
//! ```
//!
//! The two replays are one if they have the same base.
//!
//! Invariants:
//! - The [chains](Chain) are checked before anything is written. After an error, nothing is left.
//! - After each piece, the replay has the revision that the piece names.
//! - Without a moment, a restore reaches the archive's last entry, or fails.

use super::backup::BackupFile;
use super::restore_plan::{Export, RestoreError, RestoreOptions, RestorePlan};
use super::rewind::{add_last_rows, choose, each_key};
use super::target::Target;
use crate::replica::disk::files::remove_tree;
use crate::replica::lineage;
use beachdb_archive::chain::{Archive, Chain, Route, describe};
use beachdb_archive::folder::{ArchiveError, FileName, Folder, Input};
use beachdb_archive::piece::PieceReader;
use beachdb_base::SequenceNumber;
use beachdb_base::archive::Position;
use beachdb_base::backup::LiveKey;
use beachdb_base::batch::BatchRef;
use beachdb_base::raft_message::Entry;
use beachdb_base::timeline::{Choice, Moment, show_time};
use beachdb_engine::checkpoint::write_manifest;
use beachdb_engine::{BulkLoad, EngineOptions};
use beachdb_env::Env;
use beachdb_store::apply::replay::{Replay, ReplayLimits};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The folder of one cluster in an archive. All methods block.
pub struct ArchiveSource<'a> {
    env: &'a Env,
    archive: Archive,
    /// Only a simulated cluster needs other limits.
    pub limits: ReplayLimits,
    /// Gets the revision after each piece, and the one at which the replay ends.
    pub on_progress: &'a dyn Fn(SequenceNumber, SequenceNumber),
    /// What the operator must know about the result, even though it has succeeded.
    pub warnings: Vec<String>,
}

/// The result of [`ArchiveSource::verify`].
#[derive(Debug)]
pub struct ArchiveReport {
    /// What can be restored. Gaps separate the chains.
    pub chains: Vec<Chain>,
    /// Damaged and missing files.
    pub faults: Vec<String>,
}

impl<'a> ArchiveSource<'a> {
    /// Lists the folder.
    pub fn open(env: &'a Env, folder: Folder) -> Result<Self, ArchiveError> {
        let (archive, limits) = (Archive::open(folder)?, ReplayLimits::default());
        Ok(Self { env, archive, limits, on_progress: &|_, _| {}, warnings: Vec::new() })
    }

    fn refuse(&self, why: impl ToString) -> RestoreError {
        RestoreError::of_source(self.archive.folder().dir(), why)
    }

    /// Checks every file, and every block of the bases.
    pub fn verify(mut self) -> Result<ArchiveReport, ArchiveError> {
        let chains = self.archive.all_chains()?;
        let names: Vec<FileName> = self.archive.listing().0.keys().copied().collect();
        let mut faults = Vec::new();
        for name in &names {
            if self.archive.is_intact(*name) && name.is_base() {
                let checked =
                    open_base(self.archive.folder(), *name).and_then(|mut it| it.verify());
                faults.extend(checked.err().map(|why| format!("{name}: {why}")));
            }
        }
        faults.extend(self.archive.damage().map(str::to_owned));

        // After a gap of its own, the archiver continues at a base. Pieces in a gap therefore show
        // that a file was lost.
        for (at, chain) in chains.iter().enumerate() {
            let next_base = chains.get(at + 1).map(|next| next.base.position.index);
            let later = names.iter().filter(|it| it.first() > chain.end.index);
            let first = later.filter(|it| self.archive.is_intact(**it)).map(|it| it.first()).min();
            if let Some(first) = first.filter(|first| next_base.is_none_or(|base| *first <= base)) {
                faults.push(format!(
                    "no intact piece has the entries {} to {}",
                    chain.end.index.next(),
                    first.prev()
                ));
            }
        }
        if chains.is_empty() {
            faults.push("it has no intact base".into());
        } else {
            // A chain was compared only with its first base, but every restore needs the newest.
            self.archive.newest_chain()?;
        }
        Ok(ArchiveReport { chains, faults })
    }

    /// The chain to the newest state. If a gap ends it, only a restore `is_rewound` may use it.
    fn newest_chain(&mut self, is_rewound: bool) -> Result<Chain, RestoreError> {
        let chain = self.archive.newest_chain().map_err(|error| self.refuse(error))?;
        if !self.archive.has_gap_after(&chain) {
            return Ok(chain);
        }

        let gap =
            format!("entry {} is missing after {}", chain.end.index.next(), describe(chain.end));
        if !is_rewound {
            let advice = format!(
                "{gap}. Find the missing piece, or accept the loss with --at {}",
                chain.end.revision
            );
            return Err(self.refuse(self.archive.refusal(advice)));
        }
        self.warnings.push(format!(
            "{gap}. Users and sessions are those of this state, so repeat all later changes of users"
        ));
        Ok(chain)
    }

    fn route_to(&mut self, moment: Moment) -> Result<Route, RestoreError> {
        let route = self.archive.route_to(moment).map_err(|error| self.refuse(error))?;
        if let (Moment::Time(ms), Route::Replay(chain, _)) = (moment, &route)
            && ms > chain.end.unix_ms
        {
            self.warnings.push(format!(
                "--at is after {}. If the archiver had stopped, later changes are missing",
                describe(chain.end)
            ));
        }
        Ok(route)
    }

    fn note_damage(&mut self) {
        let damage = self.archive.damage().map(|it| format!("a damaged file was not used: {it}"));
        self.warnings.extend(damage);
    }

    /// Creates a data directory, and returns the newest state that it has used. The uid in `plan`
    /// gets the mark of its lineage. If the keys are rewound, `choice` gets their revision.
    pub fn restore(
        &mut self,
        plan: &mut RestorePlan,
        options: &RestoreOptions,
        choice: &mut Option<Choice>,
    ) -> Result<Position, RestoreError> {
        // 1. Everything that can be known before the first write.
        options.check_for_backup(&plan.from)?;
        Target::check(&*self.env.disk, plan)?;
        let route = options.moment().map(|at| Ok::<_, RestoreError>((at, self.route_to(at)?)));
        let route = route.transpose()?;
        let newest = self.newest_chain(route.is_some())?;
        self.note_damage();
        let source = newest.members.1.members().map(|member| member.replica);
        plan.cluster = lineage::descendant(plan.cluster, source);

        Target::begin(self.env, plan)?.complete(|target| {
            target.clear_regions()?;

            // 2. The newest state is replayed in its final place.
            let Some((moment, route)) = &route else {
                let mut player = self.play(&newest, target.engine_dir())?;
                player.play_to_end()?;
                let applied = player.replay.machine().applied();
                player.replay.finish().map_err(|error| self.refuse(error))?;
                return target.begin_log(
                    applied,
                    newest.end.revision,
                    newest.members.clone(),
                    options,
                );
            };

            // 3. Otherwise the keys come first.
            let (Route::Replay(chain, _) | Route::History(chain)) = route;
            let has_one_base = chain.base.position == newest.base.position;
            let mut player =
                self.play(if has_one_base { &newest } else { chain }, target.scratch_dir())?;
            let at = choice.insert(player.play_to(*moment, route)?).seq;
            let engine = EngineOptions::new(target.engine_dir());
            let mut load = BulkLoad::new(Arc::clone(&self.env.disk), engine);
            each_key(player.replay.machine(), at, b"", |key| Ok(load.put_live(key)?))?;
            player.play_to_end()?;

            // 4. The rows are the newest ones. Revisions continue after those beyond a gap, too.
            if !has_one_base {
                drop(player);
                remove_tree(&*self.env.disk, &target.scratch_dir())?;
                player = self.play(&newest, target.scratch_dir())?;
                player.play_to_end()?;
            }
            let last = self.archive.last_revision().max(newest.end.revision);
            let rows = (&**player.replay.machine(), player.replay.rows());
            let state = add_last_rows(load, &plan.from, rows, last)?;
            drop(player);
            target.finish(&state, newest.members.clone(), options)
        })?;
        Ok(newest.end)
    }

    /// Passes the keys of a prefix to `visit`, and returns their revision.
    pub fn export(
        &mut self,
        export: &Export<'_>,
        visit: impl FnMut(&LiveKey<'_>) -> Result<(), RestoreError>,
    ) -> Result<Choice, RestoreError> {
        let (moment, route) = match export.moment {
            Some(moment) => (moment, self.route_to(moment)?),
            None => {
                let chain = self.newest_chain(false)?;
                let seq = chain.end.revision;
                (Moment::Revision(seq), Route::Replay(chain, Choice { seq, note: None }))
            }
        };
        self.note_damage();

        let (Route::Replay(chain, _) | Route::History(chain)) = &route;
        let mut player = self.play(chain, export.scratch.join("0"))?;
        let choice = player.play_to(moment, &route)?;
        each_key(player.replay.machine(), choice.seq, export.prefix, visit)?;
        player.play_to_end()?;
        Ok(choice)
    }

    /// Unpacks the base of a chain into `dir`.
    fn play<'b>(&'b self, chain: &'b Chain, dir: PathBuf) -> Result<Player<'b>, RestoreError> {
        let (folder, base) = (self.archive.folder(), chain.base.position);
        let name = FileName::base(base.index);
        let refuse = |why: String| RestoreError::of_source(&folder.path(name), why);
        let mut file = open_base(folder, name).map_err(refuse)?;
        let state = file.unpack(self.env, &dir).map_err(refuse)?;
        if (state.applied.0, state.last_seq) != (base.index, base.revision) {
            return Err(refuse(format!("it ends at entry {}, unlike its name", state.applied.0)));
        }

        write_manifest(&self.env.disk, &dir, &state)?;
        let replay =
            Replay::open(self.env, dir, self.limits).map_err(|error| self.refuse(error))?;
        Ok(Player { source: self, chain, replay, pieces: chain.pieces.iter(), open: None })
    }
}

fn open_base(folder: &Folder, name: FileName) -> Result<BackupFile<Input>, String> {
    BackupFile::open(folder.input(name).map_err(|error| error.to_string())?)
}

/// A replay of one chain.
struct Player<'a> {
    source: &'a ArchiveSource<'a>,
    chain: &'a Chain,
    replay: Replay,
    pieces: std::slice::Iter<'a, FileName>,
    /// The piece that is being read, and its path.
    open: Option<(PieceReader<Input>, PathBuf)>,
}

impl Player<'_> {
    /// Applies the next entry, and returns it; `None` at the end of the chain.
    fn step(&mut self) -> Result<Option<Entry>, RestoreError> {
        loop {
            let Some((piece, path)) = &mut self.open else {
                let Some(name) = self.pieces.next() else { return Ok(None) };
                let folder = self.source.archive.folder();
                let piece = folder.open_piece(*name).map_err(|error| self.source.refuse(error))?;
                self.open = Some((piece, folder.path(*name)));
                continue;
            };

            let path: &Path = path;
            match piece.next_entry().map_err(|error| RestoreError::of_source(path, error))? {
                // The base or the previous piece has had it.
                Some(entry) if entry.index <= self.replay.machine().applied().0 => {}
                Some(entry) => {
                    self.replay.apply(&entry).map_err(|it| RestoreError::of_source(path, it))?;
                    return Ok(Some(entry));
                }
                None => {
                    let (reached, named) =
                        (self.replay.machine().last_seq(), piece.head().end.revision);
                    if reached != named {
                        let why = format!(
                            "its replay reaches revision {reached}, but the cluster had revision {named}; \
                             the files come from different histories, or from a newer version"
                        );
                        return Err(RestoreError::of_source(path, why));
                    }
                    (self.source.on_progress)(reached, self.chain.end.revision);
                    self.open = None;
                }
            }
        }
    }

    fn play_to_end(&mut self) -> Result<(), RestoreError> {
        while self.step()?.is_some() {}
        Ok(())
    }

    /// Applies entries until the engine has the keys of `moment`, and returns their revision.
    fn play_to(&mut self, moment: Moment, route: &Route) -> Result<Choice, RestoreError> {
        let Route::Replay(_, choice) = route else {
            let chosen = choose(self.replay.machine(), self.replay.rows(), moment);
            return chosen.map_err(|why| {
                let Position { revision, unix_ms, .. } = self.chain.base.position;
                let why = format!(
                    "no pieces lead to this moment, and the next base, at revision {revision} of \
                     {}, lacks it too: {why}; beachd verify lists what can be restored",
                    show_time(unix_ms)
                );
                self.source.refuse(self.source.archive.refusal(why))
            });
        };

        loop {
            let before = self.replay.machine().last_seq();
            if before >= choice.seq {
                return Ok(choice.clone());
            }
            let entry = self.step()?.expect("the chain's last piece has this revision");

            // Each operation of a batch has a revision of its own, but the batch is atomic.
            let has_passed = self.replay.machine().last_seq() > choice.seq;
            let operations = BatchRef::of_valid(&entry.payload).len() as u64;
            if has_passed && choice.seq.0 < before.0 + operations {
                let note =
                    format!("using revision {before}, because {} is inside a batch", choice.seq);
                return Ok(Choice { seq: before, note: Some(note) });
            }
        }
    }
}
