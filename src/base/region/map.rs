//! [`RegionMap`]: which region has a key. Nodes, the client's router, and the simulator's clients
//! all route by it.

use super::Region;
use crate::ids::RegionId;
use std::collections::BTreeMap;

/// The newest record of each known region. The records may be of different ages, so their ranges
/// may overlap or leave gaps.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RegionMap {
    by_id: BTreeMap<RegionId, Region>,
}

impl RegionMap {
    /// Keeps the newer range and the newer addresses of a region. Of two address lists with the
    /// same version, `news` is kept.
    pub fn learn(&mut self, news: &Region) {
        let known = self.by_id.entry(news.id).or_insert_with(|| news.clone());
        if news.epoch > known.epoch || crate::planted!(OldMapWins) {
            known.epoch = news.epoch;
            known.range = news.range.clone();
        }
        let is_newer = news.members_at >= known.members_at || known.addresses.is_empty();
        if is_newer && !news.addresses.is_empty() {
            if !news.leader.is_empty() || !news.addresses.contains(&known.leader) {
                known.leader.clone_from(&news.leader);
            }
            known.members_at = news.members_at;
            known.addresses = news.addresses.clone();
        }
    }

    /// The record of a region.
    #[must_use]
    pub fn get(&self, id: RegionId) -> Option<&Region> {
        self.by_id.get(&id)
    }

    /// The records, by number.
    pub fn iter(&self) -> impl Iterator<Item = &Region> {
        self.by_id.values()
    }

    /// The records, by their first keys.
    #[must_use]
    pub fn by_key(&self) -> Vec<&Region> {
        let mut regions: Vec<&Region> = self.iter().collect();
        regions.sort_by_key(|region| &region.range.start);
        regions
    }

    /// The region to ask for `key`. Regions keep their first keys, so it is the last one that
    /// starts early enough, whatever its end is said to be. If it no longer has the key, it knows a
    /// later region.
    #[must_use]
    pub fn owner(&self, key: &[u8]) -> Option<&Region> {
        self.last_start(|start| start <= key)
    }

    /// The region to ask for the keys just before `end`. An empty `end` is after the last key.
    #[must_use]
    pub fn owner_before(&self, end: &[u8]) -> Option<&Region> {
        self.last_start(|start| end.is_empty() || start < end)
    }

    fn last_start(&self, is_early: impl Fn(&[u8]) -> bool) -> Option<&Region> {
        let early = self.iter().filter(|region| is_early(&region.range.start));
        early.max_by_key(|region| &region.range.start)
    }
}

impl<'a> Extend<&'a Region> for RegionMap {
    fn extend<T: IntoIterator<Item = &'a Region>>(&mut self, regions: T) {
        regions.into_iter().for_each(|region| self.learn(region));
    }
}

impl<'a> FromIterator<&'a Region> for RegionMap {
    fn from_iter<T: IntoIterator<Item = &'a Region>>(regions: T) -> Self {
        let mut map = Self::default();
        map.extend(regions);
        map
    }
}
