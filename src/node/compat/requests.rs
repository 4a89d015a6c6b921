//! [`Node::step`], which takes a [`Request`] and returns a [`Response`]. A request cannot name its
//! user or all of its options, so earlier calls supply them.

use crate::internal::Output;
use crate::node::router::Router;
use crate::{Action, Event, Node, Origin, StateMachine};
use beachdb_base::Nanos;
use beachdb_proto::internal::{Command, Operation};
use beachdb_proto::{Request, Response};
use beachdb_raft::LogStore;
use std::collections::BTreeMap;

/// The state between these calls.
#[derive(Default)]
pub(crate) struct ReleasedCalls {
    /// The user of the next requests, by connection.
    users: BTreeMap<u64, u64>,
    with_previous: Option<Origin>,
    /// Empty between steps.
    outputs: Vec<Output>,
}

impl ReleasedCalls {
    fn step(&mut self, router: &mut Router, now: Nanos, event: Event<'_>, out: &mut Vec<Action>) {
        if let Event::ConnectionClosed { conn } = event {
            self.users.remove(&conn);
        }

        if let Event::Request { origin, request, deadline, received_at, bytes } = event {
            let Origin { conn, request_id } = origin;
            let mut command =
                Command::of_request(request_id, request, received_at, deadline, bytes);
            command.user = self.users.get(&conn).copied();
            if let Operation::Watch(watch) = &mut command.operation {
                watch.with_previous = self.with_previous.take() == Some(origin);
            }
            router.submit(now, conn, command, &mut self.outputs);
        } else {
            router.handle(now, event, &mut self.outputs);
        }

        out.extend(self.outputs.drain(..).map(|output| match output {
            Output::Reply { origin, opcode, reply, path } => {
                Action::Reply { origin, opcode, response: reply.into_response(), path }
            }
            Output::Other(action) => action,
        }));
    }
}

impl<L: LogStore, S: StateMachine> Node<L, S> {
    /// Handles one event, and appends its actions to `out`.
    pub fn step(&mut self, now: Nanos, event: Event<'_>, out: &mut Vec<Action>) {
        self.released.step(&mut self.router, now, event, out);
    }

    /// The next requests of this connection belong to the user with this id. The id
    /// 0 means no login. The driver has checked the login. Earlier requests keep their users.
    pub fn act_as(&mut self, conn: u64, user: u64) {
        self.released.users.insert(conn, user);
        self.note_user(conn, user);
    }

    /// The next request, from this origin, is a watch that needs the previous values of its keys.
    ///
    /// Its reply then begins with the last put before the watch's first sequence number, for each
    /// changed key that had a value. If these puts are too large or gone, or if a range was
    /// deleted, the reply is `REPLY_TOO_LARGE`. The caller then repeats the watch without them.
    pub fn include_previous(&mut self, origin: Origin) {
        self.released.with_previous = Some(origin);
    }

    /// Refuses a request that the client of this connection may not send. The node does so itself;
    /// a driver asks about requests that it answers without the node.
    ///
    /// # Errors
    /// The reply that refuses the request.
    pub fn check_access(&mut self, conn: u64, request: &Request<'_>) -> Result<(), Response> {
        let mut command = Command::of_request(0, *request, Nanos::ZERO, Nanos::MAX, 0);
        command.user = self.released.users.get(&conn).copied();
        self.authorize(conn, &command).map_err(|refusal| Response::Error(refusal.error))
    }
}
