//! The loop's interface to the node. Tests of the loop script these calls, and the simulator
//! observes them.

use beachdb_base::Nanos;
use beachdb_node::{Action, Event, Node, NodeConfig};
use beachdb_proto::{Command, Opcode};

/// The sans-I/O core behind the sockets. By default, each call goes to [`Service::node`].
pub trait Service {
    /// The node.
    fn node(&self) -> &Node;
    /// The same for settings and reports.
    fn node_mut(&mut self) -> &mut Node;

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
    fn tune(&mut self, now: Nanos, config: NodeConfig) {
        self.node_mut().tune(now, config);
    }

    /// Whether the node is draining, and its leadership transfer is not finished.
    fn is_handing_over(&self) -> bool {
        self.node().is_handing_over()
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
