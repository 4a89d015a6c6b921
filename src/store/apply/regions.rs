//! Applies KEYS entries: the rows of regions, and the range delete that belongs to them, in one
//! step.

use crate::apply::{Outcome, Replicated};
use crate::cluster::regions::RegionRefusal;
use crate::features::{FEATURE_RANGE_DELETES, FEATURE_REGIONS};
use crate::kv::Machine;
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::new_history::NewHistory;
use beachdb_base::region::{Birth, KeyRange, KeysChange, Misplaced, Region};
use beachdb_base::{LogIndex, RegionId, Term};
use beachdb_proto::Refusal;
use beachdb_proto::{Effect, ErrorCode, ErrorReply};

/// The error for a request whose keys belong to several regions.
pub fn cross_region(own: RegionId, effect: Effect) -> Refusal {
    let message = format!(
        "the request begins in region {own}, but it also uses keys of another region. Send one request to each region; beachctl region \
         list shows their ranges"
    );
    Refusal::from(ErrorReply::new(ErrorCode::CrossRegion, effect, message))
}

/// A `MOVED` that has only the number of the owner, or 0. The node completes it before it leaves.
pub(super) fn unfinished_moved(owner: RegionId) -> Refusal {
    let owner = Some(Box::new(Region { id: owner, ..Region::default() }));
    Refusal::from(ErrorReply { owner, ..ErrorReply::new(ErrorCode::Moved, Effect::NotApplied, "") })
}

impl Replicated {
    /// The outcome of a user's batch that does not belong to this region. The session is checked
    /// first, because a write that it remembers was applied before the split. So this outcome also
    /// proves that no earlier attempt was applied here.
    pub fn misplaced(
        &self,
        index: LogIndex,
        batch: &BatchRef<'_>,
        why: Misplaced,
    ) -> Option<Outcome> {
        if !self.takes(index, batch) || beachdb_base::planted!(RangeCheckedAtAdmissionOnly) {
            return None;
        }
        Some(match why {
            Misplaced::Across => Outcome::CrossRegion(self.regions.own().id),
            Misplaced::Elsewhere(key) => {
                Outcome::Moved(self.regions.others().owner(&key).map_or(RegionId::ZERO, |r| r.id))
            }
        })
    }

    pub(super) fn apply_keys(
        &mut self,
        machine: &mut Machine,
        (index, term): (LogIndex, Term),
        change: &KeysChange,
    ) -> Outcome {
        self.uses(FEATURE_REGIONS | FEATURE_RANGE_DELETES);
        let changed = self.change_regions(machine, change);
        if let (KeysChange::Shrink(_), Err(refusal)) = (change, &changed) {
            // No client waits for this entry.
            log::warn!("regions: --range-end has changed nothing reason={:?}", refusal.to_string());
        }
        self.sessions.set_region(self.regions.id());
        let mut deletes = WriteBatch::new();
        if let Ok((_, Some(lost))) = &changed {
            deletes.delete_range(&lost.start, &lost.end).expect("the range of a region has keys");
        }
        let deletes = (!deletes.is_empty()).then(|| BatchRef::of_valid(deletes.as_bytes()));
        if beachdb_base::planted!(RangeDeletedFirst) && matches!(change, KeysChange::Split(_)) {
            machine.apply(index, term, deletes, &[]);
            machine.freeze();
        } else {
            machine.apply(index, term, deletes, &self.rows);
            self.rows.clear();
        }
        if let KeysChange::Begin(_) = change {
            machine.skip_seqs(self.history_from);
        }
        if let Ok((_, Some(lost))) = &changed {
            machine.keep_only(self.regions.range());
            machine.compact(&lost.start, (!lost.end.is_empty()).then_some(&lost.end));
        }
        match changed {
            Ok((Some(region), _)) => Outcome::Reserved { index, region },
            Ok((None, _)) => Outcome::Changed { index, seq: machine.last_seq() },
            Err(refusal) => Outcome::RegionRefused(refusal),
        }
    }

    /// Changes the rows. Returns the number that was issued, and the keys that the region loses.
    fn change_regions(
        &mut self,
        machine: &Machine,
        change: &KeysChange,
    ) -> Result<(Option<RegionId>, Option<KeyRange>), RegionRefusal> {
        let regions = &mut self.regions;
        let rows = &mut self.rows;
        Ok(match change {
            KeysChange::Reserve(above) => (Some(regions.reserve(*above, rows)?), None),
            KeysChange::Locate(region) => {
                regions.locate(region, rows);
                (None, None)
            }
            KeysChange::Shrink(end) => (None, Some(regions.shrink(end, rows)?)),
            KeysChange::Split(split) => {
                let Birth { parent, child, .. } = &split.birth;
                regions.check_split(&split.birth)?;
                (None, Some(regions.divide(parent, child, rows)))
            }
            KeysChange::Begin(birth) => {
                let lost = regions.begin(birth, rows);
                // The leases stay with the parent, like all keys that have one.
                self.leases.clear(rows);
                // Roles and alarms are managed through etcd's API, which does not serve this
                // region.
                self.users.clear_roles(rows);
                self.alarms.clear(rows);
                if beachdb_base::planted!(SessionsNotCopied) {
                    self.sessions.forget_outcomes();
                }
                self.begin_history(NewHistory::default(), machine.last_seq());
                (None, Some(lost))
            }
        })
    }
}
