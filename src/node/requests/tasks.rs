//! Work of several steps, as `async fn`s in the node's [`Executor`].
//!
//! A future cannot keep a borrow of the [`Context`] across an `await`. So the context is lent to a
//! task while it is polled, and the task reaches it through [`with`].
//!
//! A task awaits a [`job`], a [gate](super::gates), the [disk](super::reads::disk), or a condition
//! ([`until`]). The job's completion or the queue's owner polls the task again.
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
use beachdb_base::executor::{Executor, TaskId, suspend};
use beachdb_env::{JobOutput, Lane};
use beachdb_proto::{Refusal, Response};
use scoped_tls_hkt::scoped_thread_local;
use std::cell::Cell;
use std::rc::Rc;

scoped_thread_local!(static mut CONTEXT: Context);

/// The output of a task's job.
pub(crate) struct TaskJob(TaskId, JobOutput);

/// What one `async fn` holds.
#[derive(Default)]
pub(crate) struct Task {
    /// The request with which it ends, if any.
    pub ticket: Option<Ticket>,
    pub pins: Vec<Pin>,
    pub place: Option<Place>,
    /// It is not dropped before its next job is done.
    pub awaits_job: bool,
    output: Option<JobOutput>,
    /// When the job finished whose output it has last received.
    pub job_finished_at: Nanos,
}

impl Task {
    fn is_unwanted(&self) -> bool {
        let is_over = |ticket: &Ticket| !ticket.is_open() && ticket.state() != State::Started;
        !self.awaits_job && self.ticket.as_ref().is_some_and(is_over)
    }
}

/// All tasks of a node.
pub(crate) type Tasks = Executor<Task, ()>;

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
    let id = cx.tasks.insert(task, Box::pin(work));
    poll(cx, id);
}

/// Lets a task continue, unless it has ended or its client no longer waits.
pub(crate) fn resume(cx: &mut Context, id: TaskId) {
    match cx.tasks.get_mut(id) {
        Some(task) if task.is_unwanted() => end(cx, id),
        Some(_) => poll(cx, id),
        None => {}
    }
}

fn poll(cx: &mut Context, id: TaskId) {
    let mut polling = cx.tasks.begin_poll(id).expect("the task has not ended");
    let polled = CONTEXT.set(&mut *cx, || polling.poll());
    cx.tasks.end_poll(polling);
    if polled.is_ready() || cx.tasks[id].is_unwanted() {
        end(cx, id);
    }
}

fn end(cx: &mut Context, id: TaskId) {
    let task = cx.tasks.remove(id).expect("a task ends once").state;
    task.pins.into_iter().for_each(|pin| pin.release(cx));
    if let Some(place) = task.place {
        gates::leave(cx, place);
    }
}

/// Passes the output of a job to its task.
pub(crate) fn deliver(cx: &mut Context, lane: Lane, finished_at: Nanos, job: TaskJob) {
    let TaskJob(id, output) = job;
    let task = &mut cx.tasks[id];
    // Only reads continue without the data directory.
    if lane != Lane::Read && cx.replica.space.data_dir.is_in_doubt() {
        if let Some(ticket) = task.ticket.clone() {
            cx.cancel(&ticket, Cause::LostDirectory);
        }
        return end(cx, id);
    }
    task.awaits_job = false;
    task.job_finished_at = finished_at;
    task.output = Some(output);
    poll(cx, id);
}

/// Lets the sleeping tasks test their conditions.
pub(crate) fn wake_sleeping(cx: &mut Context) {
    if cx.sleeping.is_empty() {
        return;
    }
    for id in std::mem::take(&mut cx.sleeping) {
        resume(cx, id);
    }
}

/// Ends the tasks whose clients no longer wait.
pub(crate) fn drop_unwanted(cx: &mut Context) {
    let unwanted = cx.tasks.iter().filter(|(_, task)| task.is_unwanted());
    for id in unwanted.map(|(id, _)| id).collect::<Vec<_>>() {
        end(cx, id);
    }
}

/// Uses the context within a task. Calls must not be nested.
pub(crate) fn with<T>(work: impl FnOnce(&mut Context) -> T) -> T {
    CONTEXT.with(work)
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

/// Waits until a turn ends. The node runs a turn no later than `at`.
pub(crate) async fn sleep(at: Nanos) {
    with(|cx| {
        cx.sleeping.push(cx.tasks.running_id());
        cx.wake_at(at);
    });
    suspend().await;
}

/// Runs blocking work in a lane. A task whose client no longer waits ends here instead.
pub(crate) async fn job<T: Send + 'static>(
    lane: Lane,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    with(|cx| {
        let id = cx.tasks.running_id();
        let task = &mut cx.tasks[id];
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

/// The result of a task. Its owner polls it at the end of each turn.
pub(crate) struct Promise<T>(Rc<Cell<Option<T>>>);

impl<T: 'static> Promise<T> {
    pub fn spawn(cx: &mut Context, work: impl Future<Output = T> + 'static) -> Self {
        let result = Rc::new(Cell::new(None));
        let shared = Rc::clone(&result);
        spawn(cx, async move {
            shared.set(Some(work.await));
            // A task that has slept ends after the owner's step in this turn.
            with(|cx| cx.wake_at(cx.now));
        });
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
