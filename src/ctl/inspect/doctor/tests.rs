//! Documents of a real cluster of three (`beachctl doctor --save`), as they are and with something
//! changed.

use super::*;
use crate::cluster::collect::Node;
use crate::cluster::collect::testing::{on, on_all, three_nodes};

/// Three healthy nodes on three machines; node 1 leads.
fn healthy() -> Survey {
    let mut survey = three_nodes();
    assert_eq!(survey.leader().map(|(node, _)| node), Some(1));
    // The saved nodes are older than this field.
    on_all(&mut survey, |a| a.stats["recent"] = json!({"leader_changes": 1, "stood_still": 0}));
    // The real ones were on one machine.
    for node in 1..=3 {
        on_all(&mut survey, |answer| {
            for document in [&mut answer.status, &mut answer.members] {
                document["members"][node - 1]["peer_address"] =
                    format!("10.0.0.{node}:7401").into();
            }
        });
    }
    survey
}

fn silence(survey: &mut Survey, node: usize) {
    survey.nodes[node - 1].answer = Err(format!("10.0.0.{node}:7400: connection refused"));
    for document in ["status", "members"] {
        on_all(survey, |answer| {
            let document =
                if document == "status" { &mut answer.status } else { &mut answer.members };
            if !document["members"][node - 1]["progress"].is_null() {
                document["members"][node - 1]["progress"]["recent"] = false.into();
            }
        });
    }
    on_all(survey, |answer| {
        for link in answer.status["links"].as_array_mut().unwrap() {
            if link["node"] == node {
                link["state"] = "waiting".into();
            }
        }
    });
}

/// The only finding.
fn one(survey: &Survey) -> Finding {
    let mut found = rules::diagnose(survey);
    assert_eq!(found.len(), 1, "{found:#?}");
    found.remove(0)
}

#[test]
fn a_healthy_cluster_has_no_findings_and_that_of_one_machine_is_told() {
    let survey = healthy();
    assert_eq!(rules::diagnose(&survey), []);
    let text = report(&survey, &[]);
    assert!(
        text.ends_with("3 of 3 nodes answered, node 1 leads\nhealthy: nothing to do\n"),
        "{text}"
    );
    let again = Survey::from_json(&survey.to_json()).unwrap();
    assert_eq!(again.to_json(), survey.to_json());
    let mut near = survey;
    on_all(&mut near, |a| a.members["members"][2]["peer_address"] = "10.0.0.1:8401".into());
    let found = one(&near);
    assert_eq!((found.rule, found.level, found.nodes), ("one_machine", Level::Soon, vec![1, 3]));
    assert_eq!(found.what, "nodes 1 and 3 run on one machine; if it fails, writes stop");
}

#[test]
fn a_silent_node_is_urgent_when_the_next_failure_stops_writes() {
    let mut survey = healthy();
    silence(&mut survey, 3);
    let found = one(&survey);
    assert_eq!((found.rule, found.level, &found.nodes), ("down", Level::Now, &vec![3]));
    assert_eq!(found.what, "node 3 does not respond; one more failure will stop writes");
    assert_eq!(
        found.seen,
        "2 of 3 voters run, and 2 are needed; 10.0.0.3:7400: connection refused"
    );
    silence(&mut survey, 2);
    assert_eq!(one(&survey).what, "nodes 2 and 3 do not respond; writes have stopped");
    assert!(one(&survey).todo.ends_with("beachd recover --help"), "there may be nothing else");
    silence(&mut survey, 1);
    assert_eq!(one(&survey).what, "no node replies");
    // It answers its leader, but not us.
    let mut survey = healthy();
    survey.nodes[2].answer = Err("timed out".into());
    assert_eq!((one(&survey).rule, one(&survey).level), ("hidden", Level::Soon));
    // A leader that other nodes hear is running, even if it refuses new clients.
    let mut survey = healthy();
    survey.nodes[0].answer = Err("TOO_MANY_CONNECTIONS".into());
    assert_eq!((one(&survey).rule, one(&survey).nodes), ("hidden", vec![1]));
}

#[test]
fn a_dead_node_stays_urgent_under_a_new_leader() {
    let mut survey = healthy();
    silence(&mut survey, 3);
    on(&mut survey, 1, |a| {
        for document in [&mut a.status, &mut a.members] {
            document["members"][2]["progress"]["recent"] = true.into();
            document["members"][2]["progress"]["matched"] = 0.into();
        }
    });
    let found = rules::diagnose(&survey);
    assert!(found.iter().any(|it| (it.rule, it.level) == ("down", Level::Now)), "{found:?}");
}

