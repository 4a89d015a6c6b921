//! Watch.Watch: a stream with any number of watches.
//!
//! Each watch is a task with a cursor. It asks the node for the changes from the cursor on, but
//! only after the previous response has been sent. A slow client therefore costs a cursor and
//! one response for each watch.
//!
//! ```text
//!  progress_request at revision R ─▶ every watch sends its events up to R, and pauses
//!                                      ─▶ the response with R ─▶ all watches continue
//! ```
//!
//! Most watches are *quiet*: they wait at the node, and have no change up to R. They are not woken.
//!
//! Invariants:
//! - Every event before the cursor has been sent. A response never splits a revision.
//! - A response without events never overtakes an event, and its revision is never older than that
//!   of a sent event. A client resumes after this revision.
//! - If the node is at its limit of watches, it cancels only that watch. The other watches of the
//!   stream continue.
//! - `created` responses are in the order of their requests.

use crate::ask::Ask;
use crate::call::{Call, MemoryReservation, TaskId, unexpected};
use crate::events::{EventFilter, events};
use crate::messages::{WatchCreateRequest, WatchRequest, WatchResponse};
use crate::observer::{Counted, WatchFigure};
use crate::range::{FIRST_CHANGE, keys};
use crate::{Code, NodeView, Status};
use beachdb_base::batch::{BatchError, RESERVED_KEY_PREFIX};
use beachdb_base::change::{Change, Changes};
use beachdb_base::limits::MAX_KEY_BYTES;
use beachdb_base::{Nanos, SequenceNumber};
use beachdb_proto::{Cause, Refusal};
use beachdb_proto::{ErrorCode, Response};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// The maximum bytes of changes in one response, unless a single revision is larger.
const RESPONSE_BYTES: u32 = 256 << 10;
/// The time between two progress notifications of an idle watch. Kubernetes needs 5 s.
const PROGRESS_MS: u32 = 5_000;
/// How long a watch waits at the node if it needs no progress notifications.
pub(crate) const WAIT_MS: u32 = 60_000;
/// The watch id of a response that concerns no single watch.
const NO_WATCH: i64 = -1;
/// The approximate memory of one entry of [`Stream::compacted`].
const ID_BYTES: usize = 64;
/// etcd's compact revision before the first compaction.
const NOT_COMPACTED: i64 = -1;
const EMPTY_RANGE: Status = store_error("mvcc: watcher range is empty");
const DUPLICATE_ID: Status = store_error("mvcc: duplicate watch ID provided on the WatchStream");
const NEGATIVE_START: Status =
    store_error("etcdserver: mvcc: required revision has been compacted");

const fn store_error(message: &'static str) -> Status {
    Status { code: Code::InvalidArgument, message: std::borrow::Cow::Borrowed(message) }
}

/// The shared state of the watches of a stream.
#[derive(Default)]
struct Stream {
    /// Each watch with its task, and the revision at which it began.
    watches: BTreeMap<i64, (TaskId, SequenceNumber)>,
    /// The watches that have ended as compacted. Their ids are in use until the client cancels
    /// them.
    compacted: BTreeMap<i64, MemoryReservation>,
    next_id: i64,
    progress: Option<Progress>,
    /// The tasks of the watches that wait for the response to a `progress_request`.
    paused: BTreeSet<TaskId>,
}

/// A `progress_request` that is not answered yet.
struct Progress {
    revision: SequenceNumber,
    /// The watches that may still have events up to this revision. They are unknown until the node
    /// has named the quiet ones.
    behind: Option<BTreeSet<i64>>,
}

struct Watch {
    call: Call,
    stream: Rc<RefCell<Stream>>,
    id: i64,
    range: Rc<(Vec<u8>, Vec<u8>)>,
    /// The cursor.
    next: SequenceNumber,
    /// Whether the cursor was once in the history.
    has_begun: bool,
    filter: EventFilter,
    /// The time of the watch's last response; `None` without progress notifications.
    sent_at: Option<Nanos>,
    /// The events of its last response, until the client has taken them.
    pending: Counted,
}

