//! [`Watches`]: the requests for the changes of a range, from a sequence number on.
//!
//! A WATCH is a long poll: it gets one reply, and the client then sends the next WATCH.
//!
//! ```text
//!  WATCH ─▶ ready ─┬─ older than the history ────────────────▶ SNAPSHOT_TOO_OLD
//!            ▲  ▲  ├─ older than the buffer ─▶ search of the sstables ─▶ ready, with its result
//!            │  │  ├─ few keys, far back in the buffer ─▶ the same search
//!            │  │  ├─ changes in the buffer ─▶ perhaps a delay ─▶ reply
//!            │  │  └─ no change yet ─▶ waiting ─┬─ apply has one ──▶ ready
//!            │  │                               └─ its time ends ──▶ reply: "no change up to M"
//!            │  └ a turn looks at a bounded number of changes
//!            └ the first one of a cluster waits until there is a history
//! ```
//!
//! | file | what |
//! |---|---|
//! | `waiting`, `ranges` | the watches that wait for a change, by key and range |
//! | `pacing` | the watches whose reply is delayed, so that it carries more changes |
//! | `catch_up` | the watches that lag far behind, and wait for their share |
//! | `searches` | the watches that wait for a search, and which search is next |
//! | `search`, `linked` | runs one search; reads the previous values of its changes |
//! | `results` | the results of the last searches |
//! | `previous`, `recent_values` | the previous values of the changed keys, if a watch asks |
//!
//! A watch has no queue. Its reply names the sequence number up to which it is complete, and the
//! client continues from there, at this node or another one. So a slow client costs nothing, and a
//! reply without changes cannot overtake a change.
//!
//! Invariants:
//! - `next` of a watch is the first sequence number whose changes it does not know. No earlier
//!   change is reported twice, or left out.
//! - Watches are counted apart from other requests
//!   ([`Admission`](crate::requests::admission::Admission)), because they may wait for minutes.
//!   They do not make others wait.
//! - Permissions are checked again before every reply with changes, and soon after users have
//!   changed.
//! - A refusal cannot report progress, and the history floor may have passed the start of a watch
//!   that has waited. Such a watch gets a [reply without changes](report_progress) first.
//! - A node that is about to stop answers at once. Its clients continue at another node.

use crate::replica::Phase;
use crate::requests::admission::fair_queue::FairQueue;
use crate::requests::admission::{Claim, access, regions};
use crate::requests::context::Context;
use crate::requests::reads::size::ReadSize;
use crate::requests::reads::{failed, value_bytes};
use crate::requests::table::{Slot, State, Ticket};
use crate::requests::tasks::Promise;
use crate::requests::writes::forwarding;
use crate::requests::{barrier, leadership};
use beachdb_base::batch::WriteBatch;
use beachdb_base::breakdown::Breakdown;
use beachdb_base::change::{Change, Changes, ChangesOf};
use beachdb_base::limits::{MAX_SCAN_BYTES, READ_TURN_BYTES, SCAN_SLICE_STEPS, SCAN_TURN_STEPS};
use beachdb_base::trace::Stage;
use beachdb_base::{Nanos, SequenceNumber};
use beachdb_proto::{self as proto, ErrorCode, Refusal, Response, WatchCommand};
use beachdb_store::kv::{Lookup, ReadFault};
use catch_up::CatchUp;
use linked::LinkedChanges;
use pacing::Pacing;
use previous::{Added, Previous};
use ranges::KeyRange;
use results::SearchResults;
use search::Size;
use searches::Searches;
use std::collections::BTreeSet;
use std::rc::Rc;
use waiting::Waiting;

mod catch_up;
mod linked;
mod pacing;
mod previous;
mod ranges;
mod recent_values;
mod results;
mod search;
mod searches;
mod waiting;

/// The number of waiting watches that one turn authorizes again after users have changed.
const AUTHORIZED_PER_TURN: usize = 1_024;
/// A search by key costs about as much as passing this many changes in the buffer.
const FAR_CHANGES: u64 = 2_048;
/// A range with a change among this many is busy, so the buffer fills its replies quickly.
const SAMPLED_CHANGES: usize = 128;

