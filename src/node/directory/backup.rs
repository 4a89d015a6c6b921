//! [`BackupFile`]: checks and restores a file of `beachctl backup`.
//!
//! Invariants:
//! - Nothing is written before every record of the file was checked.
//! - The first region is finished last. Until then its directory refuses a start, so a node never
//!   serves only some of the regions.

use super::import::rewind;
use super::restore_plan::{RestoreError, RestoreOptions, RestorePlan};
use super::target::Target;
use crate::region_dir;
use crate::replica::disk::files;
use crate::replica::lineage;
use beachdb_base::backup::{self, RegionHead, Section};
use beachdb_base::timeline::Choice;
use beachdb_base::{ClusterUid, RegionId};
use beachdb_engine::checkpoint::write_manifest;
use beachdb_engine::manifest::{State, table_file_name};
use beachdb_engine::snapshot::{SnapshotBody, unpack};
use beachdb_env::{Env, File, IoError, IoResult, Random};
use std::io::{self, BufReader, Read};
use std::path::Path;
use std::sync::Arc;

const READ_BYTES: usize = 1 << 20;

/// A backup whose records are intact.
#[derive(Debug)]
pub struct BackupFile {
    file: Arc<dyn File>,
    /// By region, so the first region comes first.
    sections: Vec<Arc<Section>>,
}

impl BackupFile {
    /// Reads the whole file, and checks each record.
    pub fn open(file: Arc<dyn File>) -> Result<Self, String> {
        let input = BufReader::with_capacity(READ_BYTES, Sequential { file: &*file, offset: 0 });
        let sections = backup::read_sections(input).map_err(|error| error.to_string())?;
        Ok(Self { file, sections: sections.into_iter().map(Arc::new).collect() })
    }

    /// Its regions.
    pub fn regions(&self) -> impl Iterator<Item = &RegionHead> {
        self.sections.iter().map(|section| &section.head)
    }

    /// Checks every block of every sstable, and returns the number of sstables.
    pub fn verify(&self) -> Result<usize, String> {
        let check = |section| self.unpack(section, |_, sstable| Ok(Arc::new(sstable)));
        self.sections.iter().map(|section| Ok(check(section)?.tables.len())).sum()
    }

    /// Creates a data directory with all regions. `random` supplies the incarnation and the uid of
    /// each further region. Blocks. After an error, nothing is left.
    ///
    /// If the keys are rewound, `choice` gets their revision.
    pub fn restore(
        &self,
        env: &Env,
        plan: &RestorePlan,
        options: &RestoreOptions,
        random: &mut dyn Random,
        choice: &mut Option<Choice>,
    ) -> Result<(), RestoreError> {
        options.check_for_backup(&plan.from)?;
        let [first, further @ ..] = &self.sections[..] else {
            unreachable!("a backup has a region")
        };
        if !further.is_empty() && (options.moment().is_some() || !options.planned_voters.is_empty())
        {
            let why = "it has several regions, each with its own revisions and members, so --at \
                       and --initial-cluster are not possible";
            return Err(RestoreError::of_source(&plan.from, why));
        }
        Target::begin(env, plan)?.complete(|target| {
            target.clear_regions()?;
            let mut restore_all = || {
                for section in further {
                    let plan = plan_of(&section.head, plan, random)?;
                    self.restore_region(
                        env,
                        section,
                        &Target::begin(env, &plan)?,
                        options,
                        choice,
                    )?;
                }
                self.restore_region(env, first, target, options, choice)
            };
            restore_all().inspect_err(|_| drop(target.clear_regions()))
        })
    }

    fn restore_region(
        &self,
        env: &Env,
        section: &Arc<Section>,
        target: &Target<'_>,
        options: &RestoreOptions,
        choice: &mut Option<Choice>,
    ) -> Result<(), RestoreError> {
        let from = self.file.path();
        let dir =
            if options.moment().is_some() { target.scratch_dir() } else { target.engine_dir() };
        env.disk.create_dir_all(&dir)?;
        let copy = |number, sstable: StoredTable| {
            files::copy(&*env.disk, &sstable, sstable.len, &dir.join(table_file_name(number)))
        };
        let mut state =
            self.unpack(section, copy).map_err(|why| RestoreError::of_source(from, why))?;
        if let Some(at) = options.moment() {
            write_manifest(&env.disk, &dir, &state)?;
            state = rewind(env, from, &dir, target.engine_dir(), at, choice)?;
        }
        target.finish(&state, section.head.members.clone(), options).map(drop)
    }

    /// Checks the sstables of a region. `place` returns the file to check for each of them.
    fn unpack(
        &self,
        section: &Arc<Section>,
        place: impl Fn(u64, StoredTable) -> IoResult<Arc<dyn File>>,
    ) -> Result<State, String> {
        let body = SnapshotBody::decode(&section.head.description).map_err(|e| e.to_string())?;
        if body.stream_bytes() != section.head.bytes {
            return Err(format!(
                "the description of region {} has a different length",
                section.head.region
            ));
        }
        unpack(&body, |start, meta| {
            let (file, section) = (Arc::clone(&self.file), Arc::clone(section));
            let sstable = StoredTable { file, section, start, len: meta.bytes };
            place(meta.number, sstable).map_err(|error| error.to_string())
        })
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

/// Reads a file from front to back.
struct Sequential<'a> {
    file: &'a dyn File,
    offset: u64,
}

impl Read for Sequential<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let len = self.file.read_at(self.offset, into).map_err(|error| error.source)?;
        self.offset += len as u64;
        Ok(len)
    }
}

/// An sstable within a backup, as a read-only file.
#[derive(Debug)]
struct StoredTable {
    file: Arc<dyn File>,
    section: Arc<Section>,
    /// Its offset among the sstables of the region.
    start: u64,
    len: u64,
}

impl StoredTable {
    fn read_only(&self) -> IoError {
        let source = io::ErrorKind::ReadOnlyFilesystem.into();
        IoError { op: "write", path: self.path().into(), offset: None, source }
    }
}

impl File for StoredTable {
    fn path(&self) -> &Path {
        self.file.path()
    }

    fn len(&self) -> IoResult<u64> {
        Ok(self.len)
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> IoResult<usize> {
        let total = self.len.saturating_sub(offset).min(into.len() as u64) as usize;
        let mut done = 0;
        while done < total {
            let (at, run) = self.section.locate(self.start + offset + done as u64);
            let len = run.min(total - done);
            self.file.read_exact_at(at, &mut into[done..done + len])?;
            done += len;
        }
        Ok(total)
    }

    fn write_at(&self, _: u64, _: &[u8]) -> IoResult<()> {
        Err(self.read_only())
    }

    fn set_len(&self, _: u64) -> IoResult<()> {
        Err(self.read_only())
    }

    fn sync_data(&self) -> IoResult<()> {
        Ok(())
    }
}