#[test]
fn nothing_is_to_be_erased_unless_a_majority_of_others_is_whole() {
    let damage = |survey: &mut Survey, node: usize| {
        on(survey, node, |a| {
            a.stats["engine"]["unreadable_tables"] = json!([[7, "7.sst at 4096: checksum"]]);
        });
    };
    let todo = |survey: &Survey, rule: &str| {
        let found = rules::diagnose(survey);
        let advice: Vec<_> = found.into_iter().filter(|f| f.rule == rule).map(|f| f.todo).collect();
        assert!(!advice.is_empty(), "{rule}");
        advice
    };
    let erases = |todo: &String| todo.contains("empty") && !todo.contains("do not erase anything");
    let keeps = |todo: &String| todo.contains("do not erase anything") && !todo.contains("empty");

    let mut survey = healthy();
    damage(&mut survey, 3);
    let advice = todo(&survey, "damage");
    assert!(advice.iter().all(erases), "the two others have everything");
    // A node forgets earlier damage when it restarts.
    assert!(advice[0].contains("beachctl verify"), "{advice:?}");
    // What the last check of all files found counts as well.
    let mut checked = survey.clone();
    let verify = json!({
        "done": true, "bytes": 0, "total_bytes": 9, "tables": 1, "segments": 1, "damaged": 1,
        "faults": ["3.sst is missing"],
    });
    on(&mut checked, 1, |a| a.status["verify"] = verify);
    let advice = todo(&checked, "damage");
    assert!(advice.len() == 2 && advice.iter().all(keeps), "{advice:?}");
    // One that does not answer may be damaged, too; and so may one that is too old to say.
    let mut silent = survey.clone();
    silence(&mut silent, 2);
    for rule in ["damage", "down"] {
        assert!(todo(&silent, rule).iter().all(keeps), "{rule}");
    }
    // A voter with a wiped disk does not count as whole. It has another incarnation.
    let mut wiped = survey.clone();
    on(&mut wiped, 2, |a| a.status["incarnation"] = "00000000000000ab".into());
    assert!(todo(&wiped, "damage").iter().all(keeps));
    // A node that has formed its own cluster in another directory does not count either.
    let mut apart = survey.clone();
    on(&mut apart, 2, |a| {
        a.status["cluster_uid"] = "0000000000000077".into();
        a.status["role"] = "leader".into();
        a.status["term"] = 1_000.into();
        a.members["members"] = json!([a.members["members"][1]]);
    });
    assert!(todo(&apart, "damage").iter().all(keeps));
    on(&mut survey, 2, |a| drop(a.stats["engine"]["unreadable_tables"].take()));
    assert!(todo(&survey, "damage").iter().all(keeps));

    let mut survey = healthy();
    silence(&mut survey, 3);
    assert!(todo(&survey, "down").iter().all(erases), "its disk may be lost, the others are whole");
    // Two voters: without one of them no new one can be added.
    let mut two = healthy();
    two.nodes.pop();
    on_all(&mut two, |a| drop(a.members["members"].as_array_mut().unwrap().pop()));
    damage(&mut two, 2);
    assert!(todo(&two, "damage").iter().all(keeps));
}

/// A read error counts as damage: the node is to be checked, and no other node's disk is to be
/// erased.
/// Guarantee: C7
#[test]
fn who_could_not_read_a_table_is_to_be_checked_and_none_of_those_that_have_everything() {
    let mut survey = healthy();
    on(&mut survey, 2, |a| a.status["read_fault"] = "7.sst at 4096: checksum".into());
    let found = one(&survey);
    assert_eq!((found.rule, found.level, &found.nodes), ("damage", Level::Now, &vec![2]));
    assert!(found.todo.starts_with("run beachctl --endpoints 127.0.0.1:27420 verify"), "{found:?}");
    silence(&mut survey, 3);
    let found = rules::diagnose(&survey);
    let down = found.iter().find(|f| f.rule == "down").expect("node 3 is silent");
    assert!(down.todo.contains("do not erase anything"), "{down:?}");
}

#[test]
fn lost_data_dir_is_told_once_with_what_to_save() {
    let mut survey = healthy();
    on(&mut survey, 2, |a| {
        for field in ["data_dir_lost", "read_only", "not_ready_reason"] {
            a.status[field] = "/data was removed while the node ran".into();
        }
    });
    let found = one(&survey);
    assert_eq!((found.rule, found.level, &found.nodes), ("lost_data_dir", Level::Now, &vec![2]));
    assert!(
        found.todo.contains("beachctl member replace 2"),
        "the others have everything: {found:?}"
    );
    silence(&mut survey, 3);
    let found = rules::diagnose(&survey);
    let todo = |rule| &found.iter().find(|f| f.rule == rule).expect("a finding").todo;
    assert!(todo("lost_data_dir").contains("do not stop it yet"), "{found:?}");
    assert!(todo("down").contains("do not erase anything"), "{found:?}");
}

#[test]
fn full_disk_without_inodes_is_told_as_that() {
    let mut survey = healthy();
    let reason = "3 inodes are free on the disk, with 580911104 bytes of space, and the last 64 are reserved";
    on(&mut survey, 1, |a| a.status["read_only"] = reason.into());
    let found = one(&survey);
    assert!(found.what.contains("no inodes") && found.todo.contains("small"), "{found:?}");
}

