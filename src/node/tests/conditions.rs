//! Compare-and-set through the node: what is judged when, by which state, and what a retry is told.

use super::*;
use beachdb_base::conditions::Expect;
use beachdb_proto::ConditionFailed;

fn conditional(conditions: &[(&str, Expect)], puts: &[(&str, &str)]) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for (key, expect) in conditions {
        batch.require(key.as_bytes(), *expect).unwrap();
    }
    for (key, value) in puts {
        batch.put(key.as_bytes(), value.as_bytes()).unwrap();
    }
    batch
}

const fn seq(n: u64) -> Expect {
    Expect::Seq(SequenceNumber(n))
}

/// Which condition failed, and what its key had.
fn failure(response: Response) -> (u32, Option<u64>) {
    let Response::Error(ErrorReply { code, effect, condition: Some(at), .. }) = response else {
        panic!("{response:?}");
    };
    assert_eq!((code, effect), (ErrorCode::ConditionFailed, Outcome::NotApplied));
    (at.failed.condition, at.failed.present.map(|seq| seq.0))
}

fn written(response: Response) -> (u64, u64) {
    let Response::Written { first_seq, last_seq, .. } = response else { panic!("{response:?}") };
    (first_seq.0, last_seq.0)
}

fn lookups(cluster: &Cluster) -> (u64, u64) {
    let stats = cluster.node(1).stats(Nanos::ZERO).conditions;
    (stats.lookups, stats.keys)
}

/// Guarantee: W4
#[test]
fn a_write_is_applied_when_its_conditions_hold_at_its_place_in_the_log() {
    for place in [in_memory, on_disk] {
        let mut cluster = Cluster::alone(1, place);
        let create = conditional(&[("k", Expect::Absent)], &[("k", "1")]);
        let origin = cluster.submit(1, write_request(&create), 10_000);
        let (first, _) = written(cluster.answer_now(1, origin));
        let origin = cluster.submit(1, write_request(&create), 10_000);
        assert_eq!(failure(cluster.answer_now(1, origin)), (0, Some(first)));
        // Three in one group: the second stands on what the first does, the third on what the
        // second does not.
        let next = conditional(&[("k", seq(first))], &[("k", "2")]);
        let check = conditional(&[("k", Expect::Exists), ("none", Expect::Absent)], &[]);
        let origins =
            [&next, &next, &check].map(|batch| cluster.submit(1, write_request(batch), 10_000));
        cluster.driver(1).settle();
        let [one, two, three] = origins.map(|origin| cluster.reply(1, origin).unwrap());
        let (second, last) = written(one);
        assert_eq!(second, last);
        assert_eq!(failure(two), (0, Some(second)));
        let (check_first, check_last) = written(three);
        assert_eq!(check_first, check_last + 1, "a check has no operations");
        assert_eq!(cluster.get_now(1, "k").as_deref(), Some("2"));
    }
}

#[test]
fn a_run_of_conditional_writes_costs_one_job_and_each_sees_the_ones_before_it() {
    let mut cluster = reading_disk(2);
    let create = conditional(&[("a", Expect::Absent)], &[("a", "1")]);
    let first = cluster.submit(1, write_request(&create), 10_000);
    let plain = cluster.submit_put(1, "b", "x");
    let delete = {
        let mut batch = conditional(&[("b", Expect::Exists)], &[]);
        batch.delete(b"b").unwrap();
        cluster.submit(1, write_request(&batch), 10_000)
    };
    let gone = cluster.submit(
        1,
        write_request(&conditional(&[("b", Expect::Absent)], &[("c", "y")])),
        10_000,
    );
    let again = cluster.submit(1, write_request(&create), 10_000);
    assert_eq!(lookups(&cluster), (0, 0));
    cluster.driver(1).settle();
    let a = written(cluster.reply(1, first).unwrap()).0;
    for origin in [plain, delete, gone] {
        written(cluster.reply(1, origin).unwrap());
    }
    assert_eq!(failure(cluster.reply(1, again).unwrap()), (0, Some(a)));
    assert_eq!(lookups(&cluster), (1, 2), "a and b, in one job");
}

