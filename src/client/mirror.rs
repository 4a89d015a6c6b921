//! A local copy of a prefix that keeps itself current.
//!
//! ```
//! use beachdb_client::Client;
//!
//! # let server = beachdb_server::Server::temporary()?;
//! # let mut client = Client::connect(&server.client_address().to_string())?;
//! let mut config = client.mirror("config/")?;
//! client.put(b"config/workers", b"8")?;
//! let view = config.changed()?; // waits for a change
//! assert_eq!(view.get("config/workers").unwrap(), "8");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! - A [`View`] equals the prefix at one revision, so it never has half of a batch.
//! - The mirror survives outages. After a lost history or a restore, it loads the prefix again.
//! - While it cannot follow, it keeps its last view. [`Mirror::age`] then grows, and
//!   [`Mirror::error`] has the cause.

use crate::blocking::{Blocking, block_on};
use crate::core::mirror::Mirrored;
use crate::{Change, ChangeKind, Client, ClientError, SequenceNumber};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;
use std::time::Duration;

/// About the memory that a key needs beside its own bytes and its value.
const ENTRY_BYTES: usize = 128;

/// What to mirror.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MirrorOptions {
    /// The mirror has the keys that begin with these bytes.
    pub prefix: Vec<u8>,
    /// The limit on [`View::bytes`]. Beyond it, the error is [`ClientError::MirrorFull`]. A reload
    /// needs as much again, and so does each old view that the program keeps.
    pub max_bytes: usize,
}

impl MirrorOptions {
    /// The keys that begin with `prefix`, with a limit of 64 MiB.
    #[must_use]
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Self {
        Self { prefix: prefix.as_ref().to_vec(), max_bytes: 64 << 20 }
    }

    pub(crate) const fn check_size(&self, view: &View) -> Result<(), ClientError> {
        if view.bytes > self.max_bytes {
            return Err(ClientError::MirrorFull { max_bytes: self.max_bytes });
        }
        Ok(())
    }
}

/// The keys of a prefix at one revision. It never changes, and a clone is cheap. Drop it soon,
/// because the mirror must otherwise copy its keys at the next change.
#[derive(Clone, Debug, Default)]
pub struct View {
    keys: Arc<BTreeMap<Bytes, Bytes>>,
    bytes: usize,
    pub(crate) revision: SequenceNumber,
}

const fn bytes_of(key: &[u8], value: &[u8]) -> usize {
    key.len() + value.len() + ENTRY_BYTES
}

impl View {
    /// The value of a key. The key includes the prefix.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<&Bytes> {
        self.keys.get(key.as_ref())
    }

    /// The keys with their values, in ascending order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&Bytes, &Bytes)> {
        self.keys.iter()
    }

    /// The number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// Whether the prefix has no key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// A scan at this read snapshot returns the same keys. The view has a write if this number is
    /// at least the write's last sequence number.
    #[must_use]
    pub const fn revision(&self) -> SequenceNumber {
        self.revision
    }

    /// About its memory: the keys, the values, and 128 bytes for each key.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn insert(&mut self, key: Bytes, value: Bytes) {
        self.bytes += bytes_of(&key, &value);
        if let Some(old) = Arc::make_mut(&mut self.keys).insert(key.clone(), value) {
            self.bytes -= bytes_of(&key, &old);
        }
    }

    /// The most bytes that these changes can add.
    pub(crate) fn most_growth(changes: &[Change]) -> usize {
        let growth = |change: &Change| match &change.kind {
            ChangeKind::Put { value, .. } => bytes_of(&change.key, value),
            ChangeKind::Delete | ChangeKind::DeleteRange { .. } => 0,
        };
        changes.iter().map(growth).sum()
    }

    /// Returns whether there were any changes.
    pub(crate) fn apply(&mut self, changes: Vec<Change>, revision: SequenceNumber) -> bool {
        self.revision = revision;
        let has_changes = !changes.is_empty();
        for Change { key, kind, .. } in changes {
            let end = match kind {
                ChangeKind::Put { value, .. } => {
                    self.insert(key, value);
                    continue;
                }
                ChangeKind::Delete => Included(key.clone()),
                ChangeKind::DeleteRange { end } if end.is_empty() => Unbounded,
                ChangeKind::DeleteRange { end } => Excluded(end),
            };
            let deleted =
                Arc::make_mut(&mut self.keys).extract_if((Included(key), end), |_, _| true);
            self.bytes -= deleted.map(|(key, value)| bytes_of(&key, &value)).sum::<usize>();
        }
        has_changes
    }
}

/// A [mirror](self) with a thread and a connection of its own. Both end soon after it is dropped.
#[derive(Debug)]
#[must_use = "dropping a mirror stops it"]
pub struct Mirror(Mirrored<Blocking>);

/// # Mirrors
impl Client {
    /// Loads the keys that begin with `prefix`, and keeps this [copy](self) current.
    pub fn mirror(&self, prefix: impl AsRef<[u8]>) -> Result<Mirror, ClientError> {
        self.mirror_with(MirrorOptions::prefix(prefix))
    }

    /// Like [`Client::mirror`], with another limit on its size.
    pub fn mirror_with(&self, options: MirrorOptions) -> Result<Mirror, ClientError> {
        block_on(Mirrored::start(self.core.sibling(), options)).map(Mirror)
    }
}

impl Mirror {
    /// The newest copy. It sends no request.
    #[must_use]
    pub fn view(&self) -> View {
        self.0.view()
    }

    /// Waits until a key has changed since the last call, and returns the newest copy.
    ///
    /// During an outage, the call keeps waiting. If the mirror exceeds its limit or loses read
    /// access, the call returns that error once. The mirror keeps retrying, so you can call this
    /// again.
    pub fn changed(&mut self) -> Result<View, ClientError> {
        block_on(self.0.changed())
    }

    /// The time since the mirror was last known to be current. The view has every write that was
    /// acknowledged before then. A healthy mirror checks once a second.
    #[must_use]
    pub fn age(&self) -> Duration {
        self.0.age()
    }

    /// Why the mirror does not follow the cluster now.
    #[must_use]
    pub fn error(&self) -> Option<ClientError> {
        self.0.error()
    }
}
