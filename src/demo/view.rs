//! Combines the frames of the nodes into the one that the demo shows.
//!
//! The demo knows more than any node. It knows at once which processes run, and it reaches both
//! sides of a partition. It adds this knowledge to the frame of a connected node.

use crate::relay::Relayed;
use crate::state::{Process, State};
use crate::{POLL, START, findings};
use beachdb_page::frame::absent;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::mpsc::Receiver;
use std::time::{Instant, SystemTime};

pub fn run(state: &State, relayed: &Receiver<Relayed>) {
    let mut frames = BTreeMap::new();
    let mut source = None;
    let mut base = Value::Null;
    let started = Instant::now();
    let mut has_formed = false;

    loop {
        // A button changes the frame even if no node sends one.
        std::thread::sleep(POLL);
        for Relayed { node, frame } in relayed.try_iter() {
            match frame {
                Some(frame) => frames.insert(node, frame),
                None => frames.remove(&node),
            };
        }

        // Keep the source while it is reachable, because a node that has just returned knows less.
        let mut candidates = state.reachable();
        candidates.retain(|node| frames.contains_key(node));
        if !source.is_some_and(|node| candidates.contains(&node)) {
            source = candidates.first().copied();
        }
        match source {
            Some(node) => base.clone_from(&frames[&node]),
            None if base.is_null() => continue,
            None => forget_nodes(&mut base),
        }
        let frame = combine(state, &frames, base.clone());

        // A cluster is not healthy before its first election, which is no reason for a warning.
        has_formed |= items(&frame["findings"]).iter().all(|it| it["level"] != "now");
        if has_formed || started.elapsed() > START {
            state.lock().frame = Some(format!("data: {frame}\n").into());
        }
    }
}

/// No node reports, so only the members, the events, and the time remain known.
fn forget_nodes(frame: &mut Value) {
    for member in frame["nodes"].as_array_mut().into_iter().flatten() {
        set_absent(member, "no reply");
    }
    frame["findings"] = json!([]);
    frame["at_ms"] =
        (SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() * 1_000).into();
}

fn set_absent(member: &mut Value, reason: &str) {
    let address = member["address"].take();
    *member = absent(member["node"].as_u64().unwrap_or_default(), reason);
    member["address"] = address;
}

/// Adds what only the demo and the other nodes know to the frame of one node.
fn combine(state: &State, frames: &BTreeMap<u64, Value>, mut frame: Value) -> Value {
    let mut events = items(&frame["events"]).to_vec();

    for member in frame["nodes"].as_array_mut().into_iter().flatten() {
        let Some(node) = member["node"].as_u64() else { continue };
        let is_isolated = state.is_isolated(node);

        // A node that was just reconnected also needs a moment until it reports to the source.
        if (is_isolated || member["state"] != "up")
            && let Some(own_frame) = frames.get(&node)
            && let Some(own) = items(&own_frame["nodes"]).iter().find(|own| own["node"] == node)
        {
            member.clone_from(own);
            events.extend_from_slice(items(&own_frame["events"]));
        }

        match state.process(node) {
            Process::Running => {}
            Process::Paused => set_absent(member, "paused"),
            Process::Killed => set_absent(member, "down"),
        }
        member["is_isolated"] = is_isolated.into();
    }

    frame["findings"] = findings::compose(state, items(&frame["findings"])).into();
    frame["events"] = events.into();
    frame
}

fn items(array: &Value) -> &[Value] {
    array.as_array().map(Vec::as_slice).unwrap_or_default()
}
