//! [`Ask`]: an operation that owns its bytes, so that it can wait in a queue.

use crate::Status;
use crate::token::Credentials;
use crate::{NodePort, ScratchJob};
use beachdb_base::access::{AccessEntry, Secret, SlowSalt};
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::limits::MAX_ADDRESS_BYTES;
use beachdb_base::txn::{Txn, TxnOp, TxnRef};
use beachdb_base::{Nanos, SequenceNumber};
use beachdb_proto::{AdminRequest, AuthRequest, LeaseIds, LeaseRequest, Opcode};
use beachdb_proto::{Command, History, Operation, Subject, TxnCommand, WatchCommand};
use std::rc::Rc;

/// The bytes that are counted for a request in addition to its keys and values.
const REQUEST_BYTES: usize = 48;

pub(crate) enum Ask {
    /// `bytes` is the length of its encoding.
    Txn {
        txn: Box<TxnCommand<'static>>,
        bytes: usize,
        is_stale: bool,
    },
    LastSeq {
        is_stale: bool,
    },
    /// A write that takes a revision, and changes no key.
    EmptyRevision,
    Watch {
        from: SequenceNumber,
        wait_ms: u32,
        max_bytes: u32,
        range: Rc<(Vec<u8>, Vec<u8>)>,
        with_previous: bool,
        has_begun: bool,
    },
    Renew(Vec<[u8; 8]>),
    Lease(LeaseRequest<'static>),
    Auth(Credentials),
    /// With about the length of its encoding.
    Change(Box<AccessEntry>, usize),
    Admin(AdminRequest<'static>),
    Describe(Subject),
    /// The slow hash of a password. The server computes it without the node.
    Stretch {
        password: Vec<u8>,
        salt: SlowSalt,
    },
    /// Work on a temporary file, which the server runs.
    Scratch(ScratchJob),
    /// The page `/metrics`, which the server writes.
    Metrics,
}

impl Ask {
    /// Checks a transaction here, because etcd reports these errors before any other.
    pub fn txn(txn: Txn, is_large: bool, max_ops: usize, is_stale: bool) -> Result<Self, Status> {
        let is_stale = is_stale && !txn.has_changes();
        let txn = TxnRef::from(txn);
        txn.check(is_large, max_ops)?;
        let bytes = txn.request_bytes()?;
        let command = TxnCommand {
            txn,
            is_large,
            history: History::EndOfBatch,
            batch: None,
            is_cleanup: false,
            is_paged: true,
        };
        Ok(Self::Txn { txn: Box::new(command), bytes, is_stale })
    }

    /// Asks for the changes of the first revision from `from` on that has any.
    pub fn first_change(range: Rc<(Vec<u8>, Vec<u8>)>, from: SequenceNumber, wait_ms: u32) -> Self {
        // A reply has at least one whole revision.
        Self::Watch { from, wait_ms, max_bytes: 1, range, with_previous: false, has_begun: false }
    }

    /// A change of a member or a login token. It holds at most one name or address.
    pub fn short_change(change: AccessEntry) -> Self {
        Self::Change(Box::new(change), 2 * MAX_ADDRESS_BYTES)
    }

    /// Whether its reply is written at once, and can have megabytes.
    pub const fn is_document(&self) -> bool {
        matches!(self, Self::Metrics | Self::Describe(_))
    }

    /// Whether it reads a page of a range, and may therefore wait long for memory.
    pub fn is_page(&self) -> bool {
        let Self::Txn { txn, .. } = self else { return false };
        matches!(txn.txn.outline.then_ops[..], [TxnOp::Read { end: Some(_), .. }])
    }

    /// Whether it is a read that the node answers from its own state.
    const fn is_stale(&self) -> bool {
        matches!(
            self,
            Self::Txn { is_stale: true, .. }
                | Self::LastSeq { is_stale: true }
                | Self::Lease(LeaseRequest::List { .. })
        )
    }

    pub const fn needs_leader(&self) -> bool {
        !self.is_stale()
            && matches!(
                self,
                Self::Txn { .. }
                    | Self::LastSeq { .. }
                    | Self::EmptyRevision
                    | Self::Lease(_)
                    | Self::Renew(_)
                    | Self::Change(..)
            )
    }

    /// The size that it would have on the wire.
    fn wire_bytes(&self) -> usize {
        let contents = match self {
            Self::Txn { bytes, .. } => *bytes,
            Self::Watch { range, .. } => range.0.len() + range.1.len(),
            Self::Renew(ids) => ids.as_flattened().len(),
            Self::Change(_, bytes) => *bytes,
            Self::Auth(Credentials { password, .. }) | Self::Stretch { password, .. } => {
                password.len()
            }
            Self::LastSeq { .. }
            | Self::EmptyRevision
            | Self::Lease(_)
            | Self::Admin(_)
            | Self::Describe(_)
            | Self::Scratch(_)
            | Self::Metrics => 0,
        };
        REQUEST_BYTES + contents
    }

    pub fn memory_bytes(&self) -> usize {
        match self {
            Self::Txn { txn, .. } => size_of_val(&**txn) + txn.txn.outline.memory_bytes(),
            _ => self.wire_bytes(),
        }
    }

    /// Sends it as a command of `user`.
    pub fn submit(self, node: &mut dyn NodePort, id: u64, user: u64, now: Nanos, deadline: Nanos) {
        let bytes = self.wire_bytes();
        let is_stale = self.is_stale();
        let mut batch;
        let operation = match self {
            Self::Txn { txn, .. } => Operation::Txn(txn),
            Self::LastSeq { .. } => Operation::LastSeq,
            Self::EmptyRevision => {
                // This range contains no key, but a native delete always takes a revision.
                batch = WriteBatch::new();
                batch.delete_range(b"", b"\0").expect("the range is valid");
                let batch = BatchRef::parse(batch.as_bytes()).expect("the batch is valid");
                Operation::Write { opcode: Opcode::Write, batch }
            }
            Self::Watch { from, wait_ms, max_bytes, ref range, with_previous, has_begun } => {
                let (start, end) = &**range;
                Operation::Watch(WatchCommand {
                    from,
                    wait_ms,
                    max_bytes,
                    start,
                    end,
                    with_previous,
                    has_begun,
                })
            }
            Self::Renew(ref ids) => Operation::Lease(LeaseRequest::Renew(LeaseIds::new(ids))),
            Self::Lease(lease) => Operation::Lease(lease),
            Self::Auth(Credentials { ref user, ref password }) => {
                Operation::Auth(AuthRequest { user, token: Secret(password) })
            }
            Self::Change(change, _) => Operation::Change(Box::new(Ok(*change))),
            Self::Admin(admin) => Operation::Admin(admin),
            Self::Describe(subject) => Operation::Describe(subject),
            Self::Stretch { .. } | Self::Scratch(_) | Self::Metrics => {
                unreachable!("the server answers it")
            }
        };
        let user = Some(user);
        node.submit(Command {
            id,
            operation,
            user,
            is_stale,
            wants_details: false,
            received_at: now,
            deadline,
            bytes,
        });
    }
}
