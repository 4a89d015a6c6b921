//! [`Executor`]: runs tasks one at a time, in an order that the seed determines.

use crate::hooks::{ClientPort, Clients, Verdict};
use crate::lifecycle::LifecycleRules;
use crate::sockets::Host;
use crate::world::SharedWitness;
use beachdb_base::Nanos;
use beachdb_env::net::Stream;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::task::{Context, Poll, Wake, Waker};

/// The tokens of all other clients' sockets are lower.
const FIRST_ID: usize = 1 << 30;

type Task = Pin<Box<dyn Future<Output = ()>>>;

/// A handle. Its tasks own clones of it, so [`Executor::shut_down`] must end them.
#[derive(Clone)]
pub struct Executor(Rc<State>);

struct State {
    witness: SharedWitness,
    host: Host,
    last_id: Cell<usize>,
    tasks: RefCell<BTreeMap<usize, Task>>,
    woken: (Sender<usize>, Receiver<usize>),
    /// A task was started from outside, and has not run yet.
    has_new_task: Cell<bool>,
    timers: RefCell<BTreeMap<(Nanos, usize), Waker>>,
    sockets: RefCell<BTreeMap<usize, Waker>>,
}

struct TaskWaker(usize, Sender<usize>);

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.1.send(self.0).expect("the executor outlives its tasks");
    }
}

impl Executor {
    pub(super) fn new(witness: &SharedWitness, host: Host) -> Self {
        Self(Rc::new(State {
            witness: Rc::clone(witness),
            host,
            last_id: Cell::new(FIRST_ID),
            tasks: RefCell::default(),
            woken: mpsc::channel(),
            has_new_task: Cell::new(false),
            timers: RefCell::default(),
            sockets: RefCell::default(),
        }))
    }

    pub(super) fn now(&self) -> Nanos {
        self.0.witness.borrow().now
    }

    pub(super) fn rules<T>(&self, action: impl FnOnce(&mut LifecycleRules) -> T) -> T {
        action(&mut self.0.witness.borrow_mut().rules.lifecycle)
    }

    pub(super) fn record(&self, verdict: Verdict) {
        self.0.witness.borrow_mut().record(verdict);
    }

    fn next_id(&self) -> usize {
        self.0.last_id.update(|id| id + 1);
        self.0.last_id.get()
    }

    pub(super) fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        let id = self.next_id();
        self.0.tasks.borrow_mut().insert(id, Box::pin(task));
        self.waker(id).wake();
        self.0.has_new_task.set(true);
    }

    fn waker(&self, task: usize) -> Waker {
        Arc::new(TaskWaker(task, self.0.woken.0.clone())).into()
    }

    pub(super) fn timer(&self, deadline: Nanos) -> Timer {
        Timer { executor: self.clone(), key: (deadline, self.next_id()) }
    }

    /// Begins to connect, and returns the socket with its token.
    pub(super) fn dial(&self, to: SocketAddr) -> (Box<dyn Stream>, usize) {
        let (mut stream, token) = (self.0.host.dial(to, None), self.next_id());
        stream.register(token).expect("the clients' host has power");
        (stream, token)
    }

    /// The next event of this socket wakes the task.
    pub(super) fn wait_for_socket(&self, token: usize, task: &Waker) {
        self.0.sockets.borrow_mut().insert(token, task.clone());
    }

    fn run(&self) {
        while let Ok(id) = self.0.woken.1.try_recv() {
            let Some(mut task) = self.0.tasks.borrow_mut().remove(&id) else { continue };
            if task.as_mut().poll(&mut Context::from_waker(&self.waker(id))).is_pending() {
                self.0.tasks.borrow_mut().insert(id, task);
            }
        }
        self.0.has_new_task.set(false);
    }

    /// Drops all tasks, and those that their drops start.
    pub fn shut_down(&self) {
        while !self.0.tasks.borrow().is_empty() {
            drop(self.0.tasks.take());
        }
    }
}

impl Clients for Executor {
    fn next_at(&self) -> Nanos {
        if self.0.has_new_task.get() {
            return Nanos::ZERO;
        }
        self.0.timers.borrow().first_key_value().map_or(Nanos::MAX, |((at, _), _)| *at)
    }

    fn act(&mut self, port: &mut ClientPort) {
        let mut timers = self.0.timers.borrow_mut();
        while let Some(timer) = timers.first_entry().filter(|timer| timer.key().0 <= port.now()) {
            timer.remove().wake();
        }
        drop(timers);
        self.run();
    }

    fn woken(&mut self, token: usize, _port: &mut ClientPort) {
        let task = self.0.sockets.borrow_mut().remove(&token);
        if let Some(task) = task {
            task.wake();
            self.run();
        }
    }
}

/// Completes at its deadline.
pub(super) struct Timer {
    executor: Executor,
    key: (Nanos, usize),
}

impl Future for Timer {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.executor.now() >= self.key.0 {
            return Poll::Ready(());
        }
        self.executor.0.timers.borrow_mut().insert(self.key, context.waker().clone());
        Poll::Pending
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        self.executor.0.timers.borrow_mut().remove(&self.key);
    }
}