#[test]
fn late_archive_is_urgent_if_the_leader_says_so() {
    let archive = |late| {
        json!({"expected": true, "late": late, "index": 5, "lag_entries": 1200, "lag_ms": 45_000,
               "silent_ms": 44_000})
    };
    let mut survey = healthy();
    on_all(&mut survey, |a| a.status["archive"] = archive(false));
    on(&mut survey, 2, |a| a.status["archive"] = archive(true));
    assert_eq!(rules::diagnose(&survey), []);

    on(&mut survey, 1, |a| a.status["archive"] = archive(true));
    let found = one(&survey);
    assert_eq!((found.rule, found.level), ("archive_late", Level::Now));
    assert!(found.seen.contains("would lose 1,200 log entries, from the last 45"), "{found:?}");
}

#[test]
fn running_archiver_should_be_expected() {
    let mut survey = healthy();
    on_all(&mut survey, |a| a.status["archive"] = json!({"expected": false, "late": false}));
    on(&mut survey, 1, |a| a.status["archive"]["expected"] = true.into());
    assert_eq!((one(&survey).rule, one(&survey).nodes), ("archive_unexpected", vec![2, 3]));

    // An archiver that was only tried leaves no finding.
    on_all(&mut survey, |a| a.status["archive"] = json!({"expected": false, "late": true}));
    assert_eq!(rules::diagnose(&survey), []);
}

#[test]
fn standby_is_not_promoted_and_may_lag() {
    let mut survey = healthy();
    on_all(&mut survey, |a| a.members["members"][2]["role"] = "learner".into());
    on_all(&mut survey, |a| a.status["members"][2]["role"] = "learner".into());
    let about_it = |survey: &Survey| {
        let found = rules::diagnose(survey).into_iter();
        Vec::from_iter(found.filter(|f| f.nodes == [3]).map(|f| f.rule))
    };
    assert_eq!(about_it(&survey), ["learner"]);
    on(&mut survey, 3, |a| a.status["standby"] = true.into());
    assert_eq!(about_it(&survey), [""; 0]);
    on(&mut survey, 3, |a| a.status["age_ms"] = 31_000.into());
    assert_eq!(about_it(&survey), ["standby_lag"]);
}

/// A learner that is down is reported.
#[test]
fn a_learner_that_is_down_is_told() {
    let mut survey = healthy();
    on_all(&mut survey, |a| a.members["members"][2]["role"] = "learner".into());
    let is_reported = |survey: &Survey| {
        let found = rules::diagnose(survey);
        found.iter().any(|f| f.rule == "learner_down" && f.level == Level::Soon && f.nodes == [3])
    };
    assert!(!is_reported(&survey));
    silence(&mut survey, 3);
    assert!(is_reported(&survey));
}

#[test]
fn a_leader_of_an_earlier_term_is_no_leader() {
    let mut survey = healthy();
    let term = survey.nodes[0].answer.as_ref().unwrap().status.term.unwrap();
    silence(&mut survey, 1);
    // Node 2 is cut off and still believes in node 1; node 3 has heard of a later term.
    on(&mut survey, 2, |a| a.status["leader"] = 1.into());
    on(&mut survey, 3, |a| {
        a.status["leader"] = Value::Null;
        a.status["term"] = (term + 1).into();
    });
    let is_reported =
        |survey: &Survey| rules::diagnose(survey).iter().any(|f| f.rule == "no_leader");
    assert!(is_reported(&survey));
    on(&mut survey, 3, |a| a.status["leader"] = 2.into());
    assert!(!is_reported(&survey));
}

/// A majority that returns with new incarnations is advised to look for its data, not to check the
/// network.
#[test]
fn a_majority_that_came_back_without_its_data_is_told_to_look_for_it() {
    let mut survey = healthy();
    on_all(&mut survey, |a| {
        a.status["leader"] = Value::Null;
        a.status["role"] = "follower".into();
    });
    let todo = |survey: &Survey| {
        let found = rules::diagnose(survey).into_iter().find(|f| f.rule == "no_leader");
        found.expect("nobody leads").todo
    };
    assert!(todo(&survey).contains("peer ports"));
    for node in [1, 2] {
        on(&mut survey, node, |a| {
            a.status["incarnation"] = "0000000000000077".into();
            a.status["term"] = 0.into();
        });
    }
    let advice = todo(&survey);
    assert!(advice.starts_with("nodes 1 and 2 came back without data"), "{advice}");
    assert!(advice.contains("do not erase anything"), "{advice}");
}

