//! [`Sink`]: the released way to drive a [`Connection`]. The server implements [`Host`] instead.

use crate::clients::connection::{Connection, LoginStep};
use crate::clients::host::{Host, HostNames, Intake, Policy, Receipt};
use crate::clients::rules::ClientRules;
use beachdb_base::Nanos;
use beachdb_base::access::{Account, AccountKey, SlowSalt, Verifier};
use beachdb_env::Random;
use beachdb_env::os::{OsRandom, wall_clock};
use beachdb_etcd::internal::{Accounts, Availability, Health, NodePort};
use beachdb_etcd::{CallObserver, Condition, LoginInputs, NodeView};
use beachdb_node::NodeState;
use beachdb_proto::internal::{Command, Operation};
use beachdb_proto::{ErrorCode, Request};
use std::ops::Range;
use std::rc::Rc;
use std::sync::LazyLock;

/// A request on its way to the node.
#[derive(Debug)]
pub struct Incoming<'a> {
    /// The client's id for it.
    pub request_id: u64,
    /// The decoded request.
    pub request: Request<'a>,
    /// When its last byte came.
    pub received_at: Nanos,
    /// When its client stops waiting.
    pub deadline: Nanos,
    /// Bytes it took on the wire.
    pub bytes: usize,
}

/// Takes the requests of a connection.
pub trait Sink {
    /// One complete, well-formed request.
    fn request(&mut self, incoming: Incoming<'_>);
    /// The connection has a call of another user than before.
    #[doc(hidden)]
    fn note_user(&mut self, user: u64) {
        self.act_as(user);
    }
    /// Whether the client must log in first: no large frame is collected for it.
    fn is_stranger(&self) -> bool;
    /// The error of the last request, if it is already refused. The reply is sent at the end of the
    /// turn, like all others.
    fn refusal(&self, request_id: u64) -> Option<ErrorCode> {
        self.has_refused(request_id).then_some(ErrorCode::Busy)
    }
    /// Whether that error is `BUSY`. Only the default of [`Sink::refusal`] calls it.
    fn has_refused(&self, _request_id: u64) -> bool {
        false
    }
    /// No longer called, because a login token needs no AUTH.
    fn vouch_for_login(&mut self) {}
    /// The decision about the last AUTH.
    fn login_step(&self) -> LoginStep {
        LoginStep::Check
    }
    /// Whether this turn has time for requests. If not, the connection only keeps the new bytes.
    fn has_time(&self) -> bool {
        true
    }
    /// What the node knows without a request.
    fn view(&self) -> NodeView {
        NodeView::default()
    }
    /// The verifier of a user's token; [`Verifier::NOBODY`] if there is none.
    fn verifier(&self, _user: &str) -> Verifier {
        Verifier::NOBODY
    }
    /// Looks up a user for a call of etcd's API.
    fn account(&self, _key: AccountKey<'_>) -> Option<Account> {
        None
    }
    /// The next requests belong to the user with this id. The id 0 means that they have no login.
    fn act_as(&mut self, _user: u64) {}
    /// Whether every member can store login tokens and slow hashes.
    fn has_login_tokens(&self) -> bool {
        false
    }
    /// Computes the slow hash of a password, and replies with it as a `Response::Value`.
    fn stretch(&mut self, _request_id: u64, _password: &[u8], _salt: SlowSalt) {}
    /// The same, but the reply is an error if the hash cannot be ready before `deadline`.
    #[doc(hidden)]
    fn stretch_until(&mut self, id: u64, password: &[u8], salt: SlowSalt, _deadline: Nanos) {
        self.stretch(id, password, salt);
    }
    /// The time by which login tokens expire, in seconds since 1970.
    #[doc(hidden)]
    fn login_time_s(&self) -> u64 {
        wall_clock().as_secs()
    }
    /// Whether this connection uses TLS.
    #[doc(hidden)]
    fn uses_tls(&self) -> bool {
        self.view().is_tls
    }
    #[doc(hidden)]
    fn rules(&self) -> Option<&ClientRules> {
        None
    }
    /// Whether clients reach this node under this host name.
    fn is_own_name(&self, _name: &str) -> bool {
        false
    }
    /// The next request is a watch that needs the previous values of its keys.
    fn include_previous(&mut self, _request_id: u64) {}
    /// Makes the node answer this watch now, even without a change.
    fn end_wait(&mut self, _request_id: u64) {}
    /// The state that etcd's probes report.
    fn condition(&self) -> Condition {
        Condition::default()
    }
    /// The node's relation to its cluster.
    fn state(&self) -> NodeState {
        NodeState::Serving
    }
    /// The page `/metrics`.
    fn metrics(&self) -> String {
        String::new()
    }
    /// Who counts the calls of etcd's API.
    fn call_observer(&self) -> Option<Rc<dyn CallObserver>> {
        None
    }
}

impl Connection {
    /// Takes bytes from the socket. Their deadlines run from `now`.
    pub fn receive(&mut self, now: Nanos, fresh: &[u8], sink: &mut impl Sink) {
        self.feed(now, fresh, &mut Adapter(sink));
    }

