//! The documents of all nodes of a cluster, and their changes between two queries: for `doctor` and
//! `top`.
//!
//! Each node is asked for STATUS, STATS, and MEMBERS on one connection, all nodes at the same time.
//! Those that the given endpoints do not name are found in the membership.

use super::Session;
use super::nodes::{ask, ask_with};
use beachdb_client::{Client, ClientError, ClientOptions, ErrorCode};
use beachdb_env::os::wall_clock;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Requests that only look at a node.
const OF_TOOLS: [&str; 7] = ["HELLO", "PING", "STATUS", "STATS", "MEMBERS", "MONITOR", "TRACE"];

/// What a node said, or why it did not.
#[derive(Clone, Debug)]
pub struct Node {
    /// Where it was asked.
    pub endpoint: String,
    /// Its number, when it is known.
    pub number: Option<u64>,
    /// `Err`: why there is no answer, for people.
    pub answer: Result<Answer, String>,
}

/// The documents of one node.
#[derive(Clone, Debug, Default)]
pub struct Answer {
    /// STATUS.
    pub status: Value,
    /// STATS.
    pub stats: Value,
    /// MEMBERS.
    pub members: Value,
    /// TRACE of the clients; null if it was not asked for, or the user is no admin.
    pub clients: Value,
    /// Why the node has refused the login or the expected cluster. It has then answered without
    /// them.
    pub refusal: Option<String>,
    /// STATS of an earlier look; null: there was none, or the node was started since.
    pub earlier: Value,
    /// Milliseconds by which the node's clock is ahead of ours: at least, and at most. Between them
    /// lies the time that asking took.
    pub ahead_ms: Option<(i64, i64)>,
}

/// All nodes at one moment.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// By number; first those whose number is not known.
    pub nodes: Vec<Node>,
    /// Seconds since the earlier look; 0: there was none.
    pub seconds: f64,
}

/// The three documents as an array, and our time before and after the first one.
fn documents(client: &mut Client) -> Result<String, ClientError> {
    let (before, status, after) = (wall_clock(), client.status()?, wall_clock());
    let (before, after) = (before.as_millis(), after.as_millis());
    Ok(format!("[{status},{},{},{before},{after}]", client.stats()?, client.members()?))
}

/// The same, and then the document about the clients.
fn documents_and_clients(client: &mut Client) -> Result<String, ClientError> {
    let documents = documents(client)?;
    let clients = client.clients().unwrap_or_else(|_| "null".to_owned());
    Ok(format!("{},{clients}]", documents.trim_end_matches(']')))
}

type Call = fn(&mut Client) -> Result<String, ClientError>;

impl Survey {
    /// Asks the given endpoints, then the members that none of them is.
    #[must_use]
    pub fn take(session: &Session) -> Self {
        Self::take_by(session, documents)
    }

    /// The same, with the clients of each node. This costs a node with many connections some
    /// milliseconds.
    #[must_use]
    pub fn take_with_clients(session: &Session) -> Self {
        Self::take_by(session, documents_and_clients)
    }

    fn take_by(session: &Session, call: Call) -> Self {
        let mut survey = Self::default();
        survey.ask(
            session,
            call,
            session.global.endpoints.iter().map(|e| (None, e.clone())).collect(),
        );
        let known: Vec<u64> = survey.nodes.iter().filter_map(|node| node.number).collect();
        let mut others = BTreeMap::new();
        for member in survey.answers().flat_map(|(_, answer)| list(&answer.members["members"])) {
            if let (Some(number), Some(address)) =
                (member["node"].as_u64(), member["client_address"].as_str())
                && !known.contains(&number)
                && !address.is_empty()
            {
                others.insert(number, address.to_owned());
            }
        }
        // An address that was given and did not answer need not be asked once more.
        for (number, address) in &others {
            if let Some(node) = survey.nodes.iter_mut().find(|node| node.endpoint == *address) {
                node.number = Some(*number);
            }
        }
        others.retain(|_, address| survey.nodes.iter().all(|node| node.endpoint != *address));
        survey.ask(
            session,
            call,
            others.into_iter().map(|(n, address)| (Some(n), address)).collect(),
        );
        // Two endpoints may lead to one node.
        survey.nodes.sort_by_key(|node| node.number);
        survey.nodes.dedup_by(|b, a| a.number.is_some() && a.number == b.number);
        survey
    }