#[test]
fn nothing_behind_is_applied_while_the_disk_is_asked_and_reads_wait_for_it() {
    let mut cluster = reading_disk(3);
    let before = cluster.node(1).applied();
    let cas = cluster.submit(
        1,
        write_request(&conditional(&[("k", Expect::Absent)], &[("k", "1")])),
        10_000,
    );
    let behind = cluster.submit_put(1, "k", "2");
    cluster.driver(1).turn();
    while cluster.driver(1).run_lane(Lane::Log) {
        cluster.driver(1).turn();
    }
    assert_eq!(cluster.node(1).applied(), before, "it waits for the lookup");
    assert!(cluster.reply(1, cas).is_none() && cluster.reply(1, behind).is_none());
    assert!(cluster.driver(1).run_lane(Lane::Replica));
    cluster.driver(1).turn();
    assert_eq!(cluster.node(1).applied().0, before.0 + 2);
    written(cluster.reply(1, cas).unwrap());
    written(cluster.reply(1, behind).unwrap());
}

/// The disk reads the key while the log syncs, so apply does not wait for it.
#[test]
fn read_ahead_starts_when_the_entry_is_appended() {
    let mut cluster = reading_disk(7);
    let cas = cluster.submit(
        1,
        write_request(&conditional(&[("k", Expect::Absent)], &[("k", "1")])),
        10_000,
    );
    cluster.driver(1).turn();
    assert!(cluster.driver(1).run_lane(Lane::Replica), "before the sync");
    cluster.driver(1).turn();
    assert_eq!(cluster.reply(1, cas), None);
    assert!(cluster.driver(1).run_lane(Lane::Log));
    cluster.driver(1).turn();
    written(cluster.reply(1, cas).unwrap());
    let stats = cluster.node(1).stats(Nanos::ZERO).conditions;
    assert_eq!((stats.lookups, stats.keys, stats.waits), (1, 1, 0));
}

/// What the job finds is older than an entry that was applied during the read.
/// Guarantee: W4
#[test]
fn read_ahead_does_not_hide_entries_in_between() {
    for read_first in [false, true] {
        let mut cluster = reading_disk(8);
        let old = cluster.submit_put(1, "old", "1");
        written(cluster.answer_now(1, old));
        let mut batch = put_batch("new", "1");
        batch.delete_range(b"o", b"p").unwrap();
        let between = cluster.submit(1, write_request(&batch), 10_000);
        cluster.driver(1).turn();
        let holds = [("new", Expect::Exists), ("old", Expect::Absent)];
        let cas = cluster.submit(1, write_request(&conditional(&holds, &[("k", "1")])), 10_000);
        cluster.driver(1).turn();
        let lanes = match read_first {
            true => [Lane::Replica, Lane::Log, Lane::Log],
            false => [Lane::Log, Lane::Replica, Lane::Log],
        };
        for lane in lanes {
            assert!(cluster.driver(1).run_lane(lane));
            cluster.driver(1).turn();
        }
        written(cluster.answer_now(1, between));
        written(cluster.answer_now(1, cas));
        assert_eq!(lookups(&cluster), (1, 2));
    }
}

/// A flood of conditional writes reads a bounded number of keys ahead. The rest is read when apply
/// gets there.
#[test]
fn read_ahead_is_bounded() {
    let mut cluster = reading_disk(9);
    flush_tombstones(&mut cluster, (0..3_000).map(|n| format!("k{n}")));
    // A flush would discard what was read ahead.
    cluster.hold(1, Lane::Flush, true);
    let origins: Vec<Origin> = (0..3_000)
        .map(|n| {
            let key = format!("k{n}");
            cluster.submit(
                1,
                write_request(&conditional(&[(&key, Expect::Absent)], &[(&key, "1")])),
                10_000,
            )
        })
        .collect();
    cluster.driver(1).turn();
    assert_eq!(cluster.host(1).jobs.queued(Lane::Replica), 1);
    cluster.driver(1).settle();
    for origin in origins {
        written(cluster.reply(1, origin).unwrap());
    }
    assert_eq!(lookups(&cluster).1, 3_000, "each key is read once");
}

