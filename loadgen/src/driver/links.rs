//! Reconnects: to the leader, after a refusal, after a broken connection, and at the end of a run.

use super::connection::{Connection, Slot};
use super::run::Run;
use super::{Driver, DriverOptions, Pace, RECONNECT_NS, REPLY_GRACE_NS};
use crate::clock;
use crate::follow::{Approach, Course};
use crate::stats::ErrorKind;
use crate::status::say;
use crate::target::Protocol;
use mio::net::TcpStream;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;

impl<P: Protocol> Driver<P> {
    /// Closes connection `i` if its node is not the leader and no reply is open. It is then opened
    /// to another node.
    pub(super) fn leave(&mut self, i: usize, now: u64) {
        let connection = &mut self.connections[i];
        if connection.free.len() < connection.slots.len() {
            return;
        }
        let Some((leader, retry_after_ms)) = connection.leaving.take() else { return };
        let endpoints = &self.regions[i % self.regions.len()];
        let pause = connection.course.refused(
            endpoints,
            &mut self.names,
            leader.as_deref(),
            retry_after_ms,
        );
        connection.stream = None;
        connection.connected = false;
        connection.paused_until = now + u64::from(pause) * 1_000_000;
        self.next_pause_end = self.next_pause_end.min(connection.paused_until);
    }

    /// Fails all requests in flight on connection `i`, which is opened again after a short pause.
    pub(super) fn broken(&mut self, run: &mut Run<'_>, i: usize, reason: &str) {
        self.broken_as(run, i, |_| ErrorKind::Conn, reason);
    }

    /// The same; `kind` returns the kind of error for each request.
    fn broken_as(
        &mut self,
        run: &mut Run<'_>,
        i: usize,
        kind: impl Fn(&Slot) -> ErrorKind,
        reason: &str,
    ) {
        let now = clock::now();
        let connection = &mut self.connections[i];
        let lost = connection.take_all();
        connection.has_broken = true;
        run.summary.breaks += 1;
        connection.stream = None; // closing the descriptor also takes it out of epoll
        connection.connected = false;
        connection.leaving = None;
        connection.course.broken(&self.regions[i % self.regions.len()]);
        connection.paused_until = now + RECONNECT_NS;
        self.next_pause_end = self.next_pause_end.min(connection.paused_until);
        for slot in lost {
            self.try_failed(run, slot, kind(&slot), || reason.to_owned());
        }
    }

    /// Reopens broken connections, and resumes connections whose pause is over.
    pub(super) fn wake_paused(&mut self, run: &mut Run<'_>) {
        if self.next_pause_end == u64::MAX {
            return;
        }
        let now = clock::now();
        if now < self.next_pause_end {
            return;
        }
        self.next_pause_end = u64::MAX;
        for i in 0..self.connections.len() {
            let connection = &mut self.connections[i];
            if connection.paused_until > now {
                self.next_pause_end = self.next_pause_end.min(connection.paused_until);
            } else if std::mem::take(&mut connection.paused_until) != 0
                && (now < run.end || run.owes() || !self.again.is_empty())
            {
                if connection.stream.is_none() {
                    self.reopen(run, i);
                    continue;
                }
                self.offer(i);
                if run.pace == Pace::Closed {
                    self.fill(run, i);
                    self.flush(run, i);
                }
            }
        }
    }

    /// Reopens the connections that broke or were given up at the end of the previous run.
    pub(super) fn reopen_lost(&mut self, run: &mut Run<'_>) {
        for i in 0..self.connections.len() {
            let connection = &mut self.connections[i];
            if connection.stream.is_none() {
                connection.paused_until = 0;
                connection.leaving = None;
                self.reopen(run, i);
            }
        }
    }

    pub(super) fn reopen(&mut self, run: &mut Run<'_>, i: usize) {
        self.reconnects += 1;
        let connection = &mut self.connections[i];
        connection.opened = clock::now();
        let endpoint = connection.course.endpoint;
        let approach = connection.course.approach();
        if approach == Approach::Forwarding && !self.has_noted_forwarding {
            self.has_noted_forwarding = true;
            say(format_args!(
                "note: the leader is unreachable from here, so {endpoint} forwards the writes"
            ));
        }

        let tls = self.options.tls.as_ref();
        let opened = TcpStream::connect(endpoint)
            .and_then(|tcp| connection.attach(tcp, &self.protocol, tls, &self.poll, i));
        if let Err(e) = opened {
            self.broken(run, i, &e.to_string());
        }
    }

