//! [`Permissions`]: the rights of one role. A check takes logarithmic time, because a request may
//! have 100,000 keys.

use beachdb_base::access::Rights;
use std::collections::BTreeMap;
use std::sync::OnceLock;

/// The first key, and the first key after the range. An empty end is after the last key.
pub type Bounds = (Vec<u8>, Vec<u8>);

/// The key ranges that one role may read or write.
#[derive(Clone, Debug, Default)]
pub struct Permissions {
    granted: BTreeMap<Bounds, Rights>,
    /// The ranges that may be read, and those that may be written. Each list is sorted, and its
    /// ranges neither overlap nor touch.
    merged: OnceLock<[Vec<Bounds>; 2]>,
}

impl PartialEq for Permissions {
    fn eq(&self, other: &Self) -> bool {
        self.granted == other.granted
    }
}

impl Eq for Permissions {}

/// Whether `end` is at or before `last`. An empty bound is after the last key.
pub fn ends_within(end: &[u8], last: &[u8]) -> bool {
    last.is_empty() || !end.is_empty() && end <= last
}

impl Permissions {
    /// The permissions as they were granted.
    pub const fn granted(&self) -> &BTreeMap<Bounds, Rights> {
        &self.granted
    }

    /// Sets the rights on exactly this range. Without rights, its permission is removed.
    pub fn set(&mut self, range: Bounds, rights: Rights) {
        self.merged.take();
        if rights == Rights::default() {
            self.granted.remove(&range);
        } else {
            self.granted.insert(range, rights);
        }
    }

    /// The writable ranges if `write` is set, and otherwise the readable ones.
    pub fn ranges(&self, write: bool) -> &[Bounds] {
        &self
            .merged
            .get_or_init(|| [self.merge(|rights| rights.read), self.merge(|rights| rights.write)])
            [usize::from(write)]
    }

    /// The end of the range with this right that contains `key`; `None` if there is none.
    pub fn end_around(&self, write: bool, key: &[u8]) -> Option<&[u8]> {
        let ranges = self.ranges(write);
        let (_, end) = ranges[..ranges.partition_point(|(start, _)| &start[..] <= key)].last()?;
        (end.is_empty() || key < &end[..]).then_some(end)
    }

    fn merge(&self, has_right: fn(&Rights) -> bool) -> Vec<Bounds> {
        let mut merged: Vec<Bounds> = Vec::new();
        for ((start, end), _) in self.granted.iter().filter(|(_, rights)| has_right(rights)) {
            match merged.last_mut().filter(|(_, last)| last.is_empty() || start <= last) {
                Some((_, last)) if ends_within(end, last) => {}
                Some((_, last)) => last.clone_from(end),
                None => merged.push((start.clone(), end.clone())),
            }
        }
        merged
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_env::sim::SimRandom;

    #[test]
    fn merged_ranges_cover_exactly_the_granted_keys() {
        let mut random = SimRandom::new(1);
        let key = |n: u64| if n == 0 { Vec::new() } else { vec![n as u8] };
        for _ in 0..200 {
            let mut permissions = Permissions::default();
            for _ in 0..8 {
                let start = random.below(10);
                let bits = random.below(4);
                let end = Some(start + 1 + random.below(3))
                    .filter(|end| *end <= 10)
                    .map_or(Vec::new(), key);
                permissions
                    .set((key(start), end), Rights { read: bits & 1 != 0, write: bits & 2 != 0 });
                let may_write = |n: &u64| {
                    let contains = |(start, end): &Bounds| {
                        *start <= key(*n) && (end.is_empty() || key(*n) < *end)
                    };
                    permissions
                        .granted
                        .iter()
                        .any(|(range, rights)| rights.write && contains(range))
                };
                for n in 0..12 {
                    let expected = may_write(&n)
                        .then(|| (n..13).find(|n| !may_write(n)).map_or(Vec::new(), key));
                    assert_eq!(
                        permissions.end_around(true, &key(n)),
                        expected.as_deref(),
                        "{n} in {permissions:?}"
                    );
                }
            }
        }
    }
}