pub(crate) async fn stream(call: &Call) -> Result<(), Status> {
    let _counted = call.count(WatchFigure::Streams, 1);
    let stream = Rc::new(RefCell::new(Stream::default()));
    while let Some(request) = call.message::<WatchRequest>().await? {
        if let Some(create) = request.create_request {
            match create_watch(call, &stream, create).await {
                Err(status) if status.code == Code::Unavailable => return Err(status),
                Err(status) => {
                    call.send(&WatchResponse { created: true, ..canceled(call, NO_WATCH, &status) })
                }
                Ok(()) => {}
            }
        } else if let Some(cancel) = request.cancel_request {
            let task = stream.borrow().watches.get(&cancel.watch_id).map(|(task, _)| *task);
            if let Some(task) = task {
                call.stop_task(task);
                call.send(&canceled(call, cancel.watch_id, &Status::OK));
                stream.borrow_mut().remove(call, cancel.watch_id);
            } else if stream.borrow_mut().compacted.remove(&cancel.watch_id).is_some() {
                call.send(&canceled(call, cancel.watch_id, &Status::OK));
            }
        } else if request.progress_request.is_some() {
            request_progress(call, &stream).await;
        }
        call.writable().await;
        // A request may wake every watch, so a burst of them must not be served in one turn.
        call.take_turns().await;
    }
    // The end of the requests does not end the watches.
    std::future::pending().await
}

fn canceled(call: &Call, watch_id: i64, status: &Status) -> WatchResponse {
    let cancel_reason = match status.code {
        Code::Ok => String::new(),
        // etcd reports the errors of its store without a code.
        _ if [EMPTY_RANGE, DUPLICATE_ID, NEGATIVE_START].contains(status) => {
            status.message.to_string()
        }
        code => format!("rpc error: code = {code:?} desc = {}", status.message),
    };
    WatchResponse {
        header: call.last_header(),
        watch_id,
        canceled: true,
        cancel_reason,
        ..WatchResponse::default()
    }
}

/// The revision of the last compaction.
pub(crate) fn compact_revision(call: &Call) -> i64 {
    let NodeView { oldest_seq, numbers_keys_only, .. } = call.view();
    // In the older numbering, a complete history begins at the first change.
    let start = if numbers_keys_only { FIRST_CHANGE.prev() } else { FIRST_CHANGE };
    if oldest_seq <= start { NOT_COMPACTED } else { oldest_seq.0 as i64 }
}

/// The first key of a watch, and the first key after it; empty if there is none.
fn bounds(request: &WatchCreateRequest) -> Result<(Vec<u8>, Vec<u8>), Status> {
    // The empty key means the smallest key.
    let key = if request.key.is_empty() { &b"\0"[..] } else { &request.key };
    let keys = keys(key, &request.range_end)?;
    let longest =
        keys.as_ref().map_or(0, |(start, end)| start.len().max(end.as_ref().map_or(0, Vec::len)));
    if longest > MAX_KEY_BYTES {
        return Err(BatchError::KeyTooLarge { len: longest as u64 }.into());
    }
    match keys {
        Some((start, None)) if start.starts_with(RESERVED_KEY_PREFIX) => {
            Err(BatchError::ReservedKey.into())
        }
        Some((start, end)) => Ok((start, end.unwrap_or_else(|| [key, b"\0"].concat()))),
        None => Err(EMPTY_RANGE),
    }
}

/// Asks the node for the history floor. The node also checks the user's right to watch the range,
/// and starts the history if there is none.
pub(crate) async fn history_floor(
    call: &Call,
    range: Rc<(Vec<u8>, Vec<u8>)>,
) -> Result<SequenceNumber, Status> {
    ask_for_floor(call, range, Status::from).await
}

async fn ask_for_floor(
    call: &Call,
    range: Rc<(Vec<u8>, Vec<u8>)>,
    translate: impl Fn(Refusal) -> Status,
) -> Result<SequenceNumber, Status> {
    loop {
        let ask = Ask::first_change(Rc::clone(&range), SequenceNumber::ZERO, 0);
        match call.ask_or(ask, &translate).await {
            Ok(Response::Changes { floor, .. }) => return Ok(floor),
            Ok(_) => return Err(unexpected()),
            // The history began after a write that overtook this request.
            Err(status) if status == Status::COMPACTED => {}
            Err(status) => return Err(status),
        }
    }
}

