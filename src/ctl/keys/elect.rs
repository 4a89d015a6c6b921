//! elect: a [lock] whose holder publishes a value; and who holds it.

use super::lock;
use super::watch::end_if_unread;
use crate::cli::args::Elect as Args;
use crate::cluster::session::Session;
use crate::text::document::{add_key, add_value};
use crate::text::output::{Failure, Output};
use crate::text::readable::show;
use beachdb_base::txn::Entry;
use beachdb_client::Election;
use serde_json::json;
use std::io;

pub fn run(session: &mut Session, args: &Args) -> Result<(), Failure> {
    let name = lock::name(&args.name, args.backslashes)?;
    if let Some(value) = &args.value {
        let value = args.backslashes.value("VALUE", value, false)?;
        return lock::hold(session, &name, &value, &args.holding);
    }
    let election = Election::new(&name);
    let out = session.out;
    session.client_for(&[&name[..], b"/"].concat())?;
    if args.listen {
        return listen(session, &election);
    }
    let leader = election.leader(session.client()?)?;
    print(out, leader.as_ref())?;
    leader.map(drop).ok_or(Failure::Silent)
}

fn listen(session: &mut Session, election: &Election) -> Result<(), Failure> {
    let out = session.out;
    let mut observer = election.observe(session.client()?);
    let mut has_begun = false;
    let mut is_away = false;
    loop {
        match observer.wait() {
            Ok(leaders) => {
                has_begun = true;
                is_away = false;
                leaders.iter().try_for_each(|leader| print(out, leader.as_ref()))?;
            }
            Err(e) if has_begun && e.safe_to_retry() => {
                if !std::mem::replace(&mut is_away, true) {
                    eprintln!("beachctl: {e}; the output continues as soon as a node replies");
                }
            }
            Err(e) => return Err(e.into()),
        }
        end_if_unread()?;
    }
}

fn print(out: Output, leader: Option<&Entry>) -> io::Result<()> {
    let Some(Entry { key, value, created, lease, .. }) = leader else {
        return out.line("none", &json!({"leader": false}));
    };
    let mut document = json!({"leader": true, "fence": created.0, "lease": lease.0});
    add_key(&mut document, key, false);
    add_value(&mut document, value, false);
    out.line(&format!("{created}\t{}", show(value, false)), &document)
}
