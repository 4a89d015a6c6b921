//! What a driver asks a [`Node`] and reports to it, apart from commands and events.

use super::{Node, report};
use crate::cluster::listed::{self};
use crate::cluster::{Cluster, claims, formation, inquiry, readiness, survey};
use crate::identity::{Claim, IdentityFile};
use crate::replica::Phase;
use crate::replica::handshake::{self, Call, HelloExtensions, Receiver};
use crate::replica::lifecycle::Cause;
use crate::requests::admission::access;
use crate::requests::admission::fair_queue::UserId;
use crate::requests::context::Context;
use crate::requests::leadership;
use crate::requests::table::Slot;
use crate::{CertificateExpiry, ConditionStats, EngineReport, Identity, IdentityError, LinkStatus};
use crate::{MembersStamp, MembersStatus, Neighbors, NodeConfig, NodeState, Outcomes};
use crate::{OutgoingPulse, ProbeKind, RegionVersion, Status, TcpQuality};
use beachdb_base::access::{Account, AccountKey, Verifier};
use beachdb_base::recorder::TraceRing;
use beachdb_base::region::{Region, RegionMap};
use beachdb_base::trace::StageStats;
use beachdb_base::{ClusterUid, LogIndex, Nanos, NodeId, RegionId, ReplicaId, SequenceNumber};
use beachdb_engine::{Engine, EngineStats};
use beachdb_proto as proto;
use beachdb_proto::documents::Stats;
use beachdb_proto::{Command, Notice, Pulse, Refusal, Survey, SurveyReply};
use beachdb_raft::{Raft, Role};
use beachdb_raft_log::RaftLog;
use beachdb_store::kv::Machine;

/// How long the claim of a refused peer counts. Such a peer calls about once a second.
const OLD_CLAIM_NS: u64 = 5_000_000_000;

/// Other nodes.
impl Node {
    /// Reports that the process of `peer` has died: its connections have ended, and a new one was
    /// refused. If it is the leader, a [`Tick`](crate::Event::Tick) is due at once, and begins an
    /// election. A wrong report is safe.
    pub fn peer_died(&mut self, now: Nanos, peer: ReplicaId) {
        self.cx.replica.peer_died(now, peer);
    }

    /// Whether a call to `node` at `address` is a claim: this cluster has that member there. The
    /// driver passes a claim to the [called node](Node::claimed).
    #[must_use]
    pub fn claims(&self, node: NodeId, address: &str) -> bool {
        claims::is_claim(&self.cx.replica, node, address)
    }

    /// Reports that the cluster `by`, which has this cluster's name, has called this node as its
    /// `member`. A claim counts even if the driver refuses the connection.
    ///
    /// The caller has this peer `address`. The claim `is_named` if it has this node's name.
    pub fn claimed(
        &mut self,
        now: Nanos,
        address: &str,
        by: ClusterUid,
        member: NodeId,
        is_named: bool,
    ) {
        self.cx.now = now;
        let Cluster { claims, rivals, .. } = &mut self.cluster;
        claims.claimed(&mut self.cx, rivals, Claim { member, by }, is_named, address);
    }

    /// Reports the claim of a peer that is refused for its old version. A blank node forms no
    /// cluster while such a peer keeps calling.
    pub fn claimed_by_older(&mut self, now: Nanos, address: &str, by: ClusterUid, member: NodeId) {
        self.claimed(now, address, by, member, false);
        if self.is_blank() {
            self.cluster.formation.listen_for(OLD_CLAIM_NS);
        }
    }

    /// Reports that the node has accepted a peer, and whether its token differs.
    pub fn compared_tokens(&mut self, node: NodeId, differs: bool) {
        self.cluster.mixed_tokens.compared(&self.cx.replica, node, differs);
    }

    /// What this node adds to its HELLO for the member `to`.
    #[must_use]
    pub fn extensions(&self, to: NodeId) -> HelloExtensions {
        let replica = &self.cx.replica;
        let member = replica.raft().membership().member(to);
        let entry = member.and_then(|member| replica.rows().roster().get(member.replica));
        let name = entry.filter(|it| !it.name.is_empty()).map(|it| handshake::hash_of(&it.name));
        let (alone_since, voters_since) = (replica.alone_since(), replica.voters_since());
        let is_mixed = self.cluster.mixed_tokens.contains(to);
        HelloExtensions { name, alone_since, voters_since, is_mixed, ..HelloExtensions::default() }
    }

