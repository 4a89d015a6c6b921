//! [`Command`]: one request to the node, with its user and options.

use super::Subject;
use crate::{
    AdminRequest, AuthRequest, HelloRequest, LeaseRequest, MonitorRequest, MultiGetRequest, Opcode,
    Request, ScanRequest, TraceRequest,
};
use beachdb_base::access::{AccessEntry, AccessError};
use beachdb_base::archive::ArchiveRead;
use beachdb_base::backup::BackupRead;
use beachdb_base::batch::BatchRef;
use beachdb_base::limits::MAX_DEADLINE_MS;
use beachdb_base::query::Query;
use beachdb_base::txn::{Txn, TxnRef};
use beachdb_base::{Nanos, SequenceNumber};

/// A command gets exactly one [`Reply`](super::Reply), unless its connection closes first.
#[derive(Debug)]
pub struct Command<'a> {
    /// Identifies it among the unanswered commands of its connection.
    pub id: u64,
    pub operation: Operation<'a>,
    /// The id of its user, whose login the sender has checked, or 0 for no login. With `None`, the
    /// login of the connection counts.
    pub user: Option<u64>,
    /// A read uses this node's state, without asking the leader.
    pub is_stale: bool,
    /// The reply may be [`Detailed`](crate::Response::Detailed).
    pub wants_details: bool,
    pub received_at: Nanos,
    pub deadline: Nanos,
    /// Its size on the wire.
    pub bytes: usize,
}