async fn create_watch(
    call: &Call,
    stream: &Rc<RefCell<Stream>>,
    request: WatchCreateRequest,
) -> Result<(), Status> {
    if request.start_revision < 0 {
        return Err(NEGATIVE_START);
    }
    let range = Rc::new(bounds(&request)?);
    let filter = EventFilter::of(&request);
    let WatchCreateRequest { start_revision, progress_notify, watch_id, .. } = request;
    // Only the range is counted while the node answers.
    drop(request);
    let _held = call.hold(range.0.len() + range.1.len());
    let last = call.view().last_seq;
    let translate = |refusal: Refusal| {
        if refusal.cause == Some(Cause::QueueFull) && !stream.borrow().watches.is_empty() {
            return Status::own(Code::ResourceExhausted, refusal.error.message);
        }
        refusal.into()
    };
    let floor = loop {
        match ask_for_floor(call, Rc::clone(&range), &translate).await {
            Ok(floor) => break floor,
            // A client does not retry a refused watch, but it reopens a stream after `Unavailable`.
            Err(status) if status == Status::TOO_MANY_REQUESTS => {
                return Err(Status { code: Code::Unavailable, ..status });
            }
            // Only a leader can begin the history.
            Err(status) if status == Status::NO_LEADER => call.sleep().await,
            Err(status) => return Err(status),
        }
    };
    let next = match start_revision {
        0 => last.next().max(floor),
        revision => SequenceNumber(revision as u64).clamp(FIRST_CHANGE, SequenceNumber::MAX),
    };
    let id = stream.borrow_mut().new_id(watch_id)?;
    let revision = if start_revision == 0 { next.prev() } else { last };
    call.send(&WatchResponse {
        header: call.header(revision),
        watch_id: id,
        created: true,
        ..WatchResponse::default()
    });
    // The node never sees a start before the first change, so it is checked here.
    if start_revision != 0 && start_revision < compact_revision(call).min(FIRST_CHANGE.0 as i64) {
        stream.borrow_mut().end_as_compacted(call, id, compact_revision(call));
        return Ok(());
    }
    let sent_at = progress_notify.then(|| call.now());
    let has_begun = start_revision == 0;
    let watch = Watch {
        call: call.clone(),
        stream: Rc::clone(stream),
        id,
        range,
        next,
        has_begun,
        filter,
        sent_at,
        pending: call.count(WatchFigure::PendingEvents, 0),
    };
    let task = call.spawn(watch.run());
    stream.borrow_mut().watches.insert(id, (task, next));

    // An unanswered request concerns the new watch, too.
    let unanswered = stream.borrow_mut().progress.take();
    if unanswered.is_some() {
        stream.borrow_mut().wake_paused(call);
        request_progress(call, stream).await;
    }
    Ok(())
}

async fn request_progress(call: &Call, stream: &RefCell<Stream>) {
    if stream.borrow_mut().begin_progress(call) {
        call.find_quiet_watches().await;
        stream.borrow_mut().hurry(call);
    }
}

impl Stream {
    fn has_id(&self, id: i64) -> bool {
        self.watches.contains_key(&id) || self.compacted.contains_key(&id)
    }

