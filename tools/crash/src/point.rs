//! The named points at which `beach-crash` can kill a database, and how it recognises them from
//! outside.
//!
//! The database does all its I/O through `beachdb_env::Disk`. Which file is touched, by which call,
//! in which helper lane, identifies the point. So the engine has no hooks, and the tested code is
//! the production code.
//!
//! ```text
//!  a write:  write *.wal        wal_after_append
//!            sync               wal_after_sync, then the acknowledgement
//!  a flush:  write *.sst        flush_mid_table
//!            sync               flush_after_table_sync
//!            sync directory     flush_before_publish
//!            write *.manifest   manifest_after_append
//!            sync               flush_after_publish, then obsolete files are removed
//! ```

use beachdb_env::Lane;
use beachdb_wal::LogKind;
use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

macro_rules! points {
    ($($name:ident: $what:literal,)*) => {
        /// A moment at which to kill.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        #[value(rename_all = "snake_case")]
        pub enum Point {
            $(#[doc = $what] $name,)*
        }

        impl Point {
            /// All of them.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// What has just happened, and what has not.
            #[must_use]
            pub const fn what(self) -> &'static str {
                match self { $(Self::$name => $what,)* }
            }
        }
    };
}

points! {
    WalAfterAppend: "a group is written to the log, but not synced",
    WalAfterSync: "a group is synced, but not acknowledged",
    WalAfterRename: "a new log segment is renamed, but its directory is not synced",
    WalInNewSegment: "the first group in a new log segment is synced, but not acknowledged",
    WalBeforeRelease: "an obsolete log segment is about to be recycled or removed",
    FlushMidTable: "a flush has written part of its table",
    FlushAfterTableSync: "a flush has synced its table, but not the directory",
    FlushBeforePublish: "the table of a flush is durable, but not in the manifest",
    FlushAfterPublish: "the table of a flush is in the manifest, but its log segments are not released",
    ManifestAfterAppend: "an edit is written to the manifest, but not synced",
    ManifestAfterSync: "an edit of the manifest is synced, but not yet in use",
    ManifestAfterRename: "a new manifest is renamed, but CURRENT names the old one",
    CurrentAfterRename: "CURRENT names the new manifest, but the directory is not synced",
    CompactionMidTable: "a compaction has written part of an output table",
    CompactionAfterTableSync: "a compaction has synced an output table, but not the directory",
    CompactionBeforePublish: "the output of a compaction is durable, but not in the manifest",
    CompactionAfterPublish: "the output of a compaction is in the manifest, but its input tables still exist",
    CompactionBeforeDelete: "an input table of a finished compaction is about to be removed",
    SnapshotMidTable: "a follower has received part of a table of a snapshot",
    SnapshotMidInstall: "a follower has renamed a table of a snapshot, but the manifest names the old tables",
    SnapshotAfterInstall: "the tables of a snapshot are in the manifest of a follower, which still has its old log",
}

impl Point {
    /// Whether only a follower passes it, to which its leader sends a snapshot.
    #[must_use]
    pub const fn needs_a_leader(self) -> bool {
        matches!(
            self,
            Self::SnapshotMidTable | Self::SnapshotMidInstall | Self::SnapshotAfterInstall
        )
    }
}

impl Point {
    /// The binary logarithm of how often a second of writes passes it at least.
    #[must_use]
    pub const fn often_log2(self) -> u64 {
        match self {
            Self::WalAfterAppend | Self::WalAfterSync => 8,
            Self::FlushMidTable | Self::CompactionMidTable => 4,
            // Only at the start.
            Self::ManifestAfterRename | Self::CurrentAfterRename => 0,
            _ => 1,
        }
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value().expect("no point is skipped");
        f.write_str(value.get_name())
    }
}

/// A call to the disk that was just done, or is about to be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Call<'a> {
    /// It is new.
    Create,
    /// Bytes are written.
    Write,
    /// The file is synced.
    Sync,
    /// It has this name now.
    Rename(&'a Path),
    /// It is about to be removed, or renamed to be recycled.
    BeforeRemove,
    /// It is a directory, and synced.
    SyncDir,
}

/// What a file is, by its name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Log,
    Manifest,
    Current,
    Table,
    /// A table of a snapshot that is on its way.
    IncomingTable,
    Other,
}