/// One admitted WATCH request.
#[derive(Debug)]
struct Watch {
    ticket: Ticket,
    range: KeyRange,
    /// The first sequence number whose changes it does not know.
    next: SequenceNumber,
    /// The first value of `next`.
    from: SequenceNumber,
    /// Whether `next` was once in the history.
    has_begun: bool,
    /// Whether its client expects replies without changes. A poll may take one for the end.
    takes_progress: bool,
    was_delayed: bool,
    needs_previous: bool,
    has_waited_for_previous: bool,
    /// A search by key has failed, or has found its range large. The buffer is then better.
    prefers_buffer: bool,
    max_bytes: usize,
    /// It is answered at this time, even without changes.
    until: Nanos,
}

impl Watch {
    /// Continues a watch that has waited, and has no changes before `next`. Its timing restarts,
    /// because the client has asked for the wait.
    fn continued(mut self, now: Nanos, next: SequenceNumber) -> Self {
        self.advance(next);
        self.ticket.path.replace_with(|path| Breakdown::begun(now, path.request_bytes()));
        self
    }

    /// It has no changes before `next`.
    fn advance(&mut self, next: SequenceNumber) {
        self.next = self.next.max(next);
        if self.takes_progress && self.next > self.from {
            self.ticket.progress.set(Some(self.next.prev()));
        }
    }

    fn question(&self, through: SequenceNumber) -> ChangesOf<'_> {
        ChangesOf {
            start: &self.range.start,
            end: self.range.end.as_deref(),
            from: self.next,
            through,
            max_bytes: self.max_bytes,
        }
    }
}

impl Extend<Watch> for FairQueue<Watch> {
    fn extend<I: IntoIterator<Item = Watch>>(&mut self, watches: I) {
        watches.into_iter().for_each(|watch| self.push(watch.ticket.requester(), watch));
    }
}

/// Watches that were admitted and not answered.
#[derive(Default)]
pub(crate) struct Watches {
    ready: FairQueue<Watch>,
    /// The watches that wait for memory. They keep no changes, and look them up again.
    without_memory: FairQueue<Watch>,
    /// The watches that need changes from the sstables.
    searches: Searches,
    results: SearchResults,
    waiting: Waiting,
    pacing: Pacing,
    catch_up: CatchUp,
    previous: Previous,
    /// The watches whose wait was ended before it began.
    ended_before_waiting: BTreeSet<crate::Origin>,
    /// The watches that wait for the history to begin.
    awaiting_history: Vec<Watch>,
    /// When the leader is next asked to begin the history.
    ask_at: Nanos,
    /// The time of the last change of users for which the waiting watches were authorized again.
    authorized_at: Nanos,
    /// The last watch that the present pass has authorized; `None`: no pass is in progress.
    authorized_to: Option<crate::Origin>,
}

impl Watches {
    /// The number of watches that wait for a change, or for the end of their delay.
    pub fn waiting(&self) -> usize {
        self.waiting.len() + self.pacing.len()
    }

    /// The number of replies that were delayed since the start.
    pub const fn delays(&self) -> u64 {
        self.pacing.delays
    }

    /// Whether a turn would find something to do without any event.
    pub fn has_runnable(&self, cx: &Context) -> bool {
        !self.ready.is_empty()
            || self.without_memory.has_next_within(cx)
            || self.authorized_to.is_some()
            || self.waiting.is_behind()
    }

    /// Ends the time for which a watch waits. Returns false if no such watch waits yet.
    pub fn end_wait(&mut self, now: Nanos, origin: crate::Origin) -> bool {
        let watch = self.waiting.take_now(now, origin).or_else(|| self.pacing.take(now, origin));
        let Some(watch) = watch else {
            self.ended_before_waiting.insert(origin);
            return false;
        };
        self.ready.extend([Watch { until: watch.ticket.received_at, ..watch }]);
        true
    }

