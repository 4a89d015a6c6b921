//! Asks all nodes of a cluster for their documents, for `doctor`, `top`, and `region`.
//!
//! Each node is asked for STATUS, STATS, and MEMBERS on one connection, all nodes at the same time.
//! Those that the given endpoints do not name are found in the membership.

pub use beachdb_doctor::survey::{Answer, Node, Survey, grouped, time};

use super::answers::{self, ask, ask_one};
use super::session::Session;
use crate::text::printable::fetch;
use beachdb_client::clients_once;
use beachdb_client::{Client, ClientError, ClientOptions, ErrorCode};
use beachdb_env::os::wall_clock;
use beachdb_proto::documents::{Document, Status};
use std::collections::BTreeMap;

/// The codes with which a node refuses the login or the expected cluster.
const LOGIN_REFUSALS: [ErrorCode; 2] = [ErrorCode::AuthFailed, ErrorCode::WrongCluster];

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
        users: None,
        refusal: None,
        earlier: None,
    })
}

/// The same, and then the document about the clients.
fn documents_and_clients(client: &mut Client) -> Result<Answer, ClientError> {
    let answer = documents(client)?;
    let clients = fetch(client, clients_once).ok();
    Ok(Answer { clients, users: fetch(client, Client::users).ok(), ..answer })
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
    take_by(session, documents).0
}

/// The same, with the clients of each node. This costs a node with many connections some
/// milliseconds.
#[must_use]
pub fn take_with_clients(session: &Session) -> Survey {
    take_by(session, documents_and_clients).0
}

/// Also returns the endpoints that have replied with one of [`LOGIN_REFUSALS`].
fn take_by(session: &Session, call: Call) -> (Survey, Vec<String>) {
    let mut refusing = Vec::new();
    let mut to_node = |answer: answers::Answer<Answer>, number| {
        if let Err(error) = &answer.document
            && error.code().is_some_and(|code| LOGIN_REFUSALS.contains(&code))
        {
            refusing.push(answer.endpoint.clone());
        }
        Node::new(answer.endpoint, number, answer.document.map_err(|e| e.to_string()))
    };

    let mut survey = Survey::default();
    for answer in ask(session, &session.global.endpoints, call) {
        survey.nodes.push(to_node(answer, None));
    }

    // The answers name the other members.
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
    let addresses: Vec<String> = others.values().cloned().collect();
    for (number, answer) in others.into_keys().zip(ask(session, &addresses, call)) {
        survey.nodes.push(to_node(answer, Some(number)));
    }

    // Two endpoints may lead to one node.
    survey.nodes.sort_by_key(|node| node.number);
    survey.nodes.dedup_by(|b, a| a.number.is_some() && a.number == b.number);
    (survey, refusing)
}

/// Like [`take_with_clients`]. If no node has answered, it asks those that have refused the login
/// or the expected cluster again without them. They may have formed a new cluster without users.
pub fn take_even_if_refused(session: &Session) -> Survey {
    let (mut survey, refusing) = take_by(session, documents_and_clients);
    if survey.answers().next().is_some() {
        return survey;
    }

    let options = ClientOptions { login: None, cluster: String::new(), ..session.options(&[]) };
    for node in &mut survey.nodes {
        if let Err(refusal) = &node.answer
            && refusing.contains(&node.endpoint)
            && let Ok(answer) = ask_one(options.clone(), &node.endpoint, documents)
        {
            let answer = Answer { refusal: Some(refusal.clone()), ..answer };
            *node = Node::new(node.endpoint.clone(), None, Ok(answer));
        }
    }
    survey
}

#[cfg(test)]
pub(crate) mod testing;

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