impl Kind {
    fn of(path: &Path) -> Self {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let is = |kind: LogKind| kind.parse_file_name(&name).is_some();
        match &*name {
            "CURRENT" => Self::Current,
            _ if is(LogKind::Wal) || is(LogKind::RaftLog) => Self::Log,
            _ if is(LogKind::Manifest) => Self::Manifest,
            _ if name.ends_with(".sst") => Self::Table,
            _ if name.ends_with(".sst.tmp") => Self::IncomingTable,
            _ => Self::Other,
        }
    }
}

/// Whose tables the next edit of the manifest names.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
enum Unpublished {
    #[default]
    Nothing,
    Flush,
    Compaction,
    Snapshot,
}

/// Recognises the points of one process.
#[derive(Default, Debug)]
pub struct Watch {
    /// Open files keep the path they were opened by: what that is called now.
    renamed: BTreeMap<PathBuf, PathBuf>,
    unpublished: Unpublished,
    /// A log segment got its name, and none was synced since.
    segment_is_new: bool,
    /// `CURRENT` names a new manifest since its directory was synced last.
    current_is_new: bool,
    /// A compaction was published: what is removed from now on may be its inputs, and not what an
    /// old crash left.
    compacted: bool,
}

impl Watch {
    /// The point that the process has reached with this call, from the thread named `thread`.
    pub fn see(&mut self, path: &Path, call: Call<'_>, thread: Option<&str>) -> Option<Point> {
        let lane = |lane: Lane| thread.and_then(|t| t.strip_prefix("lane-")) == Some(lane.name());
        let (flush, compaction) = (lane(Lane::Flush), lane(Lane::Compact));
        let kind = Kind::of(self.renamed.get(path).map_or(path, PathBuf::as_path));
        match (kind, call) {
            (_, Call::Create) => {
                self.renamed.remove(path);
                None
            }
            (Kind::Log, Call::Write) => Some(Point::WalAfterAppend),
            (Kind::Log, Call::Sync) if std::mem::take(&mut self.segment_is_new) => {
                Some(Point::WalInNewSegment)
            }
            (Kind::Log, Call::Sync) => Some(Point::WalAfterSync),
            (Kind::Log, Call::BeforeRemove) => Some(Point::WalBeforeRelease),
            (Kind::Manifest, Call::Write) => Some(Point::ManifestAfterAppend),
            (Kind::Manifest, Call::Sync) => {
                Some(self.publish().unwrap_or(Point::ManifestAfterSync))
            }
            (Kind::Table, Call::Write) if flush => Some(Point::FlushMidTable),
            (Kind::Table, Call::Write) if compaction => Some(Point::CompactionMidTable),
            (Kind::Table, Call::Sync) if flush => Some(Point::FlushAfterTableSync),
            (Kind::Table, Call::Sync) if compaction => Some(Point::CompactionAfterTableSync),
            (Kind::Table, Call::BeforeRemove) if self.compacted => {
                Some(Point::CompactionBeforeDelete)
            }
            (Kind::IncomingTable, Call::Write) => Some(Point::SnapshotMidTable),
            (_, Call::SyncDir) if flush && self.unpublished != Unpublished::Snapshot => {
                self.unpublished = Unpublished::Flush;
                Some(Point::FlushBeforePublish)
            }
            (_, Call::SyncDir) if compaction => {
                self.unpublished = Unpublished::Compaction;
                Some(Point::CompactionBeforePublish)
            }
            (_, Call::SyncDir) if std::mem::take(&mut self.current_is_new) => self.publish(),
            (_, Call::Rename(to)) => {
                self.renamed.insert(path.into(), to.into());
                self.named(Kind::of(to))
            }
            _ => None,
        }
    }

    /// A file got the name of its kind.
    fn named(&mut self, kind: Kind) -> Option<Point> {
        match kind {
            Kind::Log => {
                self.segment_is_new = true;
                Some(Point::WalAfterRename)
            }
            Kind::Manifest => Some(Point::ManifestAfterRename),
            Kind::Current => {
                self.current_is_new = true;
                Some(Point::CurrentAfterRename)
            }
            Kind::Table => {
                self.unpublished = Unpublished::Snapshot;
                Some(Point::SnapshotMidInstall)
            }
            Kind::IncomingTable | Kind::Other => None,
        }
    }

