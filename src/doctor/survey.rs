//! [`Survey`]: the documents of all nodes of a cluster, and their changes since an earlier survey.

use beachdb_base::trace::Stage;
use beachdb_proto::documents::{
    Clients, Document, MemberStatus, MembersStatus, Stats, Status, UsersStatus,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Requests that only inspect a node.
const OF_TOOLS: [&str; 8] =
    ["HELLO", "PING", "STATUS", "STATS", "MEMBERS", "USERS", "MONITOR", "TRACE"];

/// The documents of a node, or why it did not reply.
#[derive(Clone, Debug)]
pub struct Node {
    /// Where it was asked.
    pub endpoint: String,
    /// Its number, when it is known.
    pub number: Option<u64>,
    /// `Err`: why there is no answer, for people.
    pub answer: Result<Answer, String>,
}

/// The documents of one node. `doctor --save` writes these fields under their names.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Answer {
    /// STATUS.
    pub status: Document<Status>,
    /// STATS.
    pub stats: Document<Stats>,
    /// MEMBERS.
    pub members: Document<MembersStatus>,
    /// TRACE of the clients; `None` if it was not requested, or the user is no admin.
    pub clients: Option<Document<Clients>>,
    /// USERS; `None` if it was not requested, or the user is no admin.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub users: Option<Document<UsersStatus>>,
    /// Why the node has refused the login or the expected cluster. It has then answered without
    /// them.
    pub refusal: Option<String>,
    /// STATS of an earlier survey; `None` if there was none, or the node has restarted since.
    pub earlier: Option<Document<Stats>>,
    /// The least and the most milliseconds by which the node's clock is ahead of ours. They differ
    /// by the duration of the request.
    pub ahead_ms: Option<(i64, i64)>,
}

/// All nodes at one moment.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// By number; first those whose number is not known.
    pub nodes: Vec<Node>,
    /// Seconds since the earlier survey; 0: there was none.
    pub seconds: f64,
    /// The node that has asked the others over its links; `None` if a client has asked them.
    pub asked_by: Option<u64>,
}

impl Survey {
    /// Records the counters of a survey that was taken `seconds` earlier.
    pub fn compare(&mut self, earlier: &Self, seconds: f64) {
        self.seconds = seconds;
        for node in &mut self.nodes {
            let Ok(answer) = &mut node.answer else { continue };
            let before = earlier.answers().find(|(number, _)| Some(*number) == node.number);
            let uptime = |answer: &Answer| answer.status.uptime_ms;
            if let Some((_, before)) = before.filter(|(_, b)| uptime(b) <= uptime(answer)) {
                answer.earlier = Some(before.stats.clone());
            } else if uptime(answer).is_none_or(|ms| ms as f64 > seconds * 1e3) {
                // The node did not reply the first time, so its counters say nothing about the
                // interval.
                answer.earlier = Some(answer.stats.clone());
            }
            // Otherwise the node was started during the interval, and has counted from 0.
        }
    }

    /// The numbers and documents of those that answered.
    pub fn answers(&self) -> impl Iterator<Item = (u64, &Answer)> {
        self.nodes.iter().filter_map(|node| Some((node.number?, node.answer.as_ref().ok()?)))
    }

    /// The documents of the node with this number, if it has answered.
    #[must_use]
    pub fn answer(&self, node: u64) -> Option<&Answer> {
        self.answers().find(|(other, _)| *other == node).map(|(_, answer)| answer)
    }

    /// Where the node with this number was asked.
    #[must_use]
    pub fn endpoint(&self, node: u64) -> &str {
        let asked = self.nodes.iter().find(|one| one.number == Some(node));
        asked.map_or("HOST:PORT", |one| &one.endpoint)
    }

    /// The leader, if it has answered. If several nodes claim to lead, the highest term decides.
    #[must_use]
    pub fn leader(&self) -> Option<(u64, &Answer)> {
        let leaders = self
            .answers()
            .filter(|(_, answer)| answer.status.is_leader() && !answer.is_out_of_service());
        leaders.max_by_key(|(_, answer)| answer.status.term)
    }

    /// The answer of the leader, or else of the node with the latest term.
    #[must_use]
    pub fn best(&self) -> Option<&Answer> {
        let latest = || self.answers().max_by_key(|(_, answer)| answer.status.term);
        self.leader().or_else(latest).map(|(_, answer)| answer)
    }