    /// `requested` is the id that the client has chosen, or 0.
    fn new_id(&mut self, requested: i64) -> Result<i64, Status> {
        if requested != 0 && (requested == NO_WATCH || self.has_id(requested)) {
            return Err(DUPLICATE_ID);
        }
        if requested != 0 {
            return Ok(requested);
        }
        while self.has_id(self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        Ok(self.next_id - 1)
    }

    fn remove(&mut self, call: &Call, id: i64) {
        self.watches.remove(&id);
        self.caught_up(call, id);
    }

    fn end_as_compacted(&mut self, call: &Call, id: i64, compact_revision: i64) {
        let header = call.header(SequenceNumber::ZERO);
        call.send(&WatchResponse { header, compact_revision, ..canceled(call, id, &Status::OK) });
        self.compacted.insert(id, call.hold(ID_BYTES));
        self.remove(call, id);
    }

    /// Sets the limit for a `progress_request`. Returns false if the request gets no response of
    /// its own.
    fn begin_progress(&mut self, call: &Call) -> bool {
        let revision = call.view().last_seq;
        // The client would resume a watch of a future revision too early.
        let has_future = self.watches.values().any(|(_, start)| *start > revision.next());
        // One response answers two requests for the same revision.
        if self.watches.is_empty() || has_future || self.limit() == Some(revision) {
            return false;
        }
        self.progress = Some(Progress { revision, behind: None });
        self.wake_paused(call);
        true
    }

    /// Makes all watches that are not quiet send their events up to the limit.
    fn hurry(&mut self, call: &Call) {
        let Some(Progress { revision, behind }) = &mut self.progress else { return };
        let behind = behind.insert(BTreeSet::new());
        {
            let shared = &mut *call.shared();
            for (id, (task, _)) in &self.watches {
                let quiet_through = shared.tasks.get_mut(*task).and_then(|it| it.quiet_through);
                if quiet_through < Some(*revision) {
                    behind.insert(*id);
                    shared.ready.push_back(*task);
                    shared.hurried.insert(*task);
                }
            }
        }
        self.caught_up(call, NO_WATCH);
    }

    /// Records that a watch has sent its events up to the revision of the `progress_request`.
    fn caught_up(&mut self, call: &Call, id: i64) {
        let is_last = |progress: &mut Progress| {
            let Some(behind) = &mut progress.behind else { return false };
            behind.remove(&id);
            behind.is_empty()
        };
        if let Some(Progress { revision, .. }) = self.progress.take_if(is_last) {
            call.send(&WatchResponse {
                header: call.header(revision),
                watch_id: NO_WATCH,
                ..WatchResponse::default()
            });
            self.wake_paused(call);
        }
    }

    fn wake_paused(&mut self, call: &Call) {
        call.shared().ready.extend(std::mem::take(&mut self.paused));
    }

    /// The last revision whose events may be sent now.
    fn limit(&self) -> Option<SequenceNumber> {
        self.progress.as_ref().map(|progress| progress.revision)
    }
}

impl Watch {
    async fn run(mut self) -> Result<(), Status> {
        let _held = self.call.hold(self.range.0.len() + self.range.1.len());
        let _counted = self.call.count(WatchFigure::Watchers, 1);
        let mut was_refused = false;
        loop {
            let had_waited = !was_refused;
            let result = self.step(had_waited).await;
            was_refused = result.is_err();
            match result {
                Ok(()) => {}
                Err(status) if status == Status::COMPACTED => {
                    let revision = self.call.view().oldest_seq.max(self.next.next()).0 as i64;
                    self.stream.borrow_mut().end_as_compacted(&self.call, self.id, revision);
                    return Ok(());
                }
                // The next step does not wait, so it moves the cursor even without a leader.
                // Otherwise the history floor could pass the cursor.
                Err(status) if status == Status::NO_LEADER && had_waited => {}
                Err(status)
                    if [Status::NO_LEADER, Status::TIMED_OUT, Status::TOO_MANY_REQUESTS]
                        .contains(&status) =>
                {
                    self.call.sleep().await;
                }
                Err(status) => return Err(self.stream_error(status)),
            }
        }
    }

    /// The error with which a failed watch ends its stream. etcd's Go client drops the reason of a
    /// canceled watch, but shows that of a stream or a refused watch. After `Unavailable`, it logs
    /// in and creates its watches again, so only those without a right are refused.
    fn stream_error(&self, status: Status) -> Status {
        let is_final =
            status.code == Code::PermissionDenied && self.stream.borrow().watches.len() == 1;
        if is_final || status.code == Code::Unavailable {
            return status;
        }
        Status::own(Code::Unavailable, format!("watch {} has ended: {}", self.id, status.message))
    }

    /// Asks the node once, and sends the resulting events.
    async fn step(&mut self, may_wait: bool) -> Result<(), Status> {
        self.call.writable().await;
        self.pending.set(0);
        let is_urgent = self.pause_for_progress().await;
        let wait_ms = match () {
            () if is_urgent || !may_wait => 0,
            () if self.sent_at.is_some() => PROGRESS_MS,
            () => WAIT_MS,
        };
        let (changes, previous) = self.next_changes(wait_ms).await?;
        self.has_begun = true;
        // If the events are compacted, the client continues after this revision.
        self.next = changes.changes.first().map_or(self.next, |first| first.seq.max(self.next));

        // A node may have very many waiting watches, so the state of this step has its own box.
        Box::pin(self.respond(changes, previous)).await
    }

