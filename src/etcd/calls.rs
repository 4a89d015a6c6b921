//! [`Calls`]: the calls of one connection, between its HTTP streams and the node.
//!
//! Invariants:
//! - A call that is not [cancelled](Calls::cancel) gets exactly one [`Output::End`] or [`Output::Whole`], and nothing after it.
//! - A task runs only when something that it waits for has happened.
//! - At most [`MAX_CONNECTION_IN_FLIGHT`] requests that are no watches are at the node. The others wait here.
//! - [`Calls::held_bytes`] counts everything that a client can make grow.

use crate::call::{Ask, Call, CallState, SealWanted, Sent, Shared, Task, TaskId};
use crate::codec::error_json;
use crate::route::Method;
use crate::{
    Code, Codec, Opening, Seal, Status, cluster, kv, lease, login, range, snapshot, watch,
};
use beachdb_base::access::Verifier;
use beachdb_base::limits::MAX_CONNECTION_IN_FLIGHT;
use beachdb_base::{Nanos, RegionId, SequenceNumber};
use beachdb_proto::{Request, Response};
use bytes::Bytes;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

/// The memory of one task and its call, about.
const TASK_BYTES: usize = 2 << 10;
/// Most tasks that one [`Calls::run`] polls, so that other connections have their turn.
const TASKS_PER_RUN: usize = 1_024;

/// The number of a call on its connection. The server chooses it, and never uses it again.
pub type CallId = u64;

/// What the node knows without a request.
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
    /// The oldest snapshot that it can read.
    pub oldest_seq: SequenceNumber,
    /// The history floor; `None`: the history has not begun.
    pub floor: Option<SequenceNumber>,
    /// Whether it knows a leader.
    pub has_leader: bool,
    /// How long an election may take.
    pub election_timeout_ns: u64,
    /// Whether clients must log in.
    pub requires_login: bool,
    /// The longest list of a transaction.
    pub max_txn_ops: usize,
    /// Most memory that the calls of one connection may collect for their responses.
    pub max_held_bytes: usize,
    /// The region of this port, unless it is region 1. The API needs one order of revisions, so only region 1 serves it.
    pub further_region: Option<RegionId>,
    /// Whether clients use TLS.
    pub is_tls: bool,
}

/// The node, as one connection sees it.
pub trait Backend {
    /// Its state now.
    fn view(&self) -> NodeView;
    /// Passes on a request of so many bytes. Its reply comes through [`Calls::reply`].
    fn request(&mut self, id: u64, request: Request<'_>, deadline: Nanos, bytes: usize);
    /// A watch shall be answered now, even without a change.
    fn end_wait(&mut self, id: u64);
    /// The user's verifier and the current time, which encrypt and check a login token. By default there are no users.
    fn seal(&self, _user: &str) -> Seal {
        Seal { verifier: Verifier::NOBODY, unix_s: 0 }
    }
}

/// What the client of a call receives.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Output {
    /// One response with its framing. The first one follows a head with status 200.
    Message(Bytes),
    /// The end after such responses. In gRPC it is the trailers; in JSON the last message has said what went wrong.
    End(Status),
    /// The only response of a JSON call: its status with the text, and its body.
    Whole((u16, &'static str), Bytes),
}

/// See the module.
#[derive(Default)]
pub struct Calls {
    shared: Rc<RefCell<Shared>>,
    /// In the order of their calls.
    tasks: BTreeMap<TaskId, Task>,
    /// The requests at the node that are no watches.
    working: usize,
}

impl std::fmt::Debug for Calls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Calls with {} tasks", self.tasks.len())
    }
}

impl Calls {
    /// A call begins.
    pub fn open(&mut self, now: Nanos, id: CallId, opening: Opening) {
        let call = Call::new(Rc::clone(&self.shared), id, &opening, now);
        self.shared.borrow_mut().calls.insert(id, CallState::default());
        call.clone().spawn(async move {
            let status = serve(&call, opening).await.err().unwrap_or(Status::OK);
            end(&call, status);
            Ok(())
        });
    }

    /// Bytes of a call's body have arrived; `is_end`: they are the last ones.
    pub fn receive(&mut self, id: CallId, data: &[u8], is_end: bool) {
        let shared = &mut *self.shared.borrow_mut();
        let Some(call) = shared.calls.get_mut(&id) else { return };
        call.input.extend(data);
        call.has_input_ended |= is_end;
        shared.held_bytes += data.len();
        shared.ready.extend(call.reader.take());
    }

    /// Everything that a call has sent so far has left, so it may send more.
    pub fn has_room(&mut self, id: CallId) {
        let shared = &mut *self.shared.borrow_mut();
        if let Some(call) = shared.calls.get_mut(&id) {
            call.is_full = false;
            shared.ready.extend(std::mem::take(&mut call.writers));
        }
    }

