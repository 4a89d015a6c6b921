//! Events on the servers and the time of requests by stage, from the STATUS and STATS replies of
//! beachd.
//!
//! All values are differences of counters that only grow, so that they cover the measured window
//! and not the time before it. If a counter is smaller than before, the server was restarted, and
//! the whole new count is used.

use crate::latency::round_us;
use beachdb_base::trace::Stage;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

const SECOND_NS: u64 = 1_000_000_000;

/// The replies of a node at one moment.
#[derive(Clone, Debug)]
pub struct NodeStats {
    status: Status,
    stats: Stats,
}

/// The fields of STATUS that are used.
#[derive(Clone, Debug, Deserialize)]
struct Status {
    node: u64,
    version: String,
    role: String,
    term: u64,
    leader: Option<u64>,
    #[serde(default)]
    settings: Value,
}

/// The fields of STATS that are used.
#[derive(Clone, Debug, Deserialize)]
struct Stats {
    engine: Engine,
    requests: Requests,
    stages: BTreeMap<String, StageStats>,
}

#[derive(Clone, Debug, Deserialize)]
struct Engine {
    flushes: u64,
    flush_ms: u64,
    compactions: u64,
    compaction_state: String,
    /// Milliseconds by reason.
    stalls: BTreeMap<String, u64>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
struct Requests {
    busy: u64,
}

#[derive(Clone, Debug, Deserialize)]
struct StageStats {
    sum_us: f64,
    /// The upper bound of each bucket, and its number of samples.
    buckets: Vec<(u64, u64)>,
}

/// One attempt to query a node.
#[derive(Clone, Debug)]
pub struct Look {
    /// Its time, by [`crate::clock::now`].
    pub at: u64,
    /// The reply; `None` if there was none in time.
    pub replies: Option<NodeStats>,
}

/// A kind of [`Event`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum What {
    /// Another node became the leader.
    Leader,
    /// The node stopped replying, or replied again.
    Silence,
    /// Writes were stalled.
    Stall,
    /// Requests were refused because too many were waiting.
    Busy,
    /// A memtable was flushed to an sstable.
    Flush,
    /// Sstables were merged.
    Compaction,
}

impl What {
    /// All kinds. The first ones have the largest effect on latency.
    pub const ALL: [Self; 6] =
        [Self::Leader, Self::Silence, Self::Stall, Self::Busy, Self::Flush, Self::Compaction];

    /// The name, as in JSON.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Silence => "silence",
            Self::Stall => "stall",
            Self::Busy => "busy",
            Self::Flush => "flush",
            Self::Compaction => "compaction",
        }
    }
}

/// An event on a node in one second of the window.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Event {
    /// The second, as in the timeline.
    pub second: u64,
    /// The node; for a change of leader, the new leader.
    pub node: u64,
    /// Its kind.
    pub event: What,
    /// A description with numbers.
    pub text: String,
}

/// The time that requests spent in one stage during the window.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct StageWindow {
    /// Its name; `base::trace::Stage` describes it.
    pub stage: &'static str,
    /// Samples: requests, log groups, or turns of the loop.
    pub count: u64,
    /// Their mean, exact.
    pub mean_us: f64,
    /// Their median. Percentiles are at most an eighth too high.
    pub p50_us: f64,
    /// 99th percentile.
    pub p99_us: f64,
}

impl NodeStats {
    /// Reads the answers to STATUS and STATS.
    pub fn parse(status: &str, stats: &str) -> serde_json::Result<Self> {
        Ok(Self { status: serde_json::from_str(status)?, stats: serde_json::from_str(stats)? })
    }

    /// The node's number, its role, and its version.
    #[must_use]
    pub fn who(&self) -> (u64, &str, &str) {
        (self.status.node, &self.status.role, &self.status.version)
    }

    /// The node's settings by name; null if the reply does not contain them.
    #[must_use]
    pub const fn settings(&self) -> &Value {
        &self.status.settings
    }

