//! [`Op`]: an operation, independent of the interface that sends it.

use beachdb_client::base::batch::prefix_end;
use beachdb_client::{LeaseId, WriteBatch};

/// The TTL of every lease, which is longer than a run.
pub const TTL_SECONDS: u32 = 3_600;

/// Keys and values consist of letters, digits, and slashes, so no interface needs quotes.
///
/// The result of an operation is a number of items: the entries, keys, events, or leases in its
/// reply. A write has one item. The *mark* is the revision after the workload's first writes.
#[derive(Clone, Debug)]
pub enum Op {
    Put(String, String),
    PutLeased(String, String, LeaseId),
    /// Puts a key if it is absent.
    Create(String, String),
    /// Puts a key if it exists, in a transaction.
    Replace(String, String),
    Batch(Vec<(String, String)>, LeaseId),
    Delete(String),
    DeletePrefix(String),
    Get(String),
    GetAtMark(String),
    MultiGet(Vec<String>),
    /// Reads the first entries of a prefix.
    Page(String, u32),
    Scan(String),
    Keys(String),
    Count(String),
    /// Watches a prefix from the mark on, until it has this many events.
    Replay(String, u64),
    /// The same, with the previous values.
    ReplayWithPrevious(String, u64),
    /// Watches each key from the mark on, until it has one event.
    Resume(Vec<String>),
    /// Watches each key, and then requests this many progress notifications.
    Progress(Vec<String>, u64),
    /// This many clients watch a prefix while the pairs are put, one after the other.
    FanOut(String, u64, Vec<(String, String)>),
    /// With the id 0, the server chooses one.
    Grant(LeaseId),
    Renew(LeaseId),
    Revoke(LeaseId),
    LeaseKeys(LeaseId),
    Leases,
    /// Takes a lock with a new lease, and releases it.
    Lock(String),
    Status,
    Command(Command),
}

/// A command line, which runs in the directory of the system.
#[derive(Clone, Debug)]
pub struct Command {
    pub ours: String,
    /// The arguments of etcdctl, if it has the feature.
    pub etcdctl: Option<String>,
    /// Whether `ours` begins with a program that needs no server. Otherwise it is for beachctl.
    pub is_offline: bool,
}

impl Op {
    /// The native batch of a plain write.
    pub fn batch(&self) -> Option<WriteBatch> {
        let mut batch = WriteBatch::new();
        let added = match self {
            Self::Put(key, value) => batch.put(key.as_bytes(), value.as_bytes()),
            Self::Create(key, value) => batch
                .require(key.as_bytes(), beachdb_client::Expect::Absent)
                .and_then(|()| batch.put(key.as_bytes(), value.as_bytes())),
            Self::Batch(pairs, LeaseId::ZERO) => pairs
                .iter()
                .try_for_each(|(key, value)| batch.put(key.as_bytes(), value.as_bytes())),
            Self::Delete(key) => batch.delete(key.as_bytes()),
            Self::DeletePrefix(prefix) => batch.delete_range(prefix.as_bytes(), &end_of(prefix)),
            _ => return None,
        };
        added.expect("the workloads are within the limits");
        Some(batch)
    }
}

/// The first key after those with the prefix.
pub fn end_of(prefix: &str) -> Vec<u8> {
    prefix_end(prefix.as_bytes()).expect("a prefix is text")
}
