//! `top`: live tables of all nodes.
//!
//! All figures cover the last interval: they are the difference of two STATS documents. On a
//! terminal the tables are redrawn in place until the user types `q`, even if no node replies.
//! Without a terminal, with `TERM=dumb`, or with `--once`, they are printed once. Three nodes fit
//! into 80 columns.

#![allow(clippy::disallowed_methods, reason = "a tool times itself and sleeps")]

use super::diagnosis;
use crate::cli::args::Top;
use crate::cluster::collect::{self, Answer, Survey, grouped, time};
use crate::cluster::region_state::RegionState;
use crate::cluster::session::Session;
use crate::process::screen::Screen;
use crate::text::output::Failure;
use beachdb_base::region::Region;
use beachdb_base::trace::Stage;
use beachdb_terminal::text::{columns, or_dash, size};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::io::{self, IsTerminal, Write};
use std::time::Instant;

pub fn run(session: &mut Session, args: &Top) -> Result<(), Failure> {
    let can_draw = std::env::var_os("TERM").is_none_or(|term| term != "dumb");
    let live = !args.once && !session.out.json && can_draw && io::stdout().is_terminal();
    let screen = if live { Some(Screen::enter()?) } else { None };
    if live {
        print!("querying the nodes; press q to quit");
        io::stdout().flush()?;
    }
    let first = collect::take(session);
    // The regions are those at the start.
    let map = diagnosis::all_regions(session, &first);
    let collect_all = || match &map {
        Some(map) => RegionState::collect_all(session, map, collect::take),
        None => vec![RegionState { region: Region::whole(), survey: collect::take(session) }],
    };
    let mut before = match map {
        Some(_) => collect_all(),
        None => vec![RegionState { region: Region::whole(), survey: first }],
    };
    let mut at = Instant::now();
    loop {
        match &screen {
            Some(screen) if screen.wait(args.interval) => return Ok(()),
            Some(_) => {}
            None => std::thread::sleep(args.interval),
        }
        let mut now = collect_all();
        let then = Instant::now();
        RegionState::compare_all(&mut now, &before, then.duration_since(at).as_secs_f64());
        let mut out = io::stdout().lock();
        if session.out.json {
            for RegionState { region, survey } in &now {
                let mut document = document(survey);
                if map.is_some() {
                    document["region"] = region.id.0.into();
                }
                writeln!(out, "{document}")?;
            }
        } else if live {
            write!(out, "{}", frame(&picture_of_all(&now)))?;
            out.flush()?;
        } else {
            write!(out, "{}", picture_of_all(&now))?;
        }
        if !live && (args.once || !session.out.json) {
            return match now.iter().find_map(|state| state.survey.answers().next()) {
                Some(_) => Ok(()),
                None => Err(Failure::NotServed("no node replied".into())),
            };
        }
        before = now;
        at = then;
    }
}

/// Draws a picture over the last one. Each line has its place, so that one that is too many does
/// not scroll the others away, and is cut off where the terminal ends. It and the rest of the
/// screen are cleared behind what is written, so that nothing flickers.
fn frame(picture: &str) -> String {
    let lines = picture.lines().enumerate();
    let lines = lines.map(|(at, line)| format!("\x1b[{};1H{line}\x1b[K", at + 1));
    format!("\x1b[?7l{}\x1b[J\x1b[?7h", lines.collect::<String>())
}

/// With several regions, only the table of the nodes, with the rows of all regions. `--region`
/// shows all tables of one.
fn picture_of_all(states: &[RegionState]) -> String {
    if let [only] = states {
        return picture(&only.survey);
    }
    let mut rows = Vec::new();
    let mut silent = String::new();
    for RegionState { region, survey } in states {
        let mut of_region = nodes(survey).into_iter();
        let head = of_region.next().filter(|_| rows.is_empty());
        rows.extend(head.map(|head| [vec!["REGION".to_owned()], head].concat()));
        rows.extend(of_region.map(|row| [vec![region.id.to_string()], row].concat()));
        let reasons = survey.nodes.iter().filter_map(|node| node.answer.as_ref().err());
        silent.extend(reasons.map(|why| format!("{why}\n")));
    }
    let seconds = states.first().map_or(0.0, |state| state.survey.seconds);
    format!(
        "{} regions   the last {seconds:.1} s   --region N shows more\n\n{}{silent}",
        states.len(),
        columns(&rows, 3)
    )
}

