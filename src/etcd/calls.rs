//! [`Calls`]: the calls of one connection, between its HTTP streams and the node.
//!
//! Invariants:
//! - A call gets exactly one [`Output::End`] or [`Output::Whole`], unless it is
//!   [closed](Calls::close) first. No output follows it.
//! - The id of a call is valid until the call is closed.
//! - A task runs only when something that it waits for has happened.
//! - At most [`MAX_CONNECTION_IN_FLIGHT`] requests are in flight, and further ones wait here.
//!   Watches do not count, and pages of ranges take at most half.
//! - [`Calls::held_bytes`] counts all memory whose size a client controls.

use crate::ask::Ask;
use crate::call::{Call, CallId, CallState, Logins, Sent, Shared, Unsent, Work};
use crate::deflection::{Availability, Retry};
use crate::memory::FEW_BYTES;
use crate::method::Method;
use crate::observer::CallStart;
use crate::{Api, NodePort};
use crate::{
    Code, Codec, Opening, Output, Refusal, Status, alarm, cluster, election, kv, lease, login,
    members, range, roles, snapshot, users, watch,
};
use beachdb_base::Nanos;
use beachdb_base::access::SERVER_USER;
use beachdb_base::checksum;
use beachdb_base::limits::MAX_CONNECTION_IN_FLIGHT;
use beachdb_proto::{ErrorCode, Reply, Response};
use slotmap::Key;
use std::cell::RefCell;
use std::rc::Rc;
use std::task::Poll;

/// The most pages of ranges in flight.
const MAX_PAGES: usize = MAX_CONNECTION_IN_FLIGHT / 2;
/// One [`Calls::poll`] polls at most this many tasks, so that other connections are served, too.
const TASKS_PER_RUN: usize = 1_024;
/// A run also ends after it has decoded this many bytes.
const DECODED_BYTES_PER_RUN: usize = 256 << 10;

/// Runs the calls of one connection. It takes their bodies and the node's replies, and produces
/// requests and [`Output`]s.
#[derive(Default)]
pub struct Calls {
    shared: Rc<RefCell<Shared>>,
    /// The requests in flight, without watches. Invariant: at most [`MAX_CONNECTION_IN_FLIGHT`].
    working: usize,
    /// The pages of ranges among them.
    pages: usize,
}

impl std::fmt::Debug for Calls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Calls with {} calls", self.shared.borrow().calls.len())
    }
}

impl Calls {
    /// The calls of a new connection.
    #[must_use]
    pub fn new(api: &Rc<Api>) -> Self {
        let mut shared = Shared { api: Rc::clone(api), ..Shared::default() };
        shared.reports.observer.clone_from(&api.observer);
        Self { shared: Rc::new(RefCell::new(shared)), working: 0, pages: 0 }
    }

    /// Begins a call.
    pub fn open(&mut self, now: Nanos, mut opening: Opening) -> CallId {
        let shared = &mut *self.shared.borrow_mut();
        let id = shared.calls.insert(None);
        let call = Call::new(Rc::clone(&self.shared), id, &opening, now);
        let is_json = call.codec == Codec::Json;
        let is_endless = opening.method.is_endless();
        let is_resumable = opening.retry != Retry::Unknown && is_endless;
        let is_deflectable = opening.retry != Retry::Unknown && !is_endless;
        let login = shared.logins.open(id, opening.token.take());
        let opened = CallStart::new(&opening, now);
        shared.reports.start(opening.method);
        shared.has_new_probe |= matches!(opening.method, Method::HttpHealth(_));
        let first_task = shared.add_task(id, Box::pin(serve(call, opening)));
        let state = CallState {
            opened,
            is_json,
            is_resumable,
            is_deflectable,
            first_task,
            login,
            ..CallState::default()
        };
        shared.calls[id] = Some(Box::new(state));
        id
    }

    /// Begins a call whose only output is this refusal.
    pub fn refuse(&mut self, Refusal { status, body }: Refusal) -> CallId {
        let shared = &mut *self.shared.borrow_mut();
        let id = shared.calls.insert(None);
        shared.outputs.push_back((id, Output::Whole(status, body.into())));
        id
    }