    /// The client of a call has gone. Writes that are at the node continue.
    pub fn cancel(&mut self, id: CallId) {
        self.shared.borrow_mut().end(id);
    }

    /// The reply to a request.
    pub fn reply(&mut self, id: u64, response: &Response) {
        let shared = &mut *self.shared.borrow_mut();
        let Some(Sent { task, is_watch }) = shared.sent.remove(&id) else { return };
        self.working -= usize::from(!is_watch);
        if self.tasks.contains_key(&task) {
            shared.keep_reply(task, response.clone());
        }
    }

    /// Time has passed: the tasks that wait to retry something continue.
    pub fn tick(&mut self) {
        let shared = &mut *self.shared.borrow_mut();
        shared.ready.extend(std::mem::take(&mut shared.sleepers));
    }

    /// Whether [`Calls::run`] has something to do.
    #[must_use]
    pub fn is_runnable(&self) -> bool {
        let shared = self.shared.borrow();
        let may_send = !shared.unsent.is_empty() && self.working < MAX_CONNECTION_IN_FLIGHT;
        may_send
            || !shared.ready.is_empty()
            || !shared.spawned.is_empty()
            || !shared.ended.is_empty()
    }

    /// Lets the tasks continue, and passes their requests to the node.
    pub fn run(&mut self, now: Nanos, node: &mut impl Backend) {
        {
            let mut shared = self.shared.borrow_mut();
            (shared.now, shared.view) = (now, node.view());
        }
        for _ in 0..TASKS_PER_RUN {
            if !self.poll_next() {
                break;
            }
        }
        self.drop_ended();
        let shared = &mut *self.shared.borrow_mut();
        while let Some((task, ask, deadline)) = shared
            .unsent
            .pop_front_if(|_| self.working < MAX_CONNECTION_IN_FLIGHT)
            .or_else(|| shared.unsent_watches.pop_front())
        {
            shared.held_bytes -= ask.bytes();
            if self.tasks.contains_key(&task) {
                shared.last_request += 1;
                let (id, is_watch) = (shared.last_request, matches!(ask, Ask::Watch { .. }));
                self.working += usize::from(!is_watch);
                shared.sent.insert(id, Sent { task, is_watch });
                if is_watch {
                    shared.watching.insert(task, id);
                }
                node.request(id, ask.request(), deadline, ask.bytes());
            }
        }
        for SealWanted { task, user, seal } in shared.seals_wanted.drain(..) {
            seal.set(Some(node.seal(&user)));
            shared.ready.push_back(task);
        }
        for task in std::mem::take(&mut shared.hurried) {
            shared.watching.remove(&task).into_iter().for_each(|id| node.end_wait(id));
        }
    }

    /// Polls one task; `false` if none is ready.
    fn poll_next(&mut self) -> bool {
        self.drop_ended();
        let id = {
            let shared = &mut *self.shared.borrow_mut();
            for (id, task) in shared.spawned.drain(..) {
                self.tasks.insert(id, task);
                shared.ready.push_back(id);
            }
            let Some(id) = shared.ready.pop_front() else { return false };
            shared.running = id;
            id
        };
        let polled = self
            .tasks
            .get_mut(&id)
            .map(|task| task.as_mut().poll(&mut Context::from_waker(Waker::noop())));
        if polled == Some(Poll::Ready(())) {
            self.tasks.remove(&id);
        }
        true
    }

    /// Drops the tasks that were stopped. Their watches are answered at once, so that they leave the node.
    fn drop_ended(&mut self) {
        let ended = std::mem::take(&mut self.shared.borrow_mut().ended);
        for range in ended {
            // A task may use the shared state when it is dropped.
            let spawned: Vec<_> = self
                .shared
                .borrow_mut()
                .spawned
                .extract_if(.., |(id, _)| range.contains(id))
                .collect();
            drop(spawned);
            for (id, task) in self.tasks.extract_if(range, |_, _| true) {
                drop(task);
                let mut shared = self.shared.borrow_mut();
                shared.take_reply(id);
                shared.hurried.insert(id);
                shared.sleepers.remove(&id);
            }
        }
    }

    /// The next output, in order.
    pub fn take_output(&mut self) -> Option<(CallId, Output)> {
        self.shared.borrow_mut().outputs.pop_front()
    }

    /// The server stops. The calls whose replies have arrived are answered, and the others end with an error.
    pub fn stop(&mut self) {
        while self.poll_next() {}
        let open: Vec<Call> =
            self.shared.borrow().calls.values().filter_map(|call| call.handle.clone()).collect();
        open.iter().for_each(|call| end(call, Status::STOPPED));
        self.drop_ended();
    }

