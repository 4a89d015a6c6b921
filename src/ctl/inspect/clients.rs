//! `clients`: who uses the nodes, how much, and who was refused. `clients kill` disconnects some of
//! them.

use crate::cli::args::{Clients, ClientsKill};
use crate::cluster::answers::{Answer, ask, print_all};
use crate::cluster::collect::{grouped, time};
use crate::cluster::session::Session;
use crate::text::output::{Failure, table};
use crate::text::printable::fetch;
use beachdb_client::{Client, ClientFilter};
use beachdb_proto::documents::{self, Load};
use beachdb_terminal::text::{or_dash, size};
use std::io::{self, Write};

const LOAD_TITLES: [&str; 5] = ["IN FLIGHT", "MEMORY", "REQUESTS/S", "IN/S", "OUT/S"];

pub fn run(session: &Session, args: &Clients) -> Result<(), Failure> {
    if let Some(crate::cli::args::ClientsCommand::Kill(kill)) = &args.command {
        return self::kill(session, kill);
    }
    let answers = ask(session, &session.global.endpoints, |client| {
        fetch::<documents::Clients>(client, Client::clients)
    });
    print_all(session, &answers, "clients", |at, clients| show(at, clients, args.limit))
}

/// The client of a request as `user@address`, or only the address. Older nodes may report neither.
pub(super) fn caller(user: Option<&str>, address: Option<&str>) -> Option<String> {
    let address = address?;
    Some(user.map_or_else(|| address.to_owned(), |user| format!("{user}@{address}")))
}

fn show(endpoint: &str, clients: &documents::Clients, limit: usize) -> io::Result<()> {
    let age = |ms: u64| time(ms.saturating_mul(1_000_000));
    let with_load = |mut row: Vec<String>, load: &Load| {
        row.extend([
            grouped(load.in_flight),
            size(load.memory_bytes),
            grouped(load.requests_per_s),
            size(load.received_bytes_per_s),
            size(load.sent_bytes_per_s),
        ]);
        row
    };
    let total: u64 = clients.users.iter().map(|load| load.connections).sum();
    writeln!(io::stdout(), "# {endpoint}, node {}: {total} connections", clients.node)?;
    let users = clients.users.iter().map(|load| {
        with_load(vec![or_dash(load.user.as_ref()), load.connections.to_string()], load)
    });
    section(&[&["USER", "CONNECTIONS"][..], &LOAD_TITLES].concat(), users)?;
    let heaviest = clients.connections.iter().take(limit);
    let omitted = total.saturating_sub(heaviest.len() as u64);
    let heaviest = heaviest.map(|one| {
        let user = or_dash(one.load.user.as_ref());
        with_load(vec![one.client.clone(), user, age(one.age_ms)], &one.load)
    });
    section(&[&["CLIENT", "USER", "AGE"][..], &LOAD_TITLES].concat(), heaviest)?;
    if omitted > 0 {
        writeln!(io::stdout(), "# {omitted} lighter connections are not shown; see --limit\n")?;
    }
    let refused = clients.refused.iter().map(|one| {
        vec![
            one.cause.clone(),
            or_dash(one.user.as_ref()),
            one.count.to_string(),
            age(one.last_ms_ago),
            one.last_client.clone(),
        ]
    });
    section(&["REFUSED", "USER", "TIMES", "AGO", "LAST CLIENT"], refused)
}

/// Prints a table and an empty line, unless there are no rows.
fn section(titles: &[&str], rows: impl Iterator<Item = Vec<String>>) -> io::Result<()> {
    let rows = Vec::from_iter(rows);
    if rows.is_empty() {
        return Ok(());
    }
    table(titles, rows)?;
    writeln!(io::stdout())
}

/// Asks the node at each endpoint, even if an earlier one has failed.
fn kill(session: &Session, args: &ClientsKill) -> Result<(), Failure> {
    let filter = match (&args.address, &args.of_user) {
        (Some(address), _) => ClientFilter::Address(address),
        (None, user) => ClientFilter::User(user.as_deref().unwrap_or_default()),
    };
    let ask = |endpoint: &String| {
        let closed = session.connect(endpoint).and_then(|mut client| client.disconnect(filter));
        Answer { endpoint: endpoint.clone(), node: None, document: closed }
    };
    let answers: Vec<_> = session.global.endpoints.iter().map(ask).collect();
    print_all(session, &answers, "closed", |endpoint, count| {
        writeln!(io::stdout(), "OK {endpoint}: connections closed: {count}")
    })?;

    if answers.iter().any(|answer| answer.document.as_ref().is_ok_and(|count| *count != 0)) {
        return Ok(());
    }
    eprintln!("beachctl: no connection matches; run beachctl clients to list the open connections");
    Err(Failure::Silent)
}
