//! `region split`: check every member, reserve a number, split, wait for the child's leader,
//! announce both regions.

#![allow(clippy::disallowed_methods, reason = "a tool times itself and sleeps")]

use crate::cli::region_args::Split;
use crate::cluster::collect::{self, Survey, time};
use crate::cluster::region_state::RegionState;
use crate::cluster::regions::{announce, discover, find, finish};
use crate::cluster::session::Session;
use crate::text::output::Failure;
use crate::text::readable::{quote, show};
use beachdb_base::limits::{MAX_DEADLINE_MS, MAX_SPLIT_KEY_BYTES};
use beachdb_base::trace::Stage;
use beachdb_base::{NodeId, RegionId};
use beachdb_client::{Client, ClientError, Effect, ErrorCode, RegionRequest, Written};
use beachdb_terminal::text::size;
use serde_json::json;
use std::time::{Duration, Instant};

/// A check searches the keys of the child, and a split flushes.
const LONG_REQUEST: Duration = Duration::from_millis(MAX_DEADLINE_MS);
/// How long the child has to elect a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(20);
/// The syncs of a split: the flush, the manifests, the directories, IDENTITY twice, and the child's
/// log.
const SYNCS: u64 = 25;
/// A disk whose median sync takes longer will suffer from another log.
const SLOW_SYNC_NS: u64 = 2_000_000;

pub(super) fn run(session: &mut Session, args: &Split) -> Result<(), Failure> {
    let key = key(session, args)?;
    let map = discover(session)?;
    let parent = map.owner(&key).map_or(RegionId::FIRST, |owner| owner.id);
    let region = find(session, parent)?;
    if region.range.start == key {
        return Err(Failure::Failed(format!(
            "region {parent} begins at this key already; see beachctl region list"
        )));
    }
    let state = RegionState { survey: collect::take(&session.in_region(&region)), region };
    if let Some(leader) =
        args.leader.filter(|leader| state.members().iter().all(|member| member.node != *leader))
    {
        return Err(Failure::Failed(format!("node {leader} is not a member of region {parent}")));
    }
    let Written { first_seq: kept, last_seq: all, .. } = check(session, &state, &key)?;
    let kept = kept.0;
    let moved = all.0.saturating_sub(kept);
    print_cost(&state, (kept, moved));
    print_consequences(parent, &key);
    let mut result = json!({"parent": parent, "child": null, "kept_bytes": kept, "moved_bytes": moved, "leader": null});
    if args.dry_run {
        let text = format!("OK region {parent} can be split at {}", show(&key, false));
        return Ok(session.out.line(&text, &result)?);
    }
    if !args.yes {
        return Err(Failure::Usage("nothing was changed; add --yes to confirm the split".into()));
    }
    let highest = map.iter().map(|region| region.id).max().unwrap_or(RegionId::FIRST);
    let first = session.regions()?.client(RegionId::FIRST)?;
    let child = RegionId(first.change_regions(RegionRequest::Reserve(highest))?.last_seq.0);
    let request =
        RegionRequest::Split { key: &key, child, leader: NodeId(args.leader.unwrap_or_default()) };
    match slowly(session.regions()?.client(parent)?, request) {
        Err(error) if error.effect() == Effect::Unknown => {
            return Err(Failure::Noted(
                error,
                "beachctl region list shows whether the region was split",
            ));
        }
        split => split?,
    };
    let leader = wait_for_leader(session, parent, child)?;
    result["child"] = json!(child);
    result["leader"] = json!(leader);
    let text = format!(
        "OK region {child} has the keys from {} on, and node {leader} leads it",
        show(&key, false)
    );
    let failed = announce(session, &[parent, child])?;
    session.out.line(&text, &result).map_err(Failure::after_write)?;
    finish(&failed, "the split is done; run beachctl region repair when all regions answer")
}

fn key(session: &mut Session, args: &Split) -> Result<Vec<u8>, Failure> {
    let key = match (&args.table, &args.key[..]) {
        (Some(table), words) => crate::table::first_parts(session, table, words)?,
        (None, [key]) => args.backslashes.bound("the key", key, args.hex)?,
        (None, _) => {
            return Err(Failure::Usage(
                "expected one KEY, or --table NAME with parts of a key".into(),
            ));
        }
    };
    match (1..=MAX_SPLIT_KEY_BYTES).contains(&key.len()) {
        true => Ok(key),
        false => Err(Failure::Usage(format!(
            "the key has {} bytes, expected 1 to {MAX_SPLIT_KEY_BYTES}",
            key.len()
        ))),
    }
}