    /// The request ids of the watches of a connection that wait, and have no change up to now.
    /// They ascend.
    pub fn quiet(&mut self, cx: &Context, conn: u64) -> Vec<u64> {
        self.ready.extend(self.waiting.take_changed(cx.now, &cx.replica.apply.recent_changes));
        self.waiting.quiet_through(cx.replica.machine().last_seq(), conn)
    }

    fn ask_for_history(&mut self, cx: &mut Context) {
        let is_due = !cx.replica.leads() && self.ask_at <= cx.now;
        if is_due && forwarding::request_entry(cx, WriteBatch::floor(SequenceNumber::ZERO)) {
            self.ask_at = cx.now.plus(cx.replica.config().raft.heartbeat_ns);
        }
    }

    /// Handles the watches that wait for the history to begin. On a follower, each heartbeat causes
    /// a call.
    fn poll_history(&mut self, cx: &mut Context) {
        let has_begun = cx.replica.rows().floor().is_some();
        if has_begun || cx.replica.is_stopping() || !may_begin_history(cx) {
            self.ready.extend(self.awaiting_history.drain(..));
        } else {
            self.ask_for_history(cx);
        }
    }

    pub fn admit(
        &mut self,
        cx: &mut Context,
        ticket: &Ticket,
        command: WatchCommand<'_>,
    ) -> Result<(), Refusal> {
        let WatchCommand { from, wait_ms, max_bytes, start, end, with_previous, has_begun } =
            command;
        if let Some(lack) = cx.replica.lacks_replay() {
            return Err(cx.refuse_stale(ticket.opcode, lack));
        }
        if cx.replica.rows().floor().is_none() {
            if !may_begin_history(cx) {
                return Err(cx.no_leader(ticket.opcode));
            }
            cx.replica.await_history();
        }
        let is_poll = wait_ms == 0 && from != SequenceNumber::ZERO;
        cx.admit_with(ticket, Claim { is_poll, ..Claim::of(ticket) })?;
        let max_bytes = match max_bytes as usize {
            0 => MAX_SCAN_BYTES,
            bytes => bytes.min(MAX_SCAN_BYTES),
        };
        let end = (!end.is_empty()).then(|| end.into());
        let range = KeyRange { start: start.into(), end };
        let until = ticket.received_at.plus(command.wait_ns());
        // "From now on" means from its arrival on, even if there is no history yet.
        let is_from_now = from == SequenceNumber::ZERO;
        let next = if is_from_now { cx.replica.machine().last_seq().next() } else { from };
        let watch = Watch {
            ticket: Rc::clone(ticket),
            range,
            next,
            from: next,
            has_begun: has_begun || is_from_now,
            takes_progress: has_begun || wait_ms > 0,
            was_delayed: false,
            needs_previous: with_previous,
            has_waited_for_previous: false,
            prefers_buffer: false,
            max_bytes,
            until,
        };
        // A watch that lags far behind may be held back here.
        self.ready.extend(self.catch_up.admit(cx.now, watch));
        Ok(())
    }

    /// Ends the waits that are over, so that these watches know their progress at their deadline.
    pub fn end_waits(&mut self, cx: &Context) {
        self.ready.extend(self.waiting.take_changed(cx.now, &cx.replica.apply.recent_changes));
        self.ready.extend(self.waiting.take_ended(cx.now));
    }