    /// Called once a second. Gives up a connection if its oldest request is far over its deadline,
    /// or if it cannot be established in time. The next attempt uses the next endpoint.
    pub(super) fn give_up_on_silence(&mut self, run: &mut Run<'_>, now: u64) {
        let timeout = self.options.timeout.as_nanos() as u64;
        for i in 0..self.connections.len() {
            let connection = &self.connections[i];
            let slots = connection.slots.iter();
            let oldest = slots.filter(|s| s.id != 0).map(|s| s.sent).min();
            let is_opening = connection.stream.is_some() && !connection.connected;
            let patience = connection.course.patience(self.options.timeout).as_nanos() as u64;
            if oldest.is_some_and(|sent| now.saturating_sub(sent) > timeout + REPLY_GRACE_NS) {
                self.broken_as(run, i, Slot::unanswered, "no reply within the timeout");
            } else if is_opening && now.saturating_sub(connection.opened) > patience {
                self.broken(run, i, "no connection within the timeout");
            }
        }
    }

    /// After the drain: records an error for each request without a reply.
    pub(super) fn abandon_in_flight(&mut self, run: &mut Run<'_>) {
        let mut abandoned: Vec<Slot> = self.again.drain(..).collect();
        // A connection that is still being opened keeps its login, which it has yet to send.
        let waiting =
            |connection: &&mut Connection<P>| connection.free.len() < connection.slots.len();
        for connection in self.connections.iter_mut().filter(waiting) {
            abandoned.extend(connection.take_all());
            connection.stream = None;
            connection.connected = false;
        }
        for slot in &abandoned {
            self.give_up(run, slot, slot.unanswered(), || "no reply when the run ended".into());
        }
    }
}

/// Connects to the first endpoint that replies, starting with number `at`. Endpoints that did not
/// reply to an earlier connection are tried last, because each may take the whole timeout.
pub(super) fn connect_somewhere(
    endpoints: &[SocketAddr],
    at: usize,
    options: &DriverOptions,
    silent: &mut BTreeSet<SocketAddr>,
) -> Result<(Course, std::net::TcpStream), String> {
    let all = (at..).take(endpoints.len());
    let mut courses: Vec<Course> = all.map(|at| Course::new(endpoints, at)).collect();
    courses.sort_by_key(|course| silent.contains(&course.endpoint));
    let mut causes = Vec::new();
    for course in courses {
        if options.stop.load(Ordering::Relaxed) {
            return Err("interrupted".into());
        }
        let endpoint = course.endpoint;
        match std::net::TcpStream::connect_timeout(&endpoint, options.timeout) {
            Ok(stream) => return Ok((course, stream)),
            Err(e) => causes.push(format!("connecting to {endpoint}: {e}")),
        }
        silent.insert(endpoint);
    }
    Err(format!("{}; check that the server is running", causes.join("; ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;
    use std::sync::Arc;
    use std::time::Duration;

    fn options(endpoints: &[SocketAddr]) -> DriverOptions {
        DriverOptions {
            endpoints: endpoints.to_vec(),
            clients: 1,
            pipeline: 1,
            timeout: Duration::from_secs(10),
            progress: false,
            spin: false,
            tls: None,
            stop: Arc::default(),
        }
    }

    #[test]
    fn who_did_not_answer_one_connection_is_asked_last_by_the_others() {
        let listen = || TcpListener::bind("127.0.0.1:0").unwrap();
        let back = listen();
        let alive = listen();
        let [back, alive] = [&back, &alive].map(|listener| listener.local_addr().unwrap());
        // No server listens on port 1.
        let gone = SocketAddr::from(([127, 0, 0, 1], 1));
        let mut silent = BTreeSet::from([back]);
        let mut connect = |endpoints: &[SocketAddr]| {
            connect_somewhere(endpoints, 0, &options(endpoints), &mut silent).unwrap().0.endpoint
        };
        assert_eq!(connect(&[back, gone, alive]), alive);
        assert_eq!(connect(&[gone, back]), back, "when there is no other");
        assert_eq!(silent, BTreeSet::from([back, gone]));
    }

    #[test]
    fn nobody_is_asked_after_the_signal_to_end() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let options = options(&[listener.local_addr().unwrap()]);
        options.stop.store(true, Ordering::Relaxed);
        let connected = connect_somewhere(&options.endpoints, 0, &options, &mut BTreeSet::new());
        assert_eq!(connected.unwrap_err(), "interrupted");
    }
}
