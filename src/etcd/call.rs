//! [`Call`]: a task's handle on its call.
//!
//! A task can wait for a message, a reply, its turn to send, or a later time.
//!
//! A waiting task registers its id for the event, and [`Calls`](crate::Calls) polls the task when
//! the event occurs. A task may be polled spuriously, so every wait checks its condition.

use crate::Api;
use crate::ask::Ask;
use crate::codec::{Input, MessageLimits, error_json};
use crate::count_cache::CountCache;
use crate::deflection::{Attempt, Availability, DEFLECTED, Deflections, Departures};
use crate::deflection::{MAX_WAIT_NS, Retry};
use crate::messages::{Message, ResponseHeader};
use crate::method::Method;
use crate::observer::{CallReports, CallStart, Counted, WatchFigure};
use crate::port::NodeMemory;
use crate::token::LoginInputs;
use crate::{AuditEvent, Code, Codec, Condition, NodeView, Opening, Rope, Status};
use beachdb_base::access::{Account, SERVER_USER, TokenHash};
pub(crate) use beachdb_base::executor::TaskId;
use beachdb_base::executor::{self, Executor};
use beachdb_base::limits::{DEFAULT_DEADLINE_MS, MAX_BATCH_BYTES, MAX_BATCH_OPS};
use beachdb_base::txn::{Txn, TxnResult};
use beachdb_base::{Nanos, SequenceNumber};
use beachdb_proto::{Description, History, Refusal, Reply, Subject, Summary, found_bytes};
use beachdb_proto::{Effect, ErrorCode, Response};
use bytes::{Buf, Bytes};
use slotmap::{Key, SlotMap};
use std::cell::{RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;

/// The size limit of a request without values. etcd has this limit for all requests.
const MAX_SHORT_MESSAGE_BYTES: usize = 3 << 19;
/// A slow network may delay the request of a unary call. Its deadline is therefore extended by one
/// second for each of this many received bytes.
const BYTES_PER_S: usize = 64 << 10;
/// An idle connection keeps the memory for this many tasks at most.
const KEPT_TASKS: usize = 512;

slotmap::new_key_type! {
    /// A call of one connection. The default value identifies no call.
    pub struct CallId;
}

/// What the client of a call receives.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Output {
    /// One response with its framing. The first one follows a head with status 200.
    Message(Rope),
    /// The end of the responses. In gRPC, the trailers carry the status. In JSON, the last message
    /// has already reported any error.
    End(Status),
    /// The only response of a JSON call: its status with the text, and its body.
    Whole((u16, &'static str), Bytes),
}

/// The future of a task. If it fails, its call ends with this error.
pub(crate) type Work<'a> = executor::Work<'a, Result<(), Status>>;

/// The approximate memory of a call with its first task.
const CALL_BYTES: usize = 2 << 10;
/// The same for a further task, in addition to its future: its entries in the tables of its call.
const TASK_BYTES: usize = size_of::<Task>() + 208;

pub(crate) struct Task {
    pub call: CallId,

    /// The reply, with its memory.
    pub reply: Option<(Reply, usize)>,
    /// The request id of the task's WATCH, while the node has not replied.
    pub watching: Option<u64>,
    /// One of its WATCH requests has had no change up to this revision.
    pub quiet_through: Option<SequenceNumber>,
    /// Its part of [`Shared::task_bytes`].
    bytes: usize,
}

/// A request that awaits the node's reply.
pub(crate) struct Sent {
    pub task: TaskId,
    pub is_watch: bool,
    pub is_page: bool,
    /// The request has the rights of the server, so its success proves no login.
    pub is_server: bool,
}

/// A request that waits to be sent.
pub(crate) struct Unsent {
    /// The null task for a detached request.
    pub task: TaskId,
    /// The id of its user; 0 without one.
    pub user: u64,
    pub ask: Ask,
    /// Its share of [`Shared::held_bytes`].
    pub bytes: usize,
    pub deadline: Nanos,
}

#[derive(Default)]
pub(crate) struct CallState {
    /// Its method, when it began, and its timeout.
    pub opened: CallStart,
    pub is_json: bool,
    /// It is a gRPC stream that the client opens again.
    pub is_resumable: bool,
    /// The call may still be [deflected](crate::deflection).
    pub is_deflectable: bool,
    /// The checksum of its body, if the node was cut off when that arrived.
    pub checksum: u32,
    /// The call ends with this task.
    pub first_task: TaskId,
    pub further_tasks: BTreeSet<TaskId>,
    pub input: Input,
    pub has_input_ended: bool,
    /// The task that waits for a message.
    pub reader: Option<TaskId>,
    /// The last response has not been sent yet.
    pub is_full: bool,
    /// The tasks that wait until `is_full` is false.
    pub writers: Vec<TaskId>,
    /// While a response is sent in pieces, the other responses of the call wait here.
    pub deferred: Option<Vec<Output>>,
    /// Their size, which counts as memory of replies until they are output.
    pub deferred_bytes: usize,
    pub has_sent: bool,
    /// When its last whole response was produced.
    pub sent_at: Nanos,
    /// The node has accepted one of its requests.
    pub is_served: bool,
    /// `None` without a token and a user.
    pub login: Option<Box<CallLogin>>,
}

/// The login of one call.
#[derive(Default)]
pub(crate) struct CallLogin {
    pub token: Option<String>,
    /// The user's name that Authenticate asks about.
    pub name: Option<String>,
    /// `None` while the call waits for [`Logins::run`].
    pub answer: Option<Option<Account>>,
    pub inputs: Option<LoginInputs>,
    /// The user of the call's requests.
    pub account: Option<Account>,
    /// The token is invalid, so each request of the call is refused.
    pub is_refused: bool,
}

impl CallLogin {
    /// The id of the user; 0 without one.
    pub fn user_id(&self) -> Result<u64, Status> {
        if self.is_refused {
            return Err(Status::BAD_TOKEN);
        }
        Ok(self.account.as_ref().map_or(0, |account| account.id))
    }
}

/// The lookups of users for the calls of one connection.
#[derive(Default)]
pub(crate) struct Logins {
    /// The calls that need a lookup.
    pub pending: Vec<CallId>,
    /// The user of the client's certificate.
    pub certified: Option<Account>,
    /// The user of the last call; 0 for none.
    pub last_user: u64,
    /// The time of the last lookup, in seconds since 1970.
    pub unix_s: u64,
    /// The tokens whose use was sent to the node since the last periodic lookup, each with the time
    /// that this use replaces.
    pub recorded: BTreeSet<(TokenHash, Option<u64>)>,
    pub ticks: u32,
}

/// The state that the tasks of a connection share with [`Calls`](crate::Calls). No borrow of it
/// lasts across a wait.
#[derive(Default)]
pub(crate) struct Shared {
    pub now: Nanos,
    pub view: NodeView,
    /// See [`NodePort::history_from`](crate::NodePort::history_from).
    pub history_from: SequenceNumber,
    /// `None`: the call has ended, but its id is still in use.
    pub calls: SlotMap<CallId, Option<Box<CallState>>>,
    pub tasks: Executor<Box<Task>, Result<(), Status>>,
    pub ready: VecDeque<TaskId>,
    pub sleepers: BTreeSet<TaskId>,
    /// The earliest time for which one of them has asked.
    pub tick_by: Option<Nanos>,
    /// Tasks that are to be dropped.
    pub ended: Vec<TaskId>,
    /// Requests that wait because too many are in flight.
    pub unsent: VecDeque<Unsent>,
    /// Pages have their own queue, so that other requests pass them.
    pub unsent_pages: VecDeque<Unsent>,
    /// Watches do not count as in flight, so they are all sent at the end of the run.
    pub unsent_watches: VecDeque<Unsent>,
    pub sent: BTreeMap<u64, Sent>,
    pub last_request: u64,
    /// Tasks whose watches the node must answer immediately.
    pub hurried: BTreeSet<TaskId>,
    /// Tasks that wait until [`Task::quiet_through`] of all tasks is up to date.
    pub awaiting_quiet: Vec<TaskId>,
    /// The watches of dropped tasks. The node is asked to answer them immediately, so that they no
    /// longer count against its limit.
    pub abandoned: Vec<u64>,
    pub outputs: VecDeque<(CallId, Output)>,
    /// The memory of buffered input, unsent requests, replies, and reservations.
    pub held_bytes: usize,
    /// The replies that no task has taken yet. Invariant: `reply_bytes <= held_bytes`.
    pub reply_bytes: usize,
    /// `None` if the driver makes no reports. Only [`NodeView::max_held_bytes`] applies then.
    pub memory: Option<NodeMemory>,
    /// The refusals for lack of memory that the driver has not counted yet.
    pub refusals: u64,
    /// The bytes of the messages that were decoded in this run.
    pub decoded_bytes: usize,
    pub logins: Logins,
    pub counts: CountCache,
    /// The node's condition in the first run after the last probe was opened.
    pub condition: Condition,
    /// See [`NodePort::barrier`](crate::NodePort::barrier).
    pub barrier: Option<&'static str>,
    pub availability: Availability,
    /// The connection ends after its open calls.
    pub is_winding_down: bool,
    pub api: Rc<Api>,
    /// The approximate memory of all tasks.
    pub task_bytes: usize,
    pub deflections: Deflections,
    pub departures: Departures,
    pub has_new_probe: bool,
    pub reports: CallReports,
    /// The events of this run for the audit file.
    pub audited: Vec<AuditEvent>,
}

impl Shared {
    /// The state of a call; `None` if the call has ended.
    pub fn call(&mut self, id: CallId) -> Option<&mut CallState> {
        self.calls.get_mut(id)?.as_deref_mut()
    }

    /// The time after which a call is refused. With `None`, it waits for a leader.
    fn plan_deflection(&mut self, attempt: Attempt) -> Option<u64> {
        // A client that retries often survives a second refusal. Its calls need not wait because
        // other clients have made equal ones.
        if attempt.retry == Retry::Often {
            return self.deflections.plan(attempt);
        }
        self.departures.plan(&mut self.api.deflections.borrow_mut(), attempt)
    }

    /// Queues a request for whose reply no task waits.
    pub fn send_detached(&mut self, user: u64, ask: Ask) {
        let bytes = ask.memory_bytes();
        self.held_bytes += bytes;
        let deadline = self.now.plus(DEFAULT_DEADLINE_MS * 1_000_000);
        self.unsent.push_back(Unsent { task: TaskId::null(), user, ask, bytes, deadline });
    }

    pub fn add_task(&mut self, call: CallId, work: Work<'static>) -> TaskId {
        // The first task also stands for its call.
        let is_first = self.call(call).is_none_or(|state| state.first_task.is_null());
        let bytes = if is_first { CALL_BYTES } else { size_of_val(&*work) + TASK_BYTES };
        self.task_bytes += bytes;
        let task = Task { call, reply: None, watching: None, quiet_through: None, bytes };
        let id = self.tasks.insert(Box::new(task), work);
        self.ready.push_back(id);
        id
    }

    /// The caller must release its borrow of `Shared` before it drops the task, because a task may
    /// use this state when it is dropped.
    pub fn remove_task(
        &mut self,
        id: TaskId,
    ) -> Option<executor::Task<Box<Task>, Result<(), Status>>> {
        drop(self.take_reply(id));
        let task = self.tasks.remove(id)?;
        let Task { call, watching, bytes, .. } = *task.state;
        self.task_bytes -= bytes;
        self.abandoned.extend(watching);
        self.sleepers.remove(&id);
        if let Some(call) = self.call(call) {
            call.further_tasks.remove(&id);
        }
        Some(task)
    }

    /// Frees the memory of an earlier burst of calls. This resets the ids, so it does nothing while
    /// one is in use.
    pub fn shrink_if_idle(&mut self) {
        let has_ids = !self.calls.is_empty()
            || !self.tasks.is_empty()
            || self.logins.has_pending()
            || !self.sent.is_empty()
            || !self.unsent.is_empty()
            || !self.unsent_pages.is_empty()
            || !self.outputs.is_empty();
        if !has_ids && self.tasks.capacity() > KEPT_TASKS {
            (self.calls, self.tasks, self.ready, self.unsent, self.outputs) = Default::default();
            (self.ended, self.abandoned, self.hurried, self.unsent_watches) = Default::default();
            self.unsent_pages = VecDeque::new();
        }
    }

    pub fn keep_reply(&mut self, id: TaskId, reply: Reply, is_server: bool) {
        let Some(task) = self.tasks.get_mut(id) else { return };
        let is_served = !is_server && reply.code().is_none();
        let bytes = match &reply {
            Reply::Done(Response::Stats(page)) => page.len(),
            Reply::Done(response) => found_bytes(response),
            Reply::Described(description) => description.memory_bytes(),
            Reply::Refused(_) => 0,
        };

        task.reply = Some((reply, bytes));
        task.watching = None;
        let call = task.call;
        self.held_bytes += bytes;
        self.reply_bytes += bytes;
        if let Some(call) = self.call(call) {
            call.is_served |= is_served;
        }
        self.ready.push_back(id);
    }

    fn take_reply(&mut self, id: TaskId) -> Option<Reply> {
        let (reply, bytes) = self.tasks.get_mut(id)?.reply.take()?;
        self.held_bytes -= bytes;
        self.reply_bytes -= bytes;
        debug_assert!(self.reply_bytes <= self.held_bytes);
        Some(reply)
    }

    /// Ends a call without an output, and marks its tasks to be dropped. Returns `None` if the call
    /// has already ended.
    pub fn cancel(&mut self, id: CallId) -> Option<Box<CallState>> {
        self.take_call(id, None)
    }

    /// The same for a call that ends with this code.
    fn take_call(&mut self, id: CallId, code: Option<Code>) -> Option<Box<CallState>> {
        let call = self.calls.get_mut(id)?.take()?;
        self.reports.end(call.opened, code);
        self.held_bytes -= call.input.len() + call.deferred_bytes;
        self.reply_bytes -= call.deferred_bytes;
        self.ended.push(call.first_task);
        self.ended.extend(&call.further_tasks);
        Some(call)
    }

    /// Ends a call and all of its tasks, unless it has ended already.
    pub fn end(&mut self, id: CallId, mut status: Status) {
        let Some(method) = self.call(id).map(|call| call.opened.method) else { return };
        // A client opens a stream again only after this code.
        if status == Status::TOO_MANY_REQUESTS && method.is_long_stream() {
            status.code = Code::Unavailable;
        }
        let Some(call) = self.take_call(id, Some(status.code)) else { return };
        let mut output = |output| self.outputs.push_back((id, output));
        match status.code {
            _ if !call.is_json => output(Output::End(status)),
            Code::Ok if method.is_stream() => output(Output::End(status)),
            // The complete response has already been sent.
            Code::Ok => {}
            _ if call.has_sent => {
                // The error begins a new line, even after an incomplete response.
                if call.deferred.is_some() {
                    output(Output::Message("\n".into()));
                }
                output(Output::Message(error_json(&status, true).into()));
                output(Output::End(status));
            }
            code => output(Output::Whole(code.http(), error_json(&status, method.is_stream()))),
        }
    }
}

/// A task's handle on its call. It receives and sends the call's messages, and asks the node.
#[derive(Clone)]
pub(crate) struct Call {
    shared: Rc<RefCell<Shared>>,
    id: CallId,
    method: Method,
    retry: Retry,
    /// The timeout that its client has sent.
    limit_ns: Option<u64>,
    pub codec: Codec,
    pub is_stream: bool,
    /// The client wants an error instead of a wait while there is no leader.
    pub needs_leader: bool,
    /// Its requests have the rights of the server, not those of the call's user.
    is_server: bool,
    /// The deadline of the call's requests to the node. In a long call, each request gets its own
    /// deadline instead.
    deadline: Nanos,
    /// When a long call ends, if its client has set a timeout.
    pub ends_at: Option<Nanos>,
}

/// Memory that a task keeps across a wait. It is counted until this is dropped.
pub(crate) struct MemoryReservation {
    shared: Rc<RefCell<Shared>>,
    bytes: usize,
}

impl MemoryReservation {
    /// Counts more bytes, and returns the total.
    pub fn add(&mut self, bytes: usize) -> usize {
        self.shared.borrow_mut().held_bytes += bytes;
        self.bytes += bytes;
        self.bytes
    }

    /// Stops counting some of its bytes.
    pub fn release(&mut self, bytes: usize) {
        self.bytes -= bytes;
        self.shared.borrow_mut().held_bytes -= bytes;
    }
}

impl Drop for MemoryReservation {
    fn drop(&mut self) {
        self.shared.borrow_mut().held_bytes -= self.bytes;
    }
}

/// A transaction that is sent to the node when this is dropped. It is *detached*: no task waits for
/// its reply.
pub(crate) struct Undo {
    held: MemoryReservation,
    ask: Option<Ask>,
    user: u64,
}

impl Undo {
    /// Discards the transaction without sending it.
    pub fn dismiss(mut self) {
        self.ask = None;
    }
}

impl Drop for Undo {
    fn drop(&mut self) {
        if let Some(ask) = self.ask.take() {
            self.held.shared.borrow_mut().send_detached(self.user, ask);
        }
    }
}

impl Call {
    pub fn new(shared: Rc<RefCell<Shared>>, id: CallId, opening: &Opening, now: Nanos) -> Self {
        Self {
            shared,
            id,
            codec: opening.codec,
            is_stream: opening.method.is_stream(),
            // A login has several steps, and an election between them must not end a watch.
            needs_leader: opening.needs_leader && opening.method != Method::Authenticate,
            is_server: false,
            method: opening.method,
            retry: opening.retry,
            limit_ns: opening.limit_ns,
            deadline: now.plus(opening.timeout_ns),
            ends_at: opening.limit_ns.filter(|_| opening.method.is_long()).map(|ns| now.plus(ns)),
        }
    }

    pub fn shared(&self) -> RefMut<'_, Shared> {
        self.shared.borrow_mut()
    }

    pub fn view(&self) -> NodeView {
        self.shared().view
    }

    pub fn now(&self) -> Nanos {
        self.shared().now
    }

    pub fn hold(&self, bytes: usize) -> MemoryReservation {
        let mut held = MemoryReservation { shared: Rc::clone(&self.shared), bytes: 0 };
        held.add(bytes);
        held
    }

    /// Adds to a figure of the watches until the result is dropped.
    pub fn count(&self, figure: WatchFigure, count: usize) -> Counted {
        Counted::new(&self.shared().reports, figure, count)
    }

    /// The header of a response about the state at `revision`.
    pub fn header(&self, revision: SequenceNumber) -> Option<ResponseHeader> {
        let NodeView { cluster_id, member_id, term, .. } = self.view();
        Some(ResponseHeader { cluster_id, member_id, revision: revision.0 as i64, raft_term: term })
    }

    /// The header of a response about the node's current state.
    pub fn last_header(&self) -> Option<ResponseHeader> {
        self.header(self.view().last_seq)
    }

    /// Starts another task of this call, which must not have ended. If the task fails, the call
    /// ends with its error.
    pub fn spawn(&self, work: impl Future<Output = Result<(), Status>> + 'static) -> TaskId {
        let shared = &mut *self.shared();
        let task = shared.add_task(self.id, Box::pin(work));
        shared.call(self.id).expect("only its own tasks use a call").further_tasks.insert(task);
        task
    }

    /// Stops a task before it runs again.
    pub fn stop_task(&self, task: TaskId) {
        self.shared().ended.push(task);
    }

    /// Waits until `check` returns a value. `check` receives the id of this task, and must register
    /// it for a wakeup before it returns `None`.
    pub async fn wait<T>(&self, mut check: impl FnMut(&mut Shared, TaskId) -> Option<T>) -> T {
        poll_fn(|_| {
            let shared = &mut *self.shared();
            let task = shared.tasks.running_id();
            check(shared, task).map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Waits for the next [tick](crate::Calls::tick), which comes within a second.
    pub async fn sleep(&self) {
        self.pause(|shared, task| _ = shared.sleepers.insert(task)).await;
    }

    /// The same, but the tick arrives no later than `at`. A tick visits every connection, so
    /// only rare calls may use this.
    pub async fn sleep_until(&self, at: Nanos) {
        let earlier = self.shared().tick_by;
        self.shared().tick_by = Some(earlier.unwrap_or(at).min(at));
        self.sleep().await;
    }

    /// Asks the node which watches have no changes, for [`Task::quiet_through`].
    pub async fn find_quiet_watches(&self) {
        self.pause(|shared, task| shared.awaiting_quiet.push(task)).await;
    }

    /// Lets the tasks that are ready run first.
    pub async fn take_turns(&self) {
        self.pause(|shared, task| shared.ready.push_back(task)).await;
    }

    async fn pause(&self, enlist: fn(&mut Shared, TaskId)) {
        let task = self.shared().tasks.running_id();
        enlist(&mut self.shared(), task);
        executor::suspend().await;
    }

    /// Waits until the previous response has been sent.
    pub async fn writable(&self) {
        self.wait_to_write(|call| call.is_full || call.deferred.is_some()).await;
    }

    pub async fn wait_to_write(&self, must_wait: impl Fn(&CallState) -> bool) {
        self.wait(|shared, task| {
            let call = shared.call(self.id)?;
            let must_wait = must_wait(call);
            call.writers.extend(must_wait.then_some(task));
            (!must_wait).then_some(())
        })
        .await;
    }

    /// Whether a task of this call is in the middle of a response.
    pub fn is_sending_pieces(&self) -> bool {
        self.shared().call(self.id).is_some_and(|call| call.deferred.is_some())
    }

    /// The next message if it has arrived.
    pub fn try_message<M: Message>(&self) -> Result<Option<M>, Status> {
        Ok(self.take_message(&mut self.shared())?.map(|(message, _)| message))
    }

    fn take_message<M: Message>(&self, shared: &mut Shared) -> Result<Option<(M, usize)>, Status> {
        let limits = MessageLimits {
            bytes: if self.method.has_values() { MAX_BATCH_BYTES } else { MAX_SHORT_MESSAGE_BYTES },
            list_items: shared.view.max_txn_ops,
            is_txn: self.method == Method::Txn,
        };
        let Some(call) = shared.call(self.id) else { return Ok(None) };
        let before = call.input.len();
        let message = call.input.next::<M>(self.codec, limits);
        let taken = before - call.input.len();
        shared.held_bytes -= taken;
        shared.decoded_bytes += taken;

        if let (Some(most), Ok(Some((request, _)))) = (shared.api.settings.request_bytes, &message)
            && self.method.has_values()
            && request.encoded_len() as u64 > most
        {
            return Err(Status::TOO_LARGE);
        }
        if matches!(message, Ok(Some(_))) {
            shared.reports.stream(self.method, 1, 0);
        }
        if matches!(message, Ok(Some(_))) && self.method != Method::LeaseKeepAlive {
            shared.check_limit()?;
        }
        message
    }

    /// Waits for the next message; `None`: the client has sent its last one.
    pub async fn message<M: Message>(&self) -> Result<Option<M>, Status> {
        Ok(self.message_with_len().await?.map(|(message, _)| message))
    }

    pub async fn message_with_len<M: Message>(&self) -> Result<Option<(M, usize)>, Status> {
        self.wait(|shared, task| {
            let message = self.take_message(shared);
            let call = shared.call(self.id)?;
            match message {
                Ok(None) if !call.has_input_ended => {
                    call.reader = Some(task);
                    if self.method.is_long_stream() {
                        return None;
                    }
                    let extra_ns = (call.input.len() / BYTES_PER_S) as u64 * 1_000_000_000;
                    shared.sleepers.insert(task);
                    (shared.now > self.deadline.plus(extra_ns)).then_some(Err(Status::TIMED_OUT))
                }
                Ok(None) if call.input.has_rest() => Some(Err(Status::own(
                    Code::InvalidArgument,
                    "bad request: the body ends within a message",
                ))),
                message => Some(message),
            }
        })
        .await
    }

    /// Serves a call with one request and one response. The future is boxed, so that a task is not
    /// as large as the largest call.
    pub fn unary<Q: Message + 'static, R: Message + 'static>(
        &self,
        serve: impl AsyncFnOnce(&Self, Q) -> Result<R, Status> + 'static,
    ) -> Work<'_> {
        Box::pin(async move {
            // JSON clients send no body for a request without fields.
            let (request, len): (Q, _) = self.message_with_len().await?.unwrap_or_default();
            // The fields share the memory of the whole message, which may have unknown fields, too.
            let _held = self.hold(len);
            self.send(&serve(self, request).await?);
            Ok(())
        })
    }

    /// The same call with a new deadline, for one page of a large response.
    pub fn with_new_deadline(&self) -> Self {
        let deadline = self.deadline.max(self.now().plus(DEFAULT_DEADLINE_MS * 1_000_000));
        Self { deadline, ..self.clone() }
    }

    pub fn send(&self, message: &impl Message) {
        let bytes = self.codec.encode(message, self.is_stream);
        self.output(match self.codec {
            Codec::Json if !self.is_stream => Output::Whole(Code::Ok.http(), bytes.joined()),
            _ => Output::Message(bytes),
        });
    }

    pub fn output(&self, output: Output) {
        let shared = &mut *self.shared();
        let now = shared.now;
        if let Some(call) = shared.call(self.id) {
            if let Some(deferred) = &mut call.deferred {
                let bytes =
                    if let Output::Message(bytes) = &output { bytes.remaining() } else { 0 };
                deferred.push(output);
                call.deferred_bytes += bytes;
                shared.held_bytes += bytes;
                shared.reply_bytes += bytes;
                return;
            }
            let released = std::mem::take(&mut call.deferred_bytes);
            call.is_full = true;
            call.has_sent = true;
            call.sent_at = now;
            shared.reports.stream(self.method, 0, 1);
            shared.held_bytes -= released;
            shared.reply_bytes -= released;
            shared.outputs.push_back((self.id, output));
        }
    }

    /// Counts a message that does not pass [`Call::output`].
    pub fn count_message(&self) {
        self.shared().reports.stream(self.method, 0, 1);
    }

    pub const fn id(&self) -> CallId {
        self.id
    }

    /// The same call with the rights of an admin. The caller checks the rights of the client.
    pub fn as_server(&self) -> Self {
        Self { is_server: true, ..self.clone() }
    }

    /// The id of the user of its requests.
    fn user(&self, shared: &mut Shared) -> Result<u64, Status> {
        let own = shared.call(self.id).and_then(|call| call.login.as_deref());
        if self.is_server { Ok(SERVER_USER) } else { own.map_or(Ok(0), CallLogin::user_id) }
    }

    /// Whether its user passes `test`. Every call passes unless logins are required.
    pub fn user_passes(&self, test: impl FnOnce(&Account) -> bool) -> bool {
        let shared = &mut *self.shared();
        !shared.view.requires_login
            || shared
                .call(self.id)
                .and_then(|it| it.login.as_ref()?.account.as_ref())
                .is_some_and(test)
    }

    /// Refuses a client that is not an admin. The node checks this for each admin command, so only
    /// a call that sends none needs this check.
    pub fn require_admin(&self) -> Result<(), Status> {
        let is_admin = self.is_server || self.user_passes(|user| user.is_admin);
        if is_admin { Ok(()) } else { Err(self.deny()) }
    }

    /// Refuses the call because its user lacks a right that the node does not check.
    pub fn deny(&self) -> Status {
        self.audit("request", Err(ErrorCode::PermissionDenied));
        Status::PERMISSION_DENIED
    }

    /// Reports an event to the audit file, with the call's user and method.
    pub fn audit(&self, operation: &'static str, result: Result<SequenceNumber, ErrorCode>) {
        let user = crate::login::user_name(self);
        let detail = self.method.grpc().map_or("", |(_, path)| &path[1..]);
        self.shared().audited.push(AuditEvent { operation, detail, user, result });
    }

    /// Sends a request to the node, and waits for the reply.
    pub async fn ask(&self, ask: Ask) -> Result<Response, Status> {
        response_of(self.exchange(ask).await?, Status::from)
    }

    /// The same, with the caller's translation of an error.
    pub async fn ask_or(
        &self,
        ask: Ask,
        translate: impl FnOnce(Refusal) -> Status,
    ) -> Result<Response, Status> {
        response_of(self.exchange(ask).await?, translate)
    }

    /// Asks the node to describe itself or its cluster.
    pub async fn describe(&self, subject: Subject) -> Result<Description, Status> {
        match self.exchange(Ask::Describe(subject)).await? {
            Reply::Described(description) => Ok(*description),
            Reply::Refused(refusal) => Err(refusal.into()),
            Reply::Done(_) => Err(unexpected()),
        }
    }

    /// The node's own status.
    pub async fn summary(&self) -> Result<Summary, Status> {
        match self.describe(Subject::Status).await? {
            Description::Status(summary) => Ok(summary),
            _ => Err(unexpected()),
        }
    }

    /// Fails if the node is cut off, and the client should retry this call at another node.
    pub async fn deflect(&self, checksum: u32) -> Result<(), Status> {
        let Availability::CutOff { is_first } = self.shared().availability else { return Ok(()) };
        if self.retry == Retry::Once && !is_first {
            return Ok(());
        }

        let Self { method, retry, limit_ns: timeout_ns, .. } = *self;
        let attempt = Attempt { at: self.now(), method, checksum, retry, timeout_ns };
        let Some(wait_ns) = self.shared().plan_deflection(attempt) else { return Ok(()) };
        if wait_ns > 0 {
            Box::pin(self.delay_deflection(wait_ns)).await;
        }
        if self.shared().availability.is_cut_off() { Err(DEFLECTED) } else { Ok(()) }
    }

    /// Returns early if the node reaches its majority.
    async fn delay_deflection(&self, wait_ns: u64) {
        // The time of a turn is taken before its reads, so the wait begins in the next turn.
        let arrived_at = self.now();
        while self.now() <= arrived_at {
            self.sleep_until(arrived_at.plus(1)).await;
        }
        let until = self.now().plus(wait_ns);
        while self.now() < until && self.shared().availability.is_cut_off() {
            self.sleep_until(until).await;
        }
    }

    /// Whether the node might refuse this request only because it has no leader.
    fn must_wait(&self, ask: &Ask) -> bool {
        let shared = self.shared();
        !shared.view.has_leader
            && shared.barrier.is_none()
            && !self.needs_leader
            && ask.needs_leader()
    }

    async fn wait_for_leader(&self, ask: &Ask, deadline: Nanos) -> Result<(), Status> {
        let _held = self.hold(ask.memory_bytes());
        let wait_ns = deadline.since(self.now()).min(MAX_WAIT_NS);
        let is_decided = self.wait_until(wait_ns, |_| !self.must_wait(ask)).await;
        if is_decided { Ok(()) } else { Err(Status::TIMED_OUT) }
    }

    /// Returns false if the time has passed first.
    pub async fn wait_until(&self, wait_ns: u64, is_met: impl Fn(NodeView) -> bool) -> bool {
        let began = self.now();
        while !is_met(self.view()) {
            if self.now().since(began) >= wait_ns {
                return false;
            }
            self.sleep().await;
        }
        true
    }

    /// Returns the checksum of the call's body, if the call may be deflected. It does so only once.
    fn take_deflectable(&self) -> Option<u32> {
        let shared = &mut *self.shared();
        let call = shared.call(self.id)?;
        std::mem::take(&mut call.is_deflectable).then_some(call.checksum)
    }

    async fn exchange(&self, ask: Ask) -> Result<Reply, Status> {
        let checksum = if ask.needs_leader() { self.take_deflectable() } else { None };
        if let Some(checksum) = checksum {
            self.deflect(checksum).await?;
        }
        if self.must_wait(&ask) {
            let deadline = if self.method.is_long() { Nanos::MAX } else { self.deadline };
            Box::pin(self.wait_for_leader(&ask, deadline)).await?;
        }
        {
            let shared = &mut *self.shared();
            let user = self.user(shared)?;
            let deadline = if self.method.is_long() {
                shared.now.plus(DEFAULT_DEADLINE_MS * 1_000_000)
            } else {
                self.deadline
            };
            let bytes = ask.memory_bytes();
            shared.held_bytes += bytes;
            let queue = if matches!(ask, Ask::Watch { .. }) {
                &mut shared.unsent_watches
            } else if ask.is_page() {
                &mut shared.unsent_pages
            } else {
                &mut shared.unsent
            };
            queue.push_back(Unsent { task: shared.tasks.running_id(), user, ask, bytes, deadline });
        }

        let reply = self.wait(Shared::take_reply).await;
        if let Reply::Refused(Refusal { error, .. }) = &reply
            && error.code == ErrorCode::NotLeader
            && matches!(error.effect, Effect::None | Effect::NotApplied)
            && checksum.is_some()
            && self.shared().availability == Availability::Closed
        {
            return Err(DEFLECTED);
        }
        Ok(reply)
    }

    /// Prepares a transaction that is sent if the task fails or is dropped.
    pub fn undo_with(&self, txn: Txn) -> Result<Undo, Status> {
        let user = self.user(&mut self.shared()).unwrap_or(0);
        let mut ask = Ask::txn(txn, false, MAX_BATCH_OPS, false)?;
        if let Ask::Txn { txn, .. } = &mut ask {
            txn.is_cleanup = true;
        }
        Ok(Undo { held: self.hold(ask.memory_bytes()), ask: Some(ask), user })
    }

    /// Waits until this node has applied every acknowledged change.
    pub async fn catch_up(&self) -> Result<(), Status> {
        self.last_seq(false).await.map(drop)
    }

    /// The last revision. With `is_stale`, it is this node's, without a question to the leader.
    pub async fn last_seq(&self, is_stale: bool) -> Result<SequenceNumber, Status> {
        match self.ask(Ask::LastSeq { is_stale }).await? {
            Response::Txn(result) => Ok(result.seq),
            _ => Err(unexpected()),
        }
    }

    /// Executes a transaction. With `is_stale`, a read-only transaction reads this node's state
    /// without asking the leader.
    pub async fn commit(&self, txn: Txn, is_stale: bool) -> Result<TxnResult, Status> {
        self.commit_in(History::EndOfBatch, txn, is_stale).await
    }

    /// The same, with a choice of the states that its historical reads see.
    pub async fn commit_in(
        &self,
        history: History,
        txn: Txn,
        is_stale: bool,
    ) -> Result<TxnResult, Status> {
        let mut ask = Ask::txn(txn, true, self.view().max_txn_ops.min(MAX_BATCH_OPS), is_stale)?;
        if let Ask::Txn { txn, .. } = &mut ask {
            txn.history = history;
        }
        match response_of(self.exchange(ask).await?, Status::from)? {
            Response::Txn(result) => Ok(result),
            _ => Err(unexpected()),
        }
    }
}

fn response_of(
    reply: Reply,
    translate: impl FnOnce(Refusal) -> Status,
) -> Result<Response, Status> {
    match reply {
        Reply::Done(Response::Stale { answer, .. }) => Ok(*answer),
        Reply::Done(response) => Ok(response),
        Reply::Refused(refusal) => Err(translate(refusal)),
        Reply::Described(_) => Err(unexpected()),
    }
}

/// The error for a reply that does not match its request.
pub(crate) fn unexpected() -> Status {
    Status::own(Code::Internal, "the node's reply does not fit the request")
}