    /// Continues with the bytes that have already arrived, after a pause.
    pub fn resume(&mut self, now: Nanos, sink: &mut impl Sink) {
        self.advance(now, &mut Adapter(sink));
    }

    /// The client has closed its sending side. Its requests are still answered.
    pub fn end_input(&mut self, now: Nanos, sink: &mut impl Sink) {
        self.feed_end(now, &mut Adapter(sink));
    }
}

struct Adapter<'a>(&'a mut dyn Sink);

/// Implements a method by calling the sink's method `$to`.
macro_rules! forward {
    ($to:ident: fn $name:ident($this:ty $(, $arg:ident: $type:ty)*) $(-> $result:ty)?) => {
        fn $name(self: $this $(, $arg: $type)*) $(-> $result)? {
            self.0.$to($($arg),*)
        }
    };
}

impl Intake for Adapter<'_> {
    forward!(has_time: fn has_time(&Self) -> bool);
    forward!(is_stranger: fn needs_login(&Self) -> bool);

    fn take(&mut self, id: u64, request: Request<'_>, time: Range<Nanos>, bytes: usize) -> Receipt {
        let is_login = matches!(request, Request::Auth(_));
        let Range { start: received_at, end: deadline } = time;
        self.0.request(Incoming { request_id: id, request, received_at, deadline, bytes });
        Receipt { refusal: self.0.refusal(id), login: is_login.then(|| self.0.login_step()) }
    }
}

impl NodePort for Adapter<'_> {
    forward!(view: fn view(&Self) -> NodeView);
    forward!(end_wait: fn end_wait(&mut Self, id: u64));

    /// [`Sink::act_as`] has named the user already.
    fn submit(&mut self, command: Command<'_>) {
        let Command { id, received_at, deadline, bytes, .. } = command;
        if matches!(command.operation, Operation::Watch(watch) if watch.with_previous) {
            self.0.include_previous(id);
        }
        command.as_request(|request| _ = self.take(id, request, received_at..deadline, bytes));
        if command.is_stale && matches!(command.operation, Operation::Lease(_)) {
            self.0.end_wait(id);
        }
    }
}

impl Accounts for Adapter<'_> {
    forward!(account: fn account(&Self, key: AccountKey<'_>) -> Option<Account>);
    forward!(note_user: fn note_user(&mut Self, user: u64));
    forward!(login_time_s: fn unix_s(&Self) -> u64);
    forward!(stretch_until: fn stretch(&mut Self, id: u64, word: &[u8], salt: SlowSalt, by: Nanos));

    fn login_inputs(&mut self) -> LoginInputs {
        let mut random = OsRandom::new();
        LoginInputs {
            has_login_tokens: self.0.has_login_tokens(),
            has_bcrypt: false,
            token_bits: std::array::from_fn(|_| random.next_u64()),
            salt_bits: std::array::from_fn(|_| random.next_u64()),
        }
    }
}

impl Health for Adapter<'_> {
    forward!(condition: fn condition(&Self) -> Condition);
    forward!(metrics: fn metrics(&Self) -> String);
    forward!(call_observer: fn observer(&Self) -> Option<Rc<dyn CallObserver>>);

    fn barrier(&self) -> Option<&'static str> {
        (self.0.state() == NodeState::Restored).then(|| NodeState::Restored.name())
    }
}

impl HostNames for Adapter<'_> {
    fn accepts(&self, name: &str, needs_login: bool) -> bool {
        (needs_login && self.0.view().requires_login) || self.0.is_own_name(name)
    }
}

impl Host for Adapter<'_> {
    fn policy(&self) -> Policy<'_> {
        static UNRESTRICTED: LazyLock<ClientRules> = LazyLock::new(ClientRules::default);
        Policy {
            rules: self.0.rules().unwrap_or(&UNRESTRICTED),
            uses_tls: self.0.uses_tls(),
            names: self,
            availability: Availability::Normal,
            memory: None,
            shared_values: None,
            deflections: None,
        }
    }

    fn holds_connection(&mut self) -> bool {
        false
    }

    fn count_refusals(&mut self, _: u64, _: u64) {}
}
