//! Dumps of several nodes as one timeline, in the JSON that <https://ui.perfetto.dev> and Chrome's
//! tracing read: a process is a node, a thread is a kind of work.
//!
//! What took time, and how long a role lasted, is a slice (`X`); the rest is an instant (`i`).
//! Slices of one thread may not overlap there, so one that would reach into the one before it (its
//! end was noticed late) begins where that one ends. A role ends with the next one, or with the
//! last dump of its run of the process: where the numbers of events begin again, the process was
//! down in between.
//!
//! The nodes are put side by side by their machines' clocks: a dump has the time of day beside the
//! time of its events. So they are as exact to each other as these clocks are: on one machine to
//! the microsecond, with NTP to a few milliseconds.

use beachdb_base::dump::Dump;
use beachdb_base::recorder::{TraceEvent, TraceRecord};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Kinds of work, by thread from 1 on.
const THREADS: [&str; 7] =
    ["leadership", "log", "flush", "compaction", "loop", "clients", "other nodes"];

const fn thread(event: &TraceEvent) -> usize {
    match event {
        TraceEvent::RoleChange { .. } => 1,
        TraceEvent::LogSync { .. } => 2,
        TraceEvent::MemtableFrozen { .. } | TraceEvent::Flush { .. } => 3,
        TraceEvent::Compaction { .. } => 4,
        TraceEvent::LoopStall { .. } => 5,
        TraceEvent::PeerUp { .. }
        | TraceEvent::PeerDown { .. }
        | TraceEvent::SnapshotSent { .. }
        | TraceEvent::SnapshotInstalled { .. } => 7,
        _ => 6,
    }
}

/// A slice, or an instant.
struct Mark<'a> {
    node: u64,
    /// Nanoseconds since 1970.
    from: u64,
    /// Not before `from`; `None`: an instant.
    to: Option<u64>,
    record: &'a TraceRecord,
}

/// Merges the dumps into one timeline. An event that is in several dumps of a node appears once.
#[must_use]
pub fn timeline(dumps: &[Dump]) -> Value {
    let mut events = BTreeMap::new();
    let mut seen = BTreeSet::new();
    // When each node was dumped.
    let mut dumped: BTreeMap<u64, BTreeSet<u64>> = BTreeMap::new();
    for Dump { header, records, .. } in dumps {
        let node = header.node.0;
        dumped.entry(node).or_default().insert(header.wall_ns);
        // One run of the process has one event of a number, and no other run one of the same time.
        for record in records.iter().filter(|record| seen.insert((node, record.number, record.at)))
        {
            events.insert((node, header.wall_of(record.at), record.number), record);
        }
    }
    let mut marks: Vec<Mark<'_>> = Vec::new();
    // The last role of each node, and when the last work of each thread ended.
    let mut roles = BTreeMap::new();
    let mut busy = BTreeMap::new();
    for ((node, at, _), record) in events {
        let mut from = at;
        let mut to = None;
        if let TraceEvent::RoleChange { .. } = record.event {
            let known_to = |time: u64| dumped[&node].range(..=time).next_back().copied();
            if let Some(before) = roles.insert(node, marks.len()) {
                let before: &mut Mark<'_> = &mut marks[before];
                let same_run = before.record.number < record.number;
                let end = if same_run { Some(at) } else { known_to(at) };
                before.to = end.max(Some(before.from));
            }
            to = known_to(u64::MAX).max(Some(at));
        } else if let Some(ns) = record.event.duration_ns() {
            let end = busy.entry((node, thread(&record.event))).or_default();
            from = at.saturating_sub(ns).max(*end);
            *end = at.max(from);
            to = Some(*end);
        }
        marks.push(Mark { node, from, to, record });
    }
    marks.sort_by_key(|mark| mark.from);
    let first = marks.first().map_or(0, |mark| mark.from);
    let mut out: Vec<Value> = dumped.keys().flat_map(|node| names(*node)).collect();
    out.extend(marks.iter().map(|mark| mark.json(first)));
    // As text: JavaScript has no such numbers.
    let other = json!({"begins_at_unix_ns": first.to_string()});
    json!({"traceEvents": out, "displayTimeUnit": "ms", "otherData": other})
}

/// The names of a node and of its threads, which stay in this order.
fn names(node: u64) -> Vec<Value> {
    let name = |what: &str, tid: usize, args: Value| json!({"ph": "M", "ts": 0, "pid": node, "tid": tid, "name": what, "args": args});
    let mut out = vec![name("process_name", 1, json!({"name": format!("node {node}")}))];
    for (tid, thread) in (1..).zip(THREADS) {
        out.push(name("thread_name", tid, json!({"name": thread})));
        out.push(name("thread_sort_index", tid, json!({"sort_index": tid})));
    }
    out
}

