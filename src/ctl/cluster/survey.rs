//! Asks all nodes of a cluster for their documents, for `doctor`, `top`, and `region`.
//!
//! Each node is asked for STATUS, STATS, and MEMBERS on one connection, all nodes at the same time.
//! Those that the given endpoints do not name are found in the membership.

pub use beachdb_doctor::survey::{Answer, Histogram, Node, Survey, grouped, time};

use super::answers::{ask, ask_with};
use super::session::Session;
use crate::text::printable::fetch;
use beachdb_client::{Client, ClientError, ClientOptions, ErrorCode};
use beachdb_env::os::wall_clock;
use beachdb_proto::documents::{Document, Status};
use std::collections::BTreeMap;

/// Requests STATUS, STATS, and MEMBERS.
fn documents(client: &mut Client) -> Result<Answer, ClientError> {
    let sent_ms = wall_clock().as_millis() as i64;
    let status: Document<Status> = fetch(client, Client::status)?;
    let received_ms = wall_clock().as_millis() as i64;
    Ok(Answer {
        ahead_ms: ahead_ms(&status, sent_ms, received_ms),
        status,
        stats: fetch(client, Client::stats)?,
        members: fetch(client, Client::members)?,
        clients: None,
        refusal: None,
        earlier: None,
    })
}

/// The same, and then the document about the clients.
fn documents_and_clients(client: &mut Client) -> Result<Answer, ClientError> {
    let answer = documents(client)?;
    Ok(Answer { clients: fetch(client, Client::clients).ok(), ..answer })
}

/// [`Answer::ahead_ms`], from the local times at which STATUS was sent and its reply received.
fn ahead_ms(status: &Status, sent_ms: i64, received_ms: i64) -> Option<(i64, i64)> {
    let wall_ms = i64::try_from(status.wall_ms?).ok()?;
    Some((wall_ms - received_ms, wall_ms - sent_ms))
}

type Call = fn(&mut Client) -> Result<Answer, ClientError>;

/// Asks the given endpoints, then the members that none of them is.
#[must_use]
pub fn take(session: &Session) -> Survey {
    take_by(session, documents)
}

/// The same, with the clients of each node. This costs a node with many connections some
/// milliseconds.
#[must_use]
pub fn take_with_clients(session: &Session) -> Survey {
    take_by(session, documents_and_clients)
}

fn take_by(session: &Session, call: Call) -> Survey {
    let mut survey = Survey::default();
    add_answers(
        &mut survey,
        session,
        call,
        session.global.endpoints.iter().map(|e| (None, e.clone())).collect(),
    );
    let known: Vec<u64> = survey.nodes.iter().filter_map(|node| node.number).collect();
    let mut others = BTreeMap::new();
    for member in survey.answers().flat_map(|(_, answer)| &answer.members.members) {
        if !known.contains(&member.node) && !member.client_address.is_empty() {
            others.insert(member.node, member.client_address.clone());
        }
    }
    // An address that was given and did not answer need not be asked once more.
    for (number, address) in &others {
        if let Some(node) = survey.nodes.iter_mut().find(|node| node.endpoint == *address) {
            node.number = Some(*number);
        }
    }
    others.retain(|_, address| survey.nodes.iter().all(|node| node.endpoint != *address));
    add_answers(
        &mut survey,
        session,
        call,
        others.into_iter().map(|(n, address)| (Some(n), address)).collect(),
    );
    // Two endpoints may lead to one node.
    survey.nodes.sort_by_key(|node| node.number);
    survey.nodes.dedup_by(|b, a| a.number.is_some() && a.number == b.number);
    survey
}

fn add_answers(
    survey: &mut Survey,
    session: &Session,
    call: Call,
    whom: Vec<(Option<u64>, String)>,
) {
    let endpoints: Vec<String> = whom.iter().map(|(_, endpoint)| endpoint.clone()).collect();
    for ((number, _), answer) in whom.iter().zip(ask(session, &endpoints, call)) {
        let reply = answer.document.map_err(|e| e.to_string());
        survey.nodes.push(Node::new(answer.endpoint, *number, reply));
    }
}

/// If no node has answered, asks those that have refused the login or the expected cluster
/// again without them. They may have formed a new cluster, which has no users.
pub fn ask_again_unauthenticated(survey: &mut Survey, session: &Session) {
    if survey.answers().next().is_some() {
        return;
    }
    let options = ClientOptions { login: None, cluster: String::new(), ..session.options(&[]) };
    let codes = [ErrorCode::AuthFailed, ErrorCode::WrongCluster];
    for node in &mut survey.nodes {
        if let Err(refusal) = &node.answer
            && codes.iter().any(|code| refusal.contains(code.name()))
            && let Some(again) =
                ask_with(&options, std::slice::from_ref(&node.endpoint), documents).pop()
            && let Ok(answer) = again.document
        {
            let answer = Answer { refusal: Some(refusal.clone()), ..answer };
            *node = Node::new(again.endpoint, None, Ok(answer));
        }
    }
}

#[cfg(test)]
pub(crate) mod saved;

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Deserialize;
    use serde_json::{Value, json};

    #[test]
    fn how_far_a_clock_is_ahead_is_known_but_for_the_time_that_asking_took() {
        let ahead = |status: Value| ahead_ms(&Status::deserialize(status).unwrap(), 4_000, 4_300);
        assert_eq!(ahead(json!({"wall_ms": 5_000})), Some((700, 1_000)));
        assert_eq!(ahead(json!({})), None, "an older node");
    }
}
