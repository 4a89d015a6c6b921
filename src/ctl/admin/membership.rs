//! The steps that read and change the members of one region.
//!
//! `replace` is a series of steps, each printed: remove, add, wait until it has caught up,
//! promote. It checks the state before each step, so it can be run again after an interruption:
//!
//! ```text
//!   not a member ────────────────────────────────► add ─┐
//!   a member that the leader does not hear ─► remove ─► add ─► wait, promote ─► done
//!   a learner that the leader hears ────────────────────┘
//!   a voter that the leader hears: there is nothing to replace
//! ```
//!
//! A member is (node, incarnation): a node with a new disk has a new incarnation. `replace` removes
//! a member only after its replacement has replied.
#![allow(clippy::disallowed_methods, reason = "a tool times itself and sleeps")]

use crate::cli::args::Replace;
use crate::cli::options::Wait;
use crate::cluster::queries;
use crate::cluster::session::Session;
use crate::text::output::Failure;
use crate::text::printable;
use beachdb_base::query::Query;
use beachdb_base::{LogIndex, NodeId};
use beachdb_client::ask_node;
use beachdb_client::{AdminRequest, Client, ClientError, Effect, ErrorCode};
use beachdb_proto::documents::{Document, MemberStatus, MembersStatus, Status};
use beachdb_terminal::text::or_dash;
use std::time::{Duration, Instant};

/// How long one attempt of a promotion is repeated before the progress is checked again.
const PROMOTE_TRY: Duration = Duration::from_millis(500);

/// Between two tries that met no leader.
const PAUSE: Duration = Duration::from_millis(200);

/// How much longer than a request a change may take whose answer was lost: enough for an election.
const LOST_REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// Has a node added, or removed, so that it has this role, or none. If the reply is lost, because
/// the connection fails or the leader hangs, the change is retried until the leader confirms it.
pub(super) fn change(
    session: &mut Session,
    node: NodeId,
    request: &AdminRequest<'_>,
    role: Option<&str>,
) -> Result<LogIndex, ClientError> {
    let until = Instant::now() + session.global.timeout + LOST_REPLY_TIMEOUT;
    let mut lost = None;
    loop {
        match session.client()?.admin(request) {
            Ok(index) => return Ok(index),
            Err(error) if error.effect() == Effect::Unknown => lost = Some(error),
            Err(error) if lost.is_none() => return Err(error),
            // Perhaps because the lost one was taken.
            Err(_) => {}
        }
        if let Some(index) = has_role(session, node, role) {
            return Ok(index);
        }
        if let Some(error) = lost.take_if(|_| Instant::now() >= until) {
            return Err(error);
        }
        std::thread::sleep(PAUSE);
    }
}

/// After an answer was lost: whether the node has this role, or none, if the leader is there to say
/// it, and since which entry.
fn has_role(session: &mut Session, node: NodeId, role: Option<&str>) -> Option<LogIndex> {
    let document = ask(session.client().ok()?).ok()?;
    let planned = document.planned().any(|planned| planned.node == node.0).then_some("planned");
    let now = document.member(node.0).map(|member| &*member.role).or(planned);
    (document.is_from_leader() && document.committed && now == role)
        .then_some(LogIndex(document.index))
}

/// The MEMBERS document of the leader, or of another node if the leader does not reply. A node that
/// waits to be added knows no members, so each endpoint is asked until one knows a leader.
pub(super) fn members(session: &mut Session) -> Result<Document<MembersStatus>, Failure> {
    let client = session.client()?;
    let first = client.endpoint().to_owned();
    let mut document = ask(client)?;
    for endpoint in session.global.endpoints.iter().filter(|endpoint| **endpoint != first) {
        if document.leader.is_some() {
            break;
        }
        if let Ok(other) = session.connect(endpoint).and_then(|mut client| ask(&mut client)) {
            document = other;
        }
    }
    let Some(address) = leader_elsewhere(&document) else { return Ok(document) };
    session.connect(&address).and_then(|mut client| ask(&mut client)).or_else(|e| {
        let (node, leader) = (document.node, or_dash(document.leader));
        eprintln!(
            "beachctl: this is the view of node {node}. The leader, node {leader}, did not reply: {e}"
        );
        Ok(document)
    })
}