    /// The members, according to the [best](Self::best) answer.
    #[must_use]
    pub fn members(&self) -> &[MemberStatus] {
        self.best().map_or(&[], |best| &best.members.members)
    }

    /// The name of the cluster, for people.
    #[must_use]
    pub fn cluster(&self) -> &str {
        self.best().and_then(|best| best.status.cluster.as_deref()).unwrap_or("unknown")
    }

    /// Everything as one document, for later analysis; see [`Survey::from_json`].
    #[must_use]
    pub fn to_json(&self) -> Value {
        let nodes = self.nodes.iter().map(|node| {
            let mut json = match &node.answer {
                Ok(answer) => json!(answer),
                Err(e) => json!({"error": e}),
            };
            json["endpoint"] = json!(node.endpoint);
            json["node"] = json!(node.number);
            json
        });
        json!({"schema": 1, "seconds": self.seconds, "nodes": nodes.collect::<Vec<_>>()})
    }

    /// What [`Survey::to_json`] made; `None` when it is something else.
    #[must_use]
    pub fn from_json(document: &Value) -> Option<Self> {
        #[derive(Deserialize)]
        struct Saved {
            seconds: f64,
            nodes: Vec<Document<SavedNode>>,
        }
        #[derive(Deserialize)]
        struct SavedNode {
            endpoint: String,
            node: Option<u64>,
            error: Option<String>,
        }
        let Saved { seconds, nodes } = Saved::deserialize(document).ok()?;
        let node = |saved: &Document<SavedNode>| {
            let answer = match &saved.error {
                Some(error) => Err(error.clone()),
                None => Ok(Answer::deserialize(saved.json()).ok()?),
            };
            Some(Node { endpoint: saved.endpoint.clone(), number: saved.node, answer })
        };
        Some(Self {
            nodes: nodes.iter().map(node).collect::<Option<_>>()?,
            seconds,
            asked_by: None,
        })
    }
}

impl Node {
    /// The node's own number replaces the expected one.
    #[must_use]
    pub fn new(endpoint: String, number: Option<u64>, answer: Result<Answer, String>) -> Self {
        let own = answer.as_ref().ok().and_then(|answer| answer.status.node);
        Self { endpoint, number: own.or(number), answer }
    }
}

impl Answer {
    /// The time since the node's last pause has ended.
    pub(crate) fn resumed_ms(&self) -> Option<u64> {
        self.status.health.as_ref()?.resumed_ms
    }

    /// Whether the node serves only its status.
    pub(crate) fn is_out_of_service(&self) -> bool {
        matches!(self.status.state.as_deref(), Some("conflict" | "removed"))
    }

    /// How much a counter of STATS grew since the earlier survey, or since the node's start when
    /// there was none.
    #[must_use]
    pub fn grown(&self, counter: impl Fn(&Stats) -> Option<u64>) -> u64 {
        let earlier = self.earlier.as_deref().and_then(&counter);
        counter(&self.stats).unwrap_or(0).saturating_sub(earlier.unwrap_or(0))
    }

    /// The hits and the misses of the cache since the earlier survey.
    #[must_use]
    pub fn cache_reads(&self) -> (u64, u64) {
        let hits = self.grown(|stats| Some(stats.engine.cache.as_ref()?.hits));
        let misses = self.grown(|stats| Some(stats.engine.cache.as_ref()?.misses));
        (hits, misses)
    }

    /// The number of replies to `request` with this outcome since the earlier survey.
    #[must_use]
    pub fn replies(&self, request: &str, outcome: &str) -> u64 {
        self.grown(|stats| stats.outcomes.get(request)?.get(outcome).copied())
    }

    /// Answers since the earlier survey, by request and outcome; without those that tools like this
    /// one ask for.
    #[must_use]
    pub fn outcomes(&self) -> BTreeMap<(&str, &str), u64> {
        let mut all = BTreeMap::new();
        for (request, outcomes) in &self.stats.outcomes {
            for outcome in outcomes.keys().filter(|_| !OF_TOOLS.contains(&request.as_str())) {
                all.insert((request.as_str(), outcome.as_str()), self.replies(request, outcome));
            }
        }
        all
    }

    /// The samples of a stage since the earlier survey.
    #[must_use]
    pub fn stage(&self, stage: Stage) -> Histogram {
        let before = self.earlier.as_ref().map(|earlier| Histogram::of(earlier, stage));
        Histogram::of(&self.stats, stage).without(&before.unwrap_or_default())
    }
}

