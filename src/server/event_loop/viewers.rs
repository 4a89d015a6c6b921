//! The loop's work for the page: it answers the members that ask for its report, and it sends
//! frames to its own viewers.

use super::{EventLoop, wall_ms};
use crate::event_loop::service::Service;
use crate::observation::http::HttpPort;
use beachdb_base::Nanos;
use beachdb_env::Completion;
use beachdb_page::live::{Received, Records};
use beachdb_proto::peer::ReportFrame;
use bytes::Bytes;

/// A report has this many slow requests.
const SLOW_REQUESTS: usize = 8;

impl<S: Service> EventLoop<S> {
    pub(super) fn has_viewers(&self) -> bool {
        self.http.as_ref().is_some_and(HttpPort::has_viewers)
    }

    /// Runs at the end of each turn.
    pub(super) fn serve_viewers(&mut self, now: Nanos) {
        if let Some(standing) = self.service.standing() {
            self.roles.note(now, self.settings.node_id, standing);
        }
        let begins_round = self.has_viewers() && self.rounds.is_due(now);
        if begins_round || self.peers.has_reports() {
            self.exchange_reports(now, begins_round);
        }
        self.rounds.compose(now, &*self.jobs);
    }

    fn exchange_reports(&mut self, now: Nanos, begins_round: bool) {
        let mut askers = Vec::new();
        for (from, frame) in self.peers.take_reports() {
            match frame.is_request() {
                true => askers.push(from),
                false => self.rounds.receive((now, wall_ms()), from, frame.json),
            }
        }
        if askers.is_empty() && !begins_round {
            return;
        }
        let wall_ms = wall_ms();
        self.service.set_links(self.peers.status(now), wall_ms);
        let slow = self.records.slow_without_clients(now, SLOW_REQUESTS);
        let records = Records { traffic: &mut self.traffic, roles: &self.roles, slow };
        let json = Bytes::from(self.service.report(now, records));
        for to in askers {
            self.peers.send_report(to, &ReportFrame { json: json.clone() });
        }
        if begins_round {
            let is_member = |node: &_| self.service.known(*node) != 0;
            let asked: Vec<_> = self.peers.reporters().filter(is_member).collect();
            let request = ReportFrame { json: Bytes::new() };
            asked.iter().for_each(|to| self.peers.send_report(*to, &request));
            let own =
                Received { from: self.settings.node_id, json, between_ms: (wall_ms, wall_ms) };
            self.rounds.begin(now, own, &asked);
        }
        self.peers.flush(now);
    }

    /// Sends a composed frame to the viewers. Returns the completion of any other job.
    pub(super) fn composed(&mut self, now: Nanos, done: Completion) -> Option<Completion> {
        let frame = match self.rounds.job_done(done) {
            Ok(frame) => frame,
            Err(other) => return Some(other),
        };
        if let Some(http) = &mut self.http {
            http.broadcast(now, &format!("data: {frame}\n\n").into());
        }
        None
    }
}