    /// The manifest durably has an edit more: that of the tables that were made last.
    fn publish(&mut self) -> Option<Point> {
        match std::mem::take(&mut self.unpublished) {
            Unpublished::Nothing => None,
            Unpublished::Flush => Some(Point::FlushAfterPublish),
            Unpublished::Snapshot => Some(Point::SnapshotAfterInstall),
            Unpublished::Compaction => {
                self.compacted = true;
                Some(Point::CompactionAfterPublish)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The points of a story: path, call, lane.
    fn points(story: &[(&str, Call<'_>, &str)]) -> Vec<String> {
        let mut watch = Watch::default();
        let see = |(path, call, lane): &(&str, Call<'_>, &str)| {
            watch.see(Path::new(path), *call, Some(&format!("lane-{lane}")))
        };
        story.iter().filter_map(see).map(|point| point.to_string()).collect()
    }

    #[test]
    fn a_flush_and_a_compaction_pass_their_points() {
        let (table, manifest, log) =
            ("d/000001.sst", "d/0000000000000002.manifest", "w/0000000000000003.wal");
        let flush = [
            (table, Call::Create, "flush"),
            (table, Call::Write, "flush"),
            (table, Call::Sync, "flush"),
            ("d", Call::SyncDir, "flush"),
            (manifest, Call::Write, "manifest"),
            (manifest, Call::Sync, "manifest"),
            (manifest, Call::Write, "manifest"),
            (manifest, Call::Sync, "manifest"),
            (log, Call::BeforeRemove, "maintenance"),
            // Left by an old crash: no compaction's.
            (table, Call::BeforeRemove, "maintenance"),
        ];
        let wanted = [
            "flush_mid_table",
            "flush_after_table_sync",
            "flush_before_publish",
            "manifest_after_append",
            "flush_after_publish",
            "manifest_after_append",
            "manifest_after_sync",
            "wal_before_release",
        ];
        assert_eq!(points(&flush), wanted);
        let compaction = [
            (table, Call::Write, "compact"),
            (table, Call::Sync, "compact"),
            ("d", Call::SyncDir, "compact"),
            (manifest, Call::Sync, "manifest"),
            (table, Call::BeforeRemove, "maintenance"),
        ];
        let wanted = [
            "compaction_mid_table",
            "compaction_after_table_sync",
            "compaction_before_publish",
            "compaction_after_publish",
            "compaction_before_delete",
        ];
        assert_eq!(points(&compaction), wanted);
    }

    #[test]
    fn a_file_that_got_its_name_later_is_known_by_it() {
        let (spare, log) = ("w/7.spare", "w/0000000000000007.rlog");
        let story = [
            (spare, Call::Write, "log"),
            (spare, Call::Sync, "log"),
            (spare, Call::Rename(Path::new(log)), "log"),
            ("w", Call::SyncDir, "log"),
            (spare, Call::Write, "log"),
            (spare, Call::Sync, "log"),
            (spare, Call::Sync, "log"),
            (spare, Call::Create, "maintenance"),
            (spare, Call::Write, "maintenance"),
        ];
        let wanted =
            ["wal_after_rename", "wal_after_append", "wal_in_new_segment", "wal_after_sync"];
        assert_eq!(points(&story), wanted);
    }

    #[test]
    fn a_snapshot_is_published_by_a_new_manifest() {
        let tmp = "d/0000000000000009.manifest.tmp";
        let story = [
            ("d/000008.sst.tmp", Call::Write, "maintenance"),
            ("d/000008.sst.tmp", Call::Rename(Path::new("d/000008.sst")), "flush"),
            ("d", Call::SyncDir, "flush"),
            (tmp, Call::Write, "manifest"),
            (tmp, Call::Rename(Path::new("d/0000000000000009.manifest")), "manifest"),
            ("d", Call::SyncDir, "manifest"),
            ("d/CURRENT.tmp", Call::Rename(Path::new("d/CURRENT")), "manifest"),
            ("d", Call::SyncDir, "manifest"),
        ];
        let wanted = [
            "snapshot_mid_table",
            "snapshot_mid_install",
            "manifest_after_rename",
            "current_after_rename",
            "snapshot_after_install",
        ];
        assert_eq!(points(&story), wanted);
    }
}
