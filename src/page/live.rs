//! The [`report`] of a running node, and the [`Composer`] that turns the reports of all members
//! into a frame. `proto-spec/peer.md` describes how they travel.

use crate::error_texts;
use crate::frame::{self, Event, Frame};
use crate::roles::Roles;
use crate::traffic::{INTERVALS, Traffic};
use beachdb_base::Nanos;
use beachdb_doctor::rules::diagnose;
use beachdb_doctor::survey::{self, Answer, Survey};
use beachdb_node::Node;
use beachdb_proto::documents::{Document, MemberStatus, MembersStatus, Settings, Stats, Status};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The parts of a report that the server keeps.
pub struct Records<'a> {
    /// The node's requests.
    pub traffic: &'a mut Traffic,
    /// Its changes of role.
    pub roles: &'a Roles,
    /// Its last slow requests, the newest first.
    pub slow: Vec<Value>,
}

/// A report, with the documents as they are written or as they are read.
#[derive(Deserialize, Serialize)]
struct Report<Status, Stats, Members> {
    status: Status,
    stats: Stats,
    members: Members,
    node: Value,
    regions: Vec<Value>,
    events: Vec<Event>,
    /// The time of the report, on the clock of the events.
    at_ms: f64,
}

type ReadReport = Report<Document<Status>, Document<Stats>, Document<MembersStatus>>;

/// The state of a node as JSON: the documents for the doctor, and its part of a frame.
pub fn report(node: &Node, now: Nanos, records: Records<'_>) -> Vec<u8> {
    let mut status = node.status(now);
    // The other settings would appear in findings, and the HTTP port shows no settings.
    status.settings = status.settings.map(|all| Settings { join: all.join, ..Settings::default() });
    let mut stats = node.stats(now);
    stats.events.clear();

    let mut part = frame::node(node, now);
    let links = status.links.iter().filter(|link| link.lane == "raft").map(|link| {
        let state = if !link.is_up() {
            "down"
        } else if link.slow {
            "slow"
        } else {
            "up"
        };
        json!({"to": link.node, "state": state, "round_trip_us": link.round_trip_us})
    });
    part["links"] = links.collect();
    part["requests"] = records.traffic.frame(now, INTERVALS);
    part["slow"] = records.slow.into();
    part["watches"] = stats.reads.watches.into();

    // The bounds of a region are keys, so they are left out.
    let map = node.region_map();
    let regions = map.iter().filter(|_| node.has_other_regions()).map(|region| {
        let is_own = region.id == node.region_id();
        json!({"id": region.id.0, "leader": region.leader, "voters": region.addresses, "is_own": is_own})
    });
    let report = Report {
        status,
        stats,
        members: node.members(),
        node: part,
        regions: regions.collect(),
        events: records.roles.events().collect(),
        at_ms: frame::millis(now),
    };
    serde_json::to_vec(&report).expect("a report has string keys")
}

/// A report that has arrived.
#[derive(Clone)]
pub struct Received<B> {
    /// The node that has sent it.
    pub from: u64,
    /// The result of [`report`].
    pub json: B,
    /// The wall-clock times between which it was written, in milliseconds since 1970.
    pub between_ms: (u64, u64),
}

/// Composes the frames of one node's page. The findings compare each survey with the one before.
#[derive(Debug, Default)]
pub struct Composer {
    /// The last survey, and its time on the monotonic clock.
    earlier: Option<(Nanos, Survey)>,
}

impl Composer {
    /// The frame for these reports as JSON. `own` is that of the node which serves the page.
    pub fn compose<B: AsRef<[u8]>>(
        &mut self,
        now: Nanos,
        own: &Received<B>,
        others: &[Received<B>],
    ) -> String {
        let mut frame =
            Frame { at_ms: own.between_ms.1 as f64, via: Some(own.from), ..Frame::default() };
        let mut survey = Survey { asked_by: Some(own.from), ..Survey::default() };

        // 1. Take the nodes that have reported.
        for received in std::iter::once(own).chain(others) {
            let Ok(report) = serde_json::from_slice::<ReadReport>(received.json.as_ref()) else {
                continue;
            };
            if report.node["node"] == received.from {
                add(&mut frame, &mut survey, received, report);
            }
        }

        // 2. Add the other members, with the error of the link to each.
        let own_answer = survey.answers().next().map(|(_, answer)| answer);
        let is_silent =
            |member: &&MemberStatus| survey.answers().all(|(node, _)| node != member.node);
        let silent = survey.members().iter().filter(is_silent).map(|member| {
            let error = link_error(own_answer, member);
            survey::Node::new(member.client_address.clone(), Some(member.node), Err(error))
        });
        let silent: Vec<_> = silent.collect();
        let numbers = silent.iter().filter_map(|node| node.number);
        frame.nodes.extend(numbers.map(|number| frame::absent(number, "no reply")));
        survey.nodes.extend(silent);
        survey.nodes.sort_by_key(|node| node.number);
        frame.nodes.sort_by_key(|node| node["node"].as_u64());
        for (node, surveyed) in frame.nodes.iter_mut().zip(&survey.nodes) {
            node["address"] = surveyed.endpoint.clone().into();
        }

        // 3. Run the doctor's rules.
        if let Some((at, earlier)) = &self.earlier {
            survey.compare(earlier, now.since(*at) as f64 / 1e9);
        }
        frame.findings = diagnose(&survey);
        frame.cluster = survey.cluster().to_owned();
        frame.cluster_uid = survey.best().and_then(|best| best.status.cluster_uid.clone());
        let archive = survey.leader().and_then(|(_, leader)| leader.status.archive);
        frame.archive = archive.as_ref().map(beachdb_doctor::archive::summary);
        self.earlier = Some((now, survey));

        json!(frame).to_string()
    }
}

fn add<B>(frame: &mut Frame, survey: &mut Survey, received: &Received<B>, report: ReadReport) {
    let Report { status, stats, members, node, regions, events, at_ms } = report;
    let (earliest_ms, latest_ms) = received.between_ms;
    // The node's own clock is more exact, unless it is wrong.
    let written_ms = status.wall_ms.unwrap_or(latest_ms).max(earliest_ms).min(latest_ms);
    let offset_ms = written_ms as f64 - at_ms;
    let events = events.into_iter().map(|event| Event {
        id: Some(format!("{} at {}", event.text, event.at_ms)),
        at_ms: event.at_ms + offset_ms,
        ..event
    });
    frame.events.extend(events);
    frame.nodes.push(node);
    if frame.regions.is_empty() {
        frame.regions = regions;
    }

    let ahead = |wall_ms: u64, of_ms: u64| wall_ms.wrapping_sub(of_ms) as i64;
    let ahead_ms = status.wall_ms.map(|ms| (ahead(ms, latest_ms), ahead(ms, earliest_ms)));
    let address = status.member(received.from).map(|member| member.client_address.clone());
    let answer = Answer {
        status,
        stats,
        members,
        clients: None,
        users: None,
        refusal: None,
        earlier: None,
        ahead_ms,
    };
    let address = address.unwrap_or_default();
    survey.nodes.push(survey::Node::new(address, Some(received.from), Ok(answer)));
}

/// Why a member has not reported, in the words by which the doctor chooses a remedy.
fn link_error(own: Option<&Answer>, member: &MemberStatus) -> String {
    let link = own.and_then(|own| own.status.links.iter().find(|link| link.node == member.node));
    let error = match link {
        Some(link) if link.is_up() => "no answer to the request for its report",
        _ => link.and_then(|link| link.last_error.as_deref()).unwrap_or("no connection"),
    };
    error_texts::as_client_error(&member.peer_address, error)
}
