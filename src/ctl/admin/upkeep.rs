//! checkpoint and verify: what the node that is asked does with its own files.
#![allow(clippy::disallowed_methods, reason = "a tool times itself and sleeps")]

use crate::cli::args::{Checkpoint, Verify};
use crate::cluster::regions;
use crate::cluster::session::Session;
use crate::text::output::Failure;
use crate::text::printable::fetch;
use beachdb_base::RegionId;
use beachdb_base::region::KeyRange;
use beachdb_base::usage::ScrubReport;
use beachdb_client::{AdminRequest, Client};
use beachdb_proto::documents::{Document, Status};
use beachdb_terminal::text::or_dash;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// The time between two requests for the progress.
pub(super) const PAUSE: Duration = Duration::from_millis(100);
/// How often progress is printed.
pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// A client that stays with the session's current node, because another node would report its own
/// files.
pub(super) fn this_node(session: &mut Session) -> Result<Client, Failure> {
    let endpoint = session.client()?.endpoint().to_owned();
    session.disconnect();
    Ok(session.connect(&endpoint)?)
}

/// The STATUS of a node that has started some work. Fails if the node has restarted since, because
/// it has then forgotten the work.
pub(super) fn status_since(
    client: &mut Client,
    begun: Instant,
) -> Result<Document<Status>, Failure> {
    let ms = begun.elapsed().as_millis() as u64;
    let status = fetch::<Status>(client, Client::status)?;
    if status.uptime_ms.is_some_and(|uptime| uptime < ms) {
        return Err(restarted(&or_dash(status.node)));
    }
    Ok(status)
}

fn restarted(node: &str) -> Failure {
    Failure::NotServed(format!("node {node} was restarted, and may not have completed the work"))
}

/// `checkpoint`: one for each region.
pub fn checkpoint(session: &mut Session, args: &Checkpoint) -> Result<(), Failure> {
    let Some(regions) = regions::on_this_node(session)? else {
        let router = session.regions()?;
        let keys = router.map().get(router.home()).map(|only| only.range.clone());
        let keys = keys.filter(|_| session.global.region.is_none());
        return checkpoint_here(session, args, &args.dir, keys.as_ref());
    };
    eprintln!(
        "beachctl: each region gets its own checkpoint, and the checkpoints are taken at different times"
    );
    let dir = args.dir.trim_end_matches('/');
    regions.into_iter().try_for_each(|(region, mut there)| {
        checkpoint_here(&mut there, args, &region.id.name(dir), Some(&region.range))
    })
}

/// Fails unless the checkpoint has all of `keys`.
fn checkpoint_here(
    session: &mut Session,
    args: &Checkpoint,
    dir: &str,
    keys: Option<&KeyRange>,
) -> Result<(), Failure> {
    let timeout = session.global.timeout;
    let mut client = this_node(session)?;

    // A linearizable read makes the node apply all acknowledged writes. It has its own client,
    // because it may be sent on to the leader.
    let mut acknowledged = 0;
    if !args.stale {
        let read = session.connect(client.endpoint()).and_then(|mut reader| {
            // Otherwise, a further region sends the transaction to region 1.
            if reader.server().is_some_and(|hello| hello.region().is_some()) {
                reader.regions()?;
            }
            reader.txn().commit()
        });
        let not_current = |error| {
            Failure::NotServed(format!(
                "{} cannot confirm that it has all acknowledged writes: {error}; add --stale to \
                 use its data anyway",
                client.endpoint()
            ))
        };
        acknowledged = read.map_err(not_current)?.seq.0;
    }

    let request = AdminRequest::Checkpoint { dir };
    let index = client.with_timeout(args.wait.max(timeout), |client| client.admin(&request))?;
    let status = fetch::<Status>(&mut client, Client::status)?;
    if let Some(keys) = keys
        && let Some(id) = status.region.map(RegionId)
        && client.regions()?.map.get(id).is_none_or(|own| own.range != *keys)
    {
        return Err(Failure::NotServed(format!(
            "region {id} was split meanwhile, so {dir} may lack keys. Delete the checkpoints of \
             this command, and run it again"
        )));
    }
    let endpoint = client.endpoint();
    let checkpoint = status.checkpoint.as_ref();
    let dir = checkpoint.map_or(dir, |checkpoint| &checkpoint.dir);
    let node = or_dash(status.node);
    let last_seq = checkpoint.and_then(|checkpoint| checkpoint.last_seq);
    if last_seq.is_some_and(|last_seq| last_seq < acknowledged) {
        return Err(Failure::NotServed(format!(
            "node {node} lags, so {dir} lacks acknowledged writes. Delete it, and use another node"
        )));
    }
    let seq = json!(last_seq);
    let text = format!(
        "OK {dir} on the machine of node {node} ({endpoint}) contains all data up to log index {index}, sequence number {seq}"
    );
    let bytes = checkpoint.map(|checkpoint| checkpoint.bytes);
    let mut answer = json!({
        "dir": dir, "node": status.node, "index": index.0, "last_seq": seq, "bytes": bytes,
    });
    add_number(&mut answer, &status);
    Ok(session.out.line(&text, &answer)?)
}