pub(super) fn ask(client: &mut Client) -> Result<Document<MembersStatus>, ClientError> {
    printable::fetch(client, Client::members)
}

/// The STATUS of the node at `address`, even if it waits to be added.
pub(super) fn status_at(session: &Session, address: &str) -> Result<Document<Status>, ClientError> {
    let options = session.options(&[address.to_owned()]);
    ask_node(options, |client| printable::fetch(client, Client::status))
}

/// The client address of the leader, unless the document is from the leader.
fn leader_elsewhere(document: &MembersStatus) -> Option<String> {
    let address = &document.member(document.leader?)?.client_address;
    (!document.is_from_leader() && !address.is_empty()).then(|| address.clone())
}

/// Makes a learner vote as soon as it has caught up.
pub(super) fn promote(
    session: &mut Session,
    node: NodeId,
    wait: Wait,
) -> Result<LogIndex, Failure> {
    let until = Instant::now() + wait.wait;
    let timeout = session.global.timeout;
    let mut last_progress = String::new();
    // By a try whose answer was lost: the next one is refused then.
    let mut may_be_done = false;
    loop {
        let left = until.saturating_duration_since(Instant::now());
        let time = PROMOTE_TRY.min(timeout).min(left.max(Duration::from_millis(1)));
        let request = AdminRequest::Promote(node);
        let outcome = session.client()?.with_timeout(time, |client| client.admin(&request));
        let error = match outcome {
            Ok(index) => return Ok(index),
            Err(error) => error,
        };

        let unknown = error.effect() == Effect::Unknown;
        may_be_done |= unknown;
        if may_be_done && let Some(index) = has_role(session, node, Some("voter")) {
            return Ok(index);
        }
        let again = unknown || error.safe_to_retry();
        if !again || Instant::now() >= until {
            return Err(error.into());
        }

        if error.code() == Some(ErrorCode::Busy) {
            let progress = session.client()?.status().map(|text| catching_up(&text, node));
            let progress = progress.unwrap_or_default();
            if !progress.is_empty() && progress != last_progress {
                eprintln!("beachctl: {progress}");
                last_progress = progress;
            }
        } else {
            std::thread::sleep(PAUSE.min(left));
        }
    }
}

/// How far a learner is, by the STATUS of the leader.
fn catching_up(status: &str, NodeId(node): NodeId) -> String {
    let Ok(status) = printable::parse::<Status>(status) else { return String::new() };
    if let Some(transfer) = status.snapshots.sending.iter().find(|transfer| transfer.to == node) {
        return format!(
            "node {node}: received {} of {} bytes of a snapshot",
            transfer.acked, transfer.bytes
        );
    }
    let waiting = status.snapshots.waiting.iter().find(|waiting| waiting.to == node);
    if let Some(reason) = waiting.and_then(|waiting| waiting.reason.as_ref()) {
        return format!("node {node}: {reason}");
    }
    let Some(member) = status.member(node) else { return String::new() };
    match &member.progress {
        Some(progress) if progress.recent => {
            let commit = or_dash(status.commit);
            format!("node {node}: received log entry {} of {commit}", progress.matched)
        }
        _ => {
            let at = &member.peer_address;
            format!("the leader cannot reach node {node} at {at}; run beachctl doctor")
        }
    }
}

/// The state of the member that `replace` is to replace.
#[derive(Debug, PartialEq, Eq)]
enum MemberState {
    /// Only the leader knows which members are up, and it did not reply.
    Unknown,
    Absent,
    Unreachable,
    LiveLearner,
    LiveVoter,
}

fn find(document: &MembersStatus, node: NodeId) -> MemberState {
    if !document.is_from_leader() {
        return MemberState::Unknown;
    }
    let Some(member) = document.member(node.0) else { return MemberState::Absent };
    let live = document.leader == Some(node.0) || member.responds() == Some(true);
    match (live, member.is_voter()) {
        (true, true) => MemberState::LiveVoter,
        (true, false) => MemberState::LiveLearner,
        (false, _) => MemberState::Unreachable,
    }
}