    /// Whether the node works for a call, or has accepted a stream that is still open. A call that only waits for its client does not count.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        let shared = self.shared.borrow();
        !shared.sent.is_empty() || shared.calls.values().any(|call| call.is_served)
    }

    /// Whether a request that is no watch is at the node.
    #[must_use]
    pub const fn has_requests(&self) -> bool {
        self.working > 0
    }

    /// The number of requests at the node, watches included.
    #[must_use]
    pub fn requests_in_flight(&self) -> usize {
        self.shared.borrow().sent.len()
    }

    /// Whether a login has failed. The node then accepts no other one on this connection.
    #[must_use]
    pub fn has_failed_login(&self) -> bool {
        self.shared.borrow().login.has_failed
    }

    /// The memory of bodies, requests, replies, and tasks.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        self.shared.borrow().held_bytes + self.tasks.len() * TASK_BYTES
    }

    /// The part of it in replies that no task has taken yet.
    #[must_use]
    pub fn reply_bytes(&self) -> usize {
        self.shared.borrow().reply_bytes
    }
}

impl Drop for Calls {
    fn drop(&mut self) {
        // These refer to the shared state that holds them.
        let cycles = {
            let shared = &mut *self.shared.borrow_mut();
            (std::mem::take(&mut shared.spawned), std::mem::take(&mut shared.calls))
        };
        drop(cycles);
    }
}

/// Ends a call and all of its tasks.
pub(crate) fn end(call: &Call, status: Status) {
    let last = match call.codec {
        Codec::Grpc => vec![Output::End(status)],
        Codec::Json if status.code == Code::Ok && call.is_stream => vec![Output::End(status)],
        // The response was whole.
        Codec::Json if status.code == Code::Ok => Vec::new(),
        Codec::Json if call.has_sent() => {
            vec![Output::Message(error_json(&status, true)), Output::End(status)]
        }
        Codec::Json => vec![Output::Whole(status.code.http(), error_json(&status, call.is_stream))],
    };
    call.finish(last);
}

async fn serve(call: &Call, opening: Opening) -> Result<(), Status> {
    if opening.needs_leader && !call.view().has_leader {
        if !call.is_stream {
            return Err(Status::NO_LEADER);
        }
        call.leader().await?;
    }
    match opening.method {
        Method::Version => cluster::version(call),
        Method::HttpHealth => Box::pin(cluster::http_health(call)).await,
        Method::Health => call.unary(cluster::health).await,
        Method::Authenticate => call.unary(login::authenticate).await,
        Method::AuthStatus => call.unary(login::status).await,
        Method::ForBeachctl(command) => {
            Err(Status::own(Code::Unimplemented, format!("use {command} for this")))
        }
        Method::Unknown => {
            Err(Status::own(Code::Unimplemented, "this call of etcd's API is not supported"))
        }
        _ if let Some(region) = call.view().further_region => Err(Status::own(
            Code::FailedPrecondition,
            format!("this port belongs to region {region}, but only region 1 serves the etcd API"),
        )),
        method => {
            login::use_token(call, opening.token).await?;
            serve_user(call, method, opening.needs_leader).await
        }
    }
}

/// The calls that need a login if the cluster requires one.
async fn serve_user(call: &Call, method: Method, needs_leader: bool) -> Result<(), Status> {
    match method {
        Method::Range => call.unary(range::range).await,
        Method::Put => call.unary(kv::put).await,
        Method::DeleteRange => call.unary(kv::delete_range).await,
        Method::Txn => call.unary(kv::txn).await,
        Method::Compact => call.unary(kv::compact).await,
        Method::Watch => Box::pin(watch::stream(call, needs_leader)).await,
        Method::LeaseGrant => call.unary(lease::grant).await,
        Method::LeaseRevoke => call.unary(lease::revoke).await,
        Method::LeaseKeepAlive => Box::pin(lease::keep_alive(call)).await,
        Method::LeaseTimeToLive => call.unary(lease::time_to_live).await,
        Method::LeaseLeases => call.unary(lease::list).await,
        Method::MemberList => call.unary(cluster::member_list).await,
        Method::Status => call.unary(cluster::status).await,
        Method::Alarm => call.unary(cluster::alarm).await,
        Method::Defragment => call.unary(cluster::defragment).await,
        Method::Hash | Method::HashKv => call.unary(cluster::hash).await,
        Method::Snapshot => Box::pin(snapshot::stream(call)).await,
        Method::MoveLeader => call.unary(cluster::move_leader).await,
        _ => unreachable!("the other calls need no login"),
    }
}