    /// Reports that a member has refused a HELLO as [outdated](handshake::OUTDATED). `alone_since`
    /// is the remark in that HELLO.
    pub fn refused_as_outdated(&mut self, now: Nanos, alone_since: LogIndex) {
        self.cx.now = now;
        claims::outdated(&mut self.cx, alone_since);
    }

    /// Why the node has asked for this [`Action::Introduce`](crate::Action::Introduce).
    #[must_use]
    pub fn probe_kind(&self, token: u64, address: &str) -> ProbeKind {
        let mut awaited = self.cx.replica.rows().roster().awaited();
        if token == inquiry::TOKEN {
            ProbeKind::Survey(self.cluster.inquiry.question(&self.cx.replica))
        } else if token == listed::TOKEN {
            ProbeKind::Survey(Survey::default())
        } else if awaited.any(|(_, entry)| entry.address == address) {
            ProbeKind::Invitation(Call::InvitationWithClaim)
        } else {
            ProbeKind::Invitation(Call::Invitation)
        }
    }

    /// Whether this newly restored node still looks for a rival.
    #[must_use]
    pub const fn is_inquiring(&self) -> bool {
        self.cx.replica.lifecycle().is_inquiring()
    }

    /// The same, or it has found none, and is about to serve.
    #[must_use]
    pub const fn awaits_inquiry(&self) -> bool {
        self.cx.replica.lifecycle().awaits_inquiry()
    }

    /// The state on which the reply to HELLO depends.
    #[must_use]
    pub fn receiver(&self, now: Nanos, has_derived_number: bool) -> Receiver {
        let replica = &self.cx.replica;
        let mut listed: Vec<NodeId> = self.wants_links().map(|(node, _)| node).collect();
        listed.push(replica.id().node);
        listed.sort_unstable();

        // A crash may lower the commit index. However, a leader appends a membership only after
        // the previous one is committed.
        let raft = replica.raft();
        let before_newest = LogIndex(raft.membership_index().0.saturating_sub(1));
        let committed = match raft.membership_at(raft.commit().max(before_newest)) {
            Some((set_at, members)) => (*set_at, members.voters().map(|it| it.node).collect()),
            None => Default::default(),
        };
        Receiver {
            state: replica.state(),
            is_blank: replica.is_blank(),
            list: self.list_check(),
            listed,
            listed_clusters: self.cluster.listed.clusters(),
            seed: replica.lifecycle().seed_cluster(),
            members: raft.membership().members().map(|member| member.replica).collect(),
            committed,
            removed: self.cluster.removals.former(),
            voters_since: replica.voters_since(),
            is_new: replica.lifecycle().has_founded_recently(now),
            has_serving_cluster: survey::has_running_cluster(replica)
                && replica.state() != NodeState::Restored,
            has_derived_number,
        }
    }

    /// Reports that a rival has refused an invitation. Call it before the end of that probe.
    pub fn found_listed_rival(&mut self, now: Nanos, address: String) {
        self.cx.replica.lifecycle_mut().found_listed_rival(now, address);
    }

    /// Takes the reply to a [survey](ProbeKind::Survey) of the node `asked` at an address. Call it
    /// before the end of the probe with this `token`.
    pub fn surveyed(&mut self, now: Nanos, token: u64, asked: (NodeId, &str), reply: &SurveyReply) {
        self.cx.now = now;
        let Cluster { inquiry, listed, rivals, .. } = &mut self.cluster;
        if token == inquiry::TOKEN {
            inquiry.take_reply(&mut self.cx, rivals, asked, reply);
        } else {
            listed.take_reply(asked.1, reply);
        }
    }

    /// The members whose replica differs from that of a majority. If no majority is known, these
    /// are the members that differ from this node.
    #[must_use]
    pub fn differing_members(&self) -> Vec<u64> {
        let status = self.cluster.comparison.status(&self.cx.replica);
        if status.outliers.is_empty() { status.differs_from } else { status.outliers }
    }

