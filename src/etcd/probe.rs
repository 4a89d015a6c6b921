//! [`Probe`]: the pages `/health`, `/livez`, and `/readyz`, with etcd's checks and bodies.
//!
//! | Page | Checks |
//! |---|---|
//! | `/health` | the alarms `NOSPACE` and `CORRUPT`, a leader, and a linearizable read |
//! | `/health?serializable=true` | the alarms, and a serializable read |
//! | `/livez` | `serializable_read` |
//! | `/readyz` | `data_corruption`, `serializable_read`, `linearizable_read`, `non_learner` |
//!
//! `?exclude=NAME` skips an alarm or a check. A path such as `/readyz/NAME` runs only one check.

/// The content type of `/livez` and `/readyz`.
const TEXT: &str = "text/plain; charset=utf-8";

/// The part of a node's state that only probes need.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Condition {
    /// Puts are refused, because the disk is full or a client has raised the alarm.
    pub is_out_of_space: bool,
    /// An sstable could not be read.
    pub is_corrupt: bool,
    /// The node knows no leader.
    pub lacks_leader: bool,
    /// The node is a member that does not vote.
    pub is_learner: bool,
}

/// Why each kind of read fails; `None` if it succeeds.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ReadFailures {
    /// A read of the node's own state.
    pub serializable: Option<String>,
    /// A read that includes all acknowledged writes.
    pub linearizable: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Check {
    NoSpace,
    Corrupt,
    Leader,
    Serializable,
    Linearizable,
    NonLearner,
}
use Check::{Corrupt, Leader, Linearizable, NoSpace, NonLearner, Serializable};

impl Check {
    /// In the order of a report.
    const ALL: [Self; 6] = [NoSpace, Corrupt, Leader, Serializable, Linearizable, NonLearner];

    /// Its name in `/livez` and `/readyz`.
    const fn name(self) -> &'static str {
        match self {
            NoSpace => "space",
            Corrupt => "data_corruption",
            Leader => "leader",
            Serializable => "serializable_read",
            Linearizable => "linearizable_read",
            NonLearner => "non_learner",
        }
    }

    const fn bit(self) -> u8 {
        1 << self as u8
    }

    fn failure(self, condition: Condition, reads: &ReadFailures) -> Option<&str> {
        match self {
            NoSpace => condition.is_out_of_space.then_some("ALARM NOSPACE"),
            Corrupt => condition.is_corrupt.then_some("ALARM CORRUPT"),
            Leader => condition.lacks_leader.then_some("RAFT NO LEADER"),
            Serializable => reads.serializable.as_deref(),
            Linearizable => reads.linearizable.as_deref(),
            NonLearner => condition.is_learner.then_some("this member is a learner"),
        }
    }
}

/// The form of the body.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Body {
    /// JSON with the first failure.
    Health,
    /// `ok`, or a line for each check if one fails.
    Brief,
    /// A line for each check.
    Verbose,
}

/// A request for one of the pages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Probe {
    /// The bits of the selected checks.
    checks: u8,
    body: Body,
}

impl Probe {
    /// The probe with this path and query; `None` if there is no such page.
    #[must_use]
    pub fn parse(path: &str, query: &str) -> Option<Self> {
        let pairs = || query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        let has = |key, value| pairs().any(|pair| pair == (key, value));
        if path == "/health" {
            let reads = match has("serializable", "true") {
                true => Serializable.bit(),
                false => Leader.bit() | Linearizable.bit(),
            };
            let alarms = [(NoSpace, "NOSPACE"), (Corrupt, "CORRUPT")].into_iter();
            let alarms = alarms.filter(|(_, name)| !has("exclude", name));
            let checks = alarms.fold(reads, |bits, (check, _)| bits | check.bit());
            return Some(Self { checks, body: Body::Health });
        }
        let path = path.strip_prefix('/')?;
        let (page, only) = path.split_once('/').map_or((path, None), |(a, b)| (a, Some(b)));
        let all: &[Check] = match page {
            "livez" => &[Serializable],
            "readyz" => &[Corrupt, Serializable, Linearizable, NonLearner],
            _ => return None,
        };
        let checks = match only {
            Some(name) => all.iter().find(|check| check.name() == name)?.bit(),
            None => all.iter().filter(|it| !has("exclude", it.name())).map(|it| it.bit()).sum(),
        };
        let is_verbose = pairs().any(|(key, _)| key == "verbose");
        Some(Self { checks, body: if is_verbose { Body::Verbose } else { Body::Brief } })
    }

