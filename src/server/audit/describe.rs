//! Decides which commands get an audit line, and copies what the line needs.

use super::keys::{Access, Branches, Keys, Span};
use super::record::Request;
use beachdb_base::access::{AccessEntry, SERVER_USER};
use beachdb_base::batch::{BatchRef, prefix_end};
use beachdb_proto::{AdminRequest, ClientFilter, Command, LeaseRequest, Operation};
use beachdb_proto::{RegionRequest, ScanRange, text};

/// The request of a command that gets a line whatever its outcome. `kinds` are the changes of keys
/// that are audited.
pub fn action(command: &Command<'_>, kinds: &[Access]) -> Option<Request> {
    let operation = &command.operation;
    match operation {
        Operation::Write { .. } | Operation::Txn(_) => of_keys(operation, kinds),
        Operation::Lease(LeaseRequest::Revoke(id)) => {
            Some(Request::new("revoke_lease", id.to_string()))
        }
        Operation::Backup(read) if read.begins() => Some(Request::new("backup", "")),
        Operation::Admin(admin) => Some(of_admin(admin)),
        Operation::Change(change) => match &**change {
            Ok(AccessEntry::Change(change)) => Some(Request::new("access", change.to_string())),
            Ok(AccessEntry::Roster(change)) => Some(Request::new("member", change.to_string())),
            // The server records tokens by itself, and the login has its own line.
            Ok(AccessEntry::TokenUse(_)) if command.user == Some(SERVER_USER) => None,
            Ok(AccessEntry::TokenUse(token)) => {
                Some(Request::new("access", format!("store a login of {}", token.user)))
            }
            Err(_) => Some(Request::new("access", "an invalid change")),
        },
        _ => None,
    }
}

/// The request of any other command, in case its user lacks the right.
pub fn attempt(command: &Command<'_>) -> Request {
    let operation = &command.operation;
    of_keys(operation, &Access::ALL).unwrap_or_else(|| Request::of_opcode(operation.opcode()))
}

/// `None` if the operation has no key with these kinds of access.
fn of_keys(operation: &Operation<'_>, kinds: &[Access]) -> Option<Request> {
    let read = |start, end| Span { access: Access::Read, start, end };
    let one = |span: Span<'_>| Keys::of(kinds, || std::iter::once(span));
    let session = |batch: &BatchRef<'_>| (batch.client_id(), batch.client_sequence());

    let mut request = Request::new("", "");
    match operation {
        Operation::Txn(command) => {
            let branches = Branches::of(kinds, &command.txn.outline);
            if branches.is_empty() {
                return None;
            }
            request.branches = Some(Box::new(branches));
            request.session = command.batch.as_ref().map(session).unwrap_or_default();
            return Some(request);
        }
        Operation::Write { batch, .. } => {
            request.keys = Keys::of_batch(kinds, batch);
            request.session = session(batch);
        }
        Operation::Get { key, .. } => request.keys = one(read(key, None)),
        Operation::MultiGet(get) => {
            request.keys = Keys::of(kinds, || get.keys().map(|key| read(key, None)));
        }
        Operation::Watch(watch) => request.keys = one(read(watch.start, Some(watch.end))),
        Operation::Scan(scan) => {
            request.keys = match scan.range {
                ScanRange::Range { start, end } => one(read(start, Some(end))),
                ScanRange::Prefix(start) => {
                    let end = prefix_end(start).unwrap_or_default();
                    one(Span { access: Access::Read, start, end: Some(&end) })
                }
            };
        }
        _ => {}
    }
    request.keys.access().is_some().then_some(request)
}

fn of_admin(admin: &AdminRequest<'_>) -> Request {
    let (operation, detail) = match *admin {
        AdminRequest::Add { node, peer_address } => {
            ("member", format!("add node {node} at {peer_address}"))
        }
        AdminRequest::Promote(node) => ("member", format!("promote node {node}")),
        AdminRequest::Remove(node) => ("member", format!("remove node {node}")),
        AdminRequest::Transfer(Some(node)) => ("transfer_leader", format!("to node {node}")),
        AdminRequest::Transfer(None) => ("transfer_leader", String::new()),
        AdminRequest::Checkpoint { dir } => ("checkpoint", dir.to_owned()),
        AdminRequest::Verify { .. } => ("verify", String::new()),
        AdminRequest::Compact { start: b"", end: b"" } => ("compact", String::new()),
        AdminRequest::Compact { start, end } => {
            ("compact", format!("from {} to {}", text::quote(start), text::quote(end)))
        }
        // A command has the decoded change instead. These bytes may contain a token's hash.
        AdminRequest::Access(_) => ("access", String::new()),
        AdminRequest::TrimHistory(floor) => ("trim_history", format!("before revision {floor}")),
        AdminRequest::Disconnect(ClientFilter::Address(at)) => {
            ("disconnect", format!("address {at}"))
        }
        AdminRequest::Disconnect(ClientFilter::User(name)) => {
            ("disconnect", format!("user {name}"))
        }
        AdminRequest::Region(step) => ("region", of_region(step)),
    };
    Request::new(operation, detail)
}

fn of_region(step: RegionRequest<'_>) -> String {
    match step {
        RegionRequest::Reserve(_) => "reserve a number".to_owned(),
        RegionRequest::CheckSplit(key) => format!("check a split at {}", text::quote(key)),
        RegionRequest::Split { key, child, .. } => {
            format!("split at {} into region {child}", text::quote(key))
        }
        RegionRequest::Host(region) => format!("host region {region}"),
        RegionRequest::Drop(_) => "drop this replica".to_owned(),
        RegionRequest::Locate(_) => "store the location of another region".to_owned(),
    }
}