    /// Whether the driver must now choose that seed.
    #[must_use]
    pub fn is_seed_due(&self) -> bool {
        self.cluster.formation.is_seed_due(&self.cx)
    }

    /// The reply to SURVEY, without the driver's settings. The asker `has_other_token` if both
    /// nodes have one, and these differ.
    pub fn survey(&mut self, now: Nanos, question: &Survey, has_other_token: bool) -> SurveyReply {
        self.cx.now = now;
        survey::answer(&mut self.cx, &mut self.cluster, question, has_other_token)
    }

    /// The advice for a node that requires logins, although no admin can log in.
    #[must_use]
    pub fn lockout_advice(&self, accepts_certificates: bool) -> Option<&'static str> {
        access::lockout_advice(&self.cx.replica, accepts_certificates)
    }

    /// Gives the data directory of a blank node another number, and stops the node. The driver then
    /// opens the directory again. Blocks.
    ///
    /// # Panics
    /// If the node is not blank.
    pub fn renumber(&mut self, node_id: NodeId) -> Result<(), IdentityError> {
        assert!(self.is_blank(), "other nodes rely on the number of a member");
        self.cx.replica.set_phase(Phase::Stopped);
        let identity = Identity { node_id, joining: true, ..self.identity().clone() };
        IdentityFile::settled(identity).write(&*self.cx.replica.env().disk, &self.config().dir)
    }
}

/// Notices of removal, which the driver must carry.
impl Node {
    /// The notices to send after this turn, each on the link to its receiver.
    pub fn take_notices(&mut self) -> Vec<(ReplicaId, Notice)> {
        self.cluster.removals.take_outgoing()
    }

    /// The notice for a replica that has dialed this node, if another one has replaced it.
    #[must_use]
    pub fn notice_of_replacement(&self, to: ReplicaId) -> Option<Notice> {
        self.cluster.removals.notice_of_replacement(&self.cx.replica, to)
    }

    /// Takes the notice of a node that belongs to `cluster`.
    pub fn receive_notice(
        &mut self,
        now: Nanos,
        from: ReplicaId,
        cluster: ClusterUid,
        notice: Notice,
    ) {
        if cluster == self.cluster() && !self.is_blank() {
            self.cx.now = now;
            self.cluster.removals.take_notice(&mut self.cx, from, notice);
        }
    }
}

/// Health.
impl Node {
    /// The pulses to send after this turn.
    pub fn take_pulses(&mut self) -> Vec<OutgoingPulse> {
        self.health.take_pulses()
    }

    /// Takes a member's pulse. `is_returned` means that it arrived on a link that this node dialed.
    pub fn receive_pulse(&mut self, now: Nanos, from: ReplicaId, pulse: Pulse, is_returned: bool) {
        self.health.receive(now, from, pulse, is_returned);
        self.cx.member_space.receive(now, &self.cx.replica, from, &pulse);
        if self.cx.replica.raft().leader() == Some(from) {
            let wanted_bytes = pulse.free_space.map_or(0, |space| space.wanted_bytes);
            self.cx.replica.space.free_space_for(from, wanted_bytes);
        }
        self.cx.replica.set_timeout_of(from, pulse.election_timeout_ns);
        self.cx.replica.set_idle(from, pulse.is_idle);
        if let Some(digest) = pulse.digest {
            self.cluster.comparison.receive(&mut self.cx.replica, from, digest);
        }
    }

    /// Reports what the kernel has measured on the link to a member.
    pub fn set_tcp_quality(&mut self, to: ReplicaId, quality: TcpQuality) {
        self.health.set_tcp_quality(to, quality);
    }

    /// Whether clients should leave: the node is out of service, or only other members serve.
    #[must_use]
    pub fn sends_clients_away(&self) -> bool {
        let lifecycle = self.cx.replica.lifecycle();
        lifecycle.sends_clients_away()
            || lifecycle.barrier().is_some_and(NodeState::is_out_of_service)
    }