    /// The content type of its response.
    #[must_use]
    pub fn content_type(self) -> &'static str {
        if self.body == Body::Health { "application/json" } else { TEXT }
    }

    /// Whether this is the page `/health`.
    pub(crate) fn is_health(self) -> bool {
        self.body == Body::Health
    }

    pub(crate) const fn has(self, check: Check) -> bool {
        self.checks & check.bit() != 0
    }

    /// Whether the node passes, and the body of the response.
    #[must_use]
    pub fn answer(self, condition: Condition, reads: &ReadFailures) -> (bool, String) {
        let checks = Check::ALL.into_iter().filter(|check| self.has(*check));
        let results = checks.map(|check| (check, check.failure(condition, reads)));
        let first_failure = results.clone().find_map(|(check, why)| Some((check, why?)));
        let passes = first_failure.is_none();
        let lines = results.map(|(check, failure)| match failure {
            None => format!("[+]{} ok\n", check.name()),
            Some(why) => format!("[-]{} failed: {why}\n", check.name()),
        });
        let body = match self.body {
            Body::Health => {
                let reason = match first_failure {
                    Some((Serializable | Linearizable, _)) => "RANGE ERROR",
                    other => other.map_or("", |(_, why)| why),
                };
                format!("{{\"health\":\"{passes}\",\"reason\":\"{reason}\"}}")
            }
            _ if !passes => lines.collect(),
            Body::Brief => "ok\n".to_owned(),
            Body::Verbose => lines.chain(["ok\n".to_owned()]).collect(),
        };
        (passes, body)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ask(target: &str, condition: Condition) -> (bool, String) {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let linearizable = condition.lacks_leader.then(|| "no leader".to_owned());
        let reads = ReadFailures { serializable: None, linearizable };
        Probe::parse(path, query).expect(target).answer(condition, &reads)
    }

    #[test]
    fn each_fault_fails_its_own_pages() {
        let well = Condition::default();
        let faults = [
            well,
            Condition { is_out_of_space: true, ..well },
            Condition { is_corrupt: true, ..well },
            Condition { lacks_leader: true, ..well },
            Condition { is_learner: true, ..well },
        ];
        for (target, expected) in [
            ("/health", "+---+"),
            ("/health?serializable=false", "+---+"),
            ("/health?serializable=true", "+--++"),
            ("/health?exclude=NOSPACE&serializable=true", "++-++"),
            ("/health?exclude=CORRUPT&exclude=NOSPACE", "+++-+"),
            ("/livez", "+++++"),
            ("/readyz", "++---"),
            ("/readyz?exclude=linearizable_read&exclude=non_learner", "++-++"),
            ("/readyz/linearizable_read", "+++-+"),
            ("/readyz/data_corruption", "++-++"),
        ] {
            let signs = faults.map(|fault| if ask(target, fault).0 { '+' } else { '-' });
            assert_eq!(String::from_iter(signs), expected, "{target}");
        }
    }

    #[test]
    fn bodies_have_the_form_of_etcd() {
        let well = Condition::default();
        let alone = Condition { lacks_leader: true, ..well };
        assert_eq!(ask("/health", well).1, r#"{"health":"true","reason":""}"#);
        assert_eq!(ask("/health", alone).1, r#"{"health":"false","reason":"RAFT NO LEADER"}"#);
        assert_eq!(ask("/readyz", well).1, "ok\n");
        assert_eq!(ask("/livez?verbose", well).1, "[+]serializable_read ok\nok\n");
        assert_eq!(
            ask("/readyz?exclude=data_corruption&exclude=non_learner", alone).1,
            "[+]serializable_read ok\n[-]linearizable_read failed: no leader\n"
        );
    }

    #[test]
    fn other_paths_are_no_probes() {
        for path in ["", "/healthz", "/health/", "/livez/", "/livez/non_learner", "/readyz/leader"]
        {
            assert_eq!(Probe::parse(path, ""), None, "{path}");
        }
    }
}
