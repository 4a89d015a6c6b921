//! **BeachDB** is a Raft-replicated key-value database. Programs use it in three ways:
//!
//! - [`engine::Db`] is an embedded database: a directory on this machine, opened by this process.
//! - [`client::Client`] speaks to a `beachd`, or to a cluster of them, and follows its leader. It
//!   has transactions, watches, [leases](client::Lease), [locks](client::Lock), and
//!   [elections](client::Election). The cargo feature `tokio` adds an async client, `client::aio`.
//! - [`server::Server`] runs a node inside this process, alone or as a member of a cluster.
//!
//! ```no_run
//! use beachdb::engine::{Db, DbOptions};
//!
//! let mut db = Db::open("data", DbOptions::default())?;
//! db.put(b"beach", b"sand")?;
//! assert_eq!(db.get(b"beach")?.as_deref(), Some(&b"sand"[..]));
//! # Ok::<(), beachdb::engine::DbError>(())
//! ```
//!
//! The other modules are the parts of the server. [`wal`] and [`sstable`] read and write the files,
//! [`raft`] and [`raft_log`] replicate the log, [`node`] executes requests, and [`server`] and
//! [`tls`] serve the connections.
//!
//! Each module is a crate of its own (`beachdb-engine`, `beachdb-client`, …). A program that needs
//! only one of them builds faster if it depends on that crate.

pub use beachdb_base::{self as base, VERSION};
pub use beachdb_client as client;
pub use beachdb_engine as engine;
pub use beachdb_env as env;
pub use beachdb_proto as proto;
pub use beachdb_raft_log as raft_log;
pub use beachdb_sstable as sstable;
pub use beachdb_tls as tls;
pub use beachdb_wal as wal;

pub mod limits;

/// A node without I/O: admission, apply, reads, and replies.
pub mod node {
    pub use beachdb_node::{
        Action, Admin, BackupFile, Bootstrap, BusyCounts, BusyReason, CLUSTER_ID_RULE,
        CertificateExpiry, CheckpointStatus, ConditionStats, DirKind, DiskRead, EngineMachine,
        EntryOutcome, Event, FEATURE_CONDITIONS, FEATURE_DENSE_TABLES, FEATURE_HISTORY,
        FEATURE_LEASES, FEATURE_PROPOSE, FEATURE_RANGE_DELETES, FEATURE_REGIONS, FEATURE_ROLES,
        FEATURE_SESSION_SHARES, FEATURE_SESSIONS, FEATURE_TXNS, FEATURE_USERS, FEATURES,
        FatalError, Figures, GrantStatus, Home, HomeError, Identity, IdentityError, ImportedState,
        LOG_FEATURES, LeaseStats, LinkStatus, LogSync, Logins, Lookup, MAX_CLUSTER_ID_BYTES,
        MachineError, MachineOutcome, MemberStatus, MembersStatus, MemoryStatus, Neighbors,
        NewCluster, Node, NodeConfig, NodeState, Observed, OpenError, Origin, Outcomes, Parts,
        PeerCounters, PeerFacts, PermissionStatus, ProgressStatus, QueueStatus, ReadFault,
        ReadStats, ReceiveStatus, Recent, RecoverError, Recovery, RecoveryPlan, RegionVersion,
        RejoinError, Rejoined, ReplayStatus, Replicated, RequestCounters, RestoreError,
        RestoreOptions, RestorePlan, Restored, RoleStatus, RowError, SeqLookup, SeqRead,
        ServiceRate, SessionStats, SinkFault, SinkJob, Slice, SliceRange, SnapshotCheck,
        SnapshotRead, SnapshotReceiveCounters, SnapshotSendCounters, SnapshotSink, SnapshotSource,
        SnapshotStatus, StageDetail, Stages, StateMachine, Stated, Stats, Status, Tally,
        TransferStatus, Tuning, UnfitError, UserStatus, UsersStatus, VerifyError, VerifyStatus,
        Versioned, VersionedSlice, WaitingStatus, clear_removed, hosted, import, is_cluster_id,
        region_dir, rejoin, restore, restore_checkpoint, testing, verify_dir, wire,
    };
    // The names of version 0.1.0.
    #[doc(hidden)]
    pub use beachdb_node::{Action as Effect, testing::MapMachine, testing::driver as sim};
}

/// The Raft algorithm.
pub mod raft {
    pub use beachdb_raft::{
        Action, Brief, Change, Config, DurableGroup, Entry, Event, FollowerStatus, HardState, IoId,
        LogOutcome, LogStats, LogStore, LogView, MemLog, Message, Parameters, Persist,
        ProgressState, ProposeError, Raft, RaftStatus, ReadEntries, ReadId, Role, Start, Trace,
        message, take_entries,
    };
    // The names of version 0.1.0.
    #[doc(hidden)]
    pub use beachdb_raft::{Action as Effect, Parameters as Settings};
}

/// The server: its event loop, settings, and metrics.
pub mod server {
    pub use beachdb_server::{
        Cli, Config, ConfigError, EmbeddedError, Logging, Pages, Reloader, Server, ServerConfig,
        ServerError, config, connection, end_by_signals, etcd_dir, etcd_flags, health, http_answer,
        keep_files_from_others, metrics, recover, rejoin, restore, run, tls_config,
    };
    // The names of version 0.1.0.
    #[doc(hidden)]
    pub use beachdb_env::os::deepen_backlog;
    #[doc(hidden)]
    pub mod door {
        pub use beachdb_server::tls_config::{
            Certificates, ClientPort, PEER_NAME, PeerPort, PeerTls, Place, TlsConfig,
            TlsConfig as Door, TlsFiles,
        };
    }
}