    fn ask(&mut self, session: &Session, call: Call, whom: Vec<(Option<u64>, String)>) {
        let endpoints: Vec<String> = whom.iter().map(|(_, endpoint)| endpoint.clone()).collect();
        for ((number, _), answer) in whom.iter().zip(ask(session, &endpoints, call)) {
            let said = answer.document.map_err(|e| e.to_string());
            self.nodes.push(Node::new(answer.endpoint, *number, said));
        }
    }

    /// If no node has answered, asks those that have refused the login or the expected cluster
    /// again without them. They may have formed a new cluster, which has no users.
    pub fn ask_again_as_stranger(&mut self, session: &Session) {
        if self.answers().next().is_some() {
            return;
        }
        let options = ClientOptions { login: None, cluster: String::new(), ..session.options(&[]) };
        let codes = [ErrorCode::AuthFailed, ErrorCode::WrongCluster];
        for node in &mut self.nodes {
            if let Err(refusal) = &node.answer
                && codes.iter().any(|code| refusal.contains(code.name()))
                && let Some(again) =
                    ask_with(&options, std::slice::from_ref(&node.endpoint), documents).pop()
                && let Ok(said) = again.document
            {
                let (refusal, again) =
                    (Some(refusal.clone()), Node::new(again.endpoint, None, Ok(said)));
                *node = Node {
                    answer: again.answer.map(|answer| Answer { refusal, ..answer }),
                    ..again
                };
            }
        }
    }

    /// Remembers what was said `seconds` ago.
    pub fn compare(&mut self, earlier: &Self, seconds: f64) {
        self.seconds = seconds;
        for node in &mut self.nodes {
            let Ok(answer) = &mut node.answer else { continue };
            let before = earlier.answers().find(|(number, _)| Some(*number) == node.number);
            let uptime = |answer: &Answer| answer.status["uptime_ms"].as_u64();
            if let Some((_, before)) = before.filter(|(_, b)| uptime(b) <= uptime(answer)) {
                answer.earlier = before.stats.clone();
            } else if uptime(answer).is_none_or(|ms| ms as f64 > seconds * 1e3) {
                // It was not heard the first time: nothing is known of the time between, and what
                // it counted in its life is not of it.
                answer.earlier = answer.stats.clone();
            }
            // Else it was started meanwhile, and has counted from 0.
        }
    }

    /// The numbers and documents of those that answered.
    pub fn answers(&self) -> impl Iterator<Item = (u64, &Answer)> {
        self.nodes.iter().filter_map(|node| Some((node.number?, node.answer.as_ref().ok()?)))
    }

    /// Where the node with this number was asked.
    #[must_use]
    pub fn endpoint(&self, node: u64) -> &str {
        self.nodes
            .iter()
            .find(|one| one.number == Some(node))
            .map_or("HOST:PORT", |one| &one.endpoint)
    }

    /// What the leader said, if it answered; of several that say so (one of them does not know yet)
    /// that of the highest term.
    #[must_use]
    pub fn leader(&self) -> Option<(u64, &Answer)> {
        let leads = |answer: &Answer| answer.status["role"] == "leader";
        let leaders = self.answers().filter(|(_, answer)| leads(answer));
        leaders.max_by_key(|(_, answer)| answer.status["term"].as_u64())
    }

    /// The answer of the leader, or else of the node with the latest term.
    #[must_use]
    pub fn best(&self) -> Option<&Answer> {
        let latest = || {
            let term = |answer: &Answer| answer.status["term"].as_u64();
            self.answers().max_by_key(|(_, answer)| term(answer))
        };
        self.leader().or_else(latest).map(|(_, answer)| answer)
    }

    /// Everything as one document, to be looked at later; see [`Survey::from_json`].
    #[must_use]
    pub fn to_json(&self) -> Value {
        let nodes = self.nodes.iter().map(|node| match &node.answer {
            Ok(a) => json!({"endpoint": node.endpoint, "node": node.number, "status": a.status,
                "stats": a.stats, "members": a.members, "clients": a.clients, "refusal": a.refusal,
                "earlier": a.earlier, "ahead_ms": a.ahead_ms}),
            Err(e) => json!({"endpoint": node.endpoint, "node": node.number, "error": e}),
        });
        json!({"schema": 1, "seconds": self.seconds, "nodes": nodes.collect::<Vec<_>>()})
    }

