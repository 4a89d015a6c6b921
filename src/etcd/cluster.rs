//! The service Maintenance, and the pages `/version` and `/metrics`.

use crate::ask::Ask;
use crate::call::{Call, unexpected};
use crate::messages::{Empty, HashKvRequest, HeaderResponse, MoveLeaderRequest};
use crate::messages::{HashKvResponse, StatusResponse};
use crate::range::{Read, after, check_kept};
use crate::{Code, Output, Status, watch};
use beachdb_base::{Nanos, NodeId, SequenceNumber, checksum};
use beachdb_proto::Summary;
use beachdb_proto::{AdminRequest, Response};
use bytes::Bytes;

/// Defragment leaves at least this much of its timeout for the response.
const RESPONSE_NS: u64 = 1_000_000_000;
/// How often Defragment asks whether the compaction has ended.
const POLL_NS: u64 = 100_000_000;

pub(crate) async fn status(call: &Call, _: Empty) -> Result<StatusResponse, Status> {
    let is_learner = crate::members::is_learner(call).await?;
    let status = call.summary().await?;

    let db_size = (status.table_bytes + status.memtable_bytes) as i64;
    let mut errors = crate::alarm::errors(&status);
    errors.extend(status.leader.is_none().then(|| Status::NO_LEADER.message.into_owned()));
    errors.extend(call.shared().barrier.map(crate::health::in_state));
    let version = call.shared().api.settings.version;
    let mut response = StatusResponse {
        header: call.last_header(),
        version: version.to_string(),
        db_size,
        leader: status.leader.unwrap_or(0),
        raft_index: status.commit,
        raft_term: status.term,
        raft_applied_index: status.applied,
        errors,
        db_size_in_use: db_size,
        is_learner,
        ..StatusResponse::default()
    };
    if let Some(storage_version) = version.of_storage() {
        response.storage_version = storage_version;
        response.db_size_quota =
            status.spare_bytes.map_or(0, |spare| db_size.saturating_add_unsigned(spare));
        // An empty message states that no downgrade is enabled.
        response.downgrade_info = Some(Empty {});
    }
    Ok(response)
}

/// Compacts all tables, which also purges the log. A rolling job continues at the next node after
/// the response, so the call waits for the end of the compaction.
///
/// The compaction may take longer than the client waits. It does not depend on the call, and the
/// node serves meanwhile, so the call succeeds shortly before its timeout. It fails if the
/// compaction does not continue.
pub(crate) async fn defragment(call: &Call, _: Empty) -> Result<HeaderResponse, Status> {
    let until = call.ends_at.map_or(Nanos::MAX, |at| {
        let timeout_ns = at.since(call.now());
        call.now().plus((timeout_ns - timeout_ns / 5).min(timeout_ns.saturating_sub(RESPONSE_NS)))
    });
    call.ask(Ask::Admin(AdminRequest::Compact { start: b"", end: b"" })).await?;

    // The compaction has begun, so a node that is too busy to describe it is asked again.
    while call.now() < until {
        match call.as_server().summary().await {
            Ok(Summary { is_compacting: false, .. }) => break,
            Ok(Summary { is_stuck: true, .. }) => {
                let message = "the compaction has failed, or waits for disk space; see the log";
                return Err(Status::own(Code::FailedPrecondition, message));
            }
            _ if call.shared().is_winding_down => return Err(Status::STOPPED),
            _ => {}
        }
        call.sleep_until(until.min(call.now().plus(POLL_NS))).await;
    }
    Ok(HeaderResponse { header: None })
}

pub(crate) async fn move_leader(
    call: &Call,
    request: MoveLeaderRequest,
) -> Result<HeaderResponse, Status> {
    let bad_target = Status {
        code: Code::FailedPrecondition,
        message: "etcdserver: bad leader transferee".into(),
    };
    if request.target_id == 0 {
        return Err(bad_target);
    }
    let transfer = AdminRequest::Transfer(Some(NodeId(request.target_id)));
    match call.ask(Ask::Admin(transfer)).await {
        Ok(_) => {}
        // In etcd, the leader may name itself.
        Err(status) if status.code == Code::InvalidArgument => {
            if request.target_id != call.view().member_id {
                return Err(bad_target);
            }
        }
        Err(status) if status == Status::NO_LEADER => return Err(Status::NOT_LEADER),
        Err(status) => return Err(status),
    }
    Ok(HeaderResponse { header: None })
}

/// A checksum of all keys, values, and versions at a revision. It is equal on all nodes, and
/// differs from etcd's.
pub(crate) async fn hash(call: &Call, request: HashKvRequest) -> Result<HashKvResponse, Status> {
    if call.view().has_other_regions {
        let message = "the keys are split into regions, and a hash would cover only those of \
            region 1; use beachctl verify, which checks the files of all regions";
        return Err(Status::own(Code::FailedPrecondition, message));
    }
    check_kept(call, request.revision)?;
    let at = if request.revision > 0 {
        SequenceNumber(request.revision as u64)
    } else {
        call.view().last_seq
    };
    let mut read = Read::all((Vec::new(), Some(Vec::new())), at);
    let mut hash = 0_u32;
    loop {
        let (page, _) = read.page(call, true).await?;
        for entry in &page.entries {
            let parts =
                [hash, checksum::crc32c(&entry.key), checksum::crc32c(&entry.value)].map(u64::from);
            let numbers = [entry.version, entry.created.0, entry.modified.0, entry.lease.0];
            hash = checksum::crc32c(
                &parts.into_iter().chain(numbers).flat_map(u64::to_be_bytes).collect::<Vec<u8>>(),
            );
        }
        match page.entries.last().filter(|_| page.more) {
            Some(last) => read.keys.0 = after(last),
            None => break,
        }
    }
    let compact_revision = watch::compact_revision(call);
    let has_revision = call.shared().api.settings.version.of_storage().is_some();
    let hash_revision = if has_revision { at.0 as i64 } else { 0 };
    Ok(HashKvResponse { header: call.last_header(), hash, compact_revision, hash_revision })
}

pub(crate) async fn metrics(call: &Call) -> Result<(), Status> {
    let Response::Stats(page) = call.ask(Ask::Metrics).await? else { return Err(unexpected()) };
    call.output(Output::Whole(Code::Ok.http(), Bytes::copy_from_slice(page.as_bytes())));
    Ok(())
}

pub(crate) fn version(call: &Call) -> Result<(), Status> {
    let version = call.shared().api.settings.version;
    let cluster = version.of_cluster();
    let storage =
        version.of_storage().map(|it| format!(r#","storage":"{it}""#)).unwrap_or_default();
    let body = format!(r#"{{"etcdserver":"{version}","etcdcluster":"{cluster}"{storage}}}"#);
    call.output(Output::Whole(Code::Ok.http(), body.into()));
    Ok(())
}