/// The three tables: nodes, requests by kind, time by stage.
#[must_use]
pub fn picture(survey: &Survey) -> String {
    let cluster = survey.cluster();
    let answered = survey.answers().count();
    let all = survey.nodes.len();
    let seconds = survey.seconds;
    let mut out = format!(
        "cluster {cluster}   {answered} of {all} nodes answered   the last {seconds:.1} s\n\n"
    );
    out += &columns(&nodes(survey), 2);
    for node in &survey.nodes {
        if let Err(why) = &node.answer {
            out += &format!("{why}\n");
        }
    }
    let names = || survey.answers().map(|(node, _)| format!("node {node}"));
    let kinds = kinds(survey);
    if !kinds.is_empty() {
        let mut rows = vec![["REQUESTS/S".to_owned()].into_iter().chain(names()).collect()];
        for (kind, outcome) in kinds {
            let name = if outcome == "ok" { kind.to_owned() } else { format!("{kind} {outcome}") };
            let cells = survey
                .answers()
                .map(|(_, answer)| per_second(answer.replies(kind, outcome), seconds));
            rows.push([name].into_iter().chain(cells).collect::<Vec<_>>());
        }
        out += &format!("\n{}", columns(&rows, 1));
    }
    let mut rows = vec![["P50 / P99".to_owned()].into_iter().chain(names()).collect()];
    for stage in Stage::ALL {
        let cells: Vec<String> = survey.answers().map(|(_, answer)| times(answer, stage)).collect();
        if cells.iter().any(|cell| cell != "-") {
            rows.push([stage.name().to_owned()].into_iter().chain(cells).collect::<Vec<_>>());
        }
    }
    out + &format!("\n{}", columns(&rows, 1))
}

/// Requests and outcomes that there were, on any node.
fn kinds(survey: &Survey) -> BTreeSet<(&str, &str)> {
    let all = survey.answers().flat_map(|(_, answer)| answer.outcomes());
    all.filter(|(_, count)| *count > 0).map(|(kind, _)| kind).collect()
}

fn per_second(count: u64, seconds: f64) -> String {
    match count {
        0 => "-".to_owned(),
        _ => grouped((count as f64 / seconds.max(0.001)).round() as u64),
    }
}

fn times(answer: &Answer, stage: Stage) -> String {
    let samples = answer.stage(stage);
    let [Some(p50), Some(p99)] = [0.5, 0.99].map(|part| samples.quantile(part).map(time)) else {
        return "-".to_owned();
    };
    // One unit is enough for both when it is the same.
    match (p50.split_once(' '), p99.split_once(' ')) {
        (Some((short, unit)), Some((_, same))) if unit == same => format!("{short} / {p99}"),
        _ => format!("{p50} / {p99}"),
    }
}

/// The number of entries that a node lacks, according to its leader or else to the node.
fn lag(survey: &Survey, node: u64, answer: &Answer) -> Option<u64> {
    let by_leader = survey.leader().and_then(|(_, leader)| {
        let matched = leader.status.member(node)?.progress.as_ref()?.matched;
        Some(leader.status.log.as_ref()?.last_index.saturating_sub(matched))
    });
    by_leader.or(answer.status.lag())
}

/// How long writes were delayed; `None` if the node does not report it.
fn stalled_ms(answer: &Answer) -> Option<u64> {
    answer.stats.engine.stalls.as_ref()?;
    Some(answer.grown(|stats| Some(stats.engine.stalls.as_ref()?.total_ms())))
}

fn nodes(survey: &Survey) -> Vec<Vec<String>> {
    let head = ["NODE", "ROLE", "LAG", "QUEUE", "REQ/S", "STALL", "PRESS", "MISS", "FREE", "LINKS"];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    for node in &survey.nodes {
        let name = or_dash(node.number);
        let (Some(number), Ok(answer)) = (node.number, &node.answer) else {
            let mut row = vec![name, "no answer".to_owned()];
            row.resize(head.len(), "-".to_owned());
            rows.push(row);
            continue;
        };
        let outcomes = answer.outcomes();
        let (hits, misses) = answer.cache_reads();
        let status = &answer.status;
        let links = || status.links.iter().filter(|link| link.lane == "raft");
        let up = links().filter(|link| link.is_up()).count();
        let slow = if links().any(|link| link.slow) { " slow" } else { "" };
        let share = |part: Option<f64>| or_dash(part.map(|part| format!("{:.0} %", part * 100.0)));
        rows.push(vec![
            name,
            if status.ready { or_dash(status.role.as_ref()) } else { "not ready".to_owned() },
            or_dash(lag(survey, number, answer).map(grouped)),
            or_dash(status.queue.as_ref().map(|queue| grouped(queue.requests))),
            per_second(outcomes.values().sum(), survey.seconds),
            share(stalled_ms(answer).map(|ms| ms as f64 / 1e3 / survey.seconds.max(0.001))),
            share(answer.stats.engine.write_pressure),
            share((hits + misses > 0).then(|| misses as f64 / (hits + misses) as f64)),
            or_dash(status.disk_free_bytes.map(size)),
            format!("{up}/{}{slow}", links().count()),
        ]);
    }
    rows
}

