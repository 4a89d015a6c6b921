//! [`NodePort`]: what the calls of this crate need from a node.

use crate::deflection::{Availability, Deflections};
use crate::{CallObserver, Condition, EncodedEvents, LoginInputs};
use crate::{SharedValues, Version};
use beachdb_base::access::{Account, AccountKey, SlowSalt};
use beachdb_base::{Nanos, RegionId, SequenceNumber};
use beachdb_proto::{Command, ErrorCode};
use std::cell::RefCell;
use std::rc::Rc;

/// The operator's settings for this API. Its limits apply besides those of BeachDB.
#[derive(Clone, Debug, Default)]
pub struct ApiSettings {
    /// The version to report.
    pub version: Version,
    /// Whether the node was started with etcd's flags.
    pub has_etcd_flags: bool,
    /// The encoded size of a request with values.
    pub request_bytes: Option<u64>,
    /// The length of each list of a transaction.
    pub txn_ops: Option<usize>,
    /// Whether the JSON calls are turned off.
    pub refuses_json: bool,
    /// The allowed values of `Host` in a JSON call without TLS, or none for all.
    pub json_hosts: Vec<String>,
}

/// The state of the API that all connections of an event loop share.
#[derive(Default)]
pub struct Api {
    /// The operator's settings.
    pub settings: ApiSettings,
    /// The values in the unwritten events.
    pub values: Rc<SharedValues>,
    /// The event lists of this turn. Responses share their encodings, just as they share values.
    pub events: EncodedEvents,
    pub(crate) observer: Option<Rc<dyn CallObserver>>,
    /// The calls that any connection has recently refused.
    pub(crate) deflections: RefCell<Deflections>,
}

impl Api {
    /// `observer` counts the calls.
    pub fn new(settings: ApiSettings, observer: Rc<dyn CallObserver>) -> Self {
        Self { settings, observer: Some(observer), ..Self::default() }
    }
}

/// The state of the node that a call can read without a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct NodeView {
    /// The uid of its cluster.
    pub cluster_id: u64,
    /// Its number.
    pub member_id: u64,
    /// Its term.
    pub term: u64,
    /// The last sequence number that it has applied.
    pub last_seq: SequenceNumber,
    /// The oldest sequence number at which it can read.
    pub oldest_seq: SequenceNumber,
    /// The history floor; `None`: the history has not begun.
    pub floor: Option<SequenceNumber>,
    /// From this revision on, every deleted key is known to have existed.
    pub only_real_deletes_from: SequenceNumber,
    /// Whether only changes of keys add a revision.
    pub numbers_keys_only: bool,
    /// Whether it has failed to read an sstable.
    pub has_read_fault: bool,
    /// Whether it knows a leader.
    pub has_leader: bool,
    /// Whether it has just started, or waits to be added to a cluster.
    pub is_starting: bool,
    /// How long an election may take.
    pub election_timeout_ns: u64,
    /// Whether clients must log in.
    pub requires_login: bool,
    /// The maximum length of each list of a transaction.
    pub max_txn_ops: usize,
    /// The maximum memory that the calls of one connection may collect for their responses.
    pub max_held_bytes: usize,
    /// The region of this port, unless it is region 1. The API needs one order of revisions, so
    /// only region 1 serves it.
    pub further_region: Option<RegionId>,
    /// Whether the keys are split into several regions.
    pub has_other_regions: bool,
    /// Whether clients use TLS.
    pub is_tls: bool,
    /// Whether the nodes use TLS.
    pub is_peer_tls: bool,
}

/// The memory of the node, as one connection sees it.
#[derive(Clone, Copy, Debug)]
pub struct NodeMemory {
    /// The limit on the requests and calls of all connections.
    pub limit: usize,
    /// The part of it that the other connections hold.
    pub others: usize,
    /// The unsent replies of all connections.
    pub unsent: usize,
}