/// Two clusters with the same name are an emergency if both have a leader.
#[test]
fn two_clusters_of_one_name_that_take_writes_are_an_emergency() {
    let mut survey = healthy();
    let level = |survey: &Survey| {
        let found = rules::diagnose(survey).into_iter().find(|f| f.rule == "clusters");
        found.expect("two uids").level
    };
    on(&mut survey, 3, |a| a.status["cluster_uid"] = "0000000000000077".into());
    assert_eq!(level(&survey), Level::Soon);
    on(&mut survey, 3, |a| a.status["role"] = "leader".into());
    assert_eq!(level(&survey), Level::Now);
    on(&mut survey, 3, |a| a.status["cluster"] = "another".into());
    assert_eq!(level(&survey), Level::Soon);
}

#[test]
fn leaders_and_pauses_are_judged_by_the_last_minutes_not_by_the_life_of_the_node() {
    let mut survey = healthy();
    on(&mut survey, 2, |a| {
        a.stats["tally"]["leader_changes"] = 4_000.into();
        a.stats["tally"]["stood_still"] = 3.into();
        a.earlier = a.stats.clone();
        a.stats["recent"] = json!({"leader_changes": 1, "stood_still": 0});
    });
    assert_eq!(rules::diagnose(&survey), []);
    on(&mut survey, 2, |a| a.stats["recent"] = json!({"leader_changes": 5, "stood_still": 0}));
    let found = one(&survey);
    assert_eq!((found.rule, found.level), ("unstable", Level::Soon));
    on(&mut survey, 2, |a| a.stats["recent"] = json!({"leader_changes": 1, "stood_still": 2}));
    let found = one(&survey);
    assert_eq!((found.rule, found.level), ("stood_still", Level::Note));
}

/// No message from or to node 3 has been answered for 8 s, but its links are still up.
fn unanswered() -> Survey {
    let mut survey = healthy();
    for node in 1..=3 {
        let peers = (1..=3).filter(|other| *other != node).map(|other| {
            let ms = if node == 3 || other == 3 { 8_000 } else { 0 };
            json!({"node": other, "unanswered_ms": ms, "round_trip_us": 100})
        });
        let health = json!({"pulse_ms": 200, "peers": Vec::from_iter(peers)});
        on(&mut survey, node, |a| {
            a.status["health"] = health.clone();
            for link in a.status["links"].as_array_mut().unwrap() {
                link["slow"] = (link["node"] == 3).into();
            }
        });
    }
    survey
}

#[test]
fn silent_link_of_a_learner_is_not_urgent() {
    let mut survey = unanswered();
    let level = |survey: &Survey| {
        rules::diagnose(survey).iter().find(|it| it.rule == "cut_link").map(|it| it.level)
    };
    assert_eq!(level(&survey), Some(Level::Now));
    on_all(&mut survey, |a| a.members["members"][2]["role"] = "learner".into());
    assert_eq!(level(&survey), Some(Level::Soon));
}

#[test]
fn pause_is_named_while_it_lasts() {
    let mut survey = unanswered();
    survey.nodes[2].answer = Err("timed out".into());
    on(&mut survey, 1, |a| a.members["members"][2]["progress"]["recent"] = false.into());
    assert!(one(&survey).what.ends_with("(node 3 may be paused)"));
}

#[test]
fn pause_explains_only_the_measurements_that_span_it() {
    let rules_after = |resumed_ms: u64| {
        let mut survey = unanswered();
        on(&mut survey, 3, |a| {
            let sync = json!({"ns": 8_000_000_000_u64, "bytes": 100, "age_ms": 0});
            a.status["health"]["resumed_ms"] = resumed_ms.into();
            a.stats["recent"] = json!({"leader_changes": 1, "stood_still": 1, "syncs": [sync], "syncing_ms": 8_000});
        });
        Vec::from_iter(rules::diagnose(&survey).into_iter().map(|it| it.rule))
    };
    assert_eq!(rules_after(10), ["stood_still"]);
    assert_eq!(rules_after(9_000)[..2], ["cut_link", "slow_disk"]);
}

#[test]
fn clocks_that_are_apart_are_told_unless_asking_took_as_long() {
    let mut survey = healthy();
    for (node, ahead_ms) in [(1, (-3, 4)), (2, (-41_500, -41_490)), (3, (0, 9))] {
        on(&mut survey, node, |a| a.ahead_ms = Some(ahead_ms));
    }
    let found = one(&Survey::from_json(&survey.to_json()).unwrap());
    assert_eq!((found.rule, found.level), ("clocks", Level::Soon));
    assert!(found.what.starts_with("the clocks of nodes 2 and 3 are 41.5 s apart"), "{found:?}");
    let seen = "compared with the local clock: node 1 +0.0 s, node 2 -41.5 s, node 3 +0.0 s";
    assert_eq!(found.seen, seen);
    // It may have been asked at any time in these 40 s.
    on(&mut survey, 2, |a| a.ahead_ms = Some((-41_500, -1_500)));
    assert_eq!(rules::diagnose(&survey), []);
}

