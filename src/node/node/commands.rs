//! The first steps of every command: it is authorized, and then answered or passed to its owner.

use super::router::Router;
use super::{describe, lost_directory, report};
use crate::cluster;
use crate::replica::Phase;
use crate::requests::admission::{Arrival, access, hello, regions};
use crate::requests::{barrier, leadership};
use beachdb_proto::{AdminRequest, Effect, ErrorCode, Opcode, Response};
use beachdb_proto::{Command, Operation, Refusal, Reply};

/// The caller replies with the refusal. Without one, the command is answered or admitted.
#[inline]
pub(super) fn route(
    node: &mut Router,
    arrival: &Arrival,
    command: Command<'_>,
) -> Result<(), Refusal> {
    let cx = &mut node.cx;
    if cx.replica.space.data_dir.is_in_doubt()
        && lost_directory::needs_directory(&command, cx.replica.confirms_reads_alone())
    {
        return Err(cx.refuse_in_doubt(arrival.opcode));
    }
    access::check(cx, arrival, &command)?;

    let result = answer_or_admit(node, arrival, command);

    // An operator's command waits for other commands, which is no sign of overload.
    if let Err(refusal) = &result
        && refusal.error.code == ErrorCode::Busy
        && arrival.opcode != Opcode::Admin
    {
        let cx = &mut node.cx;
        let queued = cx.admission.queue().requests;
        cx.admission.overload.refused(cx.now, queued, cx.replica.trace_mut());
    }
    result
}

#[inline]
fn answer_or_admit(
    node: &mut Router,
    arrival: &Arrival,
    command: Command<'_>,
) -> Result<(), Refusal> {
    let Router { cx, requests, cluster, .. } = node;
    let conn = arrival.origin.conn;
    let reply: Reply = match command.operation {
        // 1. The node answers these in every state.
        Operation::Ping => Response::Pong.into(),
        Operation::Auth(auth) => access::log_in(cx, conn, &auth)?.into(),
        Operation::Hello(hello) => {
            requests.writes_mut().forwarding_mut().redirect(conn, hello.redirect);
            hello::reply(&cx.replica, cx.now, &hello)?.into()
        }
        Operation::Regions => regions::reply(cx, conn).into(),
        Operation::Describe(subject) => Reply::Described(describe::of(&cx.replica, subject).into()),
        Operation::Document(subject) => report::document(node, subject).into(),

        // 2. The driver knows the connections, and answers these before they reach the node.
        Operation::Trace(_)
        | Operation::Monitor(_)
        | Operation::Admin(AdminRequest::Disconnect(_)) => {
            let message = "this server keeps no record of requests";
            return Err(Refusal::new(ErrorCode::BadRequest, Effect::None, message));
        }

        // 3. The others need a node that serves.
        _ if barrier::refuses(&cx.replica, &command) => {
            return Err(barrier::refusal(cx, Effect::refused(arrival.opcode)));
        }
        _ if cx.replica.phase() != Phase::Running
            && !leadership::waits_for_leader(cx, arrival.opcode) =>
        {
            return Err(cx.refuse_stopping(arrival.opcode));
        }
        Operation::Backup(read) => return cluster.backups.admit(cx, arrival, read),
        Operation::Query(query) => return cluster.query(cx, requests, arrival, *query),
        Operation::Change(change) => return cluster::admit_change(cx, requests, arrival, *change),
        Operation::Admin(admin) => return cluster.admin_request(cx, requests, arrival, admin),
        _ => return requests.admit(cx, arrival, command),
    };
    node.cx.reply_unadmitted(arrival, reply);
    Ok(())
}