    async fn respond(
        &mut self,
        changes: Changes,
        previous: Option<Vec<Change>>,
    ) -> Result<(), Status> {
        let (mut events, mut through) = events(&self.call, changes, previous, self.filter).await?;
        if events.is_in_memory() && self.call.is_sending_pieces() {
            // These events would occupy the memory that the other response needs to finish.
            return Ok(());
        }
        if let Some(limit) = self.stream.borrow().limit() {
            // The later events are read again after the progress response.
            through = through.min(limit);
            events.retain_through(limit);
        }
        let now = self.call.now();
        let is_reached = through.next() >= self.next;
        let is_due =
            self.sent_at.is_some_and(|at| now.since(at) >= u64::from(PROGRESS_MS) * 1_000_000);
        if !events.is_empty() || is_due && is_reached {
            self.sent_at = self.sent_at.map(|_| now);
            self.pending.set(events.len());
            events.send(&self.call, self.id, through).await?;
        }
        self.next = self.next.max(through.next());
        Ok(())
    }

    /// The next changes. With `prev_kv`, also the last puts of their keys before the cursor, unless
    /// the node cannot supply them.
    async fn next_changes(&self, wait_ms: u32) -> Result<(Changes, Option<Vec<Change>>), Status> {
        let translate = |refusal: Refusal| match refusal.error.code {
            ErrorCode::ReplyTooLarge => Status::TOO_LARGE,
            _ => refusal.into(),
        };
        let mut with_previous = self.filter.has_prev_kv();
        loop {
            let (from, range) = (self.next, Rc::clone(&self.range));
            let (max_bytes, has_begun) = (RESPONSE_BYTES, self.has_begun);
            let ask = Ask::Watch { from, wait_ms, max_bytes, range, with_previous, has_begun };
            match self.call.ask_or(ask, translate).await {
                Ok(Response::Changes { mut changes, .. }) => {
                    let before = changes.changes.partition_point(|change| change.seq < from);
                    let previous = with_previous.then(|| changes.changes.drain(..before).collect());
                    return Ok((changes, previous));
                }
                Ok(_) => return Err(unexpected()),
                Err(status) if status == Status::TOO_LARGE && with_previous => {
                    with_previous = false
                }
                Err(status) => return Err(status),
            }
        }
    }

    /// Pauses while a `progress_request` waits only for other watches. Returns whether such a
    /// request waits for this watch.
    async fn pause_for_progress(&self) -> bool {
        std::future::poll_fn(|_| {
            let mut stream = self.stream.borrow_mut();
            if stream.limit().is_some_and(|limit| self.next > limit) {
                stream.caught_up(&self.call, self.id);
            }
            match stream.limit() {
                Some(limit) if self.next > limit => {
                    stream.paused.insert(self.call.shared().tasks.running_id());
                    std::task::Poll::Pending
                }
                limit => std::task::Poll::Ready(limit.is_some()),
            }
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::method::Method;
    use crate::testing::FakeNode;
    use crate::{Calls, Codec, Opening};
    use beachdb_proto::{Effect, ErrorReply};

    #[test]
    fn new_watch_asks_again_if_a_write_precedes_the_history() {
        let opening = Opening {
            method: Method::Watch,
            codec: Codec::Json,
            timeout_ns: 1_000_000_000,
            limit_ns: None,
            token: None,
            needs_leader: false,
            retry: crate::deflection::Retry::Unknown,
        };
        let mut calls = Calls::default();
        let ids_of_watches = |calls: &mut Calls| {
            let mut ids = Vec::new();
            let view =
                NodeView { has_leader: true, max_held_bytes: 1 << 20, ..NodeView::default() };
            calls.poll(Nanos::ZERO, &mut FakeNode::new(view, |command| ids.push(command.id)));
            ids
        };
        let id = calls.open(Nanos::ZERO, opening);
        calls.receive(id, br#"{"create_request":{"key":"aw=="}}"#, true);
        let first = ids_of_watches(&mut calls).pop().unwrap();

        let too_old = ErrorReply::new(ErrorCode::SnapshotTooOld, Effect::None, "");
        calls.deliver(first, Response::Error(too_old).into());
        assert_eq!(ids_of_watches(&mut calls).len(), 1);
        assert_eq!(calls.take_output_of(id), None);
    }
}