#[test]
fn clocks_that_agree_are_compared_with_the_one_here() {
    let hour_ms = 3_600_000;
    let mut survey = healthy();
    on_all(&mut survey, |a| a.ahead_ms = Some((hour_ms, hour_ms + 9)));
    let found = one(&survey);
    assert_eq!((found.rule, found.nodes.as_slice()), ("clocks", &[1, 2, 3][..]));
    let what = "the clocks of nodes 1, 2 and 3 are 60 min ahead of the local clock";
    assert!(found.what.starts_with(what), "{found:?}");
    // Only one says what its clock shows.
    on_all(&mut survey, |a| a.ahead_ms = None);
    on(&mut survey, 2, |a| a.ahead_ms = Some((-hour_ms - 9, -hour_ms)));
    let found = one(&survey);
    assert!(
        found.what.starts_with("the clock of node 2 is 60 min behind the local clock"),
        "{found:?}"
    );
    // It may have been asked at any time in this hour.
    on(&mut survey, 2, |a| a.ahead_ms = Some((-hour_ms, -900)));
    assert_eq!(rules::diagnose(&survey), []);
}

/// Guarantee: T6
#[test]
fn a_certificate_is_to_be_replaced_before_it_expires() {
    let mut survey = healthy();
    let day_s = 86_400_u64;
    for (days, expected) in [
        (15, None),
        (13, Some((Level::Soon, "expires soon", "13.0 days"))),
        (1, Some((Level::Now, "expires soon", "1.0 days"))),
        (0, Some((Level::Now, "has expired", "0.0 days"))),
    ] {
        let now_s = 20_000 * day_s;
        let far_s = 30_000 * day_s;
        let peer_s = now_s + days * day_s;
        on(&mut survey, 2, |a| {
            a.status["wall_ms"] = (now_s * 1_000).into();
            a.status["certificates_not_after_s"] = json!({"client": far_s, "peer": peer_s});
        });
        let Some((level, then, left)) = expected else {
            assert_eq!(rules::diagnose(&survey), []);
            continue;
        };
        let found = one(&survey);
        assert_eq!((found.rule, found.level, &found.nodes), ("certificate", level, &vec![2]));
        assert_eq!(
            found.what,
            format!("the certificate that node 2 presents to other nodes {then}")
        );
        let is_right = found.seen.starts_with(left) && found.todo.contains("--peer-tls-cert");
        assert!(is_right, "{found:?}");
    }
}

#[test]
fn containers_of_one_machine_are_known_by_its_boot_id() {
    let mut survey = healthy();
    for (node, boot_id) in [(1, "4a149098"), (2, "77e0cd11"), (3, "4a149098")] {
        on(&mut survey, node, |a| a.status["boot_id"] = boot_id.into());
    }
    let found = one(&survey);
    assert_eq!((found.rule, found.nodes.as_slice()), ("one_machine", &[1, 3][..]));
    assert_eq!(found.seen, "the systems of 10.0.0.1 and 10.0.0.3 have the same boot id");
    on(&mut survey, 3, |a| a.status["boot_id"] = "c0ffee00".into());
    assert_eq!(rules::diagnose(&survey), []);
}

#[test]
fn an_endpoint_that_is_no_member_and_does_not_answer_is_told() {
    let mut survey = healthy();
    let answer = Err("cannot reach the server: 10.0.0.9:7400: timed out".to_owned());
    survey.nodes.push(Node { endpoint: "10.0.0.9:7400".into(), number: None, answer });
    let found = one(&survey);
    assert_eq!((found.rule, found.level), ("endpoint", Level::Soon));
    assert!(found.what.contains("10.0.0.9:7400") && found.seen.contains("timed out"), "{found:?}");
    let text = report(&survey, &[found]);
    assert!(text.lines().all(|line| line.chars().count() < 80), "{text}");
}

#[test]
fn a_slow_disk_is_told_beside_those_of_the_others() {
    let mut survey = healthy();
    let buckets = |ns: u64| json!([[ns, 300]]);
    on_all(&mut survey, |a| {
        a.earlier = Value::Null;
        a.stats["stages"]["sync"]["buckets"] = buckets(400_000);
    });
    assert_eq!(rules::diagnose(&survey), []);
    on(&mut survey, 2, |a| a.stats["stages"]["sync"]["buckets"] = buckets(41_000_000));
    let found = one(&survey);
    assert_eq!(found.what, "node 2's disk is slow");
    assert_eq!(found.seen, "log sync p99 41 ms (node 1: 0.4 ms, node 3: 0.4 ms)");
    // Nobody wrote in the window.
    on_all(&mut survey, |a| a.earlier = a.stats.clone());
    assert!(one(&survey).seen.starts_with("log sync p99 since its start 41 ms"));
}