/// What a command does.
#[derive(Debug)]
pub enum Operation<'a> {
    Hello(HelloRequest<'a>),
    Ping,
    Auth(AuthRequest<'a>),
    Get {
        key: &'a [u8],
        snapshot: SequenceNumber,
    },
    MultiGet(MultiGetRequest<'a>),
    Scan(ScanRequest<'a>),
    Write {
        opcode: Opcode,
        batch: BatchRef<'a>,
    },
    Txn(Box<TxnCommand<'a>>),
    /// Reads no key, and replies like an empty transaction. Unless it is stale, the node first
    /// applies every acknowledged change.
    LastSeq,
    Register,
    Lease(LeaseRequest<'a>),
    Watch(WatchCommand<'a>),
    Backup(BackupRead),
    Archive(Box<ArchiveRead>),
    Query(Box<Query>),
    /// Changes users, roles, alarms, login tokens, or the roster. The node reports an invalid
    /// change only after it has checked the sender's rights.
    Change(Box<Result<AccessEntry, AccessError>>),
    /// Any other command of an operator. It is never [`AdminRequest::Access`].
    Admin(AdminRequest<'a>),
    /// Asks for a JSON document.
    Document(Subject),
    /// Asks for a typed [`Description`](super::Description).
    Describe(Subject),
    Regions,
    Trace(TraceRequest),
    Monitor(MonitorRequest<'a>),
}

#[derive(Debug)]
pub struct TxnCommand<'a> {
    pub txn: TxnRef<'a>,
    /// See [`WriteBatch::large_txn`](beachdb_base::batch::WriteBatch::large_txn).
    pub is_large: bool,
    pub history: History,
    /// The batch in which the transaction has arrived, if any. It names the client's session.
    /// Without one, the sender has [checked](TxnRef::check) the transaction.
    pub batch: Option<BatchRef<'a>>,
    /// It cleans up after a call that has ended, so no client would repeat it at another node.
    pub is_cleanup: bool,
    /// The sender continues a range that was cut, so the node may choose shorter pages.
    pub is_paged: bool,
}

/// The states that the historical reads of a transaction can see.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum History {
    /// The state at any sequence number, such as the one just before an event.
    Exact,
    /// A read inside a batch sees the state after that batch. etcd's API cannot report a rounded
    /// revision, so the state must include every event that the client has seen.
    EndOfBatch,
    /// A read inside a batch sees the state before that batch.
    WholeBatches,
}

impl History {
    /// On the wire, the flag of a large transaction also selects exact reads.
    #[must_use]
    #[inline]
    pub fn of_batch(batch: &BatchRef<'_>) -> Self {
        if batch.is_large_txn() { Self::Exact } else { Self::WholeBatches }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct WatchCommand<'a> {
    pub from: SequenceNumber,
    pub wait_ms: u32,
    pub max_bytes: u32,
    pub start: &'a [u8],
    pub end: &'a [u8],
    /// The reply begins with the last put before `from`, for each changed key that had a value. If
    /// these puts are too large or gone, or if a range was deleted, the reply is `REPLY_TOO_LARGE`.
    pub with_previous: bool,
    /// The command continues a watch. The history floor then does not end it while the node still
    /// has its changes in memory.
    pub has_begun: bool,
}

impl WatchCommand<'_> {
    /// How long it waits for a change.
    #[must_use]
    pub fn wait_ns(&self) -> u64 {
        u64::from(self.wait_ms).min(MAX_DEADLINE_MS) * 1_000_000
    }
}

impl<'a> Command<'a> {
    /// Converts a request of BeachDB's own protocol.
    #[must_use]
    #[inline]
    pub fn of_request(
        id: u64,
        request: Request<'a>,
        received_at: Nanos,
        deadline: Nanos,
        bytes: usize,
    ) -> Self {
        Self {
            id,
            is_stale: request.is_stale(),
            operation: request.into(),
            user: None,
            wants_details: false,
            received_at,
            deadline,
            bytes,
        }
    }
}

impl<'a> From<Request<'a>> for Operation<'a> {
    #[inline]
    fn from(request: Request<'a>) -> Self {
        match request {
            Request::Hello(hello) => Self::Hello(hello),
            Request::Ping => Self::Ping,
            Request::Auth(auth) => Self::Auth(auth),
            // Reserved keys begin with 0, so most keys need none of the next three comparisons.
            Request::Get { key: key @ [1..=255, ..], snapshot } => Self::Get { key, snapshot },
            Request::Get { key, .. } if let Some(read) = BackupRead::of_key(key) => {
                Self::Backup(read)
            }
            Request::Get { key, .. } if let Some(read) = ArchiveRead::of_key(key) => {
                Self::Archive(Box::new(read))
            }
            Request::Get { key, .. } if let Some(query) = Query::of_key(key) => {
                Self::Query(Box::new(query))
            }
            Request::Get { key, snapshot } | Request::StaleGet { key, snapshot } => {
                Self::Get { key, snapshot }
            }
            Request::MultiGet(keys) | Request::StaleMultiGet(keys) => Self::MultiGet(keys),
            Request::Scan(scan) | Request::StaleScan(scan) => Self::Scan(scan),
            Request::Write { opcode, batch } => Self::Write { opcode, batch },
            Request::Txn(batch) | Request::StaleTxn(batch) => Self::of_txn(batch),
            Request::Register => Self::Register,
            Request::Lease(lease) => Self::Lease(lease),
            Request::Watch { from, wait_ms, max_bytes, start, end } => Self::Watch(WatchCommand {
                from,
                wait_ms,
                max_bytes,
                start,
                end,
                with_previous: false,
                has_begun: false,
            }),
            Request::Admin(AdminRequest::Access(change)) => {
                Self::Change(Box::new(AccessEntry::decode(change.0)))
            }
            Request::Admin(admin) => Self::Admin(admin),
            Request::Status => Self::Document(Subject::Status),
            Request::Stats => Self::Document(Subject::Stats),
            Request::Members => Self::Document(Subject::Members),
            Request::Users => Self::Document(Subject::Users),
            Request::Regions => Self::Regions,
            Request::Trace(trace) => Self::Trace(trace),
            Request::Monitor(monitor) => Self::Monitor(monitor),
        }
    }
}

impl<'a> Operation<'a> {
    fn of_txn(batch: BatchRef<'a>) -> Self {
        // The node refuses a batch without a transaction.
        let txn = batch.txn_ref().unwrap_or_default();

        // The wire has no opcode for the last sequence number. Clients send an empty transaction.
        let Txn { compares, then_ops, else_ops } = &txn.outline;
        if then_ops.is_empty() && else_ops.is_empty() && compares.is_empty() && batch.is_txn() {
            return Self::LastSeq;
        }
        Self::Txn(Box::new(TxnCommand {
            txn,
            is_large: batch.is_large_txn(),
            history: History::of_batch(&batch),
            batch: Some(batch),
            is_cleanup: false,
            is_paged: false,
        }))
    }

    /// The opcode under which it is queued, counted, and answered.
    #[must_use]
    #[inline]
    pub const fn opcode(&self) -> Opcode {
        match self {
            Self::Hello(_) => Opcode::Hello,
            Self::Ping => Opcode::Ping,
            Self::Auth(_) => Opcode::Auth,
            Self::Get { .. } | Self::Backup(_) | Self::Archive(_) | Self::Query(_) => Opcode::Get,
            Self::MultiGet(_) => Opcode::MultiGet,
            Self::Scan(_) => Opcode::Scan,
            Self::Write { opcode, .. } => *opcode,
            Self::Txn(_) | Self::LastSeq => Opcode::Txn,
            Self::Register => Opcode::Register,
            Self::Lease(lease) => lease.opcode(),
            Self::Watch(_) => Opcode::Watch,
            Self::Change(_) | Self::Admin(_) => Opcode::Admin,
            Self::Document(subject) | Self::Describe(subject) => subject.request().opcode(),
            Self::Regions => Opcode::Regions,
            Self::Trace(_) => Opcode::Trace,
            Self::Monitor(_) => Opcode::Monitor,
        }
    }
}