/// Samples by how long they took: the longest nanoseconds of a bucket, and how many.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Histogram(BTreeMap<u64, u64>);

impl Histogram {
    /// The samples of a stage since the node's start.
    #[must_use]
    pub fn of(stats: &Stats, stage: Stage) -> Self {
        let buckets = stats.stages.get(stage.name()).into_iter().flat_map(|stage| &stage.buckets);
        Self(buckets.copied().collect())
    }

    /// What came after an earlier one of the same stage.
    #[must_use]
    pub fn without(mut self, earlier: &Self) -> Self {
        for (end, samples) in &earlier.0 {
            if let Some(now) = self.0.get_mut(end) {
                *now = now.saturating_sub(*samples);
            }
        }
        self.0.retain(|_, samples| *samples > 0);
        self
    }

    /// All samples.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.0.values().sum()
    }

    /// Nanoseconds that this part of the samples took at most; `None` without samples.
    #[must_use]
    pub fn quantile(&self, part: f64) -> Option<u64> {
        let rank = ((self.count() as f64 * part).ceil() as u64).max(1);
        let mut seen = 0;
        self.0.iter().find_map(|(end, samples)| {
            seen += samples;
            (seen >= rank).then_some(*end)
        })
    }
}

/// Nanoseconds for people: `0.35 ms`, `41 ms`, `1.2 s`.
#[must_use]
pub fn time(ns: u64) -> String {
    let ms = ns as f64 / 1e6;
    match ms {
        ..0.1 => format!("{:.0} µs", ms * 1e3),
        ..10.0 => format!("{ms:.1} ms"),
        ..1_000.0 => format!("{ms:.0} ms"),
        ..120_000.0 => format!("{:.1} s", ms / 1e3),
        ..7_200_000.0 => format!("{:.0} min", ms / 6e4),
        _ => format!("{:.1} h", ms / 3.6e6),
    }
}

/// With commas between thousands.
#[must_use]
pub fn grouped(n: u64) -> String {
    let digits = n.to_string();
    let mut out = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_node_counted_before_the_window_is_never_of_the_window() {
        let survey = |uptime_ms: u64, gets: u64| {
            let members = json!({"cluster": "beach", "node": 1, "index": 0, "committed": true, "members": []});
            let answer = json!({
                "status": {"uptime_ms": uptime_ms},
                "stats": {"outcomes": {"GET": {"ok": gets}}},
                "members": members,
            });
            let answer = Answer::deserialize(answer).unwrap();
            let endpoint = "127.0.0.1:7400".to_owned();
            let number = Some(1);
            Survey {
                nodes: vec![Node { endpoint, number, answer: Ok(answer) }],
                ..Survey::default()
            }
        };
        let mut silent = survey(0, 0);
        silent.nodes[0].answer = Err("timed out".into());
        let cases = [
            ("it goes on", survey(60_000, 500), survey(61_000, 520), 20),
            ("it was started meanwhile", survey(60_000, 500), survey(400, 7), 7),
            ("it did not answer before", silent.clone(), survey(61_000, 520), 0),
            ("it was down before", silent, survey(400, 7), 7),
        ];
        for (case, before, mut after, gets) in cases {
            after.compare(&before, 1.0);
            let (_, answer) = after.answers().next().unwrap();
            assert_eq!(answer.replies("GET", "ok"), gets, "{case}");
        }
    }

    #[test]
    fn what_came_between_two_surveys_has_its_own_percentiles() {
        let before = Histogram([(1_000, 90), (5_000, 10)].into());
        let after = Histogram([(1_000, 91), (5_000, 10), (9_000, 3)].into());
        let between = after.clone().without(&before);
        assert_eq!((between.count(), between.quantile(0.5)), (4, Some(9_000)));
        assert_eq!(between.quantile(0.01), Some(1_000));
        assert_eq!(after.quantile(0.5), Some(1_000));
        assert_eq!(Histogram::of(&Stats::default(), Stage::Sync).quantile(0.5), None);
    }

    #[test]
    fn times_and_counts_are_short() {
        let times = [900, 350_000, 4_060_000, 41_200_000, 1_240_000_000, 600_000_000_000].map(time);
        assert_eq!(times, ["1 µs", "0.3 ms", "4.1 ms", "41 ms", "1.2 s", "10 min"]);
        assert_eq!([0, 999, 1_000, 12_345_678].map(grouped), ["0", "999", "1,000", "12,345,678"]);
    }
}