/// Like [`members`]. The leader counts a voter as live for an election timeout after its last
/// reply. If the node already runs on a new disk, this waits until that time has passed.
fn members_after_restart(
    session: &mut Session,
    node: NodeId,
    wait: Wait,
) -> Result<Document<MembersStatus>, Failure> {
    let until = Instant::now() + wait.wait;
    loop {
        let document = members(session)?;
        let Some(member) = document.member(node.0) else { return Ok(document) };
        let is_outdated = find(&document, node) == MemberState::LiveVoter
            && check_new_incarnation(session, &document, member).is_ok();
        if !is_outdated || Instant::now() >= until {
            return Ok(document);
        }
        std::thread::sleep(PAUSE);
    }
}

/// Makes the node a voter that the leader hears, by the steps that are missing. Returns the last
/// change, and whether any step was needed.
pub(super) fn make_voter(
    session: &mut Session,
    args: &Replace,
) -> Result<(LogIndex, bool), Failure> {
    let node = NodeId(args.node);
    let document = members_after_restart(session, node, args.wait)?;
    let step = |text: String| eprintln!("beachctl: {text}");
    let add_at = match find(&document, node) {
        MemberState::Unknown => {
            return Err(Failure::NotServed(
                "only the leader knows which members are up, and there is no leader, or it does not reply. Nothing was changed. Try again, or put \
                     the leader first in --endpoints"
                    .into(),
            ));
        }
        MemberState::LiveVoter => return Ok((LogIndex(document.index), false)),
        MemberState::LiveLearner => {
            step(format!("node {node} has already been added, and is catching up"));
            None
        }
        MemberState::Absent if args.peer.is_none() => {
            return Err(Failure::Usage(format!(
                "node {node} is not a member, so its address is unknown: add --peer HOST:PORT"
            )));
        }
        MemberState::Absent => args.peer.clone(),
        MemberState::Unreachable => {
            let member = document.member(node.0).expect("only a member is unreachable");
            let incarnation = &member.incarnation;
            match &args.peer {
                Some(peer) => check_address(session, node, peer)?,
                None => check_new_incarnation(session, &document, member)?,
            }
            let peer = args.peer.as_ref().unwrap_or(&member.peer_address).clone();
            let region =
                session.global.region.map_or_else(String::new, |n| format!(" --region {n}"));
            step(format!(
                "removing node {node}, incarnation {incarnation}. If this is interrupted, continue with: beachctl member replace {node} --peer {peer}{region}"
            ));
            let index = change(session, node, &AdminRequest::Remove(node), None)?;
            step(format!("removed at log index {index}"));
            Some(peer)
        }
    };
    if let Some(peer) = add_at {
        step(format!("adding node {node} at {peer} as a learner"));
        let request = AdminRequest::Add { node, peer_address: &peer };
        let index = change(session, node, &request, Some("learner"))?;
        step(format!("added at log index {index}; waiting for it to catch up"));
    }
    Ok((promote(session, node, args.wait)?, true))
}

/// Checks that the leader could add the replacement of a silent member at this address.
fn check_address(session: &mut Session, node: NodeId, peer_address: &str) -> Result<(), Failure> {
    let client = session.client()?;
    let query = Query::Replacement { node, peer_address: peer_address.to_owned() };
    queries::send(client, &query, |_| Some(()))
        .map_err(|e| Failure::Noted(e, "no member was removed"))
}