#[test]
fn a_few_slow_syncs_say_nothing_of_a_disk() {
    let mut survey = healthy();
    let cases = [
        ("a dozen, after a start", 8, 4, None),
        ("two of a hundred", 98, 2, None),
        ("each fifth", 80, 20, Some("log sync p90 235 ms")),
        ("each fiftieth of many", 980, 20, Some("log sync p99 235 ms")),
    ];
    for (case, fast, slow, expected) in cases {
        on_all(&mut survey, |a| {
            a.earlier = Value::Null;
            a.stats["stages"]["sync"]["buckets"] = json!([[400_000, fast], [235_000_000, slow]]);
        });
        let found = rules::diagnose(&survey);
        assert_eq!(found.len(), if expected.is_some() { 3 } else { 0 }, "{case}: {found:#?}");
        let starts =
            |finding: &Finding| expected.is_some_and(|expected| finding.seen.starts_with(expected));
        assert!(found.iter().all(starts), "{case}: {found:#?}");
    }
}

#[test]
fn unknown_position_is_no_lag() {
    let mut survey = healthy();
    on(&mut survey, 1, |a| {
        a.status["log"]["last_index"] = 12_000.into();
        a.status["members"][1]["progress"]["matched"] = 12_000.into();
        a.status["members"][2]["progress"]["matched"] = 0.into();
    });
    assert_eq!(one(&survey).rule, "lag");

    on(&mut survey, 1, |a| a.status["members"][2]["progress"]["state"] = "probe".into());
    assert!(rules::diagnose(&survey).is_empty());
}

#[test]
fn lag_and_stalls_and_refusals_have_their_figures() {
    let mut survey = healthy();
    on(&mut survey, 1, |a| {
        let last = a.status["log"]["last_index"].as_u64().unwrap() + 12_000;
        a.status["log"]["last_index"] = last.into();
        a.status["members"][1]["progress"]["matched"] = last.into();
    });
    let found = one(&survey);
    assert_eq!((found.rule, found.level, found.nodes), ("lag", Level::Soon, vec![3]));
    assert!(found.what.starts_with("follower 3 lags by 12,0"), "{}", found.what);
    for (syncs, expected) in [(19, "unknown"), (299, "p90 0.4 ms"), (300, "p99 0.4 ms")] {
        on_all(&mut survey, |a| a.stats["stages"]["sync"]["buckets"] = json!([[400_000, syncs]]));
        let seen = one(&survey).seen;
        assert!(seen.ends_with(&format!("; its log sync: {expected}")), "{syncs}: {seen}");
    }

    let mut survey = healthy();
    survey.seconds = 1.0;
    on(&mut survey, 1, |a| {
        a.earlier = a.stats.clone();
        let ms = a.stats["engine"]["stalls"]["level0_ms"].as_u64().unwrap();
        a.stats["engine"]["stalls"]["level0_ms"] = (ms + 320).into();
    });
    let found = one(&survey);
    assert_eq!(found.what, "node 1 delays writes to wait for compaction");
    assert!(found.seen.starts_with("320 ms in 1.0 s"), "{}", found.seen);

    let mut survey = healthy();
    survey.seconds = 1.0;
    on(&mut survey, 1, |a| {
        a.earlier = a.stats.clone();
        let ok = a.stats["outcomes"]["PUT"]["ok"].as_u64().unwrap();
        a.stats["outcomes"]["PUT"] = json!({"ok": ok + 300, "BUSY": 100});
    });
    let found = one(&survey);
    assert_eq!((found.rule, found.level), ("busy", Level::Now));
    assert_eq!(found.what, "node 1 is overloaded and refuses 25.0 % of its requests");
}

/// `BUSY` replies to admin requests do not count as overload.
#[test]
fn a_leader_that_has_an_operator_wait_for_a_learner_is_not_overloaded() {
    let mut survey = healthy();
    survey.seconds = 1.0;
    on(&mut survey, 1, |a| {
        a.earlier = a.stats.clone();
        a.stats["outcomes"]["ADMIN"] = json!({"BUSY": 6});
    });
    assert_eq!(rules::diagnose(&survey), []);
}

/// Logins that a node refuses until it has caught up do not count as overload.
#[test]
fn a_restarted_node_that_lets_nobody_in_yet_is_not_overloaded() {
    let mut survey = healthy();
    survey.seconds = 1.0;
    on(&mut survey, 2, |a| {
        a.earlier = a.stats.clone();
        a.stats["outcomes"]["AUTH"] = json!({"BUSY": 40, "ok": 2});
        a.stats["requests"]["busy_by_reason"]["turn"] = 40.into();
    });
    assert_eq!(rules::diagnose(&survey), []);
    let mut sessions = survey.clone();
    on(&mut survey, 2, |a| a.stats["outcomes"]["AUTH"]["BUSY"] = 50.into());
    assert_eq!((one(&survey).rule, one(&survey).level), ("busy", Level::Now));
    // Refused sessions count, although they have the same reason.
    on(&mut sessions, 2, |a| {
        a.stats["outcomes"]["REGISTER"] = json!({"BUSY": 30});
        a.stats["requests"]["busy_by_reason"]["turn"] = 70.into();
    });
    assert!(one(&sessions).seen.ends_with("were BUSY, turn 30"), "{:?}", one(&sessions));
}