    /// Serves the ready watches, up to the turn's share of steps and bytes.
    pub fn serve(&mut self, cx: &mut Context) {
        self.take_results(cx);
        // The apply step only fills `recent_changes`. The waiting watches look for theirs here.
        self.ready.extend(self.waiting.take_changed(cx.now, &cx.replica.apply.recent_changes));
        if cx.replica.lifecycle().sends_clients_away() {
            self.ready.extend(self.waiting.take_rest(cx.now));
        }
        if cx.replica.is_stopping() || cx.replica.lifecycle().barrier().is_some() {
            self.ready.extend(self.waiting.take_rest(cx.now));
            self.ready.extend(self.searches.take_rest());
            self.ready.extend(self.pacing.take_rest());
            self.ready.extend(self.previous.waiting.drain(..));
        } else {
            self.waiting.is_crowded = cx.admission.has_many_watches();
            self.ready.extend(self.waiting.take_ended(cx.now));
            self.ready.extend(std::iter::from_fn(|| self.pacing.take_due(cx.now)));
        }
        let has_many_writes = cx.admission.has_many_writes() && !cx.replica.is_stopping();
        let last = cx.replica.machine().last_seq();
        self.ready.extend(self.catch_up.take_due(cx.now, last, has_many_writes));
        self.results.forget_old(cx.now);
        self.previous.forget_old(cx.now);
        if !self.awaiting_history.is_empty() {
            self.poll_history(cx);
        }
        self.reauthorize_waiting(cx);
        let mut steps = SCAN_TURN_STEPS;
        let mut turn_bytes = 0;
        while steps > 0 && turn_bytes < READ_TURN_BYTES {
            // The watches that have waited for memory get it first, but only for half of the turn.
            let is_first_half = turn_bytes < READ_TURN_BYTES / 2;
            let oldest = if is_first_half { self.without_memory.pop_within(cx) } else { None };
            let Some(watch) = oldest.or_else(|| self.ready.pop()) else { break };
            let requester = watch.ticket.requester();
            let first = cx.out.len();
            self.look_for_changes(cx, watch, &mut steps);
            let bytes = cx.out[first..].iter().map(value_bytes).sum();
            self.ready.charge(requester, bytes);
            turn_bytes += bytes;
        }
        if self.ready.is_empty() {
            self.ended_before_waiting.retain(|origin| {
                let is_meant = |watch: &Watch| watch.ticket.origin == *origin;
                self.searches.has(origin)
                    || self.catch_up.has(origin)
                    || self.previous.waiting.iter().any(is_meant)
                    || self.awaiting_history.iter().any(is_meant)
            });
        }
        self.previous.start_job(cx);
        self.start_searches(cx);
    }

    /// Answers a watch, or finds out what it waits for.
    fn look_for_changes(&mut self, cx: &mut Context, mut watch: Watch, steps: &mut usize) {
        *steps = steps.saturating_sub(1);
        if self.ended_before_waiting.remove(&watch.ticket.origin) {
            watch.until = watch.ticket.received_at;
        }
        let ticket = &watch.ticket;
        if cx.cancel_if_late(ticket) || !ticket.is_open() {
            return;
        }
        ticket.set_state(State::Local(Stage::Queue));
        let checked = check_again(cx, &watch).and_then(|()| barrier::check(cx, ticket.opcode));
        if let Err(denied) = checked {
            return cx.finish(ticket, denied);
        }
        let is_stopping = cx.replica.is_stopping();
        if cx.replica.rows().floor().is_none() {
            let refused = match cx.replica.phase() {
                Phase::Running if !is_stopping && may_begin_history(cx) => {
                    self.ask_for_history(cx);
                    return self.awaiting_history.push(watch);
                }
                Phase::Running => cx.no_leader(ticket.opcode),
                _ => cx.refuse_stopping(ticket.opcode),
            };
            return cx.finish(ticket, refused);
        }
        let first = cx.replica.first_change();
        let last = cx.replica.machine().last_seq();
        let is_recent = watch.next >= cx.replica.apply.recent_changes.from();
        cx.replica.apply.recent_changes.watched();
        if watch.next < first && !(watch.has_begun && is_recent) {
            return cx.finish(ticket, too_old(ticket, watch.next, first));
        }
        watch.has_begun = true;
        if watch.next > last {
            let has_waited = watch.until > watch.ticket.received_at && watch.until <= cx.now;
            // Progress would keep the client here for another wait. Without a leader the floor does
            // not move, so the client may as well ask from `from` again.
            let can_repeat = watch.from >= first;
            if has_waited && can_repeat && !is_stopping && cx.replica.raft().leader().is_none() {
                // It may have been removed or cut off. Another node may know of changes.
                return cx.finish(ticket, cx.no_leader(ticket.opcode));
            }
            let sends_away = cx.replica.lifecycle().sends_clients_away();
            if sends_away && watch.until > watch.ticket.received_at {
                return refuse(cx, &watch, cx.refuse_unhealthy(ticket.opcode));
            }
            if is_stopping || sends_away || watch.until <= cx.now {
                // A later number may still get changes.
                let none = Changes { changes: Vec::new(), through: watch.next.prev().min(last) };
                return reply_with_changes(cx, &watch, none);
            }
            return self.waiting.add(watch);
        }
        if is_recent && !self.prefers_search(cx, &watch) {
            let found = cx.replica.apply.recent_changes.read(&watch.question(last), steps);
            // A delay would add nothing to a reply that is full.
            let can_grow = found.through >= last
                && found.changes.iter().map(Change::size).sum::<usize>() < watch.max_bytes;
            if let Some(newest) = found.changes.last().filter(|_| can_grow && !is_stopping) {
                let Some(admitted) = self.pacing.admit(cx.now, watch, newest.seq) else {
                    return;
                };
                watch = admitted;
            }
            return self.changes_found(cx, watch, found.into(), steps);
        }
        if let Some(found) = self.results.read(&watch.range, watch.next, watch.max_bytes) {
            return self.changes_found(cx, watch, found, steps);
        }
        if is_stopping {
            // Another node can read them.
            return refuse(cx, &watch, cx.refuse_stopping(ticket.opcode));
        }
        match cx.replica.machine().changes(&watch.question(last)) {
            Ok(Lookup::Ready(found)) => {
                *steps = steps.saturating_sub(SCAN_SLICE_STEPS / 4);
                watch.prefers_buffer = found.through < last;
                self.changes_found(cx, watch, found.into(), steps);
            }
            Ok(Lookup::Disk(_)) => {
                ticket.set_state(State::Local(Stage::ReadJob));
                self.searches.add(watch);
            }
            Err(_) if is_recent => self.ready.extend([Watch { prefers_buffer: true, ..watch }]),
            Err(fault) => watch_failed(cx, &watch, &fault),
        }
    }