    /// The events since `before`, with descriptions.
    fn since(&self, before: &Self) -> Vec<(What, String)> {
        let now = &self.stats;
        let then = &before.stats;
        let grown = |now: u64, then: u64| if now < then { now } else { now - then };
        let mut happened = Vec::new();
        let stalls = now.engine.stalls.iter().filter_map(|(reason, ms)| {
            let ms = grown(*ms, then.engine.stalls.get(reason).copied().unwrap_or(0));
            (ms > 0).then(|| format!("{ms} ms ({})", reason.trim_end_matches("_ms")))
        });
        let stalls: Vec<String> = stalls.collect();
        if !stalls.is_empty() {
            happened.push((What::Stall, format!("stalled writes for {}", stalls.join(", "))));
        }
        let busy = grown(now.requests.busy, then.requests.busy);
        if busy > 0 {
            happened.push((What::Busy, format!("refused requests as busy: {busy}")));
        }
        let flushes = grown(now.engine.flushes, then.engine.flushes);
        if flushes > 0 {
            let ms = grown(now.engine.flush_ms, then.engine.flush_ms);
            let memtables =
                if flushes == 1 { "a memtable".into() } else { format!("{flushes} memtables") };
            happened.push((What::Flush, format!("flushed {memtables} in {ms} ms")));
        }
        let compactions = grown(now.engine.compactions, then.engine.compactions);
        let runs = now.engine.compaction_state == "running";
        if compactions > 0 || runs {
            let text = match (compactions, runs) {
                (0, _) => "is compacting".into(),
                (1, _) => "finished a compaction".into(),
                (n, _) => format!("finished {n} compactions"),
            };
            happened.push((What::Compaction, text));
        }
        happened
    }
}

/// The events on the nodes, by second of the window that began at `from`. The looks of each node
/// are in order of time.
#[must_use]
pub fn events(from: u64, nodes: &[Vec<Look>]) -> Vec<Event> {
    // A reply covers the time since the previous one.
    let second = |before: &Look| before.at.saturating_sub(from) / SECOND_NS;
    let mut events = Vec::new();
    for looks in nodes {
        let Some(first) = looks.iter().find_map(|look| look.replies.as_ref()) else { continue };
        let mut last = first;
        for pair in looks.windows(2) {
            let mut add = |event, text| {
                let node = first.status.node;
                events.push(Event { second: second(&pair[0]), node, event, text });
            };
            match (&pair[0].replies, &pair[1].replies) {
                (Some(_), None) => add(What::Silence, "does not reply".into()),
                (None, Some(_)) => add(What::Silence, "replies again".into()),
                _ => {}
            }
            if let Some(now) = &pair[1].replies {
                now.since(last).into_iter().for_each(|(event, text)| add(event, text));
                last = now;
            }
        }
    }
    events.extend(leaders(from, nodes));
    events.sort_by_key(|event| (event.second, event.event, event.node));
    events
}

/// Changes of the leader. The reply with the highest term is right.
fn leaders(from: u64, nodes: &[Vec<Look>]) -> Vec<Event> {
    let mut said: Vec<(u64, u64, u64)> = nodes
        .iter()
        .flatten()
        .filter_map(|look| {
            let status = &look.replies.as_ref()?.status;
            Some((look.at, status.term, status.leader?))
        })
        .collect();
    said.sort_unstable();
    let mut known = None;
    let mut events = Vec::new();
    for (at, term, leader) in said {
        match known {
            Some((newest, _)) if term <= newest => continue,
            Some((_, before)) if before != leader => events.push(Event {
                second: (at.saturating_sub(from) / SECOND_NS).saturating_sub(1),
                node: leader,
                event: What::Leader,
                text: format!("became leader in term {term}, after node {before}"),
            }),
            _ => {}
        }
        known = Some((term, leader));
    }
    events
}

/// The time of a node's requests by stage, between its first and its last reply.
#[must_use]
pub fn stages(looks: &[Look]) -> Vec<StageWindow> {
    let replies: Vec<&NodeStats> = looks.iter().filter_map(|look| look.replies.as_ref()).collect();
    let window = |stage: Stage| {
        let mut sum_us = 0.0;
        let mut buckets = BTreeMap::new();
        for pair in replies.windows(2) {
            let [before, now] =
                [pair[0], pair[1]].map(|replies| replies.stats.stages.get(stage.name()));
            let Some(now) = now else { continue };
            let count = |stage: &StageStats| stage.buckets.iter().map(|(_, n)| n).sum::<u64>();
            let before = before.filter(|before| count(before) <= count(now));
            sum_us += now.sum_us - before.map_or(0.0, |before| before.sum_us);
            for (to, samples) in &now.buckets {
                *buckets.entry(*to).or_insert(0) += samples;
            }
            for (to, samples) in before.iter().flat_map(|before| &before.buckets) {
                let left = buckets.entry(*to).or_insert(0);
                *left = left.saturating_sub(*samples);
            }
        }
        let count: u64 = buckets.values().sum();
        (count > 0).then(|| StageWindow {
            stage: stage.name(),
            count,
            mean_us: round_us(sum_us * 1e3 / count as f64),
            p50_us: round_us(quantile(&buckets, count, 0.5)),
            p99_us: round_us(quantile(&buckets, count, 0.99)),
        })
    };
    Stage::ALL.into_iter().filter_map(window).collect()
}