/// Replaced sstables are kept for transfers and checkpoints, not for scans.
#[test]
fn replaced_tables_are_kept_for_who_copies_them_and_not_for_scans() {
    let mut survey = healthy();
    on(&mut survey, 1, |a| {
        a.stats["engine"]["obsolete_bytes"] = (3_u64 << 30).into();
        a.stats["engine"]["snapshots"] = 2.into();
    });
    assert_eq!(rules::diagnose(&survey), []);
    let checkpoint = json!({"dir": "/backup", "state": "copying", "bytes": 9});
    on(&mut survey, 1, |a| a.status["checkpoint"] = checkpoint);
    assert!(one(&survey).seen.contains("checkpoint"));
    on(&mut survey, 1, |a| a.stats["engine"]["file_snapshots"] = 1.into());
    let found = one(&survey);
    assert_eq!((found.rule, found.level), ("snapshots", Level::Note), "there is nothing to do");
    assert!(found.seen.contains("another node"), "{found:?}");
}

#[test]
fn what_is_worst_comes_first() {
    let mut survey = healthy();
    on(&mut survey, 1, |a| a.status["version"] = "0.0.9".into());
    on(&mut survey, 2, |a| a.status["disk_free_bytes"] = (1 << 30).into());
    on(&mut survey, 3, |a| {
        a.status["read_only"] = "the disk is full".into();
        a.stats["engine"]["unreadable_tables"] = json!([[7, "7.sst at 4096: checksum"]]);
    });
    on(&mut survey, 1, |a| {
        a.stats["recent"]["leader_changes"] = 16.into();
        a.stats["engine"]["compaction_debt_bytes"] = (9_u64 << 30).into();
        a.stats["engine"]["cache"] = json!({"capacity": 64 << 20, "bytes": 60 << 20, "charged": 4 << 20, "hits": 30_000, "misses": 70_000});
    });
    let found = rules::diagnose(&survey);
    let rules: Vec<&str> = found.iter().map(|f| f.rule).collect();
    let expected = ["damage", "read_only", "low_disk", "unstable", "debt", "cache", "versions"];
    assert_eq!(rules, expected, "{found:#?}");
    assert!(found.iter().all(|f| !f.seen.is_empty() && !f.todo.is_empty()), "{found:#?}");
    assert_eq!(found[1].level, Level::Now);
}

#[test]
fn an_older_node_that_says_less_is_not_ill() {
    let mut survey = healthy();
    on_all(&mut survey, |a| {
        for added_since in ["outcomes", "tally", "recent"] {
            a.stats.as_object_mut().unwrap().remove(added_since);
        }
        a.stats["engine"].as_object_mut().unwrap().remove("stalls");
        a.earlier = Value::Null;
    });
    assert_eq!(rules::diagnose(&survey), []);
}

#[test]
fn missing_figure_causes_no_finding() {
    let survey = healthy();
    let (_, leader) = survey.leader().unwrap();
    let names = |json: &Value| json.as_object().unwrap().keys().cloned().collect::<Vec<_>>();
    let status = names(leader.status.json());
    // Without these fields, a node has no identity or no leader.
    let identity = ["incarnation", "leader"];
    for name in status.iter().filter(|name| !identity.contains(&name.as_str())) {
        let mut survey = survey.clone();
        on_all(&mut survey, |a| drop(a.status.as_object_mut().unwrap().remove(name)));
        assert_eq!(rules::diagnose(&survey), [], "without {name}");
    }
    for name in names(&leader.stats.json()["engine"]) {
        let mut survey = survey.clone();
        on_all(&mut survey, |a| drop(a.stats["engine"].as_object_mut().unwrap().remove(&name)));
        assert_eq!(rules::diagnose(&survey), [], "without engine.{name}");
    }
}

#[test]
fn saved_file_keeps_unknown_fields() {
    let mut survey = healthy();
    on(&mut survey, 2, |a| a.status["weather"] = json!({"wind": 3}));
    let saved = Survey::from_json(&survey.to_json()).unwrap().to_json();
    assert_eq!(saved["nodes"][1]["status"]["weather"], json!({"wind": 3}));
}

#[test]
fn full_disk_suggests_deleting_keys_only_if_they_fill_it() {
    let mut survey = healthy();
    on(&mut survey, 2, |a| {
        a.status["read_only"] = "the disk is full".into();
        a.status["disk_free_bytes"] = (1 << 20).into();
        a.status["disk_total_bytes"] = (1 << 30).into();
    });
    let found = one(&survey);
    assert!(
        found.todo.contains("other programs") && !found.todo.contains("del --prefix"),
        "{found:?}"
    );
    assert!(found.what.ends_with("the leader still accepts puts"), "{found:?}");
    on(&mut survey, 2, |a| a.stats["engine"]["table_bytes"] = (900 << 20).into());
    assert!(one(&survey).todo.contains("del --prefix"));
}