    /// Adds received bytes to a call's body. `is_end` marks the last ones.
    pub fn receive(&mut self, id: CallId, data: &[u8], is_end: bool) {
        let shared = &mut *self.shared.borrow_mut();
        let is_cut_off = shared.availability.is_cut_off();
        let Some(call) = shared.call(id) else { return };
        call.input.extend(data);
        if is_cut_off {
            call.checksum = checksum::extend(call.checksum, data);
        }
        call.has_input_ended |= is_end;
        let reader = call.reader.take();
        shared.held_bytes += data.len();
        shared.ready.extend(reader);
    }

    /// Reports that all responses of a call have been sent, so it may produce more.
    pub fn note_sent(&mut self, id: CallId) {
        let Shared { calls, ready, .. } = &mut *self.shared.borrow_mut();
        if let Some(Some(call)) = calls.get_mut(id)
            && std::mem::take(&mut call.is_full)
        {
            ready.extend(std::mem::take(&mut call.writers));
        }
    }

    /// Forgets a call after its last output was taken, or after its client has disconnected. Its
    /// writes in flight continue.
    pub fn close(&mut self, id: CallId) {
        let shared = &mut *self.shared.borrow_mut();
        shared.cancel(id);
        shared.calls.remove(id);
    }

    /// Cancels all calls after a disconnect. [`Calls::poll`] then sends their detached requests.
    pub fn cancel_all(&mut self) {
        let open: Vec<CallId> = self.shared.borrow().calls.keys().collect();
        open.into_iter().for_each(|id| drop(self.shared.borrow_mut().cancel(id)));
    }

    /// Delivers the node's reply to a request.
    pub fn deliver(&mut self, id: u64, reply: Reply) {
        let shared = &mut *self.shared.borrow_mut();
        let Some(Sent { task, is_watch, is_page, is_server }) = shared.sent.remove(&id) else {
            return;
        };
        self.working -= usize::from(!is_watch);
        self.pages -= usize::from(is_page);
        shared.keep_reply(task, reply, is_server);
    }

    /// Wakes the tasks that sleep before a retry or until a deadline.
    pub fn tick(&mut self) {
        let shared = &mut *self.shared.borrow_mut();
        shared.ready.extend(std::mem::take(&mut shared.sleepers));
        shared.tick_by = None;
        Logins::tick(shared);
        shared.shrink_if_idle();
    }

    /// The time by which a task needs a tick, if the regular ones are too rare.
    #[must_use]
    pub fn tick_by(&self) -> Option<Nanos> {
        self.shared.borrow().tick_by
    }

    /// Frees old refusals, even if the connection is idle.
    pub fn expire(&mut self, now: Nanos) {
        let mut shared = self.shared.borrow_mut();
        shared.deflections.expire(now);
        shared.api.deflections.borrow_mut().expire(now);
    }

    /// Whether [`Calls::poll`] has something to do.
    #[must_use]
    pub fn is_runnable(&self) -> bool {
        let shared = self.shared.borrow();
        let has_page = !shared.unsent_pages.is_empty() && self.pages < MAX_PAGES;
        let may_send =
            (has_page || !shared.unsent.is_empty()) && self.working < MAX_CONNECTION_IN_FLIGHT;
        may_send
            || shared.logins.has_pending()
            || !shared.ready.is_empty()
            || !shared.ended.is_empty()
    }