    /// What [`Survey::to_json`] made; `None` when it is something else.
    #[must_use]
    pub fn from_json(document: &Value) -> Option<Self> {
        let node = |value: &Value| {
            let answer = match value["error"].as_str() {
                Some(error) => Err(error.to_owned()),
                None => Ok(Answer {
                    status: value.get("status")?.clone(),
                    stats: value.get("stats")?.clone(),
                    members: value.get("members")?.clone(),
                    clients: value["clients"].clone(),
                    refusal: value["refusal"].as_str().map(str::to_owned),
                    earlier: value["earlier"].clone(),
                    ahead_ms: serde_json::from_value(value["ahead_ms"].clone()).ok().flatten(),
                }),
            };
            let endpoint = value["endpoint"].as_str()?.to_owned();
            Some(Node { endpoint, number: value["node"].as_u64(), answer })
        };
        let nodes = document["nodes"].as_array()?.iter().map(node).collect::<Option<_>>()?;
        Some(Self { nodes, seconds: document["seconds"].as_f64()? })
    }
}

impl Node {
    fn new(endpoint: String, number: Option<u64>, said: Result<Value, String>) -> Self {
        let answer = said.map(|mut all| {
            let ahead = |at: &Value| Some(all[0]["wall_ms"].as_i64()? - at.as_i64()?);
            let ahead_ms = ahead(&all[4]).zip(ahead(&all[3]));
            let [status, stats, members] = [0_usize, 1, 2].map(|at| all[at].take());
            let clients = all.get_mut(5).map(Value::take).unwrap_or_default();
            Answer {
                status,
                stats,
                members,
                clients,
                refusal: None,
                earlier: Value::Null,
                ahead_ms,
            }
        });
        let own = answer.as_ref().ok().and_then(|answer| answer.status["node"].as_u64());
        Self { endpoint, number: own.or(number), answer }
    }
}

/// The elements of an array; none when it is not there.
pub fn list(value: &Value) -> impl Iterator<Item = &Value> + Clone {
    value.as_array().into_iter().flatten()
}

/// A number below several names; 0 when it is not there.
#[must_use]
pub fn number(value: &Value, names: &[&str]) -> u64 {
    names.iter().fold(value, |value, name| &value[*name]).as_u64().unwrap_or_default()
}

impl Answer {
    /// How much a counter of STATS grew since the earlier look, or since the node's start when
    /// there was none.
    #[must_use]
    pub fn grown(&self, names: &[&str]) -> u64 {
        number(&self.stats, names).saturating_sub(number(&self.earlier, names))
    }

    /// Answers since the earlier look, by request and outcome; without those that tools like this
    /// one ask for.
    #[must_use]
    pub fn outcomes(&self) -> BTreeMap<(&str, &str), u64> {
        let mut all = BTreeMap::new();
        let asked = self.stats["outcomes"].as_object().into_iter().flatten();
        for (request, outcomes) in
            asked.filter(|(request, _)| !OF_TOOLS.contains(&request.as_str()))
        {
            for outcome in outcomes.as_object().into_iter().flat_map(|all| all.keys()) {
                let grown = self.grown(&["outcomes", request, outcome]);
                all.insert((request.as_str(), outcome.as_str()), grown);
            }
        }
        all
    }

    /// The samples of a stage since the earlier look.
    #[must_use]
    pub fn stage(&self, stage: &str) -> Histogram {
        let now = Histogram::of(&self.stats["stages"][stage]["buckets"]);
        let before = Histogram::of(&self.earlier["stages"][stage]["buckets"]);
        now.without(&before)
    }

    /// Whether a stage has enough samples since the earlier look to judge by.
    #[must_use]
    pub fn has_late(&self, stage: &str) -> bool {
        self.stage(stage).count() >= 20
    }

    /// The samples of a stage since the earlier look when they are enough to judge by, else since
    /// the start.
    #[must_use]
    pub fn stage_of_late(&self, stage: &str) -> Histogram {
        if self.has_late(stage) {
            self.stage(stage)
        } else {
            Histogram::of(&self.stats["stages"][stage]["buckets"])
        }
    }
}

/// Samples by how long they took: the longest nanoseconds of a bucket, and how many.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Histogram(BTreeMap<u64, u64>);

impl Histogram {
    /// From the `buckets` of a stage.
    #[must_use]
    pub fn of(buckets: &Value) -> Self {
        Self(list(buckets).filter_map(|b| Some((b[0].as_u64()?, b[1].as_u64()?))).collect())
    }

