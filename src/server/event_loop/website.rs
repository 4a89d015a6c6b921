//! [`Website`]: the loop's work for the HTTP port. It fills the pages, answers the members that ask
//! for its report, and sends frames to the viewers of the live page.

use super::context::Context;
use crate::audit::Request;
use crate::http::rounds::Rounds;
use crate::http::{HttpPort, Pages};
use crate::jobs::{self, JobResult};
use crate::observation::counters::Gauges;
use crate::peers::known_incarnation;
use beachdb_base::Nanos;
use beachdb_base::breakdown::Breakdown;
use beachdb_env::Lane;
use beachdb_etcd::Condition;
use beachdb_page::live::{self, Composer, Received, Records};
use beachdb_page::traffic::Traffic;
use beachdb_proto::peer::ReportFrame;
use beachdb_proto::{ErrorCode, ErrorReply, Opcode, Refusal, Reply, Response};
use bytes::Bytes;
use std::io;
use std::net::SocketAddr;

/// A report has this many slow requests.
const SLOW_REQUESTS: usize = 8;

/// The HTTP port, and the records for the live page. Other members show them even if this node's
/// port is off.
pub(super) struct Website {
    pub http: HttpPort,
    traffic: Traffic,
    rounds: Rounds,
}

impl Website {
    pub fn new(http: HttpPort) -> Self {
        Self { http, traffic: Traffic::default(), rounds: Rounds::default() }
    }

    /// Serves the listener or the connection that has this token.
    pub fn serve(&mut self, cx: &mut Context, token: usize, gauges: Gauges, is_draining: bool) {
        cx.update_links();
        self.http.on_event(token, cx.now, &cx.settings.tls, &View { cx, gauges, is_draining });
        cx.plan_sweep();
    }

    /// Counts a reply for the live page.
    #[inline]
    pub fn answered(&mut self, cx: &Context, opcode: Opcode, reply: &Reply, path: &Breakdown) {
        let response = match reply {
            Reply::Done(response) => response,
            Reply::Refused(Refusal { error, .. }) => {
                &Response::Error(ErrorReply::new(error.code, error.effect, ""))
            }
            Reply::Described(_) => return,
        };
        self.traffic
            .answered(cx.now, (opcode, response.plain()), path, || cx.service.node().last_seq());
    }

    /// When the next round of reports begins or ends.
    pub fn next_round(&self) -> Option<Nanos> {
        self.rounds.next_wakeup(self.http.has_viewers())
    }

    /// Runs at the end of each turn.
    pub fn serve_viewers(&mut self, cx: &mut Context) {
        let begins_round = self.http.has_viewers() && self.rounds.is_due(cx.now);
        if begins_round || cx.peers.has_reports() {
            self.exchange_reports(cx, begins_round);
        }
        if let Some(compose) = self.rounds.compose(cx.now) {
            // Other lanes may hang with a disk or a resolver, and then the page is needed most.
            jobs::submit(&*cx.jobs, Lane::Settings, || {
                let (composer, frame) = compose();
                JobResult::PageFrame(composer, frame)
            });
        }
    }

    fn exchange_reports(&mut self, cx: &mut Context, begins_round: bool) {
        let mut askers = Vec::new();
        for (from, frame) in cx.peers.take_reports() {
            if frame.is_request() {
                askers.push(from);
            } else {
                cx.login_clock.receive(cx.now, from, &frame.json);
                self.rounds.receive((cx.now, cx.wall_ms()), from, frame.json);
            }
        }
        if askers.is_empty() && !begins_round {
            return;
        }

        let wall_ms = cx.wall_ms();
        cx.update_links();
        let slow = cx.records.slow_without_clients(cx.now, SLOW_REQUESTS);
        let records = Records { traffic: &mut self.traffic, roles: &cx.records.roles, slow };
        let json = Bytes::from(live::report(cx.service.node(), cx.now, records));
        for to in askers {
            cx.peers.send_report(to, &ReportFrame { json: json.clone() });
        }

        if begins_round {
            let is_member = |node: &_| known_incarnation(cx.service.node(), *node) != 0;
            let asked: Vec<_> = cx.peers.reporters().filter(is_member).collect();
            let request = ReportFrame { json: Bytes::new() };
            asked.iter().for_each(|to| cx.peers.send_report(*to, &request));
            let own = Received { from: cx.node_id(), json, between_ms: (wall_ms, wall_ms) };
            self.rounds.begin(cx.now, own, &asked);
        }
        cx.peers.flush(cx.now);
    }

    /// Sends a composed frame to the viewers.
    pub fn broadcast(&mut self, now: Nanos, composer: Composer, frame: &str) {
        self.rounds.finish(composer);
        self.http.broadcast(now, &format!("data: {frame}\n\n").into());
    }
}

/// The content of the pages at one moment.
struct View<'a> {
    cx: &'a Context,
    gauges: Gauges,
    is_draining: bool,
}

impl Pages for View<'_> {
    fn ready(&self) -> Result<(), String> {
        if self.is_draining {
            return Err("draining, about to stop".into());
        }
        self.cx.ready()
    }

    /// The reply to STATUS without the settings, because this page has no authentication.
    fn status(&self) -> String {
        let node = self.cx.service.node();
        let mut status = node.status(self.cx.now);
        status.settings = None;
        serde_json::to_string(&status).expect("the status has string keys and finite numbers")
    }

    fn metrics(&self) -> String {
        self.cx.metrics(self.gauges)
    }

    fn condition(&self) -> Condition {
        self.cx.condition()
    }

    fn wall_s(&self) -> Option<u64> {
        Some(self.cx.wall_ms() / 1_000)
    }

    fn is_own_name(&self, name: &str) -> bool {
        self.cx.is_own_name(name)
    }

    fn note_foreign_host(&self, client: SocketAddr) {
        let request = Request::new("request", "foreign_host");
        self.cx.audit_event(client, None, request, Err(ErrorCode::PermissionDenied));
    }

    fn note_failure(&self, client: SocketAddr, error: &io::Error) {
        self.cx.audit_failed_read(client, error);
    }
}