impl Mark<'_> {
    /// Times are microseconds since `first`.
    fn json(&self, first: u64) -> Value {
        let event = self.record.event;
        let mut args = match serde_json::to_value(event) {
            Ok(Value::Object(fields)) => fields,
            _ => Map::new(),
        };
        let kind = args.remove("event").unwrap_or_default();
        args.insert("number".into(), self.record.number.into());
        let name = match event {
            TraceEvent::RoleChange { role, term, .. } => format!("{role} in term {term}").into(),
            _ => kind,
        };
        let us = |ns: u64| ns as f64 / 1e3;
        let mut out = json!({
            "ph": "i", "ts": us(self.from - first), "pid": self.node, "tid": thread(&event),
            "name": name, "args": args,
        });
        match self.to {
            Some(to) => {
                out["ph"] = "X".into();
                out["dur"] = us(to - self.from).into();
            }
            // It belongs to its thread.
            None => out["s"] = "t".into(),
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::dump::{DumpHeader, DumpReason};
    use beachdb_base::{Nanos, NodeId};

    fn dump(node: u64, wall_ns: u64, events: &[(u64, TraceEvent)]) -> Dump {
        let header = DumpHeader {
            node: NodeId(node),
            incarnation: 1,
            at: Nanos(1_000_000),
            wall_ns,
            reason: DumpReason::Asked,
            recorded: events.len() as u64,
        };
        let records = (0..).zip(events);
        let records =
            records.map(|(number, &(at, event))| TraceRecord { number, at: Nanos(at), event });
        Dump { header, records: records.collect(), fault: None }
    }

    const fn role(role: &'static str, leader: u64) -> TraceEvent {
        TraceEvent::RoleChange { term: 2, role, leader }
    }

    /// Phase, node, name, begin, and duration of each event but the names.
    fn marks(document: &Value) -> Vec<(String, u64, String, f64, Option<f64>)> {
        let events = document["traceEvents"].as_array().expect("a list").iter();
        let text = |value: &Value| value.as_str().expect("text").to_owned();
        let mark = |e: &Value| {
            let node = e["pid"].as_u64().expect("pid");
            let at = e["ts"].as_f64().expect("ts");
            (text(&e["ph"]), node, text(&e["name"]), at, e["dur"].as_f64())
        };
        events.map(mark).filter(|(phase, ..)| phase != "M").collect()
    }

    #[test]
    fn nodes_with_different_clocks_line_up_by_the_time_of_day() {
        let one =
            dump(1, 500_000_000, &[(100_000, role("candidate", 0)), (200_000, role("leader", 1))]);
        let up = TraceEvent::PeerUp { node: 1 };
        let two = dump(2, 500_000_400, &[(200_000, role("follower", 1)), (300_000, up)]);
        let document = timeline(&[one.clone(), two, one]);
        let slice =
            |node, name: &str, at, dur| ("X".to_owned(), node, name.to_owned(), at, Some(dur));
        let expected = [
            slice(1, "candidate in term 2", 0.0, 100.0),
            slice(1, "leader in term 2", 100.0, 800.0),
            // By a clock that is 0.4 µs ahead.
            slice(2, "follower in term 2", 100.4, 800.0),
            ("i".to_owned(), 2, "peer_up".to_owned(), 200.4, None),
        ];
        assert_eq!(marks(&document), expected, "and what is in two dumps is there once");
    }

    #[test]
    fn nobody_leads_while_its_process_is_down() {
        let first =
            dump(1, 500_000_000, &[(0, role("candidate", 0)), (200_000, role("leader", 1))]);
        let second = dump(1, 900_000_000, &[(600_000, role("follower", 2))]);
        let times: Vec<_> =
            marks(&timeline(&[second, first])).into_iter().map(|m| (m.3, m.4)).collect();
        assert_eq!(
            times,
            [(0.0, Some(200.0)), (200.0, Some(800.0)), (400_600.0, Some(400.0))],
            "it led until the first dump"
        );
    }

    #[test]
    fn work_of_one_kind_never_overlaps() {
        let sync = |ns| TraceEvent::LogSync { records: 1, bytes: 1, ns };
        let one = dump(1, 500_000_000, &[(600_000, sync(300_000)), (700_000, sync(200_000))]);
        let times: Vec<_> = marks(&timeline(&[one])).into_iter().map(|m| (m.3, m.4)).collect();
        assert_eq!(times, [(0.0, Some(300.0)), (300.0, Some(100.0))]);
    }

    #[test]
    fn nothing_is_a_timeline_too() {
        assert_eq!(timeline(&[])["traceEvents"], json!([]));
    }
}
