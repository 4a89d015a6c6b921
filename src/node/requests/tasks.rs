//! [`Tasks`]: runs work of several steps as `async fn`s on the event loop, without a runtime.
//!
//! A future cannot keep a borrow of the [`Context`] across an `await`. So the context is lent to a
//! task while it is polled, and the task reaches it through [`with`].
//!
//! A task awaits a [`job`], a [gate](super::gates), the [disk](super::reads::disk), or a condition
//! ([`until`]). The job's completion or the queue's owner polls the task again, so there are no
//! wakers.
//!
//! Invariants:
//! - A new task runs at once, until its first `await`.
//! - The task of a request is dropped when its client no longer waits, but never while its job
//!   runs. So the job's memory stays reserved. A command that has [started](State::Started) runs to
//!   its end, unless the data directory is in doubt.
//! - A task's pins and its place at a gate end with it.

use super::context::{Cause, Context};
use super::gates::{self, Place};
use super::reads::snapshot::Pin;
use super::table::{Slot, State, Ticket};
use beachdb_base::Nanos;
use beachdb_env::{JobOutput, Lane};
use beachdb_proto::{Refusal, Response};
use scoped_tls_hkt::scoped_thread_local;
use slotmap::SlotMap;
use std::cell::Cell;
use std::rc::Rc;
use std::task::{self, Poll, Waker};

scoped_thread_local!(static mut CONTEXT: Context);

slotmap::new_key_type! {
    /// Identifies a task. An id is never reused.
    pub(crate) struct TaskId;
}

type Work = std::pin::Pin<Box<dyn Future<Output = ()>>>;

/// The output of a task's job.
pub(crate) struct TaskJob(TaskId, JobOutput);

/// One `async fn`, and what it holds.
#[derive(Default)]
pub(crate) struct Task {
    /// `None` while it is polled.
    work: Option<Work>,
    /// The request with which it ends, if any.
    pub ticket: Option<Ticket>,
    pub pins: Vec<Pin>,
    pub place: Option<Place>,
    /// It is not dropped before its next job is done.
    pub awaits_job: bool,
    output: Option<JobOutput>,
}

impl Task {
    fn is_unwanted(&self) -> bool {
        let is_over = |ticket: &Ticket| !ticket.is_open() && ticket.state() != State::Started;
        !self.awaits_job && self.ticket.as_ref().is_some_and(is_over)
    }
}

/// All tasks of a node.
#[derive(Default)]
pub(crate) struct Tasks {
    all: SlotMap<TaskId, Task>,
    running: TaskId,
    job_finished_at: Nanos,
    /// The tasks that are polled in every turn, each with the time at which it needs a turn.
    sleeping: Vec<(Nanos, TaskId)>,
}

impl Tasks {
    /// The id of the task that is being polled.
    pub const fn running_id(&self) -> TaskId {
        self.running
    }

    /// The task that is being polled.
    pub fn running(&mut self) -> &mut Task {
        &mut self.all[self.running]
    }