    /// Lets the tasks continue, and passes their requests to the node.
    pub fn poll(&mut self, now: Nanos, node: &mut dyn NodePort) {
        let barrier = node.barrier();
        if barrier.is_some() {
            self.end_endless();
        }
        {
            let mut shared = self.shared.borrow_mut();
            shared.now = now;
            shared.barrier = barrier;
            shared.view = node.view();
            shared.history_from = node.history_from();
            shared.memory = node.memory();
            shared.decoded_bytes = 0;
            if std::mem::take(&mut shared.has_new_probe) {
                shared.condition = node.condition();
            }
            Logins::run(&mut shared, node);
        }
        // 1. Poll the tasks. They only queue their requests.
        for _ in 0..TASKS_PER_RUN {
            if !self.poll_next() || self.shared.borrow().decoded_bytes >= DECODED_BYTES_PER_RUN {
                break;
            }
        }
        // 2. Drop the ended tasks first, so that their requests are skipped. A dropped task may
        //    queue a detached request or abandon a watch.
        self.drop_ended();
        let shared = &mut *self.shared.borrow_mut();
        shared.reports.report(now);
        if !shared.audited.is_empty() {
            std::mem::take(&mut shared.audited).into_iter().for_each(|event| node.audit(event));
        }
        // 3. Send the requests. The node writes a document immediately, and it can have megabytes,
        //    so a run asks for at most one.
        let mut has_asked_for_document = false;
        loop {
            let may_send = self.working < MAX_CONNECTION_IN_FLIGHT && !has_asked_for_document;
            let next = shared
                .unsent_pages
                .pop_front_if(|_| may_send && self.pages < MAX_PAGES)
                .or_else(|| shared.unsent.pop_front_if(|_| may_send))
                .or_else(|| shared.unsent_watches.pop_front());
            let Some(Unsent { task, user, ask, bytes, deadline }) = next else { break };
            shared.held_bytes -= bytes;
            has_asked_for_document |= ask.is_document();
            if matches!(ask, Ask::Metrics) {
                shared.keep_reply(task, Response::Stats(node.metrics()).into(), true);
            } else if task.is_null() || shared.tasks.contains(task) {
                shared.last_request += 1;
                let id = shared.last_request;
                let is_watch = matches!(ask, Ask::Watch { .. });
                self.working += usize::from(!is_watch);
                let is_page = ask.is_page();
                self.pages += usize::from(is_page);
                shared
                    .sent
                    .insert(id, Sent { task, is_watch, is_page, is_server: user == SERVER_USER });
                if is_watch {
                    shared.tasks[task].watching = Some(id);
                }
                match ask {
                    Ask::Stretch { password, salt } => node.stretch(id, &password, salt, deadline),
                    Ask::Scratch(job) => node.run_scratch_job(id, job),
                    _ => {
                        let user = shared.logins.note_user(node, user);
                        ask.submit(node, id, user, now, deadline);
                    }
                }
            }
        }
        debug_assert!(self.working <= MAX_CONNECTION_IN_FLIGHT);
        // 4. End the waits last, because step 3 may just have sent these watches.
        for task in std::mem::take(&mut shared.hurried) {
            shared
                .abandoned
                .extend(shared.tasks.get_mut(task).and_then(|task| task.watching.take()));
        }
        shared.abandoned.drain(..).for_each(|id| node.end_wait(id));
        if !shared.awaiting_quiet.is_empty() {
            Self::mark_quiet_watches(shared, node);
        }
    }

    fn mark_quiet_watches(shared: &mut Shared, node: &mut dyn NodePort) {
        let revision = node.view().last_seq;
        let mut quiet = node.quiet_watches().into_iter().peekable();
        for (id, sent) in &shared.sent {
            if quiet.next_if_eq(id).is_some()
                && let Some(task) = shared.tasks.get_mut(sent.task)
            {
                task.quiet_through = Some(revision);
            }
        }
        shared.ready.extend(shared.awaiting_quiet.drain(..));
    }

    /// Tells the node about a user who is still valid, if an open call has one. The node knows only
    /// the last user of a connection. That user may have been deleted.
    pub fn note_valid_user(&mut self, node: &mut dyn NodePort) {
        let shared = &mut *self.shared.borrow_mut();
        Logins::look_up_again(shared);
        Logins::run(shared, node);
    }

    /// Polls one task; `false` if none is ready.
    fn poll_next(&mut self) -> bool {
        self.drop_ended();
        let (id, mut polling) = {
            let shared = &mut *self.shared.borrow_mut();
            let Some(id) = shared.ready.pop_front() else { return false };
            let Some(polling) = shared.tasks.begin_poll(id) else { return true };
            (id, polling)
        };
        let polled = polling.poll();
        let shared = &mut *self.shared.borrow_mut();
        shared.tasks.end_poll(polling);
        if let Poll::Ready(result) = polled {
            let call = shared.tasks[id].call;
            match result {
                Ok(()) if shared.call(call).is_some_and(|call| call.first_task != id) => {
                    shared.ended.push(id)
                }
                result => shared.end(call, result.err().unwrap_or(Status::OK)),
            }
        }
        true
    }

    /// Drops the tasks that have finished or were stopped.
    fn drop_ended(&mut self) {
        loop {
            let mut shared = self.shared.borrow_mut();
            let Some(id) = shared.ended.pop() else { return };
            let _task = shared.remove_task(id);
            drop(shared);
        }
    }

    /// The next output, in order.
    pub fn take_output(&mut self) -> Option<(CallId, Output)> {
        self.shared.borrow_mut().outputs.pop_front()
    }

