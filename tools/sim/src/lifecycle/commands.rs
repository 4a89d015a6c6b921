//! The operator's commands, which reach the nodes over real connections.
//!
//! A command has no result if its connection or the node's process ends first. The caller then
//! checks its effect, or repeats it.

use super::site::Site;
use crate::hooks::{Verdict, Violation};
use crate::wire::{Arrival, Channel, FrameConnection, GrpcConnection};
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::txn::Txn;
use beachdb_proto::{AdminRequest, Request, Response};
use beachdb_proto::{Survey, SurveyReply};

/// The deadline of each command.
const DEADLINE_MS: u32 = 5_000;
/// The time between two looks at a connection.
const POLL_MS: u64 = 5;
/// The pause after each change.
const COMMAND_PAUSE_MS: u64 = 100;

/// A connection of the operator, and the process that it was opened to.
pub struct Console {
    slot: usize,
    life: u64,
    connection: FrameConnection,
}

impl Site {
    /// Connects to the client port of a node.
    pub fn connect(&self, slot: usize) -> Console {
        let machine = self.machine(slot);
        let connection =
            FrameConnection::new(self.world.port.dialer.dial(machine.flags.client_socket()));
        Console { slot, life: machine.life, connection }
    }

    /// Polls a connection to the process with this `life` until `poll` returns its end.
    fn await_end<T>(
        &mut self,
        slot: usize,
        life: u64,
        mut poll: impl FnMut() -> Verdict<Option<Option<T>>>,
    ) -> Verdict<Option<T>> {
        self.repeat_every(POLL_MS, "commands-are-answered", |site| {
            let machine = site.machine(slot);
            if machine.life != life || !machine.is_up() {
                return Ok(Some(None));
            }
            poll()
        })
    }

    /// Sends a request, and waits for its reply.
    pub fn exchange(
        &mut self,
        console: &mut Console,
        request: &Request<'_>,
    ) -> Verdict<Option<Response>> {
        let Console { slot, life, connection } = console;
        connection.queue(self.next_number(), request, DEADLINE_MS);
        let response = self.await_end(*slot, *life, || {
            Ok(match connection.poll()? {
                Some(Arrival::Reply(_, response)) => Some(Some(response)),
                Some(Arrival::Refusal(_) | Arrival::End) => Some(None),
                None => None,
            })
        })?;

        let text = response.as_ref().map_or("none".into(), crate::api::describe_response);
        self.note_reply(*slot, request.opcode().name(), text);
        Ok(response)
    }

    /// The same on a new connection.
    pub fn ask(&mut self, slot: usize, request: &Request<'_>) -> Verdict<Option<Response>> {
        self.exchange(&mut self.connect(slot), request)
    }

    /// Makes a linearizable read. Returns whether the node has all acknowledged writes now.
    pub fn catch_up(&mut self, console: &mut Console) -> Verdict<bool> {
        let empty = WriteBatch::txn(&Txn::default()).expect("within the limits");
        let reply = self.exchange(console, &Request::Txn(BatchRef::of_valid(empty.as_bytes())))?;
        Ok(matches!(reply, Some(Response::Txn(_))))
    }

    /// Sends a command of `beachctl` to the leader, if there is one.
    pub fn command(&mut self, command: AdminRequest<'_>) -> Verdict {
        let Some((leader, _)) = self.leader() else { return Ok(()) };
        self.ask(leader, &Request::Admin(command))?;
        self.pause(COMMAND_PAUSE_MS)
    }

    /// Makes a call of `etcdctl` to the leader, if there is one.
    pub fn etcd_command<R: prost::Message + Default>(
        &mut self,
        method: &str,
        request: &impl prost::Message,
    ) -> Verdict<Option<R>> {
        let Some((slot, _)) = self.leader() else { return Ok(None) };
        self.etcd_call(slot, method, request)
    }

    /// The same to any node.
    pub fn etcd_call<R: prost::Message + Default>(
        &mut self,
        slot: usize,
        method: &str,
        request: &impl prost::Message,
    ) -> Verdict<Option<R>> {
        let machine = self.machine(slot);
        let mut connection =
            GrpcConnection::new(self.world.port.dialer.dial_http2(machine.flags.client_socket()));
        connection.begin(method, request, DEADLINE_MS);
        let outcome = self.await_end(slot, machine.life, || Ok(connection.poll().map(Some)))?;
        drop(connection);

        let response = match outcome {
            Some(Ok(message)) => {
                self.note_reply(slot, method, "OK".into());
                Some(
                    R::decode(message)
                        .map_err(|it| Violation::new("replies-arrive-intact", it.to_string()))?,
                )
            }
            Some(Err(failure)) => {
                self.note_reply(slot, method, failure.to_string());
                None
            }
            None => None,
        };
        self.pause(COMMAND_PAUSE_MS)?;
        Ok(response)
    }

    /// Sends a survey to the peer port of a node.
    pub fn survey(&mut self, slot: usize, survey: &Survey) -> Verdict<Option<SurveyReply>> {
        let mut frame = Vec::new();
        survey.encode(&mut frame).expect("it fits into a frame");
        let channel = self.world.port.dialer.dial(self.machine(slot).flags.peer_socket());
        Ok(self.read_to_end(slot, channel, &frame)?.and_then(|reply| SurveyReply::decode(&reply)))
    }

    /// Reads one gauge from the page `/metrics` of a node.
    pub fn gauge(&mut self, slot: usize, name: &str) -> Verdict<Option<usize>> {
        let channel = self.world.port.dialer.dial_plain(self.machine(slot).flags.http_socket());
        let request = b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
        let Some(page) = self.read_to_end(slot, channel, request)? else { return Ok(None) };

        let page = String::from_utf8_lossy(&page);
        let lines = page.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
        Ok(lines
            .filter_map(|line| line.strip_prefix(name)?.strip_prefix(' '))
            .find_map(|it| it.parse().ok()))
    }

    /// Sends a request, and returns all bytes up to the end of the connection.
    fn read_to_end(
        &mut self,
        slot: usize,
        mut channel: Channel,
        request: &[u8],
    ) -> Verdict<Option<Vec<u8>>> {
        channel.output.extend_from_slice(request);
        self.await_end(slot, self.machine(slot).life, || {
            channel.poll();
            Ok(channel.is_closed().then(|| Some(channel.input.to_vec())))
        })
    }

    fn note_reply(&mut self, slot: usize, command: &str, reply: String) {
        self.world.note(format_args!("=== n{} answers {command}: {reply}", slot + 1));
        self.last_reply = reply;
    }
}
