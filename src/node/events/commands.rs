//! Authorizes a client's command, and answers it or passes it to the feature that admits it.

use super::{Node, lost_directory, report};
use crate::Action;
use crate::replica::Phase;
use crate::requests::admission::{access, hello, regions};
use crate::requests::leases::LeaseQuery;
use crate::requests::reads::ReadWork;
use crate::requests::table::{Slot, Ticket};
use crate::requests::{Requests, barrier, leadership, leases, txns};
use beachdb_base::Nanos;
use beachdb_proto::{AdminRequest, Command, Effect, ErrorCode, LeaseRequest, Opcode, Operation};
use beachdb_proto::{Refusal, Reply, Response};
use std::rc::Rc;

impl Node {
    /// Handles a command of the connection `conn`, and appends the resulting actions to `out`.
    pub fn submit(&mut self, now: Nanos, conn: u64, command: Command<'_>, out: &mut Vec<Action>) {
        self.step(now, out, |node| {
            let user = node.cx.identify(conn, command.user);
            let ticket = Rc::new(Slot::of_command(now, conn, user, &command));
            let Err(refusal) = node.answer_or_admit(&ticket, command) else { return Ok(()) };

            // An operator's command waits for other commands, which is no sign of overload.
            let cx = &mut node.cx;
            if refusal.error.code == ErrorCode::Busy && ticket.opcode != Opcode::Admin {
                let queued = cx.admission.queue().requests;
                cx.admission.overload.refused(cx.now, queued, cx.replica.trace_mut());
            }
            cx.finish(&ticket, refusal);
            Ok(())
        });
    }

    /// Authorizes a command, and then answers it or passes it to its owner.
    #[inline]
    fn answer_or_admit(&mut self, ticket: &Ticket, command: Command<'_>) -> Result<(), Refusal> {
        let Self { cx, requests, cluster, .. } = self;
        if cx.replica.space.data_dir.is_in_doubt()
            && lost_directory::needs_directory(&command, cx.replica.confirms_reads_alone())
        {
            return Err(cx.refuse_in_doubt(ticket.opcode));
        }
        access::check(cx, ticket, &command)?;

        let conn = ticket.origin.conn;
        let reply: Reply = match command.operation {
            // 1. The node answers these in every state.
            Operation::Ping => Response::Pong.into(),
            Operation::Auth(auth) => access::log_in(cx, conn, &auth)?.into(),
            Operation::Hello(hello) => {
                requests.writes.forwarding.redirect(conn, hello.redirect);
                hello::reply(&cx.replica, cx.now, &hello)?.into()
            }
            Operation::Regions => regions::reply(cx, conn).into(),
            Operation::Describe(subject) => {
                Reply::Described(report::description(&cx.replica, subject).into())
            }
            Operation::Document(subject) => report::document(self, subject).into(),

            // 2. The driver knows the connections, and answers these before they reach the node.
            Operation::Trace(_)
            | Operation::Monitor(_)
            | Operation::Admin(AdminRequest::Disconnect(_)) => {
                let message = "this server keeps no record of requests";
                return Err(Refusal::new(ErrorCode::BadRequest, Effect::None, message));
            }

            // 3. The others need a node that serves.
            _ if barrier::refuses(&cx.replica, &command) => {
                return Err(barrier::refusal(cx, Effect::refused(ticket.opcode)));
            }
            _ if cx.replica.phase() != Phase::Running
                && !leadership::waits_for_leader(cx, ticket.opcode) =>
            {
                return Err(cx.refuse_stopping(ticket.opcode));
            }
            Operation::Backup(read) => return cluster.backups.admit(cx, ticket, read),
            Operation::Archive(read) => return cluster.archive.admit(cx, ticket, *read),
            Operation::Query(query) => return cluster.query(cx, requests, ticket, *query),
            Operation::Change(change) => {
                return crate::cluster::admit_change(cx, requests, ticket, *change);
            }
            Operation::Admin(admin) => return cluster.admin_request(cx, requests, ticket, admin),
            _ => return self.admit_data(ticket, command),
        };
        self.cx.finish(ticket, reply);
        Ok(())
    }

    /// Passes a read or a write to its feature, which admits it.
    #[inline]
    fn admit_data(&mut self, ticket: &Ticket, command: Command<'_>) -> Result<(), Refusal> {
        let cx = &mut self.cx;
        regions::check_region(cx, ticket, &command)?;
        if cx.replica.lifecycle().sends_clients_away() && needs_healthy_node(&command) {
            return Err(cx.refuse_unhealthy(ticket.opcode));
        }

        let Requests { writes, reads, renewals, watches } = &mut self.requests;
        let work = match command.operation {
            Operation::Get { key, snapshot } => ReadWork::Get { key: key.into(), snapshot },
            Operation::LastSeq => ReadWork::LastSeq,
            Operation::MultiGet(keys) => ReadWork::multi_get(&keys),
            Operation::Scan(scan) => ReadWork::scan(&scan),
            Operation::Lease(LeaseRequest::Get { id, with_keys }) => {
                ReadWork::Leases(LeaseQuery::One { id, with_keys })
            }
            Operation::Lease(LeaseRequest::List { after }) => {
                ReadWork::Leases(LeaseQuery::After(after))
            }
            Operation::Lease(LeaseRequest::Renew(ids)) => {
                return renewals.admit(cx, ticket, ids.iter().collect());
            }
            Operation::Lease(LeaseRequest::Grant { id, ttl_ms }) => {
                let entry = leases::grant(cx, ticket.caller(), id, ttl_ms)?;
                return writes.admit_own(cx, ticket, &entry);
            }
            Operation::Lease(LeaseRequest::Revoke(id)) => {
                return writes.admit_own(cx, ticket, &leases::revoke(cx, ticket.caller(), id));
            }
            Operation::Register => {
                return writes.admit_own(cx, ticket, &access::new_session(cx, ticket.caller()));
            }
            Operation::Write { batch, .. } => return writes.admit(cx, ticket, batch),
            Operation::Txn(txn) => {
                return txns::admit(cx, reads, writes, ticket, *txn, command.is_stale);
            }
            Operation::Watch(watch) => return watches.admit(cx, ticket, watch),
            _ => unreachable!("the node passes {:?} to another owner", ticket.opcode),
        };
        reads.admit(cx, ticket, work, command.is_stale)
    }
}

fn needs_healthy_node(command: &Command<'_>) -> bool {
    match &command.operation {
        // It may ask for changes that the node has, so it is refused only when it would wait.
        Operation::Watch(_) => false,
        Operation::Txn(txn) if txn.is_cleanup => false,
        _ => !command.is_stale,
    }
}
