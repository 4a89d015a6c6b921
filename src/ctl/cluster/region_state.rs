//! [`RegionState`]: one region among several, with the documents of its members.

use super::answers::in_parallel;
use super::collect::Survey;
use super::session::Session;
use beachdb_base::region::{Region, RegionMap};
use beachdb_proto::documents::MemberStatus;

/// The record of a region, and the replies of its members.
pub(crate) struct RegionState {
    pub region: Region,
    pub survey: Survey,
}

impl RegionState {
    /// Asks the members of all regions at once.
    pub fn collect_all(
        session: &Session,
        map: &RegionMap,
        take: fn(&Session) -> Survey,
    ) -> Vec<Self> {
        in_parallel(&map.by_key(), |&region| Self {
            region: region.clone(),
            survey: take(&session.in_region(region)),
        })
    }

    /// Turns the counters into their growth since the `earlier` states.
    pub fn compare_all(states: &mut [Self], earlier: &[Self], seconds: f64) {
        for state in states {
            if let Some(before) = earlier.iter().find(|before| before.region.id == state.region.id)
            {
                state.survey.compare(&before.survey, seconds);
            }
        }
    }

    /// The members, as the leader knows them, or else as another member does.
    pub fn members(&self) -> &[MemberStatus] {
        self.survey.members()
    }

    /// Whether this member's own replica has answered.
    pub fn has_replica(&self, member: &MemberStatus) -> bool {
        self.survey
            .answers()
            .any(|(node, answer)| member.node == node && member.has_incarnation_of(&answer.status))
    }

    /// The writes that its clients have made in a second, between two states.
    pub fn writes_per_s(&self) -> f64 {
        let is_write =
            |kind: &str| ["put", "delete", "write", "txn"].contains(&&*kind.to_lowercase());
        let all = self.survey.answers().flat_map(|(_, answer)| answer.outcomes());
        let writes: u64 = all
            .filter(|((kind, outcome), _)| is_write(kind) && *outcome == "ok")
            .map(|(_, count)| count)
            .sum();
        if self.survey.seconds > 0.0 { writes as f64 / self.survey.seconds } else { 0.0 }
    }
}
