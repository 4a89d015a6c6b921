//! Asks several nodes in parallel, and derives the JSON and the exit code from their answers.
//!
//! Each node has `PATIENCE` to reply, or two fifths of a long `--timeout`.

use super::session::Session;
use crate::text::exit::Exit;
use crate::text::output::{Failure, error_document};
use beachdb_client::internal::ask_node;
use beachdb_client::{Client, ClientError, ClientOptions};
use serde::Serialize;
use serde_json::{Value, json};
use std::io::{self, Write};
use std::time::Duration;

/// A node that has not replied within this time is shown as unreachable.
const PATIENCE: Duration = Duration::from_millis(800);

/// The reply of one node, or the error.
pub(crate) struct Answer<T> {
    pub endpoint: String,
    /// Its number, when it was not given by the user.
    pub node: Option<u64>,
    pub document: Result<T, ClientError>,
}

/// Asks all of them at once for a JSON document.
pub(crate) fn ask<T: Send>(
    session: &Session,
    endpoints: &[String],
    call: fn(&mut Client) -> Result<T, ClientError>,
) -> Vec<Answer<T>> {
    ask_with(&session.options(&[]), endpoints, call)
}

/// The same with these options of the client.
pub(super) fn ask_with<T: Send>(
    options: &ClientOptions,
    endpoints: &[String],
    call: fn(&mut Client) -> Result<T, ClientError>,
) -> Vec<Answer<T>> {
    let one = |endpoint: &String| {
        let mut options = ClientOptions { endpoints: vec![endpoint.clone()], ..options.clone() };
        let patience = PATIENCE.max(options.timeout / 5 * 2);
        options.timeout = options.timeout.min(patience);
        options.connect_timeout = options.connect_timeout.min(patience);
        ask_node(options, call)
    };
    let answer = |e: &String| Answer { endpoint: e.clone(), node: None, document: one(e) };
    // All at once: those that are down or hang take the time of one.
    std::thread::scope(|scope| {
        let asked: Vec<_> = endpoints.iter().map(|e| scope.spawn(move || answer(e))).collect();
        asked.into_iter().map(|one| one.join().expect("asking does not panic")).collect()
    })
}

/// Prints everything. Only the first `given` nodes must have replied.
pub(crate) fn finish_json(
    answers: &[Answer<impl Serialize>],
    given: usize,
    name: &str,
) -> Result<(), Failure> {
    let nodes: Vec<Value> = answers
        .iter()
        .map(|Answer { endpoint, node, document }| {
            let mut answer = json!({"endpoint": endpoint});
            if let Some(node) = node {
                answer["node"] = (*node).into();
            }
            match document {
                Ok(document) => answer[name] = json!(document),
                Err(e) => answer["error"] = error_document(e),
            }
            answer
        })
        .collect();
    let printed = writeln!(io::stdout(), "{}", json!({"nodes": nodes}));
    for Answer { endpoint, document, .. } in answers {
        if let Err(e) = document {
            eprintln!("beachctl: {endpoint}: {e}");
        }
    }
    all_answered(&answers[..given])?;
    Ok(printed?)
}

/// That some answered and others did not is an answer.
pub(crate) fn all_answered<T>(answers: &[Answer<T>]) -> Result<(), Failure> {
    let outcomes = answers.iter().map(|answer| answer.document.as_ref().map(drop));
    match outcomes.clone().find_map(Result::err) {
        None => Ok(()),
        Some(_) => Err(Failure::Printed(least(outcomes))),
    }
}

/// The exit code of a command to which only some nodes replied: the one of the most successful
/// request.
pub(super) fn least<'e>(outcomes: impl Iterator<Item = Result<(), &'e ClientError>>) -> Exit {
    outcomes
        .map(|outcome| outcome.map_or_else(Exit::of, |()| Exit::Refused))
        .min()
        .unwrap_or(Exit::NotServed)
}
