//! `doctor`: what limits performance or safety now, in words, worst first.
//!
//! All nodes are asked twice, so that the figures are those of this moment and not of the node's
//! whole life. What follows from them is in [`rules`]: functions of the documents alone, so that
//! they are tested with documents. `--save` writes these to a file, to be sent along with a
//! question; `--from` reads it again, anywhere.

#![allow(
    clippy::disallowed_methods,
    reason = "a tool reads and writes the user's files, and waits"
)]

pub use beachdb_doctor::{Finding, Level, rules};

use super::diagnosis;
use crate::cli::args::Doctor;
use crate::cluster::collect::{self, Survey};
use crate::cluster::region_state::RegionState;
use crate::cluster::session::Session;
use crate::text::output::Failure;
use crate::text::printable;
use beachdb_base::region::RegionMap;
use beachdb_terminal::text::folded;
use serde_json::{Value, json};
use std::io::{self, Write};
use std::time::Instant;

/// The longest file of `--from`. Its document takes up to 16 times as much memory.
const MAX_SAVED_BYTES: usize = 8 << 20;

pub fn run(session: &mut Session, args: &Doctor) -> Result<(), Failure> {
    let mut regions = None;
    let survey = match &args.from {
        Some(file) => {
            let text = crate::text::files::read_text(file, MAX_SAVED_BYTES)?;
            let document = serde_json::from_str::<Value>(&text).ok().map(printable::escaped);
            document.as_ref().and_then(Survey::from_json).ok_or_else(|| {
                Failure::Failed(format!("{} was not written by doctor --save", file.display()))
            })?
        }
        None => {
            let begun = Instant::now();
            let before = collect::take(session);
            regions = diagnosis::all_regions(session, &before);
            if let (Some(map), None) = (&regions, &args.save) {
                return run_in_regions(session, args, map);
            }
            std::thread::sleep(args.window);
            let mut survey = collect::take_even_if_refused(session);
            survey.compare(&before, begun.elapsed().as_secs_f64());
            survey
        }
    };
    if let Some(file) = &args.save {
        std::fs::write(file, format!("{}\n", survey.to_json()))
            .map_err(|e| Failure::cannot("write", file, e))?;
    }
    if let Some(map) = &regions {
        eprintln!(
            "beachctl: --save covers only the region of the endpoints; choose another one with --region N"
        );
        return run_in_regions(session, args, map);
    }
    let findings = rules::diagnose(&survey);
    let document = document(&survey, &findings);
    print(session, &report(&survey, &findings), &document)
}

/// Fails if the document is not healthy, even if the output cannot be written.
fn print(session: &Session, text: &str, document: &Value) -> Result<(), Failure> {
    let mut out = io::stdout();
    let printed =
        if session.out.json { writeln!(out, "{document}") } else { write!(out, "{text}") };
    if document["healthy"] == true { Ok(printed?) } else { Err(Failure::Silent) }
}

/// One report for each region, and one for what is wrong between them.
fn run_in_regions(session: &Session, args: &Doctor, map: &RegionMap) -> Result<(), Failure> {
    let begun = Instant::now();
    let before = RegionState::collect_all(session, map, collect::take);
    std::thread::sleep(args.window);
    let mut states = RegionState::collect_all(session, map, collect::take_with_clients);
    RegionState::compare_all(&mut states, &before, begun.elapsed().as_secs_f64());
    let between = diagnosis::findings(session, &states);
    let mut text = String::new();
    let mut nodes = Vec::new();
    let mut findings = findings_json(&between);
    // Where the findings are, with the level of each.
    let mut places: Vec<(Level, String)> =
        between.iter().map(|finding| (finding.level, "all regions together".to_owned())).collect();
    for RegionState { region, survey } in &states {
        let mut found = rules::diagnose(survey);
        diagnosis::explain_silence(region, &mut found);
        text += &format!("region {}, {}\n", region.id, report(survey, &found));
        let in_region = |mut item: Value| {
            item["region"] = region.id.0.into();
            item
        };
        nodes.extend(nodes_json(survey).into_iter().map(in_region));
        findings.extend(findings_json(&found).into_iter().map(in_region));
        places.extend(found.iter().map(|finding| (finding.level, format!("region {}", region.id))));
    }
    let is_healthy = places.iter().all(|(level, _)| *level != Level::Now);
    text += &format!("all {} regions together:\n", states.len());
    if !between.is_empty() {
        text += &(findings_text(&between) + "\n");
    }
    text += &verdict(&places);
    print(session, &text, &json!({"healthy": is_healthy, "nodes": nodes, "findings": findings}))
}

/// The last line for several regions. It names the places of the most urgent findings.
fn verdict(places: &[(Level, String)]) -> String {
    let Some(worst) = places.iter().map(|(level, _)| *level).min() else {
        return findings_text(&[]);
    };
    let mut names: Vec<&str> =
        places.iter().filter(|(level, _)| *level == worst).map(|(_, name)| &**name).collect();
    names.dedup();
    let state = if worst == Level::Now { "something is wrong now" } else { "nothing is urgent" };
    format!("{state}: see the findings of {}\n", names.join(", "))
}

/// For people.
#[must_use]
pub fn report(survey: &Survey, findings: &[Finding]) -> String {
    let answered = survey.answers().count();
    let cluster = survey.cluster();
    let leader = match survey.leader() {
        Some((node, _)) => format!("node {node} leads"),
        None => "no leader answered".to_owned(),
    };
    let all = survey.nodes.len();
    // A late archive has a finding.
    let archive = survey.leader().and_then(|(_, leader)| leader.status.archive);
    let archive = match archive.filter(|archive| !(archive.expected && archive.late)) {
        Some(archive) => format!("archive: {}\n", beachdb_doctor::archive::summary(&archive)),
        None => String::new(),
    };
    format!(
        "cluster {cluster}: {answered} of {all} nodes answered, {leader}\n{archive}{}",
        findings_text(findings)
    )
}

fn findings_text(findings: &[Finding]) -> String {
    let mut out = String::new();
    for finding in findings {
        let level = format!("{:?}", finding.level).to_uppercase();
        out += &format!(
            "\n{level:<4}  {}\n      seen: {}\n      do:   {}\n",
            folded(&finding.what, 6),
            folded(&finding.seen, 12),
            folded(&finding.todo, 12)
        );
    }
    if findings.is_empty() {
        out += "healthy: nothing to do\n";
    }
    out
}

fn document(survey: &Survey, findings: &[Finding]) -> Value {
    json!({
        "healthy": findings.iter().all(|finding| finding.level != Level::Now),
        "nodes": nodes_json(survey),
        "findings": findings_json(findings),
    })
}

fn nodes_json(survey: &Survey) -> Vec<Value> {
    let nodes = survey.nodes.iter().map(|node| {
        let error = node.answer.as_ref().err();
        json!({"endpoint": node.endpoint, "node": node.number, "answered": error.is_none(), "error": error})
    });
    nodes.collect()
}

fn findings_json(findings: &[Finding]) -> Vec<Value> {
    let findings = findings.iter().map(|f| {
        json!({"rule": f.rule, "level": f.level, "nodes": f.nodes, "what": f.what,
               "seen": f.seen, "do": f.todo})
    });
    findings.collect()
}

#[cfg(test)]
mod tests;