    /// Whether a search by key should find the changes of a watch, although the buffer has them.
    /// After a failover, thousands of watches would otherwise each pass the whole buffer.
    fn prefers_search(&self, cx: &Context, watch: &Watch) -> bool {
        let question = watch.question(cx.replica.machine().last_seq());
        !watch.prefers_buffer
            && cx.replica.apply.recent_changes.is_sparse(&question, FAR_CHANGES, SAMPLED_CHANGES)
            && !cx.replica.is_stopping()
            && !self.searches.is_known_as_large(&watch.range)
    }

    /// Answers a watch with these changes. If there are none, the watch continues after them.
    fn changes_found(
        &mut self,
        cx: &mut Context,
        mut watch: Watch,
        found: LinkedChanges,
        steps: &mut usize,
    ) {
        let Some(first) = found.changes.changes.first() else {
            watch.advance(found.changes.through.next());
            return self.ready.extend([watch]);
        };
        watch.advance(first.seq);
        if !watch.needs_previous {
            return self.reply_or_wait(cx, watch, found.changes);
        }
        let buffer = &cx.replica.apply.recent_changes;
        let has_waited = watch.has_waited_for_previous;
        match self.previous.add_to(cx.replica.machine(), buffer, has_waited, found, steps) {
            Added::Reply(found) => self.reply_or_wait(cx, watch, found),
            Added::Wait => {
                if cx.replica.is_stopping() {
                    return refuse(cx, &watch, cx.refuse_stopping(watch.ticket.opcode));
                }
                watch.ticket.set_state(State::Local(Stage::ReadJob));
                // It has passed the pacing already.
                let watch = Watch { was_delayed: true, has_waited_for_previous: true, ..watch };
                self.previous.waiting.push(watch);
            }
            Added::Impossible => {
                let why = "the previous values of the next changes do not fit in a reply";
                refuse(cx, &watch, watch.ticket.refusal(ErrorCode::ReplyTooLarge, why.to_owned()));
            }
            Added::Failed(fault) => watch_failed(cx, &watch, &fault),
        }
    }

