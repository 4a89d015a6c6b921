//! The loop's interface to the node. Tests of the loop replace the node with a small one.

use crate::observation::metrics::{Scrape, etcd, node_metrics};
use crate::peers::Standing;
use beachdb_base::ClusterUid;
use beachdb_base::access::{Account, AccountKey, Verifier};
use beachdb_base::recorder::TraceEvent;
use beachdb_base::region::Region;
use beachdb_base::trace::Stage;
use beachdb_base::{Nanos, NodeId, RegionId, ReplicaId};
use beachdb_etcd::{Condition, NodeView};
use beachdb_node::internal::Output;
use beachdb_node::{
    CertificateExpiry, Event, LinkStatus, Neighbors, Node, RegionVersion, StateMachine, Tuning,
};
use beachdb_node::{IdentityError, NodeState};
use beachdb_page::{live, roles};
use beachdb_proto::Opcode;
use beachdb_proto::internal::{Command, Refusal};
use beachdb_raft::LogStore;

/// The sans-I/O core behind the sockets: [`Node`], or a small one in tests.
pub trait Service: Standing {
    /// Handles a command of the connection `conn`, and appends what follows to `effects`.
    fn submit(&mut self, now: Nanos, conn: u64, command: Command<'_>, effects: &mut Vec<Output>);
    /// The same for any other event.
    fn handle(&mut self, now: Nanos, event: Event<'_>, effects: &mut Vec<Output>);
    /// Checks the rights for a request that the loop answers itself. `Err` has the reply if the
    /// client may not send it.
    fn authorize(&mut self, conn: u64, command: &Command<'_>) -> Result<(), Refusal>;
    /// Whether the client of this connection must log in before it may ask for anything.
    fn needs_login(&self, conn: u64) -> bool;
    /// When the node next needs an [`Event::Tick`].
    fn next_wakeup(&self) -> Option<Nanos>;
    /// Records the duration of a stage that the loop measures.
    fn measured(&mut self, stage: Stage, ns: u64);
    /// The result of this read is not sent, because the output has no room for it: its client
    /// receives `BUSY`.
    fn read_refused(&mut self, opcode: Opcode);
    /// For the flight recorder.
    fn record(&mut self, now: Nanos, event: TraceEvent);
    /// `Err` with the reason while requests would be refused.
    fn ready(&self, now: Nanos) -> Result<(), String>;
    /// Whether [`Service::ready`] is `Ok`; cheap.
    fn is_ready(&self) -> bool;
    /// Whether the node is draining, and its leadership transfer is not finished.
    fn is_handing_over(&self) -> bool;
    /// The number of the log group in flight while only a few requests wait for it.
    fn few_wait_for_log(&self) -> Option<u64>;
    /// Its Raft role, for the `ready` line.
    fn role(&self) -> &'static str;
    /// The status as JSON for a page without authentication. It is the reply to STATUS without the
    /// settings.
    fn status(&self, now: Nanos) -> String;
    /// Sets the links and the wall-clock time that the status shows.
    fn set_links(&mut self, links: Vec<LinkStatus>, wall_ms: u64);
    /// Sets the settings that the status shows.
    fn set_settings(&mut self, settings: serde_json::Value);
    /// Sets the certificate expiry that the status and the metrics show.
    fn set_certificates(&mut self, certificates: CertificateExpiry);
    /// Applies the settings that can change at run time.
    fn tune(&mut self, now: Nanos, tuning: Tuning);
    /// The loop ran so late that the process or the machine must have been paused.
    fn stood_still(&mut self, now: Nanos);
    /// The process of another node has died.
    fn peer_died(&mut self, _now: Nanos, _peer: ReplicaId) {}
    /// Another cluster has called this node as one of its members.
    fn claimed(&mut self, _now: Nanos, _member: NodeId, _by: ClusterUid) {}
    /// Gives the directory of a blank node another number, and stops the node.
    fn renumber(&mut self, _node: NodeId) -> Result<(), IdentityError> {
        Ok(())
    }
    /// Adds its figures.
    fn metrics(&self, now: Nanos, out: &mut Scrape);

    /// The node's role, term, and leader; cheap.
    fn standing(&self) -> Option<roles::Standing> {
        None
    }

    /// The node's report for the page.
    fn report(&self, _now: Nanos, _records: live::Records<'_>) -> Vec<u8> {
        b"null".into()
    }

    /// Whether the node is or will be the only voter, and has not elected itself yet.
    fn is_about_to_lead(&self) -> bool {
        false
    }

    /// What etcd's API needs to know without a request.
    fn view(&self) -> NodeView {
        NodeView::default()
    }

    /// The state that etcd's probes report.
    fn condition(&self, _now: Nanos) -> Condition {
        Condition::default()
    }

    /// Looks up a user for a call of etcd's API on this connection.
    fn account(&self, _conn: u64, _key: AccountKey<'_>) -> Option<Account> {
        None
    }

    /// Changes the number of sstables that may be open at the same time.
    fn set_max_open_tables(&mut self, _most: usize) {}

    /// The connection has a call of the user with this id.
    fn note_user(&mut self, _conn: u64, _user: u64) {}

    /// Whether every member can store login tokens and slow hashes.
    fn has_login_tokens(&self) -> bool {
        false
    }

    /// The verifier of a user's token; [`Verifier::NOBODY`] if there is none.
    fn verifier(&self, _user: &str) -> Verifier {
        Verifier::NOBODY
    }

    /// The name of the user of a connection, if it has a login.
    fn user_of(&self, _conn: u64) -> Option<&str> {
        None
    }

    /// Where clients reach this node.
    fn own_address(&self) -> Option<&str> {
        None
    }
    /// A value that changes whenever [`Service::region`] does.
    fn region_version(&self) -> Option<RegionVersion> {
        None
    }
    /// The record that it shares with the other regions of the process.
    fn region(&self) -> Option<Region> {
        None
    }
    /// Passes on the state of the other regions of the process.
    fn set_neighbors(&mut self, _neighbors: Neighbors) {}
}

impl<L: LogStore, S: StateMachine> Service for Node<L, S> {
    fn submit(&mut self, now: Nanos, conn: u64, command: Command<'_>, effects: &mut Vec<Output>) {
        self.submit(now, conn, command, effects);
    }

    fn handle(&mut self, now: Nanos, event: Event<'_>, effects: &mut Vec<Output>) {
        self.handle(now, event, effects);
    }

    fn peer_died(&mut self, now: Nanos, peer: ReplicaId) {
        self.peer_died(now, peer);
    }

    fn claimed(&mut self, now: Nanos, member: NodeId, by: ClusterUid) {
        self.claimed(now, member, by);
    }

    fn renumber(&mut self, node: NodeId) -> Result<(), IdentityError> {
        self.renumber(node)
    }

    fn standing(&self) -> Option<roles::Standing> {
        Some(roles::Standing::of(self.raft()))
    }

    fn report(&self, now: Nanos, records: live::Records<'_>) -> Vec<u8> {
        live::report(self, now, records)
    }

    fn is_about_to_lead(&self) -> bool {
        let is_only_voter = self.raft().membership().voters().eq([self.replica()]);
        self.state() == NodeState::Blank || is_only_voter && self.raft().leader().is_none()
    }

    fn view(&self) -> NodeView {
        NodeView {
            cluster_id: self.cluster().0,
            member_id: self.identity().node_id.0,
            term: self.raft().term().0,
            last_seq: self.last_seq(),
            oldest_seq: self.oldest_readable_seq(),
            floor: self.history_floor(),
            has_leader: self.raft().leader().is_some(),
            numbers_keys_only: self.numbers_keys_only(),
            is_starting: self.is_starting(),
            election_timeout_ns: self.config().raft.election_timeout_ns,
            requires_login: self.requires_login(),
            max_txn_ops: self.config().max_txn_ops,
            max_held_bytes: self.config().request_memory.input_bytes / 2,
            further_region: Some(self.region_id()).filter(|id| *id != RegionId::FIRST),
            has_other_regions: self.has_other_regions(),
            is_tls: false,
            is_peer_tls: false,
        }
    }

    fn condition(&self, now: Nanos) -> Condition {
        let figures = self.figures(now);
        let members = self.raft().membership();
        let me = self.replica();
        Condition {
            is_out_of_space: figures.read_only,
            is_corrupt: figures.read_fault,
            lacks_leader: self.raft().leader().is_none(),
            is_learner: members.replica(me).is_some() && !members.is_voter(me),
        }
    }

    fn region_version(&self) -> Option<RegionVersion> {
        self.region_version()
    }

    fn region(&self) -> Option<Region> {
        self.region()
    }

    fn set_neighbors(&mut self, neighbors: Neighbors) {
        self.set_neighbors(neighbors);
    }

    fn verifier(&self, user: &str) -> Verifier {
        self.verifier(user)
    }

    fn account(&self, conn: u64, key: AccountKey<'_>) -> Option<Account> {
        self.account(conn, key)
    }

    fn set_max_open_tables(&mut self, most: usize) {
        self.set_max_open_tables(most);
    }

    fn note_user(&mut self, conn: u64, user: u64) {
        self.note_user(conn, user);
    }

    fn has_login_tokens(&self) -> bool {
        self.has_login_tokens()
    }

    fn user_of(&self, conn: u64) -> Option<&str> {
        self.user_of(conn)
    }

    fn own_address(&self) -> Option<&str> {
        self.client_address(self.identity().node_id)
    }

    fn authorize(&mut self, conn: u64, command: &Command<'_>) -> Result<(), Refusal> {
        self.authorize(conn, command)
    }

    fn needs_login(&self, conn: u64) -> bool {
        self.is_stranger(conn)
    }

    fn next_wakeup(&self) -> Option<Nanos> {
        self.next_wakeup()
    }

    fn measured(&mut self, stage: Stage, ns: u64) {
        self.stages_mut().record(stage, ns);
    }

    fn read_refused(&mut self, opcode: Opcode) {
        self.read_refused(opcode);
    }

    fn record(&mut self, now: Nanos, event: TraceEvent) {
        self.trace_mut().record(now, event);
    }

    fn ready(&self, now: Nanos) -> Result<(), String> {
        if self.is_ready() {
            return Ok(());
        }
        Err(self.status(now).not_ready_reason.unwrap_or_else(|| "starting".into()))
    }

    fn is_ready(&self) -> bool {
        self.is_ready()
    }

    fn is_handing_over(&self) -> bool {
        self.is_handing_over()
    }

    fn few_wait_for_log(&self) -> Option<u64> {
        self.few_wait_for_log()
    }

    fn role(&self) -> &'static str {
        self.role().name()
    }

    fn status(&self, now: Nanos) -> String {
        let mut status = self.status(now);
        status.settings = serde_json::Value::Null;
        serde_json::to_string(&self.with_state(status))
            .expect("the status has string keys and finite numbers")
    }

    fn set_links(&mut self, links: Vec<LinkStatus>, wall_ms: u64) {
        self.set_links(links, wall_ms);
    }

    fn set_settings(&mut self, settings: serde_json::Value) {
        self.set_settings(settings);
    }

    fn set_certificates(&mut self, certificates: CertificateExpiry) {
        self.set_certificates(certificates);
    }

    fn tune(&mut self, now: Nanos, tuning: Tuning) {
        self.tune(now, tuning);
    }

    fn stood_still(&mut self, now: Nanos) {
        self.note_stand_still(now);
    }

    fn metrics(&self, now: Nanos, out: &mut Scrape) {
        let figures = self.figures(now);
        node_metrics(out, &figures);
        etcd::add_node(out, &figures, self.config().reserve_bytes);
    }
}

impl<L: LogStore, S: StateMachine> Standing for Node<L, S> {
    fn is_blank(&self) -> bool {
        self.is_blank()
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

    fn claims(&self, node: NodeId, address: &str) -> bool {
        self.claims(node, address)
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
