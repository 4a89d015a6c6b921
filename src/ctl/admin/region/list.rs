//! `region list`.

#![allow(clippy::disallowed_methods, reason = "a tool times itself and sleeps")]

use crate::cluster::collect::{self, grouped};
use crate::cluster::region_state::RegionState;
use crate::cluster::regions::{discover, find};
use crate::cluster::session::Session;
use crate::text::output::{Failure, table};
use crate::text::readable::show;
use beachdb_proto::regions::region_json;
use beachdb_terminal::text::{or_dash, size};
use serde_json::json;
use std::io::{self, Write};
use std::time::{Duration, Instant};

/// How long writes are counted.
const WINDOW: Duration = Duration::from_secs(1);

/// Queries all regions twice, so that their load is known.
pub(super) fn measure(session: &mut Session) -> Result<Vec<RegionState>, Failure> {
    let mut map = discover(session)?;
    let home = session.regions()?.home();
    map.learn(&find(session, home)?);
    let before = RegionState::collect_all(session, &map, collect::take);
    let begun = Instant::now();
    std::thread::sleep(WINDOW);
    let seconds = begun.elapsed().as_secs_f64();
    let mut states = RegionState::collect_all(session, &map, collect::take);
    RegionState::compare_all(&mut states, &before, seconds);
    Ok(states)
}

pub(super) fn run(session: &mut Session) -> Result<(), Failure> {
    let states = measure(session)?;
    let mut rows = Vec::new();
    let mut problems = Vec::new();
    for state in &states {
        let region = &state.region;
        let leader = state.survey.leader().map(|(node, _)| node);
        let members: Vec<u64> = state.members().iter().map(|member| member.node).collect();
        let missing = state.members().iter().filter(|member| !state.has_replica(member));
        let missing: Vec<u64> = missing.map(|member| member.node).collect();
        let engine = state.survey.best().map(|best| &best.stats.engine);
        let bytes = engine
            .and_then(|engine| Some(engine.table_bytes? + engine.memtable_bytes?))
            .unwrap_or(0);
        let writes = state.writes_per_s().round() as u64;
        if leader.is_none() {
            problems.push(format!("region {} has no leader that answers", region.id));
        }
        problems.extend(missing.iter().map(|node| {
            format!("the replica of region {} on node {node} is down or missing; if the node runs, use beachctl region repair", region.id)
        }));
        if session.out.json {
            let known = region_json(region);
            let line = json!({
                "region": region.id, "start": known["start"], "end": known["end"], "epoch": region.epoch, "addresses": region.addresses,
                "leader": leader, "members": members, "missing": missing, "bytes": bytes, "writes_per_s": writes,
            });
            writeln!(io::stdout(), "{line}")?;
        }
        let bound = |key: &[u8], open: &str| {
            if key.is_empty() { open.to_owned() } else { show(key, false) }
        };
        rows.push(vec![
            region.id.to_string(),
            bound(&region.range.start, "(first)"),
            bound(&region.range.end, "(last)"),
            or_dash(leader),
            members.iter().map(u64::to_string).collect::<Vec<_>>().join(","),
            size(bytes),
            grouped(writes),
        ]);
    }
    if !session.out.json {
        table(&["REGION", "FROM", "TO", "LEADER", "MEMBERS", "SIZE", "WRITES/S"], rows)?;
    }
    problems.iter().for_each(|problem| eprintln!("beachctl: {problem}"));
    if problems.is_empty() { Ok(()) } else { Err(Failure::Silent) }
}
