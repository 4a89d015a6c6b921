//! `clients`: who uses the nodes, how much, and who was refused. `clients kill` disconnects some of
//! them.

use super::Session;
use super::args::{Clients, ClientsKill};
use super::nodes::{Answer, all_answered, ask, finish_json, table};
use super::output::Failure;
use super::survey::{grouped, list, number, time};
use beachdb_client::{Client, ClientFilter};
use beachdb_terminal::text::size;
use serde_json::{Value, json};
use std::io::{self, Write};

const LOAD_TITLES: [&str; 5] = ["IN FLIGHT", "MEMORY", "REQUESTS/S", "IN/S", "OUT/S"];

/// `clients`.
pub fn run(session: &Session, args: &Clients) -> Result<(), Failure> {
    if let Some(super::args::ClientsCommand::Kill(kill)) = &args.command {
        return self::kill(session, kill);
    }
    let answers = ask(session, &session.global.endpoints, Client::clients);
    if session.out.json {
        return finish_json(&answers, answers.len(), "clients");
    }
    for Answer { endpoint, document, .. } in &answers {
        match document {
            Ok(document) => show(endpoint, document, args.limit)?,
            Err(e) => eprintln!("beachctl: {endpoint}: {e}"),
        }
    }
    all_answered(&answers)
}

/// The client of a request as `user@address`, or only the address. Older nodes may report neither.
pub(super) fn caller(request: &Value) -> Option<String> {
    let address = request["client"].as_str()?;
    Some(
        request["user"]
            .as_str()
            .map_or_else(|| address.to_owned(), |user| format!("{user}@{address}")),
    )
}

fn show(endpoint: &str, document: &Value, limit: usize) -> io::Result<()> {
    let text = |of: &Value, field: &str| of[field].as_str().unwrap_or("-").to_owned();
    let age = |of: &Value, field: &str| time(number(of, &[field]).saturating_mul(1_000_000));
    let with_load = |first: Vec<String>, of: &Value| {
        let field = |name| number(of, &[name]);
        let traffic = [
            grouped(field("requests_per_s")),
            size(field("received_bytes_per_s")),
            size(field("sent_bytes_per_s")),
        ];
        [&first[..], &[grouped(field("in_flight")), size(field("memory_bytes"))], &traffic].concat()
    };
    let total: u64 = list(&document["users"]).map(|user| number(user, &["connections"])).sum();
    writeln!(io::stdout(), "# {endpoint}, node {}: {total} connections", document["node"])?;
    let users = list(&document["users"])
        .map(|user| with_load(vec![text(user, "user"), user["connections"].to_string()], user));
    section(&[&["USER", "CONNECTIONS"][..], &LOAD_TITLES].concat(), users)?;
    let heaviest = list(&document["connections"]).take(limit);
    let omitted = total.saturating_sub(heaviest.clone().count() as u64);
    let heaviest = heaviest.map(|one| {
        with_load(vec![text(one, "client"), text(one, "user"), age(one, "age_ms")], one)
    });
    section(&[&["CLIENT", "USER", "AGE"][..], &LOAD_TITLES].concat(), heaviest)?;
    if omitted > 0 {
        writeln!(io::stdout(), "# {omitted} lighter connections are not shown; see --limit\n")?;
    }
    let refused = list(&document["refused"]).map(|one| {
        vec![
            text(one, "cause"),
            text(one, "user"),
            one["count"].to_string(),
            age(one, "last_ms_ago"),
            text(one, "last_client"),
        ]
    });
    section(&["REFUSED", "USER", "TIMES", "AGO", "LAST CLIENT"], refused)
}

/// Prints a table and an empty line, unless there are no rows.
fn section(titles: &[&str], rows: impl Iterator<Item = Vec<String>>) -> io::Result<()> {
    let titles = titles.iter().map(|title| (*title).to_owned()).collect();
    let rows: Vec<Vec<String>> = std::iter::once(titles).chain(rows).collect();
    if rows.len() == 1 {
        return Ok(());
    }
    table(&rows)?;
    writeln!(io::stdout())
}

/// Asks the node at each endpoint, even if an earlier one has failed.
fn kill(session: &Session, args: &ClientsKill) -> Result<(), Failure> {
    let filter = match (&args.address, &args.of_user) {
        (Some(address), _) => ClientFilter::Address(address),
        (None, user) => ClientFilter::User(user.as_deref().unwrap_or_default()),
    };
    let ask = |endpoint: &String| {
        let client = Client::with_options(session.options(std::slice::from_ref(endpoint)));
        let closed = client.and_then(|mut client| client.disconnect(filter));
        Answer {
            endpoint: endpoint.clone(),
            node: None,
            document: closed.map(|count| json!(count)),
        }
    };
    let answers: Vec<Answer> = session.global.endpoints.iter().map(ask).collect();
    if session.out.json {
        finish_json(&answers, answers.len(), "closed")?;
    } else {
        for Answer { endpoint, document, .. } in &answers {
            match document {
                Ok(count) => writeln!(io::stdout(), "OK {endpoint}: connections closed: {count}")?,
                Err(e) => eprintln!("beachctl: {endpoint}: {e}"),
            }
        }
        all_answered(&answers)?;
    }
    if answers.iter().any(|answer| answer.document.as_ref().is_ok_and(|count| *count != 0)) {
        return Ok(());
    }
    eprintln!("beachctl: no connection matches; run beachctl clients to list the open connections");
    Err(Failure::Silent)
}
