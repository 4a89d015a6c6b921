//! status and stats: all endpoints are queried in parallel.
//!
//! status also asks the other members, at the addresses that the endpoints name. If such a member
//! does not reply, it gets a row in the table. The command fails for a missing reply only if the
//! node is an endpoint.

use super::tree::{contents, picture};
use crate::cluster::answers::{Answer, all_answered, ask, finish_json, print_all};
use crate::cluster::session::Session;
use crate::text::output::{Failure, table};
use crate::text::printable::fetch;
use crate::text::readable::is_terminal;
use beachdb_client::Client;
use beachdb_doctor::survey::time;
use beachdb_doctor::{archive, new_cluster};
use beachdb_proto::documents::{Document, Stats, Status};
use beachdb_terminal::text::{or_dash, size};
use std::collections::BTreeSet;
use std::io::{self, Write};

pub fn status(session: &mut Session) -> Result<(), Failure> {
    let status = |client: &mut Client| fetch::<Status>(client, Client::status);
    let mut answers = ask(session, &session.global.endpoints, status);
    let given = answers.len();
    let (unknown, others): (Vec<_>, Vec<_>) =
        other_members(&answers).into_iter().partition(|(_, address)| address.is_empty());
    let addresses: Vec<String> = others.iter().map(|(_, address)| address.clone()).collect();
    answers.extend(ask(session, &addresses, status));
    for (answer, (node, _)) in answers[given..].iter_mut().zip(others) {
        answer.node = Some(node);
    }
    for (node, _) in unknown {
        eprintln!("beachctl: node {node} is a member, too, but its client address is unknown");
    }
    if session.out.json {
        return finish_json(&answers, given, "status");
    }
    let titles = [
        "ENDPOINT",
        "NODE",
        "ROLE",
        "TERM",
        "LEADER",
        "COMMIT",
        "APPLIED",
        "LAG",
        "READY",
        "DISK FREE",
        "VERSION",
        "CLUSTER",
    ];
    let mut rows = Vec::new();
    let mut notes = Vec::new();
    let has_leader = answers.iter().flat_map(|answer| &answer.document).any(|it| it.is_leader());
    for Answer { endpoint, node, document } in &answers {
        match document {
            Ok(document) => {
                rows.push(status_row(endpoint, document));
                let state = document.state.clone().filter(|state| state != "serving");
                // Scripts rely on the columns and on an empty stderr, so this is only for people.
                let space = if is_terminal() { document.space.map(contents) } else { None };
                let (rivals, replicas) = (rivals(document), differences(document));
                // Only the leader knows all committed entries.
                let archive = document.archive.filter(|_| document.is_leader() || !has_leader);
                let archive = archive.as_ref().map(archive::summary);
                let standby = document.is_standby().then(|| standby_age(document));
                for (name, why) in [
                    ("space", &space),
                    ("state", &state),
                    ("not ready reason", &document.not_ready_reason),
                    ("read only", &document.read_only),
                    ("read fault", &document.read_fault),
                    ("rival", &rivals),
                    ("replicas", &replicas),
                    ("archive", &archive),
                    ("standby", &standby),
                ] {
                    notes.extend(why.as_ref().map(|why| format!("{endpoint}: {name}: {why}")));
                }
            }
            Err(e) => {
                let mut row = vec![endpoint.clone(), or_dash(*node), "unreachable".to_owned()];
                row.resize(titles.len(), "-".to_owned());
                rows.push(row);
                notes.push(format!("{endpoint}: {e}"));
            }
        }
    }
    notes.extend(
        answers.iter().find_map(|answer| new_cluster::notice(answer.document.as_ref().ok()?)),
    );
    let answered = answers.iter().any(|answer| answer.document.is_ok());
    let printed = if answered { table(&titles, rows) } else { Ok(()) };
    for note in notes {
        eprintln!("beachctl: {note}");
    }
    all_answered(&answers[..given])?;
    Ok(printed?)
}

/// The members that the answers name and that were not asked, with their client addresses. An
/// address is empty if no answer has it.
fn other_members(answers: &[Answer<Document<Status>>]) -> Vec<(u64, String)> {
    let documents = || answers.iter().filter_map(|answer| answer.document.as_ref().ok());
    // The endpoints may belong to several clusters or regions, which repeat the numbers.
    let mut seen: BTreeSet<(String, u64)> =
        documents().filter_map(|own| Some((cluster(own), own.node?))).collect();
    let mut members = Vec::new();
    for document in documents() {
        for member in &document.members {
            members.push(((cluster(document), member.node), &*member.client_address));
        }
    }
    let is_given = |address: &str| answers.iter().any(|answer| answer.endpoint == address);
    members.sort_by_key(|(id, address)| (id.clone(), !is_given(address), address.is_empty()));
    members.retain(|(id, address)| seen.insert(id.clone()) && !is_given(address));
    members.into_iter().map(|((_, node), address)| (node, address.to_owned())).collect()
}

fn standby_age(status: &Status) -> String {
    match status.age_ms {
        Some(ms) => format!("its data is {} old", time(ms.saturating_mul(1_000_000))),
        None => "it has not reached a leader since it started".to_owned(),
    }
}

fn rivals(status: &Status) -> Option<String> {
    let addresses: Vec<&str> = status.rivals.iter().map(|it| it.peer_address.as_str()).collect();
    if addresses.is_empty() {
        return None;
    }
    Some(format!("another cluster with the same name runs at {}", addresses.join(", ")))
}

fn differences(status: &Status) -> Option<String> {
    let list = |nodes: &[u64]| nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
    match (&status.replicas.outliers[..], &status.replicas.differs_from[..]) {
        ([], []) => None,
        ([], others) => {
            Some(format!("the data of this node differs from that of node {}", list(others)))
        }
        (outliers, _) => {
            Some(format!("the data of node {} differs from that of the majority", list(outliers)))
        }
    }
}

fn status_row(endpoint: &str, status: &Status) -> Vec<String> {
    vec![
        endpoint.to_owned(),
        or_dash(status.node),
        or_dash(status.role.as_ref()),
        or_dash(status.term),
        or_dash(status.leader),
        or_dash(status.commit),
        or_dash(status.applied),
        or_dash(status.lag()),
        if status.ready { "yes" } else { "no" }.to_owned(),
        or_dash(status.disk_free_bytes.map(size)),
        or_dash(status.version.as_ref()),
        cluster(status),
    ]
}

/// The name and the uid of a node's cluster. Two clusters may have the same name.
fn cluster(status: &Status) -> String {
    let name = or_dash(status.cluster.as_ref());
    match &status.cluster_uid {
        Some(uid) => format!("{name}/{uid}"),
        None => name,
    }
}

/// `stats`: a picture of each engine; JSON has all figures.
pub fn stats(session: &mut Session) -> Result<(), Failure> {
    let answers =
        ask(session, &session.global.endpoints, |client| fetch::<Stats>(client, Client::stats));
    let mut gap = "";
    print_all(session, &answers, "stats", |endpoint, stats| {
        let gap = std::mem::replace(&mut gap, "\n");
        write!(io::stdout(), "{gap}# {endpoint}\n{}", picture(stats))
    })
}