    /// When the job finished whose output the running task has just received.
    pub const fn job_finished_at(&self) -> Nanos {
        self.job_finished_at
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub fn contains(&self, id: TaskId) -> bool {
        self.all.contains_key(id)
    }

    /// When the first sleeping task needs a turn.
    pub fn due_at(&self) -> Option<Nanos> {
        self.sleeping.iter().map(|(at, _)| *at).min()
    }
}

/// Answers a request with the result of `work`.
pub(crate) fn serve(
    cx: &mut Context,
    ticket: Ticket,
    work: impl AsyncFnOnce(&Slot) -> Result<Response, Refusal> + 'static,
) {
    let task = Task { ticket: Some(Rc::clone(&ticket)), ..Task::default() };
    start(cx, task, async move {
        match work(&ticket).await {
            Ok(response) => with(|cx| cx.finish(&ticket, response)),
            Err(refusal) => with(|cx| cx.finish(&ticket, refusal)),
        }
    });
}

/// Starts work that no client can cancel.
pub(crate) fn spawn(cx: &mut Context, work: impl Future<Output = ()> + 'static) {
    start(cx, Task::default(), work);
}

fn start(cx: &mut Context, task: Task, work: impl Future<Output = ()> + 'static) {
    let id = cx.tasks.all.insert(Task { work: Some(Box::pin(work)), ..task });
    poll(cx, id);
}

/// Lets a task continue, unless it has ended or its client no longer waits.
pub(crate) fn resume(cx: &mut Context, id: TaskId) {
    match cx.tasks.all.get(id) {
        Some(task) if task.is_unwanted() => end(cx, id),
        Some(_) => poll(cx, id),
        None => {}
    }
}

fn poll(cx: &mut Context, id: TaskId) {
    let mut work = cx.tasks.all[id].work.take().expect("a task does not resume itself");
    let outer = std::mem::replace(&mut cx.tasks.running, id);
    let waker = &mut task::Context::from_waker(Waker::noop());
    let polled = CONTEXT.set(&mut *cx, || work.as_mut().poll(waker));
    cx.tasks.running = outer;

    if polled.is_ready() || cx.tasks.all[id].is_unwanted() {
        return end(cx, id);
    }
    cx.tasks.all[id].work = Some(work);
}

fn end(cx: &mut Context, id: TaskId) {
    let task = cx.tasks.all.remove(id).expect("a task ends once");
    task.pins.into_iter().for_each(|pin| pin.release(cx));
    if let Some(place) = task.place {
        gates::leave(cx, place);
    }
}

/// Passes the output of a job to its task.
pub(crate) fn deliver(cx: &mut Context, lane: Lane, finished_at: Nanos, job: TaskJob) {
    let TaskJob(id, output) = job;
    cx.tasks.job_finished_at = finished_at;
    let task = &mut cx.tasks.all[id];
    // Only reads continue without the data directory.
    if lane != Lane::Read && cx.replica.space.data_dir.is_in_doubt() {
        if let Some(ticket) = task.ticket.clone() {
            cx.cancel(&ticket, Cause::LostDirectory);
        }
        return end(cx, id);
    }
    task.awaits_job = false;
    task.output = Some(output);
    poll(cx, id);
}

/// Lets the sleeping tasks test their conditions.
pub(crate) fn wake_sleeping(cx: &mut Context) {
    if cx.tasks.sleeping.is_empty() {
        return;
    }
    for (_, id) in std::mem::take(&mut cx.tasks.sleeping) {
        resume(cx, id);
    }
}

/// Ends the tasks whose clients no longer wait.
pub(crate) fn drop_unwanted(cx: &mut Context) {
    let unwanted = cx.tasks.all.iter().filter(|(_, task)| task.is_unwanted());
    for id in unwanted.map(|(id, _)| id).collect::<Vec<_>>() {
        end(cx, id);
    }
}

/// Uses the context within a task. Calls must not be nested.
pub(crate) fn with<T>(work: impl FnOnce(&mut Context) -> T) -> T {
    CONTEXT.with(work)
}

/// Waits until the task is resumed. The caller must first add the task's id to a queue, or submit
/// its job.
pub(crate) async fn suspend() {
    let mut has_waited = false;
    let wait = |_: &mut task::Context<'_>| match std::mem::replace(&mut has_waited, true) {
        true => Poll::Ready(()),
        false => Poll::Pending,
    };
    std::future::poll_fn(wait).await;
}

/// Waits until `condition` returns something. It is tested at the end of every turn.
pub(crate) async fn until<T>(mut condition: impl FnMut(&mut Context) -> Option<T>) -> T {
    loop {
        if let Some(found) = with(&mut condition) {
            return found;
        }
        sleep(Nanos::MAX).await;
    }
}

/// Waits until this time.
pub(crate) async fn sleep_until(at: Nanos) {
    while with(|cx| cx.now < at) {
        sleep(at).await;
    }
}

async fn sleep(at: Nanos) {
    with(|cx| cx.tasks.sleeping.push((at, cx.tasks.running)));
    suspend().await;
}

/// Runs blocking work in a lane. A task whose client no longer waits ends here instead.
pub(crate) async fn job<T: Send + 'static>(
    lane: Lane,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    with(|cx| {
        let id = cx.tasks.running;
        let task = &mut cx.tasks.all[id];
        if task.is_unwanted() {
            return;
        }
        task.awaits_job = true;
        let job = Box::new(move || Box::new(TaskJob(id, Box::new(work()))) as JobOutput);
        cx.replica.env().jobs.submit(lane, job);
    });
    suspend().await;

    let output = with(|cx| cx.tasks.running().output.take()).expect("only its job resumes a task");
    *output.downcast().expect("the job returns this type")
}

/// The result of a job. Its owner polls it at the end of each turn.
pub(crate) struct Promise<T>(Rc<Cell<Option<T>>>);

impl<T: Send + 'static> Promise<T> {
    pub fn spawn(cx: &mut Context, lane: Lane, work: impl FnOnce() -> T + Send + 'static) -> Self {
        let result = Rc::new(Cell::new(None));
        let shared = Rc::clone(&result);
        spawn(cx, async move { shared.set(Some(job(lane, work).await)) });
        Self(result)
    }

    /// The result, once.
    pub fn take(&self) -> Option<T> {
        self.0.take()
    }
}

impl<T> std::fmt::Debug for Promise<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Promise")
    }
}