    /// Whether the node hears no majority, so other members may serve without its knowledge.
    #[must_use]
    pub fn is_cut_off(&self) -> bool {
        self.cx.replica.lifecycle().unhealthy().is_some_and(|it| it.cause == Cause::CutOff)
    }

    /// Whether the node hears a member with a lower number.
    #[must_use]
    pub fn hears_lower_member(&self) -> bool {
        self.health.hears_lower_member(&self.cx)
    }
}

/// What the driver asks and reports between events.
impl Node {
    /// Whether the node serves reads, and serves or forwards writes. It has then applied everything
    /// that was committed when it started, and no snapshot is about to replace its state.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.cx.replica.is_ready()
    }

    /// The node's relation to its cluster.
    #[must_use]
    pub fn state(&self) -> NodeState {
        self.cx.replica.state()
    }

    /// Whether the node has not caught up with a leader since it started. If its own state serves
    /// stale reads, this ends after three election timeouts.
    #[must_use]
    pub fn is_starting(&self) -> bool {
        let Context { replica, now, .. } = &self.cx;
        let patience_ns = leadership::patience_ns(replica.config());
        let is_new = || self.opened_at.is_none_or(|at| now.since(at) < patience_ns);
        !replica.has_caught_up()
            && !replica.state().is_out_of_service()
            && (is_new() || replica.lacks_replay().is_some())
    }

    /// Whether the node refuses all writes that need space. Reads and deletes still work.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.cx.replica.is_read_only()
    }

    /// The node's number and incarnation.
    #[must_use]
    pub const fn replica(&self) -> ReplicaId {
        self.cx.replica.id()
    }

    /// Whether this node has promised nothing yet: an empty log, term 0, and no members known.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        self.cx.replica.is_blank()
    }

    /// The nodes to connect to, with their addresses: the other members, or those of
    /// `--initial-cluster` while no members are known.
    pub fn wants_links(&self) -> impl Iterator<Item = (NodeId, &str)> {
        readiness::wants_links(&self.cx.replica)
    }

    /// Whether its state is too old even for a stale read.
    #[must_use]
    pub fn lacks_replay(&self) -> bool {
        self.cx.replica.lacks_replay().is_some()
    }

    /// The peer addresses of the members that an operator has planned.
    pub fn planned_addresses(&self) -> impl Iterator<Item = &str> {
        let entries = self.cx.replica.rows().roster().entries();
        entries.filter(|(_, entry)| entry.is_planned()).map(|(_, entry)| &*entry.address)
    }

    /// Changes whenever [`Node::wants_links`] or [`Node::claims`] may have changed. It is `None`
    /// while the node catches up.
    #[must_use]
    pub fn members_stamp(&self) -> Option<MembersStamp> {
        self.cx.replica.members_stamp()
    }

    /// A checksum of the node numbers in `--initial-cluster`, while this node is blank and may form
    /// the cluster from that list. Otherwise it is 0.
    #[must_use]
    pub fn list_check(&self) -> u32 {
        formation::list_check(&self.cx.replica)
    }

    /// Where clients reach a node, if its address is known.
    #[must_use]
    pub fn client_address(&self, node: NodeId) -> Option<&str> {
        self.cx.replica.client_address(node)
    }

    /// The members of the cluster.
    #[must_use]
    pub fn members(&self) -> MembersStatus {
        report::members(&self.cx.replica)
    }

    /// Checks the rights for a command that the driver answers without the node.
    pub fn authorize(&mut self, conn: u64, command: &Command<'_>) -> Result<(), Refusal> {
        let user = self.cx.identify(conn, command.user);
        let slot = Slot::of_command(self.cx.now, conn, user, command);
        access::check(&mut self.cx, &slot, command)
    }

    /// Reports that this connection has a call of the user with this [id](Account::id). This ends
    /// the limits for clients without a login. Its commands must then name their users.
    pub fn note_user(&mut self, conn: u64, user: u64) {
        self.cx.access.note_user(conn, UserId(user));
    }

    /// Looks up a user for a call of etcd's API on this connection.
    #[must_use]
    pub fn account(&self, conn: u64, key: AccountKey<'_>) -> Option<Account> {
        let users = self.cx.replica.rows().users();
        let (known, used_s) = match key {
            AccountKey::Certificate => (self.cx.access.certified(conn, users, true)?, None),
            AccountKey::Name(name) => (users.get(name)?, None),
            AccountKey::Token(hash) => {
                let (known, used_s) = users.of_token(hash, self.cx.replica.rows().token_limit())?;
                (known, Some(used_s))
            }
        };
        Some(Account {
            id: known.since.0,
            name: known.user.name.clone(),
            is_admin: known.user.admin,
            verifier: known.user.token.unwrap_or(Verifier::NOBODY),
            used_s,
        })
    }

    /// The name of the last user of a connection, if it has a login.
    #[must_use]
    pub fn user_of(&self, conn: u64) -> Option<&str> {
        self.cx.user_of(self.cx.access.last_caller(conn)).map(|user| &user.name[..])
    }

    /// The name of a command's user, if it has one. `named` is as in [`Command::user`].
    #[must_use]
    pub fn user_of_command(&self, conn: u64, named: Option<u64>) -> Option<&str> {
        let caller = access::Caller { conn, user: UserId(named.unwrap_or(0)) };
        self.cx.user_of(caller).map(|user| &user.name[..])
    }

    /// The name of the user to whom the certificate of this connection belongs.
    #[must_use]
    pub fn user_of_certificate(&self, conn: u64, uses_etcd_api: bool) -> Option<&str> {
        let known =
            self.cx.access.certified(conn, self.cx.replica.rows().users(), uses_etcd_api)?;
        Some(&known.user.name)
    }

    /// Whether the client of this connection must log in before it may ask for anything.
    #[must_use]
    pub fn is_stranger(&self, conn: u64) -> bool {
        access::is_unauthenticated(&self.cx, conn)
    }

    /// Whether the client of this connection has the rights of an admin.
    #[must_use]
    pub fn is_admin(&self, conn: u64) -> bool {
        self.cx.lease_user(self.cx.access.last_caller(conn)).is_none()
    }

    /// Whether this node is about to stop and has not transferred its leadership yet. The driver
    /// accepts clients until then, because other nodes still redirect them here.
    #[must_use]
    pub fn is_handing_over(&self) -> bool {
        self.cx.replica.phase() == Phase::Draining && self.cx.leadership.is_moving()
    }

    /// Stage times of requests. The server adds
    /// [`Stage::Respond`](beachdb_base::trace::Stage::Respond).
    #[must_use]
    pub const fn stages_mut(&mut self) -> &mut StageStats {
        &mut self.cx.admission.stages
    }

    /// Reports the memory of the unsent replies, in total and for each connection. A driver that
    /// calls this must do so at the end of every turn, because large reads wait for this memory.
    pub fn report_unsent(&mut self, total: usize, of_connection: &dyn Fn(u64) -> usize) {
        self.cx.admission.reply_memory.report(total, of_connection);
    }

    /// Whether all large reads of some user have to wait for that memory.
    #[must_use]
    pub fn lacks_reply_memory(&self) -> bool {
        let cx = &self.cx;
        cx.admission.reply_memory.is_full(&cx.replica.config().request_memory)
    }

    /// The result of a read is not sent, because the driver has no memory for it: its client
    /// receives `BUSY`.
    pub fn read_refused(&mut self, opcode: proto::Opcode) {
        self.cx.admission.read_refused(opcode);
    }

    /// Reports that the driver ran so late that the process or the machine must have paused.
    pub fn note_stand_still(&mut self, now: Nanos) {
        self.cx.replica.tally_mut().note_stand_still(now);
    }

    /// Takes a copy of [`Node::config`], in which only those settings differ that may change while
    /// the node runs.
    pub fn tune(&mut self, now: Nanos, config: NodeConfig) {
        self.cx.admission.set_memory(&config.request_memory);
        self.cx.replica.tune(now, config);
    }

    /// Changes the number of sstables that may be open at the same time.
    pub fn set_max_open_tables(&mut self, most: usize) {
        self.cx.replica.machine_mut().set_max_open_tables(most);
    }

    /// This node's region with its addresses; `None` while the replica is too new to know it.
    #[must_use]
    pub fn region(&self) -> Option<Region> {
        self.cx.replica.regions().own()
    }

    /// All regions that this node knows.
    #[must_use]
    pub fn region_map(&self) -> RegionMap {
        self.cx.replica.regions().map()
    }

    /// Changes whenever [`Node::region`] has news for the other regions of the process; `None` if
    /// it has nothing for them. It is cheap.
    #[must_use]
    pub fn region_version(&self) -> Option<RegionVersion> {
        self.cx.replica.regions().version()
    }

    /// The number of the region whose state this node has.
    #[must_use]
    pub const fn region_id(&self) -> RegionId {
        self.cx.replica.rows().regions().own().id
    }

    /// Whether part of the key space belongs to other regions.
    #[must_use]
    pub fn has_other_regions(&self) -> bool {
        !self.cx.replica.rows().regions().range().is_whole()
    }

    /// Takes what the driver knows about the regions of its process.
    pub fn set_neighbors(&mut self, neighbors: Neighbors) {
        self.cx.replica.neighbors = neighbors;
    }

    /// The figures of the engine. Its pressure includes that of the followers.
    #[must_use]
    pub fn engine_stats(&self) -> EngineStats {
        let write_pressure = self.requests.writes.throttle.pressure(&self.cx.replica).value();
        EngineStats { write_pressure, ..self.cx.replica.machine().stats() }
    }

    /// Whether puts are refused for lack of space, or because of an alarm.
    #[must_use]
    pub fn refuses_puts(&self) -> bool {
        self.cx.replica.read_only_reason().is_some() || self.cx.replica.rows().alarms().is_raised()
    }

    /// The leases that have not ended.
    #[must_use]
    pub fn lease_count(&self) -> u64 {
        self.cx.replica.rows().leases().stats().live
    }

    /// How often this process has cut the history early.
    #[must_use]
    pub fn history_cuts(&self) -> u64 {
        self.cx.replica.apply.history.cuts()
    }

    /// The replies since the start, by request and outcome.
    #[must_use]
    pub const fn outcomes(&self) -> &Outcomes {
        &self.cx.admission.outcomes
    }

    /// Where the time of requests goes.
    #[must_use]
    pub const fn stages(&self) -> &StageStats {
        &self.cx.admission.stages
    }

    /// The estimated bytes of this node's data, by kind.
    #[must_use]
    pub fn used_space(&self) -> beachdb_base::usage::Space {
        self.cx.replica.used_space()
    }

    /// The estimated keys of this node, and their changes since its start.
    #[must_use]
    pub fn key_counts(&self) -> beachdb_base::usage::KeyCounts {
        self.cx.replica.key_counts()
    }

    /// The role.
    #[must_use]
    pub fn role(&self) -> Role {
        self.cx.replica.raft().role()
    }

    /// The cluster that it belongs to; none while it waits to form one or to be added.
    #[must_use]
    pub const fn cluster(&self) -> ClusterUid {
        self.cx.replica.cluster_uid()
    }

    /// The node's identity.
    #[must_use]
    pub const fn identity(&self) -> &Identity {
        self.cx.replica.identity()
    }

    /// The last applied entry.
    #[must_use]
    pub fn applied(&self) -> LogIndex {
        self.cx.replica.machine().applied().0
    }

    /// The last sequence number given out.
    #[must_use]
    pub fn last_seq(&self) -> SequenceNumber {
        self.cx.replica.machine().last_seq()
    }

    /// Reads below this sequence number are refused.
    #[must_use]
    pub fn oldest_readable_seq(&self) -> SequenceNumber {
        self.cx.replica.oldest_readable_seq()
    }

    /// Where the history begins; `None` before the first watch, transaction, or lease.
    #[must_use]
    pub const fn history_floor(&self) -> Option<SequenceNumber> {
        self.cx.replica.rows().floor()
    }

    /// The sequence number to which a restore or a recovery has jumped, or zero.
    #[must_use]
    pub const fn history_from(&self) -> SequenceNumber {
        self.cx.replica.rows().history_from()
    }

    /// Whether an sstable could not be read, and no check has found all files sound since.
    #[must_use]
    pub fn has_read_fault(&self) -> bool {
        self.cx.replica.read_faults().last().is_some()
    }

    /// From this sequence number on, every key in a watch's delete is known to have existed.
    #[must_use]
    pub fn only_real_deletes_from(&self) -> SequenceNumber {
        self.cx.replica.apply.recent_changes.only_real_deletes_from()
    }

    /// The request ids of the watches of a connection that wait, and have no change up to
    /// [`Node::last_seq`]. They ascend.
    pub fn quiet_watches(&mut self, conn: u64) -> Vec<u64> {
        self.requests.watches.quiet(&self.cx, conn)
    }

    /// Whether only changes of keys take sequence numbers.
    #[must_use]
    pub const fn numbers_keys_only(&self) -> bool {
        self.cx.replica.rows().numbers_keys_only()
    }

    /// Whether clients must log in.
    #[must_use]
    pub fn requires_login(&self) -> bool {
        self.cx.replica.requires_login()
    }

    /// The verifier of a user's token; [`Verifier::NOBODY`] if there is none.
    #[must_use]
    pub fn verifier(&self, user: &str) -> Verifier {
        self.cx.replica.rows().users().verifier(user)
    }

    /// Counters of the batches with conditions.
    #[must_use]
    pub const fn condition_stats(&self) -> ConditionStats {
        self.cx.replica.apply.condition_stats()
    }

    /// The last trace events.
    #[must_use]
    pub const fn trace(&self) -> &TraceRing {
        self.cx.replica.trace()
    }

    /// The same, for the driver's own events.
    #[must_use]
    pub const fn trace_mut(&mut self) -> &mut TraceRing {
        self.cx.replica.trace_mut()
    }

    /// The log.
    #[must_use]
    pub const fn log(&self) -> &RaftLog {
        self.cx.replica.log()
    }

    /// The state machine.
    #[must_use]
    pub const fn machine(&self) -> &Machine {
        self.cx.replica.machine()
    }

    #[cfg(test)]
    pub(crate) const fn machine_mut(&mut self) -> &mut Machine {
        self.cx.replica.machine_mut()
    }

    /// Checks the invariants of the open requests. Returns the memory that requests have reserved,
    /// which is 0 on an idle node.
    pub fn check_requests(&self) -> Result<usize, String> {
        self.cx.table.check()?;
        Ok(self.cx.admission.reserved_bytes())
    }

    /// The engine, for checkers.
    #[must_use]
    pub fn engine(&self) -> &Engine {
        self.machine()
    }

    /// Raft's state, for checkers and STATUS.
    #[must_use]
    pub const fn raft(&self) -> &Raft {
        self.cx.replica.raft()
    }

    /// The settings of the node.
    #[must_use]
    pub const fn config(&self) -> &NodeConfig {
        self.cx.replica.config()
    }

    /// The node's state.
    #[must_use]
    pub fn status(&self, now: Nanos) -> Status {
        report::status(self, now)
    }

    /// Sets the links to other nodes and the wall clock that STATUS shows. Only the driver knows
    /// them.
    pub fn set_links(&mut self, links: Vec<LinkStatus>, wall_ms: u64) {
        self.cx.links = links;
        self.wall_ms = Some(wall_ms);
    }

    /// Sets the settings that STATUS shows. They must contain no secret, because every client may
    /// ask.
    pub fn set_settings(&mut self, settings: serde_json::Value) {
        self.settings = Some(serde_json::from_value(settings).expect("the settings are an object"));
    }

    /// Sets the expiry of the driver's certificates, for STATUS.
    pub fn set_certificates(&mut self, certificates: CertificateExpiry) {
        self.certificates = certificates;
    }

    /// Figures of the engine and the node.
    #[must_use]
    pub fn stats(&self, now: Nanos) -> Stats<EngineReport> {
        report::stats(self, now)
    }

    /// [`Self::stats`] without its histograms and events, which take long to collect.
    #[must_use]
    pub fn counters(&self, now: Nanos) -> Stats<EngineReport> {
        report::counters(self, now)
    }
}
