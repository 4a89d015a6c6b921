//! A node whose data directory is lost, or may be. It takes no writes, makes no promises to other
//! nodes, and serves the reads that it can. See [`data_dir`](crate::replica::disk::data_dir).

use super::Node;
use crate::replica::Phase;
use crate::requests::reads::disk;
use crate::{Action, Event};
use beachdb_base::Nanos;
use beachdb_proto::{Command, Operation};
use beachdb_raft::{self as raft};

/// The timers that still run while the directory is in doubt.
pub(super) fn wakeups(node: &Node) -> [Option<Nanos>; 4] {
    let cx = &node.cx;
    let data_dir = &cx.replica.space.data_dir;
    [
        data_dir.suspect_until(),
        data_dir.hands_over().then(|| cx.replica.raft().next_deadline()),
        cx.leadership.until().filter(|_| data_dir.hands_over()),
        node.requests.next_wakeup(cx),
    ]
}

/// Ends an event. `first` is the position of its first output.
pub(super) fn end_event(node: &mut Node, first: usize) {
    let Node { cx, requests, .. } = node;
    requests.drain_in_doubt(cx);

    // Other nodes must not rely on this one. So only a leader that hands over sends messages.
    let leads = cx.replica.space.data_dir.hands_over() && cx.replica.leads();
    let is_promise = |output: &mut Action| match output {
        Action::Send(message) => !(leads && message.body.is_from_leader()),
        _ => false,
    };
    cx.out.extract_if(first.., is_promise).for_each(drop);

    let phase = cx.replica.phase();
    if let Some(fatal) = cx.replica.space.data_dir.take_fatal(cx.now, phase) {
        cx.replica.set_phase(Phase::Stopped);
        cx.out.push(Action::Fatal(fatal));
    }
}

/// Handles one event in place of the usual steps.
pub(super) fn route(node: &mut Node, event: Event) {
    let Node { cx, requests, .. } = node;
    let hands_over = cx.replica.space.data_dir.hands_over();
    match event {
        Event::Certificate { conn, names } => cx.access.certificate(conn, names),
        Event::ConnectionClosed { conn } => node.connection_closed(conn),
        Event::EndWait(origin) => _ = requests.watches.end_wait(cx.now, origin),
        Event::JobDone(done) => node.job_done(done).expect("only the jobs that it drops are fatal"),
        Event::Peer { message, cluster, after } if hands_over => node.peer(message, cluster, after),
        Event::Tick => {
            if hands_over {
                requests.tell_raft(cx, raft::Event::Tick);
            }
            node.expire();
            node.requests.tick(&mut node.cx);
        }
        Event::EndOfTurn => {
            // The end of a sync is no longer reported.
            cx.replica.tally_mut().syncing(cx.now, None);
            cx.end_turn();
            requests.serve(cx);
            disk::submit_queued(cx);
        }
        Event::Drain => cx.replica.set_phase(Phase::Draining),
        Event::Peer { .. }
        | Event::PeerUp(_)
        | Event::Begin { .. }
        | Event::PeerUnreachable(_)
        | Event::PartArrived(_)
        | Event::BulkLinkLost(_)
        | Event::Introduced { .. } => {}
    }
}

/// Whether a command needs more than memory and open files.
pub(super) fn needs_directory(command: &Command<'_>, confirms_reads_alone: bool) -> bool {
    use Operation::{Admin, Backup, Change, Get, Lease, MultiGet, Register, Scan, Watch, Write};
    match command.operation {
        Write { .. } | Register | Admin(_) | Change(_) | Lease(_) | Watch(_) => true,
        Operation::Query(_) | Operation::Archive(_) => true,
        Operation::Txn(ref command) => command.txn.outline.has_changes(),
        Get { .. } | MultiGet(_) | Scan(_) | Backup(_) => {
            !command.is_stale && !confirms_reads_alone
        }
        _ => false,
    }
}
