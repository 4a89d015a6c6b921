//! Asks several nodes in parallel, and derives the JSON and the exit code from their answers.
//!
//! Each node has `NODE_TIMEOUT` to reply, or two fifths of a long `--timeout`.

use super::session::Session;
use crate::text::exit::Exit;
use crate::text::output::{Failure, error_document};
use beachdb_client::ask_node;
use beachdb_client::{Client, ClientError, ClientOptions};
use serde::Serialize;
use serde_json::json;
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
    let (options, note) = (session.options(&[]), &session.region_note);
    in_parallel(endpoints, |endpoint| {
        let document = ask_one(options.clone(), endpoint, |client| {
            note.give(client);
            call(client)
        });
        Answer { endpoint: endpoint.clone(), node: None, document }
    })
}

/// Asks the node at `endpoint`, with these options of the client.
pub(super) fn ask_one<T>(
    mut options: ClientOptions,
    endpoint: &str,
    call: impl Fn(&mut Client) -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    let timeout = NODE_TIMEOUT.max(options.timeout / 5 * 2);
    options.endpoints = vec![endpoint.to_owned()];
    options.timeout = options.timeout.min(timeout);
    options.connect_timeout = options.connect_timeout.min(timeout);
    ask_node(options, call)
}

/// Asks all at once, so that those that are down or hang take the time of one.
pub(super) fn in_parallel<A: Sync, T: Send>(all: &[A], ask: impl Fn(&A) -> T + Sync) -> Vec<T> {
    std::thread::scope(|scope| {
        let asked: Vec<_> = all.iter().map(|one| scope.spawn(|| ask(one))).collect();
        asked.into_iter().map(|one| one.join().expect("asking does not panic")).collect()
    })
}

/// Prints each answer with `show`, or with `--json` as the field `name`. Fails if one is missing.
pub(crate) fn print_all<T: Serialize>(
    session: &Session,
    answers: &[Answer<T>],
    name: &str,
    mut show: impl FnMut(&str, &T) -> io::Result<()>,
) -> Result<(), Failure> {
    if session.out.json {
        return finish_json(answers, answers.len(), name);
    }

    let mut printed = Ok(());
    for Answer { endpoint, document, .. } in answers {
        match document {
            Ok(document) => printed = printed.and(show(endpoint, document)),
            Err(e) => eprintln!("beachctl: {endpoint}: {e}"),
        }
    }
    all_answered(answers)?;
    Ok(printed?)
}

/// Prints everything. Only the first `given` nodes must have replied.
pub(crate) fn finish_json(
    answers: &[Answer<impl Serialize>],
    given: usize,
    name: &str,
) -> Result<(), Failure> {
    let mut nodes = Vec::new();
    for Answer { endpoint, node, document } in answers {
        let mut answer = json!({"endpoint": endpoint});
        if let Some(node) = node {
            answer["node"] = (*node).into();
        }
        match document {
            Ok(document) => answer[name] = json!(document),
            Err(e) => {
                eprintln!("beachctl: {endpoint}: {e}");
                answer["error"] = error_document(e);
            }
        }
        nodes.push(answer);
    }
    let printed = writeln!(io::stdout(), "{}", json!({"nodes": nodes}));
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
