//! usage: what fills the database. One replica of each region measures its keys in pages.

mod summary;

use crate::cli::args::Usage as Args;
use crate::cluster::answers::ask;
use crate::cluster::session::Session;
use crate::cluster::{queries, regions};
use crate::text::document::add_key;
use crate::text::output::{Failure, table};
use crate::text::printable::fetch;
use crate::text::readable::show;
use beachdb_base::batch::prefix_end;
use beachdb_base::limits::MAX_KEY_BYTES;
use beachdb_base::query::Query;
use beachdb_base::region::KeyRange;
use beachdb_base::usage::{UsageCursor, UsagePage};
use beachdb_client::{Client, ClientError};
use beachdb_proto::documents::Status;
use beachdb_terminal::text::{columns, size};
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::{self, Write};
use summary::{Row, Summary};

struct Report {
    summary: Summary,
    log_bytes: u64,
    /// Each user with the written bytes, the heaviest first.
    users: Vec<(String, u64)>,
}

pub(crate) fn run(session: &mut Session, args: &Args) -> Result<(), Failure> {
    let argument = args.prefix.as_deref().unwrap_or("");
    let prefix = args.backslashes.bound("PREFIX", argument, false)?;

    if prefix.len() > MAX_KEY_BYTES {
        return Err(Failure::Usage(format!("PREFIX has more than {MAX_KEY_BYTES} bytes")));
    }

    let mut summary = Summary::new(&prefix, args.limit.into());
    let mut log_bytes = 0;
    let prefix_range = KeyRange::new(&prefix, &prefix_end(&prefix).unwrap_or_default());
    for (region, range) in regions::chosen(session)? {
        let Some(range) = range.overlap(&prefix_range) else { continue };
        let client = session.regions()?.client(region)?;
        measure(client, &range, &mut summary)?;
        log_bytes += fetch::<Status>(client, Client::status)?.space.map_or(0, |it| it.log_bytes);
    }
    summary.finish();

    let mut users = written(session)?;
    users.truncate(args.limit.into());
    let report = Report { summary, log_bytes, users };
    Ok(if session.out.json { session.out.line("", &report.json()) } else { report.print() }?)
}

fn measure(
    client: &mut Client,
    range: &KeyRange,
    summary: &mut Summary,
) -> Result<(), ClientError> {
    let mut next = Some(UsageCursor { key: range.start.clone(), below: None });
    while let Some(from) = next {
        let query = Query::Usage { from, end: range.end.clone() };
        let page = queries::send(client, &query, UsagePage::decode)?;
        page.keys.into_iter().for_each(|key| summary.add(key));
        next = page.next;
    }
    Ok(())
}

/// Each node counts the writes of its own clients, so all nodes are asked.
fn written(session: &mut Session) -> Result<Vec<(String, u64)>, Failure> {
    let (endpoints, unknown) = regions::replicas(session)?;
    for node in unknown {
        eprintln!("beachctl: the writes through node {node} are missing: its address is unknown");
    }

    let query = |client: &mut Client| {
        queries::send::<BTreeMap<String, u64>>(client, &Query::Written, |json| {
            serde_json::from_slice(json).ok()
        })
    };
    let mut sums = BTreeMap::<String, u64>::new();
    for answer in ask(session, &endpoints, query) {
        match answer.document {
            Ok(users) => {
                users.into_iter().for_each(|(name, n)| *sums.entry(name).or_default() += n)
            }
            Err(why) => {
                eprintln!("beachctl: the writes through {} are missing: {why}", answer.endpoint)
            }
        }
    }

    let mut users = Vec::from_iter(sums);
    users.sort_by_key(|(_, bytes)| Reverse(*bytes));
    Ok(users)
}

impl Report {
    fn json(&self) -> Value {
        let list = |rows: &[Row]| rows.iter().map(row_json).collect::<Value>();
        let users =
            self.users.iter().map(|(user, bytes)| json!({"user": user, "written_bytes": bytes}));

        let mut document = json!(self.summary.total.usage);
        document["keys"] = self.summary.total.live_keys.into();
        document["log_bytes"] = self.log_bytes.into();
        document["prefixes"] = list(&self.summary.prefixes);
        document["largest_keys"] = list(&self.summary.largest);
        document["rewritten_keys"] = list(&self.summary.rewritten);
        document["users"] = users.collect();
        document
    }

    fn print(&self) -> io::Result<()> {
        let Row { live_keys, usage, .. } = self.summary.total;
        let totals = [
            ("live", usage.live_bytes, &format!("the current values of {live_keys} keys")[..]),
            ("history", usage.history_bytes, "old versions; beachctl history trim drops them"),
            ("garbage", usage.garbage_bytes, "beachctl compact --all-nodes removes it now"),
            ("log", self.log_bytes, "recent writes to all keys"),
        ];
        let totals = totals.map(|(kind, bytes, what)| vec![kind.into(), size(bytes), what.into()]);
        write!(io::stdout(), "{}", columns(&totals, usize::MAX))?;

        let lists = [
            ("LARGEST PREFIXES", &self.summary.prefixes),
            ("LARGEST KEYS", &self.summary.largest),
            ("MOST REWRITTEN KEYS", &self.summary.rewritten),
        ];
        for (title, rows) in lists {
            print_list(
                &["LIVE", "HISTORY", "GARBAGE", "KEYS", "VERSIONS", title],
                rows.iter().map(row_cells),
            )?;
        }

        let users = self.users.iter().map(|(user, bytes)| {
            let name =
                if user.is_empty() { "(no login, deleted user, or replaced token)" } else { user };
            vec![size(*bytes), show(name.as_bytes(), false)]
        });
        print_list(&["WRITTEN SINCE START", "USER"], users)
    }
}

fn row_json(row: &Row) -> Value {
    let mut document = json!(row.usage);
    document["keys"] = row.live_keys.into();
    add_key(&mut document, &row.name, false);
    document
}

fn row_cells(Row { name, live_keys, usage }: &Row) -> Vec<String> {
    let mut cells = [usage.live_bytes, usage.history_bytes, usage.garbage_bytes].map(size).to_vec();
    cells.extend([live_keys.to_string(), usage.versions.to_string(), show(name, false)]);
    cells
}

fn print_list(head: &[&str], rows: impl ExactSizeIterator<Item = Vec<String>>) -> io::Result<()> {
    if rows.len() == 0 {
        return Ok(());
    }
    writeln!(io::stdout())?;
    table(head, rows.collect())
}