/// `verify`: checks the node at each endpoint, one after the other, so that only one of them is
/// slowed down.
pub fn verify(session: &mut Session, args: &Verify) -> Result<(), Failure> {
    let ports = |endpoint: &String| regions::ports_of_node(session, endpoint);
    let endpoints: Vec<String> = session.global.endpoints.iter().flat_map(ports).collect();
    if let [endpoint] = &endpoints[..] {
        return verify_at(session, endpoint, args);
    }
    let mut damaged = Vec::new();
    let mut unchecked = Vec::new();
    for endpoint in &endpoints {
        match verify_at(session, endpoint, args) {
            Ok(()) | Err(Failure::OutputClosed) => {}
            Err(Failure::Failed(why)) => damaged.push(format!("{endpoint}: {why}")),
            Err(other) => unchecked.push(format!("{endpoint} was not checked: {other}")),
        }
    }
    let message = [&damaged[..], &unchecked].concat().join("\nbeachctl: ");
    match (damaged.len(), unchecked.len()) {
        (0, 0) => Ok(()),
        (0, _) => Err(Failure::NotServed(message)),
        _ => Err(Failure::Failed(message)),
    }
}

fn verify_at(session: &Session, endpoint: &str, args: &Verify) -> Result<(), Failure> {
    let rate = args.rate.unwrap_or(0);
    let mut client = session.connect(endpoint)?;
    client.admin(&AdminRequest::Verify { rate })?;
    let begun = Instant::now();
    let mut printed_at = Instant::now();
    loop {
        let status = status_since(&mut client, begun)?;
        let in_region = status.region.map_or_else(String::new, |n| format!(" in region {n}"));
        let node = format!("{}{in_region}", or_dash(status.node));
        let Some(verify) = &status.verify else { return Err(restarted(&node)) };
        let ScrubReport { bytes, total_bytes: total, tables, segments, damaged, .. } =
            verify.report;
        let mut answer = serde_json::json!(verify);
        answer["node"] = status.node.into();
        add_number(&mut answer, &status);
        if args.no_wait {
            let text = format!(
                "OK node {node} is checking {total} bytes of sstables, and its log; beachctl status shows its progress"
            );
            return Ok(session.out.line(&text, &answer)?);
        }
        if verify.done {
            if damaged == 0 {
                let text = format!(
                    "OK node {node}: {tables} sstables, {segments} log segments, {bytes} bytes, no damage"
                );
                return Ok(session.out.line(&text, &answer)?);
            }
            if session.out.json {
                // The damage is a failure even if the output cannot be written.
                drop(session.out.line("", &answer));
            }

            return Err(Failure::Failed(format!(
                "node {node}: {damaged} files are damaged or unreadable: {}",
                verify.report.faults.join("; ")
            )));
        }
        if printed_at.elapsed() >= PROGRESS_INTERVAL {
            printed_at = Instant::now();
            eprintln!("beachctl: {bytes} bytes checked so far; the sstables have {total} bytes");
        }
        std::thread::sleep(PAUSE);
    }
}

/// Adds the number of the region to a result, if STATUS has one.
fn add_number(result: &mut Value, status: &Status) {
    if let Some(region) = status.region {
        result["region"] = region.into();
    }
}
