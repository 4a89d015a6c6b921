//! [`Executor`]: runs `async fn`s on the event loop, without a runtime. The node's reads and the
//! calls of etcd's API are its tasks.
//!
//! There are no wakers. A task leaves its [`TaskId`] with whatever it waits for, and the owner of
//! the executor polls it again after that has happened.
//!
//! A task uses the state that contains its executor. So its future leaves the executor for a poll:
//!
//! ```text
//!  begin_poll ─▶ Polling::poll, while nothing is borrowed ─▶ end_poll
//! ```

use slotmap::SlotMap;
use std::ops::{Index, IndexMut};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

slotmap::new_key_type! {
    /// Identifies a task. An id is never reused, and the default identifies no task.
    pub struct TaskId;
}

/// The future of a task.
pub type Work<'a, R> = Pin<Box<dyn Future<Output = R> + 'a>>;

/// A task with its owner's state. Dropping it cancels its future.
pub struct Task<S, R> {
    /// `None` while it is polled.
    work: Option<Work<'static, R>>,
    /// What the owner keeps for it.
    pub state: S,
}

/// Tasks that return an `R`, each with a state `S`.
pub struct Executor<S, R> {
    tasks: SlotMap<TaskId, Task<S, R>>,
    running: TaskId,
}

/// A future that has left its executor for one poll.
#[must_use]
pub struct Polling<R> {
    work: Work<'static, R>,
    /// The task that has started or resumed this one, if any.
    outer: TaskId,
}

impl<R> Polling<R> {
    /// Runs the task until its next wait.
    pub fn poll(&mut self) -> Poll<R> {
        self.work.as_mut().poll(&mut Context::from_waker(Waker::noop()))
    }
}

impl<S, R> Default for Executor<S, R> {
    fn default() -> Self {
        Self { tasks: SlotMap::default(), running: TaskId::default() }
    }
}

impl<S, R> Executor<S, R> {
    /// Adds a task, but does not poll it.
    pub fn insert(&mut self, state: S, work: Work<'static, R>) -> TaskId {
        self.tasks.insert(Task { work: Some(work), state })
    }

    /// Takes out a task that is not being polled.
    pub fn remove(&mut self, id: TaskId) -> Option<Task<S, R>> {
        self.tasks.remove(id)
    }

    /// Makes a task the running one; `None` if it has ended.
    ///
    /// # Panics
    /// If the task is being polled.
    pub fn begin_poll(&mut self, id: TaskId) -> Option<Polling<R>> {
        let work = self.tasks.get_mut(id)?.work.take().expect("a task does not poll itself");
        Some(Polling { work, outer: std::mem::replace(&mut self.running, id) })
    }

    /// Returns the future of the running task.
    pub fn end_poll(&mut self, Polling { work, outer }: Polling<R>) {
        let id = std::mem::replace(&mut self.running, outer);
        self.tasks[id].work = Some(work);
    }

    /// The task that is being polled.
    #[must_use]
    pub const fn running_id(&self) -> TaskId {
        self.running
    }

    /// The state of the task that is being polled.
    pub fn running(&mut self) -> &mut S {
        &mut self.tasks[self.running].state
    }

    /// The state of a task; `None` if it has ended.
    pub fn get_mut(&mut self, id: TaskId) -> Option<&mut S> {
        Some(&mut self.tasks.get_mut(id)?.state)
    }

    /// Whether the task has not ended.
    #[must_use]
    pub fn contains(&self, id: TaskId) -> bool {
        self.tasks.contains_key(id)
    }

    /// All tasks.
    pub fn iter(&self) -> impl Iterator<Item = (TaskId, &S)> {
        self.tasks.iter().map(|(id, task)| (id, &task.state))
    }

    /// Whether there is no task.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    /// The number of tasks for which it has memory.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.tasks.capacity()
    }
}

impl<S, R> Index<TaskId> for Executor<S, R> {
    type Output = S;

    fn index(&self, id: TaskId) -> &S {
        &self.tasks[id].state
    }
}

impl<S, R> IndexMut<TaskId> for Executor<S, R> {
    fn index_mut(&mut self, id: TaskId) -> &mut S {
        &mut self.tasks[id].state
    }
}

/// Waits until the task is polled again. The caller must first leave the task's id with the part
/// that will poll it.
pub async fn suspend() {
    let mut has_waited = false;
    let wait = |_: &mut Context<'_>| match std::mem::replace(&mut has_waited, true) {
        true => Poll::Ready(()),
        false => Poll::Pending,
    };
    std::future::poll_fn(wait).await;
}
