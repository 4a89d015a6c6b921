//! The disks of a [`Cluster`]: their faults, and changes to the files of a node that is down.

use super::{Cluster, incarnation};
use crate::replica::disk::region_dirs::append_entries;
use crate::{NewCluster, OpenError, RecoverError, Recovery, RecoveryPlan};
use beachdb_base::batch::WriteBatch;
use beachdb_base::{ClusterUid, LogIndex, Membership, Term};
use beachdb_env::sim::{CrashKind, FailKind, FailOn, FailPoint, OpKind};
use beachdb_env::{Disk, Lane};
use beachdb_raft::LogView;
use beachdb_raft_log::{COMMIT_RECORD_BYTES, LogImage, RaftLog, SLOT_COMMIT, STATE_FORMAT};
use beachdb_wal::{self as wal, LogKind, RecordKind};

const RAFT_DIR: &str = "data/raft";

impl Cluster {
    /// Gives a lone node that has never run a log with these entries, in term 1.
    pub fn write_log(&mut self, node: u64, batches: &[WriteBatch]) {
        self.start(node).unwrap();
        let members = Membership::of_voters([self.replica(node)]);
        self.host_mut(node).stop();

        let env = self.host(node).env();
        let config = self.config(node);
        let (mut log, _) = RaftLog::open(&env, RAFT_DIR.as_ref(), config.segment_bytes).unwrap();
        log.bootstrap(members);
        let payloads = batches.iter().map(|batch| batch.as_bytes().to_vec().into()).collect();
        append_entries(&mut log, config.new_cluster, (LogIndex(1), Term(1)), payloads);
        log.close_blocking().unwrap();
    }

    /// A held lane is a disk that hangs.
    pub fn hold(&mut self, node: u64, lane: Lane, held: bool) {
        self.host(node).jobs.hold(lane, held);
    }

    /// Calls `run`, and crashes the node's disk after this many more operations. Returns the number
    /// of operations, and whether the disk has crashed.
    pub fn crash_after_operations(
        &mut self,
        node: u64,
        operations: u64,
        kind: CrashKind,
        run: impl FnOnce(&mut Self),
    ) -> (u64, bool) {
        let disk = self.host(node).disk.clone();
        let before = disk.op_count();
        disk.crash_at(before + operations);
        run(self);
        let done = disk.op_count() - before;
        let crashed = disk.is_down();
        self.crash(node, kind);
        (done, crashed)
    }

    /// What `beachd recover` does to a node that is down, and then the power goes. Also the last
    /// entry that its log had.
    pub fn recover(
        &mut self,
        node: u64,
        life: u64,
    ) -> Result<(RecoveryPlan, LogIndex), RecoverError> {
        assert!(!self.is_up(node), "node {node} is up");
        let env = self.host(node).env();
        let last = LogImage::read(&env, RAFT_DIR.as_ref()).expect("a whole log").last().0;

        let fresh = (incarnation(node, life), ClusterUid(life));
        let recovery = Recovery::prepare(&env, "data".as_ref(), fresh, &NewCluster::default())?;
        let plan = recovery.carry_out()?;
        self.crash(node, CrashKind::PowerLoss);
        Ok((plan, last))
    }

    /// The log of a node that is down no longer records how far it is committed, as after older
    /// software has written to it.
    pub fn forget_commit(&mut self, node: u64) {
        let options = wal::Options {
            segment_bytes: self.config(node).segment_bytes,
            ..wal::Options::new(LogKind::RaftLog, RAFT_DIR)
        };
        let opened = wal::open(&self.host(node).env().disk, options, &mut |_| Ok(()));
        let (mut writer, _) = opened.expect("a whole log");
        let record = [0; COMMIT_RECORD_BYTES];
        writer.append(RecordKind::State, SLOT_COMMIT, STATE_FORMAT, &record);
        writer.sync_blocking().expect("space");
        writer.close_blocking().expect("space");
        self.crash(node, CrashKind::Process);
    }

    /// Every file of the node's log rots, behind its header.
    pub fn rot_log(&mut self, node: u64) {
        let disk = &self.host(node).disk;
        for file in disk.list(RAFT_DIR.as_ref()).expect("the log's directory") {
            let path = std::path::Path::new(RAFT_DIR).join(&file.name);
            let len = disk.read_file(&path).expect("a file").len() as u64;
            for offset in (64..len).step_by(16) {
                disk.flip(&path, offset, 1);
            }
        }
    }

    /// Nothing new fits on the node's disk, or everything does again.
    pub fn fill_disk(&mut self, node: u64, full: bool) {
        let disk = &self.host(node).disk;
        disk.set_capacity(full.then(|| disk.used_bytes()));
    }

    /// The node's disk has space for this many more bytes.
    pub fn shrink_disk(&mut self, node: u64, free_bytes: u64) {
        let disk = &self.host(node).disk;
        disk.set_capacity(Some(disk.used_bytes() + free_bytes));
    }

    /// Somebody renames the node's data directory.
    pub fn lose_data_dir(&mut self, node: u64) {
        let disk = &self.host(node).disk;
        disk.rename("data".as_ref(), "elsewhere".as_ref()).expect("a directory");
    }

    /// No table of the node can be read, or all can again.
    pub fn break_tables(&mut self, node: u64, broken: bool) {
        let disk = &self.host(node).disk;
        disk.clear_faults();
        if broken {
            let on = FailOn::Matching { op: Some(OpKind::Read), path: ".sst".into(), nth: 0 };
            disk.fail(FailPoint { on, error: FailKind::Eio, forever: true });
        }
    }

    /// Opens a node that crashed after its log's files were removed; what it says.
    pub fn open_without_log(&mut self, node: u64) -> String {
        let disk = &self.host(node).disk;
        for file in disk.list(RAFT_DIR.as_ref()).expect("the log's directory") {
            let path = std::path::Path::new(RAFT_DIR).join(&file.name);
            disk.remove(&path).expect("a file");
        }
        self.open_again(node)
    }

    /// Opens a node that did not open before; what it says.
    pub fn open_again(&mut self, node: u64) -> String {
        self.start(node).expect_err("the start is refused").to_string()
    }

    /// Opens a node that crashed while its disk is full, to look at what happens: it does nothing
    /// more. Its disk has space again afterwards.
    pub fn open_on_a_full_disk(&mut self, node: u64) -> Result<(), OpenError> {
        self.fill_disk(node, true);
        let config = self.config(node).clone();
        let opened = self.host_mut(node).start(config).map(drop);

        self.crash(node, CrashKind::Process);
        self.fill_disk(node, false);
        opened
    }
}
