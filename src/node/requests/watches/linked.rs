//! [`LinkedChanges`]: changes in order, each with the previous state of its key if that is known.
//!
//! A search reads these states in its own job, for many changes at once. It visits their keys in
//! order, and looks up only the first change of each. A lagging watch then takes its replies from
//! the result. It needs further jobs only for the states that exceed the search's limits.

use beachdb_base::SequenceNumber;
use beachdb_base::change::{Change, ChangeKind, Changes};
use beachdb_engine::{EngineError, VersionedValue};
use beachdb_store::kv::ReadFault;
use bytes::Bytes;

/// Gets a key at a sequence number. Blocks on the disk.
type FrozenReader<'a> =
    dyn Fn(&[u8], SequenceNumber) -> Result<Option<VersionedValue>, EngineError> + 'a;

/// A search looks up at most this many keys. This bounds its disk reads.
const MAX_LOOKUPS: usize = 8_192;
/// Changes are linked in groups, so that a limit leaves only the last replies without links.
const GROUP_CHANGES: usize = 2_048;
/// The memory of a link, in addition to its key and value.
const LINK_BYTES: usize = size_of::<Option<Change>>();

#[derive(Debug)]
pub(super) struct LinkedChanges {
    pub changes: Changes,
    /// For each change, the previous put of its key, or a delete if the key had no value. The state
    /// is unknown if the entry is `None` or the vector is too short.
    pub previous: Vec<Option<Change>>,
}

impl From<Changes> for LinkedChanges {
    fn from(changes: Changes) -> Self {
        Self { changes, previous: Vec::new() }
    }
}

impl LinkedChanges {
    /// Keeps all changes, and adds previous states while the combined size fits in `max_bytes`.
    /// Blocks on the disk.
    pub fn read(changes: Changes, reader: &FrozenReader<'_>, max_bytes: usize) -> Self {
        let mut previous = Vec::new();
        let mut bytes: usize = changes.changes.iter().map(Change::size).sum();
        let mut lookups = 0;

        // After a range delete, a key's earlier change may no longer be its previous state.
        let runs = changes.changes.split_inclusive(Change::is_range_delete);
        'groups: for group in runs.flat_map(|run| run.chunks(GROUP_CHANGES)) {
            bytes += LINK_BYTES * group.len();
            if bytes > max_bytes {
                break;
            }
            let mut by_key: Vec<_> = (previous.len()..).zip(group).collect();
            by_key.retain(|(_, change)| !change.is_range_delete());
            by_key.sort_by_key(|(_, change)| &change.key);
            previous.resize(previous.len() + group.len(), None);

            let mut last: Option<&Change> = None;
            for (index, change) in by_key {
                let before = match last.replace(change) {
                    Some(last) if last.key == change.key => last.clone(),
                    _ if lookups == MAX_LOOKUPS => break 'groups,
                    _ => {
                        lookups += 1;
                        // After a fault, the watch repeats the lookup and reports it.
                        let Ok(before) = look_up(reader, change) else { break 'groups };
                        before
                    }
                };

                bytes += before.size();
                if bytes > max_bytes {
                    break 'groups;
                }
                previous[index] = Some(before);
            }
        }
        previous.shrink_to_fit();
        Self { changes, previous }
    }

    pub fn bytes(&self) -> usize {
        let all = self.changes.changes.iter().chain(self.previous.iter().flatten());
        LINK_BYTES * self.previous.len() + all.map(Change::size).sum::<usize>()
    }
}

/// The state of a key just before its change.
fn look_up(reader: &FrozenReader<'_>, change: &Change) -> Result<Change, ReadFault> {
    let (key, seq) = (change.key.clone(), change.seq.prev());
    Ok(match reader(&key, seq)? {
        // Copy the value, because a slice would keep the whole sstable block in memory.
        Some((version, value)) => Change::put(key, version, Bytes::copy_from_slice(&value)),
        None => Change { seq, key, kind: ChangeKind::Delete },
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::{KeyVersion, SequenceNumber};
    use std::sync::mpsc;

    fn put(seq: u64, key: &'static str) -> Change {
        Change::put(key.into(), KeyVersion::first(SequenceNumber(seq)), "value".into())
    }

    /// The previous states, and the keys that were looked up.
    fn link(changes: &[Change], max_bytes: usize) -> (Vec<Option<Change>>, Vec<Bytes>) {
        let (sender, lookups) = mpsc::channel();
        let reader = Box::new(move |key: &[u8], at: SequenceNumber| {
            sender.send(Bytes::copy_from_slice(key)).unwrap();
            match key {
                b"new" => Ok(None),
                b"unreadable" => {
                    Err(EngineError::SnapshotTooOld { seq: at, oldest_readable: at.next() })
                }
                _ => Ok(Some((KeyVersion::first(SequenceNumber(1)), "value".into()))),
            }
        });
        let changes = Changes { changes: changes.to_vec(), through: SequenceNumber(9) };
        let linked = LinkedChanges::read(changes, &reader, max_bytes);
        assert!(linked.bytes() <= max_bytes);
        (linked.previous, lookups.try_iter().collect())
    }

    #[test]
    fn keys_are_looked_up_once_and_in_order() {
        let (previous, lookups) =
            link(&[put(5, "b"), put(6, "new"), put(7, "a"), put(8, "b")], 1 << 20);
        let absent = Change { kind: ChangeKind::Delete, ..put(5, "new") };
        assert_eq!(previous, [put(1, "b"), absent, put(1, "a"), put(5, "b")].map(Some));
        assert_eq!(lookups, ["a", "b", "new"]);
    }

    #[test]
    fn range_delete_needs_a_new_lookup() {
        let range = Change { kind: ChangeKind::DeleteRange { end: "z".into() }, ..put(6, "0") };
        let (previous, lookups) = link(&[put(5, "a"), range, put(7, "a")], 1 << 20);
        assert_eq!(previous, [Some(put(1, "a")), None, Some(put(1, "a"))]);
        assert_eq!(lookups, ["a", "a"]);
    }

    #[test]
    fn linking_stops_at_a_fault_or_the_byte_limit() {
        let only_a = [None, Some(put(1, "a"))];
        assert_eq!(link(&[put(5, "unreadable"), put(6, "a")], 1 << 20).0, only_a);
        assert_eq!(
            link(&[put(5, "b"), put(6, "a")], 2 * LINK_BYTES + 3 * put(1, "a").size()).0,
            only_a
        );
    }
}