fn slowly(client: &mut Client, request: RegionRequest<'_>) -> Result<Written, ClientError> {
    client.with_timeout(LONG_REQUEST, |client| client.change_regions(request))
}

/// Has each member check the split, the leader first. Returns the leader's answer.
fn check(session: &Session, state: &RegionState, key: &[u8]) -> Result<Written, Failure> {
    let refused = |why: String| Failure::NotServed(format!("{why}; nothing was changed"));
    let Some((leader, _)) = state.survey.leader() else {
        return Err(refused(format!("region {} has no leader that answers", state.region.id)));
    };
    if let Some(member) = state.members().iter().find(|member| !state.has_replica(member)) {
        return Err(refused(format!(
            "node {} does not answer, but every member must take part in a split",
            member.node
        )));
    }
    let ask = |node: u64| {
        let mut client = session.connect(state.survey.endpoint(node))?;
        match client.change_regions(RegionRequest::CheckSplit(key)) {
            Err(error) if error.code() == Some(ErrorCode::DeadlineExceeded) => {
                eprintln!(
                    "beachctl: node {node} is still flushing, or searching for keys of transactions"
                );
                Ok::<_, Failure>(slowly(&mut client, RegionRequest::CheckSplit(key))?)
            }
            checked => Ok(checked?),
        }
    };
    let of_leader = ask(leader)?;
    for (node, _) in state.survey.answers().filter(|(node, _)| *node != leader) {
        ask(node)?;
    }
    Ok(of_leader)
}

fn print_cost(state: &RegionState, (kept, moved): (u64, u64)) {
    let syncs = state
        .survey
        .answers()
        .filter_map(|(_, answer)| Some(answer.status.stages.get(Stage::Sync.name())?.p50_us));
    let sync_ns = (syncs.fold(0.0, f64::max) * 1e3) as u64;
    eprintln!(
        "beachctl: region {} keeps about {} of its sstables, and about {} move. Its writes will pause for a flush and {SYNCS} syncs of {} each",
        state.region.id,
        size(kept),
        size(moved),
        time(sync_ns)
    );
    eprintln!(
        "beachctl: regions help only if the event loop of one leader is the bottleneck, and the nodes have idle cores"
    );
    if sync_ns > SLOW_SYNC_NS {
        eprintln!(
            "beachctl: warning: the disk is slow already, and each region syncs a log of its own"
        );
    }
}

fn print_consequences(parent: RegionId, key: &[u8]) {
    let key = quote(key);
    eprintln!("beachctl: warning: a split cannot be undone");
    eprintln!(
        "beachctl: warning: it ends the history of the keys from {key} on, so their earlier \
         versions can no longer be read or restored"
    );
    // Only region 1 serves etcd's API.
    if parent == RegionId::FIRST {
        eprintln!(
            "beachctl: warning: the split disables etcdctl snapshot save, which is the only way back to etcd; \
             use beachctl backup instead. etcd's API also refuses endpoint hashkv, changes of \
             users, the keys from {key} on, and ranges and watches that include them"
        );
    }
}

/// The node that leads the child, as soon as one does.
fn wait_for_leader(
    session: &mut Session,
    parent: RegionId,
    child: RegionId,
) -> Result<u64, Failure> {
    let until = Instant::now() + ELECTION_TIMEOUT;
    loop {
        let known = session.regions()?.client(parent)?.regions().ok();
        let record = known.as_ref().and_then(|known| known.map.get(child));
        let survey = record.map(|child| collect::take(&session.in_region(child)));
        if let Some((leader, _)) = survey.as_ref().and_then(Survey::leader) {
            return Ok(leader);
        }
        if Instant::now() >= until {
            return Err(Failure::Partial(format!(
                "the split is done, but region {child} has no leader yet. Its ports may be in use or blocked; see the log of each node, and \
                 beachctl doctor"
            )));
        }
        std::thread::sleep(PAUSE);
    }
}
