//! Asks several nodes in parallel, and derives the JSON and the exit code from their answers.
//!
//! Each node has `NODE_TIMEOUT` to reply, or two fifths of a long `--timeout`.

use super::session::Session;
use crate::text::exit::Exit;
use crate::text::output::{Failure, error_document};
use beachdb_client::ask_node;
use beachdb_client::{Client, ClientError, ClientOptions};
use serde::Serialize;
use serde_json::{Value, json};
use std::io::{self, Write};
use std::time::Duration;

/// A node that has not replied within this time is shown as unreachable.
const NODE_TIMEOUT: Duration = Duration::from_millis(800);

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
    let note = &session.region_note;
    ask_with(&session.options(&[]), endpoints, |client| {
        note.give(client);
        call(client)
    })
}

/// The same with these options of the client.
pub(super) fn ask_with<T: Send>(
    options: &ClientOptions,
    endpoints: &[String],
    call: impl Fn(&mut Client) -> Result<T, ClientError> + Copy + Sync,
) -> Vec<Answer<T>> {
    let one = |endpoint: &String| {
        let mut options = ClientOptions { endpoints: vec![endpoint.clone()], ..options.clone() };
        let timeout = NODE_TIMEOUT.max(options.timeout / 5 * 2);
        options.timeout = options.timeout.min(timeout);
        options.connect_timeout = options.connect_timeout.min(timeout);
        ask_node(options, call)
    };
    let answer = |e: &String| Answer { endpoint: e.clone(), node: None, document: one(e) };
    // All at once: those that are down or hang take the time of one.
    std::thread::scope(|scope| {
        let asked: Vec<_> = endpoints.iter().map(|e| scope.spawn(move || answer(e))).collect();
        asked.into_iter().map(|one| one.join().expect("asking does not panic")).collect()
    })
}

/// Prints each answer with `show`, or with `--json` as the field `name`. Fails if one is missing.
pub(crate) fn print_all<T: Serialize>(
    session: &Session,
    answers: &[Answer<T>],
    name: &str,
    show: impl Fn(&str, &T) -> io::Result<()>,
) -> Result<(), Failure> {
    if session.out.json {
        return finish_json(answers, answers.len(), name);
    }

    for Answer { endpoint, document, .. } in answers {
        match document {
            Ok(document) => show(endpoint, document)?,
            Err(e) => eprintln!("beachctl: {endpoint}: {e}"),
        }
    }
    all_answered(answers)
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

/// Fails if a node has not answered. The exit code is that of the most successful request, and one
/// answer makes it a negative result.
pub(crate) fn all_answered<T>(answers: &[Answer<T>]) -> Result<(), Failure> {
    let errors = answers.iter().filter_map(|answer| answer.document.as_ref().err());
    let Some(least) = errors.map(Exit::of).min() else { return Ok(()) };

    let has_answer = answers.iter().any(|answer| answer.document.is_ok());
    Err(Failure::Printed(if has_answer { Exit::Refused } else { least }))
}