#[test]
fn silent_node_has_a_remedy_for_its_kind_of_silence() {
    let mut survey = healthy();
    silence(&mut survey, 3);
    for (error, remedy) in [
        ("connect: Connection refused (os error 111)", "so start the node"),
        ("connect: No route to host (os error 113)", "check the machine and the network"),
        ("connect: connection timed out", "check the machine and the network"),
        ("receive: timed out after 800 ms", "kill -CONT"),
    ] {
        survey.nodes[2].answer = Err(format!("cannot reach the server: 10.0.0.3:7400: {error}"));
        assert!(one(&survey).todo.contains(remedy), "{error}: {:?}", one(&survey));
    }
}

#[test]
fn last_syncs_decide_when_there_are_few() {
    let mut survey = healthy();
    let sync = |ms: u64, bytes: u64, age_s: u64| json!({"ns": ms * 1_000_000, "bytes": bytes, "age_ms": age_s * 1_000});
    let fast = sync(1, 100, 0);
    let flood = sync(200, 16 << 20, 5);
    on_all(&mut survey, |a| a.stats["recent"]["syncs"] = vec![fast.clone(); 5].into());
    on_all(&mut survey, |a| a.stats["stages"]["sync"]["buckets"] = json!([[1_000_000, 300]]));
    // A flood has made many syncs slow.
    on(&mut survey, 1, |a| {
        a.stats["stages"]["sync"]["buckets"] = json!([[200_000_000, 300]]);
        a.earlier = a.stats.clone();
    });
    let urgent = Some(("slow_disk", Level::Now));
    for (newer, count, older, expected) in [
        (sync(400, 100, 0), 3, &fast, urgent),
        (sync(400, 2 << 20, 0), 5, &fast, urgent),
        (sync(28_000, 100, 0), 1, &fast, urgent),
        (fast.clone(), 0, &flood, Some(("large_writes", Level::Soon))),
        (fast.clone(), 1, &sync(200, 16 << 20, 3_600), None),
        (fast.clone(), 3, &flood, None),
    ] {
        let syncs = [vec![newer; count], vec![older.clone(); 5 - count]].concat();
        on(&mut survey, 1, |a| a.stats["recent"]["syncs"] = syncs.clone().into());
        let found = rules::diagnose(&survey);
        assert!(found.iter().map(|f| (f.rule, f.level)).eq(expected), "{syncs:?}: {found:?}");
        assert!(
            expected != urgent || found[0].todo.starts_with("transfer leadership"),
            "{found:?}"
        );
    }
}

#[test]
fn sync_that_does_not_return_is_urgent() {
    let mut survey = healthy();
    on(&mut survey, 1, |a| a.stats["recent"]["syncing_ms"] = 300.into());
    assert_eq!(rules::diagnose(&survey), []);
    on(&mut survey, 1, |a| a.stats["recent"]["syncing_ms"] = 20_000.into());
    let found = one(&survey);
    assert_eq!((found.rule, found.level), ("slow_disk", Level::Now));
    assert!(found.seen.contains("still running after 20"), "{found:?}");
}

#[test]
fn heavy_user_is_named_and_quoted_in_the_remedy() {
    let mut survey = healthy();
    let load = |user: &str, mib: u64| {
        json!({
            "user": user, "client": "10.0.0.9:5000", "age_ms": 0, "connections": 1, "in_flight": 0,
            "memory_bytes": 0, "requests_per_s": 0, "received_bytes_per_s": mib << 20,
            "sent_bytes_per_s": 0,
        })
    };
    let mut with = |users: [Value; 2]| {
        let clients = json!({"node": 1, "users": users, "connections": users, "refused": []});
        on(&mut survey, 1, |a| a.clients = clients);
        rules::diagnose(&survey)
    };
    assert_eq!(with([load("a", 1), load("b", 0)]), [], "little load");
    assert_eq!(with([load("a", 50), load("b", 50)]), [], "no user has most of it");
    let found = with([load("a;b", 50), load("c", 1)]);
    assert!(found[0].todo.ends_with("clients kill --of-user 'a;b'"), "{found:?}");
}

#[test]
fn new_cluster_is_urgent_only_if_it_refuses_the_operator() {
    let mut survey = healthy();
    on_all(&mut survey, |a| a.status["formed_ms"] = 3_600_000.into());
    assert_eq!(rules::diagnose(&survey), []);
    on_all(&mut survey, |a| a.status["formed_ms"] = 120_000.into());
    assert_eq!((one(&survey).rule, one(&survey).level), ("new_cluster", Level::Soon));
    on_all(&mut survey, |a| a.refusal = Some("AUTH_FAILED".to_owned()));
    assert_eq!((one(&survey).rule, one(&survey).level), ("new_cluster", Level::Now));
}