    /// What came after an earlier one of the same stage.
    #[must_use]
    pub fn without(mut self, earlier: &Self) -> Self {
        for (end, samples) in &earlier.0 {
            if let Some(now) = self.0.get_mut(end) {
                *now = now.saturating_sub(*samples);
            }
        }
        self.0.retain(|_, samples| *samples > 0);
        self
    }

    /// All samples.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.0.values().sum()
    }

    /// Nanoseconds that this part of the samples took at most; `None` without samples.
    #[must_use]
    pub fn quantile(&self, part: f64) -> Option<u64> {
        let wanted = ((self.count() as f64 * part).ceil() as u64).max(1);
        let mut seen = 0;
        self.0.iter().find_map(|(end, samples)| {
            seen += samples;
            (seen >= wanted).then_some(*end)
        })
    }
}

/// Nanoseconds for people: `0.35 ms`, `41 ms`, `1.2 s`.
#[must_use]
pub fn time(ns: u64) -> String {
    let ms = ns as f64 / 1e6;
    match ms {
        ..0.1 => format!("{:.0} µs", ms * 1e3),
        ..10.0 => format!("{ms:.1} ms"),
        ..1_000.0 => format!("{ms:.0} ms"),
        ..120_000.0 => format!("{:.1} s", ms / 1e3),
        ..7_200_000.0 => format!("{:.0} min", ms / 6e4),
        _ => format!("{:.1} h", ms / 3.6e6),
    }
}

/// With commas between thousands.
#[must_use]
pub fn grouped(n: u64) -> String {
    let digits = n.to_string();
    let mut out = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_node_counted_before_the_window_is_never_of_the_window() {
        let look = |uptime_ms: u64, gets: u64| {
            let answer = Answer {
                status: json!({"uptime_ms": uptime_ms}),
                stats: json!({"outcomes": {"GET": {"ok": gets}}}),
                ..Answer::default()
            };
            let (endpoint, number) = ("127.0.0.1:7400".to_owned(), Some(1));
            Survey { nodes: vec![Node { endpoint, number, answer: Ok(answer) }], seconds: 0.0 }
        };
        let mut silent = look(0, 0);
        silent.nodes[0].answer = Err("timed out".into());
        let cases = [
            ("it goes on", look(60_000, 500), look(61_000, 520), 20),
            ("it was started meanwhile", look(60_000, 500), look(400, 7), 7),
            ("it did not answer before", silent.clone(), look(61_000, 520), 0),
            ("it was down before", silent, look(400, 7), 7),
        ];
        for (case, before, mut after, gets) in cases {
            after.compare(&before, 1.0);
            let (_, answer) = after.answers().next().unwrap();
            assert_eq!(answer.grown(&["outcomes", "GET", "ok"]), gets, "{case}");
        }
    }

    #[test]
    fn how_far_a_clock_is_ahead_is_known_but_for_the_time_that_asking_took() {
        let node = |status: Value| {
            let said = json!([status, {}, {}, 4_000, 4_300]);
            Node::new("127.0.0.1:7400".to_owned(), Some(1), Ok(said)).answer.unwrap()
        };
        assert_eq!(node(json!({"wall_ms": 5_000})).ahead_ms, Some((700, 1_000)));
        assert_eq!(node(json!({})).ahead_ms, None, "an older node");
    }

    #[test]
    fn what_came_between_two_looks_has_its_own_percentiles() {
        let before = Histogram::of(&json!([[1_000, 90], [5_000, 10]]));
        let after = Histogram::of(&json!([[1_000, 91], [5_000, 10], [9_000, 3]]));
        let between = after.clone().without(&before);
        assert_eq!((between.count(), between.quantile(0.5)), (4, Some(9_000)));
        assert_eq!(between.quantile(0.01), Some(1_000));
        assert_eq!(after.quantile(0.5), Some(1_000));
        assert_eq!(Histogram::of(&Value::Null).quantile(0.5), None);
    }

    #[test]
    fn times_and_counts_are_short() {
        let times = [900, 350_000, 4_060_000, 41_200_000, 1_240_000_000, 600_000_000_000].map(time);
        assert_eq!(times, ["1 µs", "0.3 ms", "4.1 ms", "41 ms", "1.2 s", "10 min"]);
        assert_eq!([0, 999, 1_000, 12_345_678].map(grouped), ["0", "999", "1,000", "12,345,678"]);
    }
}
