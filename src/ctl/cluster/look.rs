//! [`Look`]: the survey of one region among several.

use super::collect::Survey;
use super::session::Session;
use beachdb_base::region::{Region, RegionMap};
use beachdb_proto::documents::MemberStatus;

/// One region, and what its members say.
pub(crate) struct Look {
    pub region: Region,
    pub survey: Survey,
}

impl Look {
    /// Asks the members of all regions at once.
    pub fn at_all(session: &Session, map: &RegionMap, take: fn(&Session) -> Survey) -> Vec<Self> {
        std::thread::scope(|scope| {
            let asking = map.by_key().into_iter().map(|region| {
                let there = session.at(region.id, region.endpoints());
                scope.spawn(move || Self { region: region.clone(), survey: take(&there) })
            });
            let asking: Vec<_> = asking.collect();
            asking
                .into_iter()
                .map(|thread| thread.join().expect("a survey does not panic"))
                .collect()
        })
    }

    /// Turns the counters into their growth since an earlier look.
    pub fn compare_all(looks: &mut [Self], earlier: &[Self], seconds: f64) {
        for look in looks {
            if let Some(before) = earlier.iter().find(|before| before.region.id == look.region.id) {
                look.survey.compare(&before.survey, seconds);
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

    /// The writes that its clients have made in a second, between two looks.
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