/// Conditions are read in their own lane, so a client's slow reads do not delay writes.
#[test]
fn conditions_do_not_wait_behind_the_reads_of_clients() {
    let mut cluster = reading_disk(6);
    cluster.hold(1, Lane::Read, true);
    let read = cluster.submit_get(1, "a");
    let cas = cluster.submit(
        1,
        write_request(&conditional(&[("k", Expect::Absent)], &[("k", "1")])),
        10_000,
    );
    written(cluster.answer_now(1, cas));
    assert_eq!(cluster.reply(1, read), None, "it waits for the disk");
}

/// Guarantee: W4
#[test]
fn a_retry_is_told_that_its_condition_failed_even_when_it_would_hold_by_now() {
    let mut cluster = reading_disk(4);
    let origin = cluster.submit(1, Request::Register, 10_000);
    let Response::Registered(session) = cluster.answer_now(1, origin) else { panic!() };
    let mut cas = conditional(&[("k", Expect::Exists)], &[("k", "mine")]);
    cas.set_client(session.client_id, 1, 1);
    let origin = cluster.submit(1, write_request(&cas), 10_000);
    let first = cluster.answer_now(1, origin);
    cluster.put_now(1, "k", "theirs");
    let origin = cluster.submit(1, write_request(&cas), 10_000);
    assert_eq!(cluster.answer_now(1, origin), first, "the same answer, with its index");
    assert_eq!(failure(first), (0, None));
    assert_eq!(cluster.get_now(1, "k").as_deref(), Some("theirs"));
    // And the other way round: what was applied once is told so, though its condition fails by now.
    let mut cas = conditional(&[("l", Expect::Absent)], &[("l", "mine")]);
    cas.set_client(session.client_id, 2, 2);
    let origin = cluster.submit(1, write_request(&cas), 10_000);
    let first = cluster.answer_now(1, origin);
    let origin = cluster.submit(1, write_request(&cas), 10_000);
    assert_eq!(cluster.answer_now(1, origin), first);
    written(first);
}

#[test]
fn a_replay_judges_as_the_first_time() {
    for place in [in_memory, on_disk] {
        let mut cluster = Cluster::alone(5, place);
        let (first, _) = written(cluster.write_now(1, &put_batch("k", "1")));
        // The next entries are not flushed, so the restart replays them.
        cluster.hold(1, Lane::Flush, true);
        let replace = conditional(&[("k", seq(first))], &[("k", "2")]);
        let (second, _) = written(cluster.write_now(1, &replace));
        failure(cluster.write_now(1, &conditional(&[("k", seq(first))], &[("k", "never")])));
        let both = [("k", seq(second)), ("l", Expect::Absent)];
        written(cluster.write_now(1, &conditional(&both, &[("l", "3")])));

        cluster.config(1).observe = true;
        restart(&mut cluster);
        let is_on_disk = cluster.node(1).engine().has_tables();
        assert_eq!(lookups(&cluster).1, u64::from(is_on_disk), "k is read from its table");
        assert_eq!(cluster.get_now(1, "k").as_deref(), Some("2"));
        assert_eq!(cluster.get_now(1, "l").as_deref(), Some("3"));
        let failed = |o: &&Observed| {
            matches!(o, Observed::Applied { outcome: EntryOutcome::ConditionFailed(_), .. })
        };
        assert_eq!(cluster.driver(1).observed.iter().filter(failed).count(), 1);
    }
}

#[test]
fn the_answer_names_the_entry_and_the_state_it_was_judged_by() {
    let mut cluster = ready();
    let origin = cluster.submit_put(1, "k", "1");
    let Response::Written { last_seq, .. } = cluster.answer_now(1, origin) else { panic!() };
    let origin =
        cluster.submit(1, write_request(&conditional(&[("k", Expect::Absent)], &[])), 10_000);
    let Response::Error(ErrorReply { condition, message, .. }) = cluster.answer_now(1, origin)
    else {
        panic!()
    };
    let Some(at) = condition else { panic!() };
    let ConditionFailed { index, applied, .. } = *at;
    assert_eq!((index, applied), (cluster.node(1).applied(), last_seq));
    assert_eq!(message, format!("condition 0 does not hold: its key has seq {last_seq}"));
}