/// Checks that a new incarnation of a member is running, before the old one is removed. A member
/// that is only down stays a member.
fn check_new_incarnation(
    session: &Session,
    members: &MembersStatus,
    member: &MemberStatus,
) -> Result<(), Failure> {
    let MemberStatus { node, client_address, .. } = member;
    let why = match status_at(session, client_address) {
        Err(e) => format!("does not reply ({e})"),
        Ok(status) if status.node != Some(*node) => {
            format!("is not at {client_address}, where node {} replies", or_dash(status.node))
        }
        // A node that waits to be added has no uid, or that of this cluster.
        Ok(status) if status.cluster_uid.is_some() && status.cluster_uid != members.cluster_uid => {
            "was started without --join, and has formed a cluster of its own".to_owned()
        }
        Ok(status) if status.incarnation.as_ref() != Some(&member.incarnation) => return Ok(()),
        Ok(_) => "still runs on its old disk".to_owned(),
    };
    Err(Failure::Failed(format!(
        "node {node} {why}, so nothing was changed. Start it with an empty data directory and --join, or name the peer address of its replacement: \
             --peer HOST:PORT"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// A document that is valid as MEMBERS and as STATUS.
    fn document(role: &str, recent: bool) -> serde_json::Value {
        json!({
            "cluster": "beach", "node": 1, "leader": 1, "index": 0, "committed": true,
            "commit": 90, "snapshots": {"sending": []},
            "members": [
                {"node": 1, "role": "voter", "peer_address": "a:2", "client_address": "a:1",
                 "incarnation": "aa", "progress": null},
                {"node": 2, "role": role, "peer_address": "b:2", "client_address": "b:1",
                 "incarnation": "ab",
                 "progress": {"state": "probe", "recent": recent, "matched": 7, "caught_up": false}},
            ],
        })
    }

    fn members(role: &str, recent: bool) -> MembersStatus {
        serde_json::from_value(document(role, recent)).unwrap()
    }

    #[test]
    fn replace_goes_on_where_it_was_interrupted() {
        let node = NodeId(2);
        let gone = MemberState::Unreachable;
        assert_eq!(find(&members("voter", false), node), gone);
        assert_eq!(find(&members("learner", false), node), gone);
        assert_eq!(find(&members("learner", true), node), MemberState::LiveLearner);
        assert_eq!(find(&members("voter", true), node), MemberState::LiveVoter);
        assert_eq!(find(&members("voter", true), NodeId(3)), MemberState::Absent);
        assert_eq!(find(&members("voter", true), NodeId(1)), MemberState::LiveVoter, "the leader");
    }

    /// Only the leader's report can show that a member is gone, because followers do not hear from
    /// each other.
    #[test]
    fn nobody_is_gone_because_a_follower_does_not_hear_him() {
        let mut of_follower = members("voter", false);
        of_follower.node = 3;
        assert_eq!(find(&of_follower, NodeId(2)), MemberState::Unknown);
        of_follower.leader = None;
        assert_eq!(find(&of_follower, NodeId(2)), MemberState::Unknown);
    }

    #[test]
    fn the_leader_is_asked_when_another_node_answers() {
        let mut document = members("voter", true);
        assert_eq!(leader_elsewhere(&document), None);
        document.node = 2;
        assert_eq!(leader_elsewhere(&document).as_deref(), Some("a:1"));
        document.leader = None;
        assert_eq!(leader_elsewhere(&document), None);
    }

    #[test]
    fn progress_is_entries_or_bytes_of_a_snapshot_or_silence() {
        let mut status = document("learner", true);
        assert_eq!(
            catching_up(&status.to_string(), NodeId(2)),
            "node 2: received log entry 7 of 90"
        );
        status["snapshots"]["sending"] = json!([{"to": 2, "bytes": 100, "acked": 30}]);
        let shown = catching_up(&status.to_string(), NodeId(2));
        assert_eq!(shown, "node 2: received 30 of 100 bytes of a snapshot");
        let reason = "the snapshot of entry 9 was refused: 5 bytes are free on the disk";
        status["snapshots"] = json!({"sending": [], "waiting": [{"to": 2, "reason": reason}]});
        let shown = catching_up(&status.to_string(), NodeId(2));
        assert_eq!(shown, format!("node 2: {reason}"));
        let silent = catching_up(&document("learner", false).to_string(), NodeId(2));
        assert_eq!(silent, "the leader cannot reach node 2 at b:2; run beachctl doctor");
    }
}