    /// Answers a watch, unless its reply is large and has no memory.
    fn reply_or_wait(&mut self, cx: &mut Context, watch: Watch, found: Changes) {
        // While memory is short, the driver may replace any reply with changes by `BUSY`.
        let has_memory = cx.has_memory_for(&watch.ticket);
        if !has_memory && report_progress(cx, &watch) {
            return;
        }
        let size = ReadSize::of_bytes(found.changes.iter().map(Change::size).sum());
        if size == ReadSize::Small || has_memory {
            self.catch_up.replied(cx.now, &watch, found.through, cx.replica.machine().last_seq());
            return reply_with_changes(cx, &watch, found);
        }

        let Slot { user, origin, .. } = *watch.ticket;
        let watch = Watch { was_delayed: true, has_waited_for_previous: false, ..watch };
        self.without_memory.push((user, size, origin.conn), watch);
    }

    /// Answers the waiting watches of clients that may no longer read their range.
    fn reauthorize_waiting(&mut self, cx: &mut Context) {
        let changed_at = cx.replica.apply.user_changes.applied_at();
        if self.authorized_at == changed_at && self.authorized_to.is_none() {
            return;
        }
        let after = self.authorized_to.filter(|_| self.authorized_at == changed_at);
        self.authorized_at = changed_at;

        let is_refused = |watch: &Watch| check_again(cx, watch).is_err();
        let (refused, authorized_to) =
            self.waiting.take_refused(after, AUTHORIZED_PER_TURN, is_refused);
        self.authorized_to = authorized_to;
        for watch in refused {
            if let Err(denied) = check_again(cx, &watch) {
                cx.finish(&watch.ticket, denied);
            }
        }
    }

    /// Takes the results of the jobs that are done.
    fn take_results(&mut self, cx: &mut Context) {
        for watch in self.previous.take_result().into_iter().rev() {
            watch.ticket.spent(Stage::ReadJob, cx.now);
            self.ready.put_back(watch.ticket.requester(), watch);
        }
        self.take_searches(cx);
    }

    fn take_searches(&mut self, cx: &mut Context) {
        while let Some((range, output)) = self.searches.take_result() {
            // If the search is large or has failed, the buffer serves the watches that it can.
            let mut recent = Vec::new();
            if !matches!(output, Some(Ok(_))) {
                recent = self.searches.take_from(&range, cx.replica.apply.recent_changes.from());
            }
            let was_wanted = recent.is_empty();
            self.ready.extend(recent.into_iter().map(|it| Watch { prefers_buffer: true, ..it }));

            let Some(mut found) = output else {
                self.searches.is_large(&range, was_wanted);
                continue;
            };
            if beachdb_base::planted!(ChangesLostAfterJob)
                && let Ok(found) = &mut found
                && found.changes.changes.is_empty()
            {
                found.changes.through = cx.replica.machine().last_seq();
            }
            self.search_ended(cx, &range, found);
        }
    }

    /// Keeps the result of a search. Its watches are served next, because newer results may replace
    /// this one.
    fn search_ended(
        &mut self,
        cx: &mut Context,
        range: &KeyRange,
        found: Result<LinkedChanges, ReadFault>,
    ) {
        let (from, watches): (SequenceNumber, _) = self.searches.end(range);
        watches.iter().for_each(|watch| watch.ticket.spent(Stage::ReadJob, cx.now));
        match found {
            Ok(found) => {
                self.results.add(cx.now, range.clone(), from, found, search::result_bytes(cx));
            }
            // Some of them may begin after the start of the history.
            Err(ReadFault::SnapshotTooOld { .. }) => {}
            Err(fault) => {
                for watch in watches {
                    watch_failed(cx, &watch, &fault);
                }
                return;
            }
        }
        for watch in watches.into_iter().rev() {
            self.ready.put_back(watch.ticket.requester(), watch);
        }
    }

    /// Starts the next search of each size, unless one runs.
    fn start_searches(&mut self, cx: &mut Context) {
        for size in [Size::Small, Size::Large] {
            while let Some((range, from)) = self.searches.next(size) {
                let needs_previous = self.searches.needs_previous(&range);
                let search = search::search(range.clone(), from, size, needs_previous);
                self.searches.begun(range, size, Promise::spawn(cx, search));
                // A search that needs no disk read may have finished already.
                self.take_searches(cx);
            }
        }
    }

