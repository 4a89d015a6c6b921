//! [`BackupFile`]: checks, restores, and exports a file of `beachctl backup`, in one pass.
//!
//! Invariants:
//! - The file is certain only at its end. So the first region is finished after that, and an export
//!   begins only then. After an error, nothing is left.
//! - Until the first region is finished, its directory refuses a start. So a node never serves
//!   only some of the regions.

use super::restore_plan::{Export, RestoreError, RestoreOptions, RestorePlan};
use super::rewind::{choose, each_key, open_source, rewind};
use super::target::Target;
use crate::region_dir;
use crate::replica::lineage;
use beachdb_archive::FileError;
use beachdb_archive::backup::{BackupReader, Section};
use beachdb_base::backup::{LiveKey, PART_BYTES, RegionHead};
use beachdb_base::timeline::Choice;
use beachdb_base::{ClusterUid, RegionId};
use beachdb_engine::checkpoint::write_manifest;
use beachdb_engine::manifest::{State, table_file_name};
use beachdb_engine::snapshot::{MemoryFile, SnapshotBody, unpack};
use beachdb_engine::{BulkLoad, EngineOptions};
use beachdb_env::{Env, File, IoResult, OpenMode, Random};
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

const SEVERAL_REGIONS: &str = "it has several regions, each with its own revisions and members, so \
                               --at and --initial-cluster are not possible";

/// A backup that is being read.
#[derive(Debug)]
pub struct BackupFile<R> {
    reader: BackupReader<R>,
    /// The regions so far. The reader is in the last one.
    sections: Vec<Section>,
}

fn unusable(error: FileError) -> String {
    match error {
        FileError::Truncated | FileError::Damaged { .. } => format!("{error}; use another backup"),
        error => error.to_string(),
    }
}

impl<R: Read> BackupFile<R> {
    /// Reads the description of the first region.
    pub fn open(input: R) -> Result<Self, String> {
        let (reader, first) = BackupReader::open(input).map_err(unusable)?;
        Ok(Self { reader, sections: vec![first] })
    }

    /// The regions that were read so far, beginning with region 1.
    pub fn sections(&self) -> &[Section] {
        &self.sections
    }

    fn current(&self) -> &Section {
        self.sections.last().expect("a backup has a region")
    }

    fn has_several_regions(&self) -> bool {
        !self.sections[0].head.range.end.is_empty()
    }

    /// Begins the next region. After the last one, it checks the whole file, and returns `false`.
    pub(super) fn next_region(&mut self) -> Result<bool, String> {
        let next = self.reader.next_region().map_err(unusable)?;
        let has_next = next.is_some();
        self.sections.extend(next);
        Ok(has_next)
    }

    /// Checks every block of every sstable, and returns the number of sstables. One sstable at a
    /// time is in memory.
    pub fn verify(&mut self) -> Result<usize, String> {
        let mut sstables = 0;
        loop {
            if self.current().has_history {
                sstables +=
                    self.unpack_tables(|_| Ok(Arc::new(MemoryFile::default())))?.tables.len();
            } else {
                self.each_live_key(|_| Ok(()))?;
            }
            if !self.next_region()? {
                return Ok(sstables);
            }
        }
    }

    /// Creates a data directory with all regions. `random` supplies the incarnation and the uid of
    /// each further region. Blocks. After an error, nothing is left.
    ///
    /// If the keys are rewound, `choice` gets their revision.
    pub fn restore(
        &mut self,
        env: &Env,
        plan: &RestorePlan,
        options: &RestoreOptions,
        random: &mut dyn Random,
        choice: &mut Option<Choice>,
    ) -> Result<(), RestoreError> {
        options.check_for_backup(&plan.from)?;
        let refuse = |why: String| RestoreError::of_source(&plan.from, why);
        let needs_one_region = options.moment().is_some() || !options.planned_voters.is_empty();
        if needs_one_region && self.has_several_regions() {
            return Err(refuse(SEVERAL_REGIONS.into()));
        }

        Target::begin(env, plan)?.complete(|target| {
            target.clear_regions()?;
            let mut restore_all = || {
                let (scratch, engine) = (target.scratch_dir(), target.engine_dir());
                let dir = if options.moment().is_some() { &scratch } else { &engine };
                let mut state = self.unpack(env, dir).map_err(refuse)?;

                while self.next_region().map_err(refuse)? {
                    let head = self.current().head.clone();
                    let plan = plan_of(&head, plan, random)?;
                    let further = Target::begin(env, &plan)?;
                    let state = self.unpack(env, &further.engine_dir()).map_err(refuse)?;
                    further.finish(&state, head.members, options)?;
                }

                if let Some(at) = options.moment() {
                    write_manifest(&env.disk, &scratch, &state)?;
                    state = rewind(env, &plan.from, &scratch, engine, at, choice)?;
                }
                target.finish(&state, self.sections[0].head.members.clone(), options).map(drop)
            };
            restore_all().inspect_err(|_| drop(target.clear_regions()))
        })
    }

