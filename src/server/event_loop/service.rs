//! The loop's interface to the node. Tests of the loop script these calls, and the simulator
//! observes them.

use crate::peers::Standing;
use beachdb_base::ReplicaId;
use beachdb_base::recorder::TraceEvent;
use beachdb_base::{Nanos, NodeId};
use beachdb_node::Node;
use beachdb_node::handshake::{HelloExtensions, Receiver};
use beachdb_node::{Action, MembersStamp};
use beachdb_node::{Event, NodeState, Tuning};
use beachdb_proto::Command;
use beachdb_proto::Notice;
use beachdb_proto::Opcode;

/// The sans-I/O core behind the sockets. By default, each call goes to [`Service::node`].
pub trait Service {
    /// The node.
    fn node(&self) -> &Node;
    /// The same for settings and reports.
    fn node_mut(&mut self) -> &mut Node;

    /// The state that handshakes and dialing need.
    fn standing(&self) -> &dyn Standing {
        self.node()
    }

    /// Handles a command of the connection `conn`, and appends its actions to `actions`.
    fn submit(&mut self, now: Nanos, conn: u64, command: Command<'_>, actions: &mut Vec<Action>) {
        self.node_mut().submit(now, conn, command, actions);
    }

    /// The same for any other event.
    fn handle(&mut self, now: Nanos, event: Event, actions: &mut Vec<Action>) {
        self.node_mut().handle(now, event, actions);
    }

    /// When the node next needs an [`Event::Tick`].
    fn next_wakeup(&self) -> Option<Nanos> {
        self.node().next_wakeup()
    }

    /// The result of this read is not sent, because the output is full: its client
    /// receives `BUSY`.
    fn read_refused(&mut self, opcode: Opcode) {
        self.node_mut().read_refused(opcode);
    }

    /// Puts new sizes in force.
    fn tune(&mut self, now: Nanos, tuning: Tuning) {
        self.node_mut().tune(now, tuning);
    }

    /// For the flight recorder.
    fn record(&mut self, now: Nanos, event: TraceEvent) {
        self.node_mut().trace_mut().record(now, event);
    }

    /// Whether the node is draining, and its leadership transfer is not finished.
    fn is_handing_over(&self) -> bool {
        self.node().is_handing_over()
    }

    /// The loop ran so late that the process or the machine must have been paused.
    fn stood_still(&mut self, now: Nanos) {
        self.node_mut().note_stand_still(now);
    }
}

impl Service for Node {
    fn node(&self) -> &Node {
        self
    }

    fn node_mut(&mut self) -> &mut Node {
        self
    }
}

impl Standing for Node {
    fn is_blank(&self) -> bool {
        self.is_blank()
    }

    fn has_leader(&self) -> bool {
        self.raft().leader().is_some()
    }

    fn list(&self) -> u32 {
        self.list_check()
    }

    fn known(&self, node: NodeId) -> u64 {
        self.raft().membership().member(node).map_or(0, |member| member.replica.incarnation)
    }

    fn state(&self) -> NodeState {
        self.state()
    }

    fn receiver(&self, now: Nanos, has_derived_number: bool) -> Receiver {
        self.receiver(now, has_derived_number)
    }

    fn extensions(&self, to: NodeId) -> HelloExtensions {
        self.extensions(to)
    }

    fn notice_of_replacement(&self, to: ReplicaId) -> Option<Notice> {
        self.notice_of_replacement(to)
    }

    fn proven_address(&self, node: NodeId) -> &str {
        self.raft().membership().member(node).map_or("", |member| &member.peer_address)
    }

    fn claims(&self, node: NodeId, address: &str) -> bool {
        self.claims(node, address)
    }

    fn stamp(&self) -> Option<MembersStamp> {
        self.members_stamp()
    }

    fn each_planned(&self, visit: &mut dyn FnMut(&str)) {
        self.planned_addresses().for_each(visit);
    }

    fn has_members(&self) -> bool {
        !self.raft().membership().is_empty()
    }

    fn each_wanted(&self, visit: &mut dyn FnMut(NodeId, &str)) {
        for (node, address) in self.wants_links() {
            visit(node, address);
        }
    }
}
