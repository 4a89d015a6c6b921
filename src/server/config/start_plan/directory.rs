//! [`Directory`]: the facts about a data directory on which its start depends.

use super::import_record::Record;
use crate::config::{Values, settings};
use crate::etcd_dir::{self, BelongsToEtcd, restored_members};
use beachdb_env::Disk;
use beachdb_etcd::RestoredMembers;
use beachdb_node::{Home, Identity, IdentityError};
use beachdb_node::{Seed, stored_identity};

/// The file that records that etcd's `--force-new-cluster` has acted.
pub(crate) const FORCED_MARK: &str = "FORCED";

/// A file that cannot be read counts as absent here. `Node::open` reports it.
pub(crate) struct Directory {
    pub(super) identity: Option<Identity>,
    /// The first region was moved away.
    pub(super) is_removed: bool,
    /// The directory has files, but no `IDENTITY`, and it contains no other data directory.
    pub(super) has_other_files: bool,
    pub(super) etcd_files: Option<BelongsToEtcd>,
    /// The members that etcdutl was given, if etcd has not written to its files since.
    of_etcdutl: Option<RestoredMembers>,
    /// The same members after their import, as long as its seed exists.
    pub(super) imported: Result<Option<RestoredMembers>, String>,
    pub(super) has_chosen_seed: bool,
    pub(super) has_forced_mark: bool,
}

impl Directory {
    /// Reads the data directory of these settings, which may not exist. Blocks.
    pub fn read(disk: &dyn Disk, values: &Values) -> Self {
        let dir = &values.get(&settings::DATA_DIR);
        let wal_dir = values.find(&settings::RAFT_DIR);
        let home = Home::read(disk, dir);
        let lacks_identity = matches!(home, Err(IdentityError::Missing { .. }));

        Self {
            identity: stored_identity(disk, dir),
            is_removed: matches!(home, Ok(Home::Removed)),
            has_other_files: lacks_identity && !etcd_dir::is_parent_of_data(disk, dir),
            etcd_files: etcd_dir::check(disk, dir, wal_dir.as_deref()).err(),
            of_etcdutl: restored_members(disk, dir, wal_dir.as_deref()),
            imported: Record::read(disk, dir).map(|record| record.map(|record| record.members)),
            has_chosen_seed: disk.exists(&Seed::of(disk, dir).chosen_dir()).unwrap_or(false),
            // If this is unknown, the flag must not act. The start reports the error later.
            has_forced_mark: disk.exists(&dir.join(FORCED_MARK)).unwrap_or(true),
        }
    }

    /// The members in the files that a start with etcd's flags imports. A restore imports nothing,
    /// because it has its own source.
    pub(super) const fn to_import(&self, is_restore: bool) -> Option<&RestoredMembers> {
        if is_restore { None } else { self.of_etcdutl.as_ref() }
    }
}