    /// Passes the keys of a prefix to `visit`, region by region. Returns their revision, if the
    /// export has a moment.
    pub fn export(
        &mut self,
        env: &Env,
        export: &Export<'_>,
        mut visit: impl FnMut(&LiveKey<'_>) -> Result<(), RestoreError>,
    ) -> Result<Option<Choice>, RestoreError> {
        let refuse = |why: String| RestoreError::of_source(export.from, why);
        if export.moment.is_some() && self.has_several_regions() {
            return Err(refuse(SEVERAL_REGIONS.into()));
        }

        let mut regions = Vec::new();
        loop {
            let dir = export.scratch.join(regions.len().to_string());
            write_manifest(&env.disk, &dir, &self.unpack(env, &dir).map_err(refuse)?)?;
            regions.push((self.current().head.range.clone(), dir));
            if !self.next_region().map_err(refuse)? {
                break;
            }
        }
        regions.sort_by(|one, other| one.0.start.cmp(&other.0.start));

        let mut choice = None;
        for (_, dir) in regions {
            let (engine, rows) = open_source(env, export.from, &dir)?;
            choice =
                export.moment.map(|at| choose(&engine, &rows, at)).transpose().map_err(refuse)?;
            let at = choice.as_ref().map_or(engine.last_seq(), |choice| choice.seq);
            each_key(&engine, at, export.prefix, &mut visit)?;
        }
        Ok(choice)
    }

    /// Writes the sstables of the current region to `dir`, without a manifest.
    pub(super) fn unpack(&mut self, env: &Env, dir: &Path) -> Result<State, String> {
        env.disk.create_dir_all(dir).map_err(|error| error.to_string())?;
        if self.current().has_history {
            let create =
                |number| env.disk.open(&dir.join(table_file_name(number)), OpenMode::CreateNew);
            return self.unpack_tables(create);
        }

        let body = self.description()?;
        let mut load = BulkLoad::new(Arc::clone(&env.disk), EngineOptions::new(dir));
        self.each_live_key(|key| load.put_live(key).map_err(|error| error.to_string()))?;
        let applied = (body.applied_index, body.applied_term);
        load.finish(applied, body.last_seq, body.last_seq).map_err(|error| error.to_string())
    }

    fn description(&self) -> Result<SnapshotBody, String> {
        let head = &self.current().head;
        let body = SnapshotBody::decode(&head.description).map_err(|e| e.to_string())?;
        if body.stream_bytes() != head.bytes {
            return Err(format!(
                "the description of region {} has a different length",
                head.region
            ));
        }
        Ok(body)
    }

    /// Copies each sstable of the current region into the file that `create` returns for its
    /// number, and checks it there.
    fn unpack_tables(
        &mut self,
        create: impl Fn(u64) -> IoResult<Arc<dyn File>>,
    ) -> Result<State, String> {
        let (body, mut buffer) = (self.description()?, Vec::new());
        let mut is_copied = true;
        let state = unpack(&body, |meta| {
            is_copied = false;
            let file = create(meta.number).map_err(|error| error.to_string())?;
            for offset in (0..meta.bytes).step_by(PART_BYTES) {
                buffer.resize((meta.bytes - offset).min(PART_BYTES as u64) as usize, 0);
                self.reader.read_tables(&mut buffer).map_err(unusable)?;
                file.write_at(offset, &buffer).map_err(|error| error.to_string())?;
            }
            is_copied = true;
            Ok(file)
        });

        // The region's checksum shows whether a bad sstable was damaged in this file.
        if is_copied {
            self.reader.end_region().map_err(unusable)?;
        }
        state
    }

    fn each_live_key(
        &mut self,
        mut visit: impl FnMut(&LiveKey<'_>) -> Result<(), String>,
    ) -> Result<(), String> {
        let last_seq = self.description()?.last_seq;
        while let Some(keys) = self.reader.next_keys().map_err(unusable)? {
            let mut rest = &keys[..];
            while !rest.is_empty() {
                let key = LiveKey::take(&mut rest).filter(|key| key.version.modified <= last_seq);
                visit(&key.ok_or("it has an invalid key; use another backup")?)?;
            }
        }
        Ok(())
    }
}

/// The plan of a further region, whose name and ports follow from those of the first one.
fn plan_of(
    head: &RegionHead,
    first: &RestorePlan,
    random: &mut dyn Random,
) -> Result<RestorePlan, RestoreError> {
    let (region, source) = (head.region, head.members.1.members().map(|member| member.replica));
    let address = |own: &String| match own.is_empty() {
        true => Ok(String::new()),
        false => RegionId::FIRST.address_of(region, own).ok_or_else(|| {
            let why = format!("the port of region {region}, derived from {own}, is out of range");
            RestoreError::of_source(&first.from, why)
        }),
    };
    Ok(RestorePlan {
        data_dir: region_dir(&first.data_dir, region),
        cluster_id: region.name(&first.cluster_id),
        incarnation: random.next_u64(),
        cluster: lineage::descendant(ClusterUid::drawn(random.next_u64()), source),
        peer_address: address(&first.peer_address)?,
        client_address: address(&first.client_address)?,
        ..first.clone()
    })
}