    /// The next output if it belongs to this call.
    pub fn take_output_of(&mut self, id: CallId) -> Option<Output> {
        self.shared.borrow_mut().outputs.pop_front_if(|(of, _)| *of == id).map(|(_, output)| output)
    }

    /// Ends the calls that would outlast a drain, so that their clients continue at another node.
    pub fn end_endless(&mut self) {
        self.end_all(|call| call.opened.method.is_endless());
    }

    /// The same for a connection that is about to end.
    pub fn wind_down(&mut self) {
        self.shared.borrow_mut().is_winding_down = true;
        self.end_endless();
    }

    /// Ends the gRPC streams of watches and renewals.
    pub fn end_resumable(&mut self) {
        self.end_all(|call| call.is_resumable);
    }

    /// Call it before new input arrives.
    pub fn set_availability(&mut self, availability: Availability) {
        self.shared.borrow_mut().availability = availability;
    }

    /// The number of refusals for lack of memory since the last call.
    pub fn take_refusals(&mut self) -> u64 {
        std::mem::take(&mut self.shared.borrow_mut().refusals)
    }

    /// The calls that hold much undecoded input, each with its bytes.
    #[must_use]
    pub fn incomplete(&self) -> Vec<(CallId, usize)> {
        let shared = self.shared.borrow();
        let calls = shared.calls.iter();
        let sizes = calls.filter_map(|(id, call)| Some((id, call.as_ref()?.input.len())));
        sizes.filter(|(_, bytes)| *bytes > FEW_BYTES).collect()
    }

    /// Ends one of these calls to free its input.
    pub fn refuse_incomplete(&mut self, id: CallId) {
        self.shared.borrow_mut().end(id, Status::TOO_MANY_REQUESTS);
    }

    fn end_all(&mut self, is_meant: fn(&CallState) -> bool) {
        let shared = &mut *self.shared.borrow_mut();
        for id in shared.calls.keys().collect::<Vec<CallId>>() {
            if shared.call(id).is_some_and(|call| is_meant(call)) {
                shared.end(id, Status::STOPPED);
            }
        }
    }

    /// Whether a call has not been closed yet.
    #[must_use]
    pub fn has_calls(&self) -> bool {
        !self.shared.borrow().calls.is_empty()
    }

    /// Ends all calls at shutdown. A call whose reply has arrived is answered, and the others get
    /// an error.
    pub fn stop(&mut self) {
        while self.poll_next() {}
        self.end_all(|_| true);
        self.drop_ended();
    }

    /// Whether the node is processing a call's request, or has accepted a stream that is still
    /// open. A call that only waits for its client does not count.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        let shared = self.shared.borrow();
        !shared.sent.is_empty() || shared.calls.values().flatten().any(|call| call.is_served)
    }

    /// Whether a request other than a watch is in flight.
    #[must_use]
    pub const fn has_requests(&self) -> bool {
        self.working > 0
    }

    /// The number of requests in flight, including watches.
    #[must_use]
    pub fn requests_in_flight(&self) -> usize {
        self.shared.borrow().sent.len()
    }

    /// The memory of bodies, requests, replies, and tasks.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        let shared = self.shared.borrow();
        shared.working_bytes() + shared.reply_bytes
    }

    /// The memory of the replies that no task has taken yet. [`Calls::held_bytes`] includes it.
    #[must_use]
    pub fn reply_bytes(&self) -> usize {
        self.shared.borrow().reply_bytes
    }
}

impl Drop for Calls {
    fn drop(&mut self) {
        self.cancel_all();
        let now = self.shared.borrow().now;
        self.shared.borrow_mut().reports.report(now);
        // The tasks and the shared state refer to each other, so the cycle must be broken.
        let tasks = std::mem::take(&mut self.shared.borrow_mut().tasks);
        drop(tasks);
    }
}