    /// When a turn has work without another event. A time in the past means now.
    pub fn next_wakeup(&self, cx: &Context) -> Option<Nanos> {
        if self.has_runnable(cx) {
            return Some(Nanos::ZERO);
        }
        let times = [self.waiting.next_end(), self.pacing.next_due(), self.catch_up.next_due()];
        times.into_iter().flatten().min()
    }

    /// The watches that are ready or delayed leave when their turn comes.
    pub fn drop_cancelled(&mut self) {
        let is_open = |watch: &Watch| watch.ticket.is_open();
        self.searches.drop_cancelled();
        self.previous.waiting.retain(is_open);
        self.awaiting_history.retain(is_open);
        self.without_memory.retain(is_open);
    }

    pub fn connection_closed(&mut self, conn: u64) {
        let is_open = |watch: &Watch| watch.ticket.is_open();
        self.waiting.drop_closed(conn);
        self.searches.drop_closed(conn);
        self.previous.waiting.retain(is_open);
        self.awaiting_history.retain(is_open);
    }
}

fn too_old(ticket: &Slot, from: SequenceNumber, first: SequenceNumber) -> Refusal {
    let message = format!(
        "the history begins at sequence number {first}, and changes from {from} on were requested. Read the keys again with SCAN, and \
         watch from the number after that of the scan"
    );
    Refusal::new(ErrorCode::SnapshotTooOld, proto::Effect::refused(ticket.opcode), message)
}

/// Only the leader can begin the history, but other nodes can ask it to.
fn may_begin_history(cx: &Context) -> bool {
    cx.replica.leads() || leadership::may_reach_leader(cx)
}

fn check_again(cx: &Context, watch: &Watch) -> Result<(), Refusal> {
    let KeyRange { start, end } = &watch.range;
    let end = end.as_deref().unwrap_or_default();
    access::check_range_again(cx, &watch.ticket, start, end)?;
    regions::check_watch_region(cx, &watch.ticket, (start, end))
}

fn reply_with_changes(cx: &mut Context, watch: &Watch, changes: Changes) {
    let ends = if watch.ticket.wants_details { batch_ends(cx, &changes) } else { Vec::new() };
    let response = Response::Changes { floor: cx.replica.first_change(), changes };
    cx.finish(&watch.ticket, response.with_details(ends));
}

/// The last sequence number of each batch that has one of these changes. Batches whose ends the
/// timeline lacks count as one.
fn batch_ends(cx: &Context, found: &Changes) -> Vec<u64> {
    let timeline = cx.replica.rows().timeline();
    let since = timeline.since().unwrap_or_else(|| cx.replica.machine().last_seq());
    let known_from = since.max(cx.replica.first_change()).min(cx.replica.machine().last_seq());
    let mut ends = Vec::new();
    for change in &found.changes {
        if ends.last().is_none_or(|end| *end < change.seq.0) {
            ends.push(timeline.whole_after(change.seq.max(known_from)).0);
        }
    }
    ends
}

/// Answers a watch without changes, if it has advanced since its arrival. The client's next request
/// then begins where this one has stopped.
fn report_progress(cx: &mut Context, watch: &Watch) -> bool {
    let Some(through) = watch.ticket.progress.get() else { return false };
    reply_with_changes(cx, watch, Changes { changes: Vec::new(), through });
    true
}

/// Refuses a watch, unless it has progress to report first.
fn refuse(cx: &mut Context, watch: &Watch, refusal: Refusal) {
    if !report_progress(cx, watch) {
        cx.finish(&watch.ticket, refusal);
    }
}

fn watch_failed(cx: &mut Context, watch: &Watch, fault: &ReadFault) {
    let refused = match fault {
        ReadFault::SnapshotTooOld { oldest, .. } => {
            too_old(&watch.ticket, watch.next, cx.replica.first_change().max(*oldest))
        }
        ReadFault::Failed(_) => failed(cx, &watch.ticket, fault),
    };
    refuse(cx, watch, refused);
}