/// An event for the audit file that no command shows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuditEvent {
    /// The field of this name in its line.
    pub operation: &'static str,
    /// The same. It is empty if the line has none.
    pub detail: &'static str,
    /// The name of the user who has logged in.
    pub user: Option<String>,
    /// The revision, or the refusal.
    pub result: Result<SequenceNumber, ErrorCode>,
}

impl AuditEvent {
    /// A client without a login has sent more than a login needs.
    pub const TOO_LARGE: Self = Self::refusal("too_large", ErrorCode::Unauthenticated);

    /// The refusal of a request whose user is not known.
    #[must_use]
    pub const fn refusal(detail: &'static str, code: ErrorCode) -> Self {
        Self { operation: "request", detail, user: None, result: Err(code) }
    }
}

/// A temporary file. Its methods block, and return errors as text.
pub trait ScratchFile: Send + Sync {
    /// Fails if the node would be short of disk space afterwards.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<(), String>;
    /// Fills `bytes`.
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> Result<(), String>;
}

/// Creates an empty file.
pub(crate) type NewScratchFile<'a> = &'a dyn Fn() -> Result<Box<dyn ScratchFile>, String>;

/// Blocking work for the server. Its result arrives as the value in a reply.
pub type ScratchJob = Box<dyn FnOnce(NewScratchFile<'_>) -> Result<Vec<u8>, String> + Send>;

/// The node and its server, as one connection sees them during its turn.
pub trait NodePort {
    /// What the connection shares with the others.
    fn api(&self) -> &Rc<Api>;
    /// The node's state now.
    fn view(&self) -> NodeView;
    /// The revision to which a restore or a recovery has jumped, or zero. It has no changes.
    fn history_from(&self) -> SequenceNumber;
    /// What the node's health means for its calls.
    fn availability(&self) -> Availability;
    /// The name of the node's state, if it refuses linearizable requests even with a leader.
    fn barrier(&self) -> Option<&'static str>;
    /// The state that probes report.
    fn condition(&self) -> Condition;
    /// The page `/metrics`.
    fn metrics(&self) -> String;
    /// The memory of all connections; `None` if it has no limit.
    fn memory(&self) -> Option<NodeMemory>;

    /// Sends a command. Its reply comes through [`EtcdPort::deliver`](crate::EtcdPort::deliver).
    fn submit(&mut self, command: Command<'_>);
    /// Makes the node answer a watch now, even without a change.
    fn end_wait(&mut self, id: u64);
    /// The ids of the watches that wait, and have no change up to the last revision. They ascend.
    fn quiet_watches(&mut self) -> Vec<u64>;
    /// Runs a job outside the event loop. Its result arrives as the value in a reply.
    fn run_scratch_job(&mut self, id: u64, job: ScratchJob);
    /// Computes the slow hash of a password, which arrives as the value in a reply.
    fn stretch(&mut self, id: u64, password: &[u8], salt: SlowSalt, deadline: Nanos);
    /// Counts the calls that were refused for lack of memory, and those that violated HTTP/2.
    fn count_refusals(&mut self, for_memory: u64, for_protocol: u64);
    /// Writes a line to the audit file, if the server has one.
    fn audit(&self, _event: AuditEvent) {}

    /// Whether the connection uses TLS.
    fn uses_tls(&self) -> bool;
    /// Whether a request without TLS may address the server by this host name.
    fn is_own_name(&self, name: &str) -> bool;
    /// Whether the client must log in first. No large request is buffered for such a client.
    fn needs_login(&self) -> bool;
    /// Looks up a user.
    fn account(&self, key: AccountKey<'_>) -> Option<Account>;
    /// The connection has a call of another user than before.
    fn note_user(&mut self, user: u64);
    /// The time in seconds since 1970.
    fn unix_s(&self) -> u64;
    /// The inputs for a new token or password. The random bits differ in each call.
    fn login_inputs(&mut self) -> LoginInputs;
}