/// The first task of a call.
async fn serve(call: Call, opening: Opening) -> Result<(), Status> {
    let call = &call;
    call.shared().check_limit()?;
    if opening.method == Method::Metrics {
        // A scrape needs no login, and does not wait for a node that is starting.
        return Box::pin(cluster::metrics(call)).await;
    }
    if opening.retry != Retry::Unknown && (opening.needs_leader || opening.method.is_endless()) {
        // The body may not have arrived yet.
        call.deflect(0).await?;
    }
    crate::timeout::start(call);
    if opening.needs_leader || call.shared().view.is_starting {
        Box::pin(crate::outage::admit(call, &opening)).await?;
    }
    match opening.method {
        Method::Version => cluster::version(call),
        Method::HttpHealth(probe) => Box::pin(crate::health::probe(call, probe)).await,
        Method::Health => call.unary(crate::health::check).await,
        Method::HealthWatch => Box::pin(crate::health::watch(call)).await,
        Method::Authenticate => call.unary(login::authenticate).await,
        Method::Unknown => {
            Err(Status::own(Code::Unimplemented, "this call of etcd's API is not supported"))
        }
        _ if let Some(region) = call.view().further_region => Err(Status::own(
            Code::FailedPrecondition,
            format!("this port belongs to region {region}, but only region 1 serves the etcd API"),
        )),
        Method::AuthStatus => call.unary(login::status).await,
        method => {
            login::identify(call).await?;
            if !call.user_passes(|_| true) {
                // This read is refused before the message is decoded. The node counts a missing
                // login, and is unavailable if it may lack the user of the client's certificate.
                let refusal = Box::pin(call.last_seq(true)).await.err().unwrap_or(Status::NO_USER);
                if refusal.code != Code::Unavailable {
                    call.audit("request", Err(ErrorCode::Unauthenticated));
                }
                // etcd refuses each watch of a stream separately, and their requests are short.
                if method != Method::Watch || refusal.code == Code::Unavailable {
                    return Err(refusal);
                }
            }

            // These calls can end without a request for which the node would require an admin.
            if matches!(
                method,
                Method::Compact | Method::Hash | Method::HashKv | Method::MoveLeader
            ) {
                call.require_admin()?;
            }

            serve_user(call, method).await
        }
    }
}

/// The calls that need a login if the cluster requires one.
fn serve_user(call: &Call, method: Method) -> Work<'_> {
    match method {
        Method::Range => call.unary_in_pieces(range::serve),
        Method::RangeStream => Box::pin(range::stream(call)),
        Method::Put => call.unary(kv::put),
        Method::DeleteRange => call.unary_in_pieces(kv::serve_delete_range),
        Method::Txn => call.unary_in_pieces(kv::serve_txn),
        Method::Compact => call.unary(kv::compact),
        Method::Watch => Box::pin(watch::stream(call)),
        Method::LeaseGrant => call.unary(lease::grant),
        Method::LeaseRevoke => call.unary(lease::revoke),
        Method::LeaseKeepAlive => Box::pin(lease::keep_alive(call)),
        Method::LeaseTimeToLive => call.unary(lease::time_to_live),
        Method::LeaseLeases => call.unary(lease::list),
        Method::MemberList => call.unary(members::list),
        Method::MemberAdd => call.unary(members::add),
        Method::MemberRemove => call.unary(members::remove),
        Method::MemberUpdate => call.unary(members::update),
        Method::MemberPromote => call.unary(members::promote),
        Method::Status => call.unary(cluster::status),
        Method::Alarm => call.unary(alarm::alarm),
        Method::Defragment => call.unary(cluster::defragment),
        Method::Hash | Method::HashKv => call.unary(cluster::hash),
        Method::Snapshot => Box::pin(snapshot::stream(call)),
        Method::MoveLeader => call.unary(cluster::move_leader),
        Method::Lock => call.unary(election::lock),
        Method::Unlock => call.unary(election::unlock),
        Method::Campaign => call.unary(election::campaign),
        Method::Proclaim => call.unary(election::proclaim),
        Method::Leader => call.unary(election::leader),
        Method::Observe => Box::pin(election::observe(call)),
        Method::Resign => call.unary(election::resign),
        Method::AuthEnable => call.unary(users::enable),
        Method::AuthDisable => call.unary(users::disable),
        Method::UserAdd => call.unary(users::add),
        Method::UserGet => call.unary(users::get),
        Method::UserList => call.unary(users::list),
        Method::UserDelete => call.unary(users::delete),
        Method::UserChangePassword => call.unary(users::change_password),
        Method::UserGrantRole => call.unary(roles::assign),
        Method::UserRevokeRole => call.unary(roles::unassign),
        Method::RoleAdd => call.unary(roles::add),
        Method::RoleGet => call.unary(roles::get),
        Method::RoleList => call.unary(roles::list),
        Method::RoleDelete => call.unary(roles::delete),
        Method::RoleGrantPermission => call.unary(roles::grant),
        Method::RoleRevokePermission => call.unary(roles::revoke),
        _ => unreachable!("the other calls need no login"),
    }
}
