//! The task that makes a [`Backup`]: a file that the operator downloads, or a checkpoint.

use super::Tools;
use super::commands::Console;
use super::promises::Source;
use super::site::Site;
use crate::hooks::{Verdict, Violation};
use crate::world::{new_disk, repair};
use beachdb_archive::backup::{BackupWriter, Origin};
use beachdb_base::backup::{BackupRead, RegionHead};
use beachdb_base::{LogIndex, SequenceNumber};
use beachdb_engine::snapshot::SnapshotBody;
use beachdb_env::Random;
use beachdb_env::sim::{CrashKind, SimDisk};
use beachdb_proto::{AdminRequest, Request, Response};
use bytes::Bytes;

/// A backup on a disk of its own.
pub struct Backup {
    disk: SimDisk,
    pub path: String,
    /// The name of its cluster, if it is a checkpoint.
    checkpoint_name: Option<&'static str>,
    pub source: Source,
    pub was_restored: bool,
    /// A later bump puts clusters ahead of the revision clock, so B3 does not cover this backup.
    pub lacks_bump: bool,
}

impl Backup {
    /// The name of its cluster, if it is a checkpoint.
    pub const fn checkpoint_name(&self) -> Option<&'static str> {
        self.checkpoint_name
    }

    /// A disk with everything of the backup that is durable.
    pub fn copy_disk(&self, seed: u64) -> SimDisk {
        let disk = self.disk.fork(seed);
        repair(&disk);
        disk.crash(CrashKind::PowerLoss);
        disk.restart();
        disk
    }
}

pub fn back_up(site: &mut Site) -> Verdict {
    let is_checkpoint = site.tools == Tools::Native && site.random.chance(1, 2);
    let (disk, path, index) = site.repeat("backup-is-made", |site| {
        // `beachctl` reads first, because a node copies only what it has applied.
        let slot = site.any_member();
        let mut console = site.connect(slot);
        if !site.catch_up(&mut console)? {
            return Ok(None);
        }

        let path = format!("/backup-{}", site.next_number());
        let made = if is_checkpoint {
            checkpoint(site, &mut console, slot, &path)?
        } else {
            download(site, &mut console, &path)?
        };
        Ok(made.map(|(disk, index)| (disk, path, index)))
    })?;

    let taken_at = site.world.fastest_clock();
    site.backups.push(Backup {
        disk,
        path,
        checkpoint_name: is_checkpoint.then_some(site.cluster_name),
        source: Source {
            cluster: site.cluster,
            committed: index,
            last: index,
            was_only_voter: false,
            taken_at,
        },
        was_restored: false,
        lacks_bump: false,
    });

    // A restore then loses at least this write.
    site.await_write()
}

/// A disk with the backup, and the backup's last entry. It is `None` if the command has failed.
type Made = Option<(SimDisk, LogIndex)>;

fn checkpoint(site: &mut Site, console: &mut Console, slot: usize, dir: &str) -> Verdict<Made> {
    let reply = site.exchange(console, &Request::Admin(AdminRequest::Checkpoint { dir }))?;
    let Some(Response::Written { index, .. }) = reply else { return Ok(None) };
    let seed = site.random.next_u64();
    Ok(Some((site.machine(slot).disk.fork(seed), index)))
}

fn download(site: &mut Site, console: &mut Console, path: &str) -> Verdict<Made> {
    let damaged = |what: String| Violation::new("backups-can-be-restored", what);
    // Every other backup has no history.
    let has_history = site.backups.len().is_multiple_of(2);
    let begin = if has_history { BackupRead::Begin } else { BackupRead::BeginKeys };
    let Some(head) = read(site, console, begin)? else { return Ok(None) };
    let head = RegionHead::decode(&head).ok_or_else(|| damaged("the head is invalid".into()))?;
    let body = SnapshotBody::decode(&head.description).map_err(|it| damaged(it.to_string()))?;

    let mut writer = BackupWriter::new(Vec::new()).expect("a vector takes everything");
    let origin = Origin { uid: site.cluster, ..Origin::default() };
    writer.begin_region(&head, origin, has_history).expect("a vector takes everything");
    while let Some(next) = writer.next_read() {
        let Some(part) = read(site, console, next)? else { return Ok(None) };
        writer.add(&part).map_err(|it| damaged(it.to_string()))?;
    }

    let disk = new_disk(site.random.next_u64());
    disk.write_file(path, &writer.finish().map_err(|it| damaged(it.to_string()))?);
    Ok(Some((disk, body.applied_index)))
}

fn read(site: &mut Site, console: &mut Console, read: BackupRead) -> Verdict<Option<Bytes>> {
    let request = Request::Get { key: &read.key(), snapshot: SequenceNumber::ZERO };
    match site.exchange(console, &request)? {
        Some(Response::Value { value, .. }) => Ok(Some(value)),
        _ => Ok(None),
    }
}