/// The upper bound of the bucket that contains a quantile.
fn quantile(buckets: &BTreeMap<u64, u64>, count: u64, quantile: f64) -> f64 {
    let mut left = (count as f64 * quantile).ceil() as u64;
    for (to, samples) in buckets {
        if *samples >= left {
            return *to as f64;
        }
        left -= samples;
    }
    0.0
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// A look at second `at`; `change` edits the replies of an idle node.
    fn look(at: u64, change: impl FnOnce(&mut Value, &mut Value)) -> Look {
        let mut status =
            json!({"node": 1, "version": "0", "role": "leader", "term": 3, "leader": 1});
        let mut stats = json!({
            "engine": {"flushes": 5, "flush_ms": 700, "compactions": 2, "compaction_state": "idle",
                "stalls": {"memtables_ms": 40, "level0_ms": 0}},
            "requests": {"busy": 9},
            "stages": {"sync": {"count": 4, "sum_us": 100.0, "buckets": [[1000, 3], [64000, 1]]}},
        });
        change(&mut status, &mut stats);
        let replies = NodeStats::parse(&status.to_string(), &stats.to_string()).unwrap();
        Look { at: at * SECOND_NS + 1_000_000, replies: Some(replies) }
    }

    fn texts(nodes: &[Vec<Look>]) -> Vec<String> {
        let text =
            |e: Event| format!("{} s node {} {}: {}", e.second, e.node, e.event.name(), e.text);
        events(10 * SECOND_NS, nodes).into_iter().map(text).collect()
    }

    #[test]
    fn only_what_grew_is_an_event_and_it_is_of_the_second_before_the_answer() {
        let busy = |_: &mut Value, stats: &mut Value| {
            stats["engine"]["flushes"] = json!(6);
            stats["engine"]["flush_ms"] = json!(910);
            stats["engine"]["compaction_state"] = json!("running");
            stats["engine"]["stalls"]["memtables_ms"] = json!(75);
            stats["requests"]["busy"] = json!(10);
        };
        let done = |status: &mut Value, stats: &mut Value| {
            busy(status, stats);
            stats["engine"]["compaction_state"] = json!("idle");
            stats["engine"]["compactions"] = json!(3);
        };
        let looks = vec![
            look(10, |_, _| {}),
            look(11, |_, _| {}),
            look(12, busy),
            look(13, done),
            look(14, done),
        ];
        assert_eq!(
            texts(&[looks]),
            [
                "1 s node 1 stall: stalled writes for 35 ms (memtables)",
                "1 s node 1 busy: refused requests as busy: 1",
                "1 s node 1 flush: flushed a memtable in 210 ms",
                "1 s node 1 compaction: is compacting",
                "2 s node 1 compaction: finished a compaction",
            ]
        );
    }

    #[test]
    fn a_failover_is_told_once_by_whoever_knows_the_highest_term() {
        let says = |node: u64, term: u64, leader: Value| {
            move |status: &mut Value, _: &mut Value| {
                status["node"] = json!(node);
                status["term"] = json!(term);
                status["leader"] = leader;
            }
        };
        let silent = |at: u64| Look { at: at * SECOND_NS, replies: None };
        let first = vec![
            look(10, says(1, 3, json!(1))),
            silent(11),
            silent(12),
            look(13, says(1, 5, json!(2))),
        ];
        let second = vec![
            look(10, says(2, 3, json!(1))),
            look(11, says(2, 4, Value::Null)),
            look(12, says(2, 5, json!(2))),
            look(13, says(2, 5, json!(2))),
        ];
        assert_eq!(
            texts(&[first, second]),
            [
                "0 s node 1 silence: does not reply",
                "1 s node 2 leader: became leader in term 5, after node 1",
                "2 s node 1 silence: replies again",
            ]
        );
    }

    #[test]
    fn stages_are_those_of_the_window_also_over_a_restart() {
        let with = |sum: f64, buckets: Value| {
            move |_: &mut Value, stats: &mut Value| {
                stats["stages"]["sync"] = json!({"count": 0, "sum_us": sum, "buckets": buckets});
            }
        };
        let window = |looks: &[Look]| stages(looks).remove(0);
        let grown = with(500.0, json!([[1000, 3], [2000, 9], [64000, 2]]));
        let mut looks = vec![look(10, |_, _| {}), look(11, grown)];
        let expected =
            StageWindow { stage: "sync", count: 10, mean_us: 40.0, p50_us: 2.0, p99_us: 64.0 };
        assert_eq!(window(&looks), expected);
        looks.push(look(12, with(60.0, json!([[8000, 10]]))));
        let expected =
            StageWindow { stage: "sync", count: 20, mean_us: 23.0, p50_us: 8.0, p99_us: 64.0 };
        assert_eq!(window(&looks), expected);
        assert_eq!(stages(&looks[..1]), [], "one answer is no window");
    }
}