fn document(survey: &Survey) -> Value {
    let nodes = survey.nodes.iter().map(|node| {
        let (Some(number), Ok(answer)) = (node.number, &node.answer) else {
            return json!({"endpoint": node.endpoint, "node": node.number, "error": node.answer.as_ref().err()});
        };
        let mut requests = Vec::new();
        for ((kind, outcome), count) in answer.outcomes() {
            if count > 0 {
                requests.push(json!({"request": kind, "outcome": outcome, "count": count}));
            }
        }
        let mut stages = json!({});
        for stage in Stage::ALL {
            let samples = answer.stage(stage);
            let us = |part| samples.quantile(part).map(|ns| ns as f64 / 1e3);
            if let count @ 1.. = samples.count() {
                stages[stage.name()] = json!({"count": count, "p50_us": us(0.5), "p99_us": us(0.99)});
            }
        }
        json!({
            "endpoint": node.endpoint, "node": number, "role": answer.status.role,
            "lag": lag(survey, number, answer), 
            "queue": answer.status.queue.as_ref().map(|queue| queue.requests),
            "stalled_ms": stalled_ms(answer), "requests": requests, "stages": stages,
        })
    });
    json!({"seconds": survey.seconds, "nodes": nodes.collect::<Vec<_>>()})
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::collect::testing::{on, on_all, three_nodes};

    /// Three real nodes, with long figures.
    fn busy() -> Survey {
        let mut survey = three_nodes();
        survey.seconds = 1.0;
        on_all(&mut survey, |answer| {
            answer.earlier = Value::Null;
            answer.status["queue"]["requests"] = 65_536.into();
            answer.status["disk_free_bytes"] = (999_u64 << 30).into();
            let outcomes = json!({"ok": 150_000, "DEADLINE_EXCEEDED": 9_000, "BUSY": 9_000});
            answer.stats["outcomes"] = json!({"DELETE_RANGE": outcomes});
            answer.stats["engine"]["stalls"]["debt_ms"] = 1_000.into();
            answer.stats["engine"]["write_pressure"] = 1.0.into();
            answer.stats["engine"]["cache"]["misses"] = 1_000.into();
            let buckets = json!([[90_000, 90], [41_000_000, 10]]);
            answer.stats["stages"]["replicate"]["buckets"] = buckets;
        });
        survey
    }

    #[test]
    fn three_busy_nodes_fit_into_80_columns_and_a_silent_one_is_a_row_with_its_reason() {
        let mut survey = busy();
        on(&mut survey, 1, |a| a.status["log"]["last_index"] = 10_000.into());
        on(&mut survey, 2, |a| a.status["ready"] = false.into());
        let fits = |text: &str| {
            let long = text.lines().find(|line| line.chars().count() >= 80);
            assert_eq!(long, None, "in\n{text}");
        };
        let text = picture(&survey);
        fits(&text);
        for part in ["9,9", "65,536", "168,000", "100 %", "999.0GiB", "90 µs / 41 ms", "not ready"]
        {
            assert!(text.contains(part), "{part} in\n{text}");
        }
        survey.nodes[2].answer = Err("127.0.0.1:7400: connection refused".into());
        let text = picture(&survey);
        fits(&text);
        assert!(text.contains("2 of 3 nodes answered"), "{text}");
        assert!(text.contains("\n3     no answer"), "{text}");
        assert!(text.contains("\n127.0.0.1:7400: connection refused\n"), "{text}");
    }

    #[test]
    fn missing_figures_are_dashes() {
        let mut survey = busy();
        on_all(&mut survey, |a| {
            a.status = json!({"ready": true});
            a.stats = json!({});
        });
        assert_eq!(nodes(&survey)[1], ["1", "-", "-", "-", "-", "-", "-", "-", "-", "0/0"]);
    }

    #[test]
    fn a_frame_neither_wraps_nor_scrolls() {
        let drawn = frame("a\nb\n");
        assert_eq!(drawn, "\x1b[?7l\x1b[1;1Ha\x1b[K\x1b[2;1Hb\x1b[K\x1b[J\x1b[?7h");
    }
}
