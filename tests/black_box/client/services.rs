//! Mirrors, retry closures, the ends of batches, and the options from the environment.

use super::{HOUR, options, puts};
use crate::leases::proxy::Proxy;
use beachdb_client::{
    Bytes, ChangeKind, Client, ClientError, ErrorCode, LeaseId, MirrorOptions, ScanOptions, View,
    WatchOptions, WriteBatch, aio,
};
use beachdb_proto::Opcode;
use std::cell::RefCell;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;
use testkit::{Beachd, beachd, let_time_pass, program, wait_until};
use tokio::task::JoinSet;

fn connect(node: &Beachd) -> Client {
    Client::with_options(options([&node.listen])).unwrap()
}

fn text_of(view: &View) -> String {
    let pair = |(key, value): (&Bytes, &Bytes)| {
        format!("{}={} ", key.escape_ascii(), value.escape_ascii())
    };
    view.iter().map(pair).collect()
}

fn restore(node: &mut Beachd, backup: &str) {
    node.stop();
    std::fs::remove_dir_all(node.data()).unwrap();
    let data = node.data().to_str().unwrap().to_owned();
    beachd(&["restore", "--no-start", "--from", backup, "--data-dir", &data], b"").ok();
    node.restart();
}

/// Its changes need several replies.
fn large_batch(round: u8) -> WriteBatch {
    let mut batch = WriteBatch::new();
    (0..100).for_each(|n| batch.put(format!("app/{n}").as_bytes(), &[round; 100_000]).unwrap());
    batch
}

/// Guarantee: K12
/// Guarantee (client): K12
#[test]
fn watch_returns_each_batch_whole() {
    let node = Beachd::start();
    let (mut writer, mut reader) = (connect(&node), connect(&node));
    let from = writer.put(b"other", b"").unwrap().last_seq.next();
    for batch in [puts(&["app/a", "other", "app/b", "other"]), large_batch(1), puts(&["app/c"])] {
        writer.write(&batch).unwrap();
    }
    writer.txn().put(b"app/d", b"").put(b"app/e", b"").commit().unwrap();
    writer.write(&puts(&["app/f", "other"])).unwrap();

    let (range, expected) = (WatchOptions::prefix("app/").from(from), [2, 100, 1, 2, 1]);
    assert!(reader.changes(&range).unwrap().changes.changes.len() < 102, "a reply cuts a batch");
    let mut watch = reader.watch(range.clone());
    assert_eq!(expected.map(|_| watch.next_batch().unwrap().unwrap().len()), expected);

    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = aio::Client::with_options(options([&node.listen])).unwrap();
        let mut watch = client.watch(range).await.unwrap();
        for len in expected {
            assert_eq!(watch.next_batch().await.unwrap().unwrap().len(), len);
        }
        client.delete("app/a").await.unwrap();
        assert_eq!(watch.next().await.unwrap().unwrap().kind, ChangeKind::Delete);
    });
}

/// Guarantee: K10
/// Guarantee (client): K10
#[test]
fn mirror_never_shows_half_a_batch() {
    let node = Beachd::start();
    let mut client = connect(&node);
    let mut mirror = client.mirror("app/").unwrap();
    for round in 1..=3 {
        let written = client.write(&large_batch(round)).unwrap();
        let view = mirror.changed().unwrap();
        assert!(view.len() == 100 && view.iter().all(|(_, value)| value[0] == round));
        assert!(view.revision() >= written.last_seq);
    }

    // A large range is deleted as one change, and a lease deletes its keys.
    let (before, lease) = (mirror.view(), client.grant_lease(HOUR).unwrap().id);
    let many = Vec::from_iter((0..2_000).map(|n| format!("app/1/{n}")));
    client.write(&puts(&Vec::from_iter(many.iter().map(String::as_str)))).unwrap();
    client.put_with_lease(b"app/lock", b"", lease).unwrap();
    client.delete_prefix("app/1").unwrap();
    client.revoke_lease(lease).unwrap();
    let last = client.put(b"other", b"").unwrap().last_seq;
    wait_until("the last revision", || mirror.view().revision() >= last);
    let scanned = client.scan_prefix("app/").map(|entry| entry.unwrap().key);
    assert!(mirror.view().iter().map(|(key, _)| key.clone()).eq(scanned));
    assert_eq!((before.len(), mirror.view().len()), (100, 89));
    assert!(mirror.view().bytes() < before.bytes() * 9 / 10);
}

/// Guarantee: K10
#[test]
fn mirror_reloads_after_a_lost_history_and_after_a_restore() {
    let mut node = Beachd::start();
    let mut client = connect(&node);
    client.write(&puts(&["app/a", "app/b"])).unwrap();
    let backup = node.scratch().join("backup").to_str().unwrap().to_owned();
    node.ctl(&["backup", &backup]).ok();
    let mut mirror = client.mirror("app/").unwrap();

    // The node changes its keys at an address that the mirror does not know.
    node.stop();
    let away = testkit::Daemon::start(&node.data(), &[]);
    let mut direct = testkit::client(away.listen);
    direct.delete(b"app/a").unwrap();
    let last = direct.put(b"other", b"").unwrap().last_seq;
    direct.trim_history(last).unwrap();
    away.terminate();
    wait_until("the growing age", || mirror.age() > Duration::from_secs(2));
    assert_eq!(text_of(&mirror.view()), "app/a=v app/b=v ");
    node.restart();
    assert_eq!(text_of(&mirror.changed().unwrap()), "app/b=v ");
    wait_until("a current copy", || mirror.age() < Duration::from_secs(2));

    restore(&mut node, &backup);
    assert_eq!(text_of(&mirror.changed().unwrap()), "app/a=v app/b=v ");
    assert_eq!(mirror.error(), None);
}

#[test]
fn mirror_reports_the_end_of_its_runtime() {
    let node = Beachd::start();
    let [first, second] = [(); 2].map(|()| tokio::runtime::Runtime::new().unwrap());
    let mut mirror = first.block_on(async {
        let client = aio::Client::with_options(options([&node.listen])).unwrap();
        client.mirror("app/").await.unwrap()
    });
    drop(first);
    for _ in 0..2 {
        let error = second.block_on(mirror.changed()).unwrap_err();
        assert!(error.to_string().contains("runtime has ended"), "{error}");
    }
}

#[tokio::test]
async fn full_mirror_keeps_its_view_until_the_prefix_shrinks() {
    let node = Beachd::start();
    let client = aio::Client::with_options(options([&node.listen])).unwrap();
    let small = MirrorOptions { max_bytes: 1_000, ..MirrorOptions::prefix("app/") };
    let full = ClientError::MirrorFull { max_bytes: 1_000 };
    client.put("app/a", "1").await.unwrap();
    let mut mirror = client.mirror_with(small.clone()).await.unwrap();

    client.txn().put("app/a", "2").put("app/large", [0; 1_000]).commit().await.unwrap();
    assert_eq!(mirror.changed().await.unwrap_err(), full);
    assert_eq!((text_of(&mirror.view()), mirror.error()), ("app/a=1 ".into(), Some(full.clone())));
    assert_eq!(client.mirror_with(small).await.unwrap_err(), full);

    client.delete("app/large").await.unwrap();
    assert_eq!(text_of(&mirror.changed().await.unwrap()), "app/a=2 ");
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_closures_lose_no_increment() {
    let node = Beachd::start();
    let client = aio::Client::with_options(options([&node.listen])).unwrap();
    let mut tasks = JoinSet::new();
    for _ in 0..30 {
        let (client, key) = (client.clone(), String::from("tally"));
        tasks.spawn(async move {
            let increment = client.run(async |mut tx| {
                let old = tx.get(&key).await?.unwrap_or_default();
                tx.put(&key, [&old[..], b"|"].concat());
                Ok(old.len())
            });
            increment.await.unwrap()
        });
    }
    let mut seen = tasks.join_all().await;
    seen.sort_unstable();
    assert_eq!(seen, Vec::from_iter(0..30));
}

/// Guarantee: K11
/// Guarantee (client): K11
#[test]
fn closure_conflicts_with_each_change_of_what_it_has_read() {
    let node = Beachd::start();
    let (mut client, mut other) = (connect(&node), connect(&node));
    for (change, attempts) in [
        ("put key 2", 2),
        ("del key", 2),
        ("put absent 2", 2),
        ("put list/a 2", 2),
        ("put list/new 2", 2),
        ("del list/a", 2),
        ("put result 2", 1),
        ("put list0 2", 1),
    ] {
        other.write(&puts(&["key", "list/a", "list/b"])).unwrap();
        other.txn().delete(b"absent").delete(b"list/new").commit().unwrap();
        let mut seen = Vec::new();
        let run = client.run(|tx| {
            let key = tx.get("key")?;
            if seen.is_empty() {
                node.ctl(&Vec::from_iter(change.split(' '))).ok();
            }
            seen.push((key, tx.get("absent")?, tx.scan_prefix("list/")?));
            tx.put("result", change);
            Ok(())
        });
        run.unwrap();
        assert_eq!(seen.len(), attempts, "{change}");
        let (_, absent, list) = &seen[0];
        assert!(absent.is_none() && list.values().eq(["v", "v"]), "{change}: one revision");
        assert_eq!(other.get(b"result").unwrap().unwrap().value, change);
    }
}

/// Guarantee: K11
#[test]
fn closure_is_repeated_if_a_restore_brings_a_scanned_key_back() {
    let mut node = Beachd::start();
    let mut client = connect(&node);
    client.write(&puts(&["list/a", "list/b"])).unwrap();
    let backup = node.scratch().join("backup").to_str().unwrap().to_owned();
    node.ctl(&["backup", &backup]).ok();

    client.delete(b"list/b").unwrap();
    let mut seen = Vec::new();
    let run = client.run(|tx| {
        seen.push(tx.scan_prefix("list/")?.len());
        if seen.len() == 1 {
            restore(&mut node, &backup);
        }
        tx.put("counted", "");
        Ok(())
    });
    assert_eq!((run, seen), (Ok(()), vec![1, 2]));

    let backup = format!("{backup}-2");
    node.ctl(&["backup", &backup]).ok();
    client.delete(b"list/b").unwrap();
    let (node, seen) = (RefCell::new(node), RefCell::new(Vec::new()));
    let run = tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = aio::Client::with_options(options([&node.borrow().listen])).unwrap();
        let run = client.run(async |mut tx| {
            let keys = tx.scan_prefix("list/").await?;
            seen.borrow_mut().push(keys.len());
            if seen.borrow().len() == 1 {
                restore(&mut node.borrow_mut(), &backup);
            }
            tx.put("counted", "");
            Ok(())
        });
        run.await
    });
    assert_eq!((run, seen.take()), (Ok(()), vec![1, 2]));
}

#[test]
fn closure_sees_its_writes_and_writes_nothing_after_an_error() {
    let node = Beachd::start();
    let (mut client, mut other) = (connect(&node), connect(&node));
    client.write(&puts(&["list/a", "list/b"])).unwrap();
    let own = client.try_run(|tx| -> Result<(), Box<dyn std::error::Error>> {
        tx.delete("list/a");
        tx.put("list/c", "1");
        assert!(tx.scan_prefix("list/")?.keys().eq(["list/b", "list/c"]));
        assert_eq!((tx.get("list/a")?, tx.get("list/c")?), (None, Some("1".into())));
        Err("out of stock".into())
    });
    assert_eq!(own.unwrap_err().to_string(), "out of stock");

    let ignored = client.run(|tx| {
        tx.delete("list/a");
        Ok(tx.get("").is_err())
    });
    assert!(matches!(ignored, Err(ClientError::Invalid(_))), "{ignored:?}");

    let many = client.run(|tx| {
        tx.delete("list/a");
        (0..200).try_for_each(|n| tx.get(n.to_string()).map(drop))
    });
    assert_eq!(many.unwrap_err().code(), Some(ErrorCode::BatchTooLarge));

    client.set_timeout(Duration::from_secs(1));
    let contested = client.run(|tx| {
        tx.delete("list/a");
        tx.get("hot")?;
        other.put(b"hot", b"")
    });
    assert_eq!(contested.unwrap_err(), ClientError::Conflict);
    assert_eq!(other.scan(ScanOptions::prefix("list/")).count(), 2);
}

/// Guarantee: K11
#[test]
fn closure_is_not_repeated_after_an_unknown_outcome() {
    let node = Beachd::start();
    let proxy = Proxy::to(&node.listen);
    let mut client = Client::with_options(options([&proxy.listen])).unwrap();
    proxy.lose_reply_to(Opcode::Txn);
    let mut attempts = 0;
    let result = client.run(|tx| {
        attempts += 1;
        tx.put("tally", "|");
        tx.get("other")
    });
    assert!(matches!(result, Err(ClientError::Unknown { .. })) && attempts == 1, "{result:?}");
}

#[tokio::test]
async fn async_client_writes_many_batches_and_resumes_a_scan() {
    let mut node = Beachd::start();
    let client = aio::Client::with_options(options([&node.listen])).unwrap();
    let batches = [puts(&["a"]), WriteBatch::new(), puts(&["b", "c"]), puts(&["d"])];
    let outcomes = client.write_many(batches, 2).await;
    assert_eq!(Vec::from_iter(outcomes.iter().map(Result::is_ok)), [true, false, true, true]);

    // Without replies, it takes only as many batches as the window and its bytes allow.
    for (value, most) in [(1, 256), (1 << 19, 16)] {
        let mut batch = WriteBatch::new();
        batch.put(b"d", &vec![0; value]).unwrap();
        let mut taken = 0;
        let batches = std::iter::repeat_n(batch, 1_000).inspect(|_| taken += 1);
        let mut call = Box::pin(client.write_many(batches, usize::MAX));
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        assert!((0..1_000).all(|_| call.as_mut().poll(&mut context).is_pending()));
        drop(call);
        assert_eq!(taken, most);
    }

    // Other tasks, such as the earlier calls, run between the batches of a slow iterator.
    let (other, mut has_run) = (tokio::spawn(async {}), false);
    let slow = std::iter::repeat_n(puts(&["d"]), 100).inspect(|_| {
        let_time_pass(Duration::from_millis(2));
        has_run = other.is_finished();
    });
    assert!(client.write_many(slow, 256).await.iter().all(Result::is_ok));
    assert!(has_run);

    for (limit, resume) in [(2, Some(&b"c"[..])), (9, None)] {
        let options = ScanOptions { limit: Some(limit), ..ScanOptions::prefix("") };
        let (mut blocking, mut scan) =
            (connect(&node), client.scan(options.clone()).await.unwrap());
        let mut twin = blocking.scan(options);
        while let Some(entry) = scan.next().await {
            assert_eq!(Some(entry), twin.next());
            assert_eq!(scan.resume_key(), twin.resume_key());
        }
        assert_eq!(scan.resume_key().map(|key| &key[..1]), resume);
    }

    // A scan that fails between two pages keeps its place.
    client.write(large_batch(1)).await.unwrap();
    let mut scan = client.with_timeout(Duration::from_secs(2)).scan_prefix("app/").await.unwrap();
    node.stop();
    let mut last = Bytes::new();
    while let Ok(entry) = scan.next().await.unwrap() {
        last = entry.key;
    }
    assert!(scan.next().await.is_none());
    assert!(scan.resume_key().is_some_and(|key| key > &last[..]));

    // Without the rule about outages, this call would take 1,000 timeouts.
    let hasty = client.with_timeout(Duration::from_millis(100));
    let outcomes = hasty.write_many(vec![puts(&["e"]); 1_000], 1).await;
    let last = outcomes[999].as_ref().unwrap_err().to_string();
    assert!(last.contains("within twice the timeout"), "{last}");
}

#[tokio::test]
async fn async_client_has_the_calls_of_the_blocking_one() {
    let node = Beachd::start();
    let client = aio::Client::with_options(options([&node.listen])).unwrap();
    let lease = client.grant_lease(HOUR).await.unwrap().id;
    let before = client.put("app/key", "1").await.unwrap().last_seq;
    assert_eq!(client.get("app/key").await.unwrap().unwrap().lease(), Ok(LeaseId::ZERO));
    let attach = client.txn().if_lease("app/key", LeaseId::ZERO).update_lease("app/key", lease);
    assert!(attach.get_at("app/key", before).commit().await.unwrap().succeeded);

    assert_eq!(client.get("app/key").await.unwrap().unwrap().lease(), Ok(lease));
    assert_eq!(client.get_stale("app/key").await.unwrap().0.unwrap().lease(), Ok(lease));
    assert_eq!(client.get_at("app/key", before).await.unwrap().unwrap().lease(), Ok(LeaseId::ZERO));
    node.ctl(&["compact"]).ok();
    assert_eq!(connect(&node).get(b"app/key").unwrap().unwrap().lease(), Ok(lease));
    assert_eq!(client.get_lease_with_keys(lease).await.unwrap().unwrap().1, ["app/key"]);
    assert_eq!(client.list_leases().await.unwrap().len(), 1);
    client.revoke_lease(lease).await.unwrap();
    assert_eq!(client.renew_lease(lease).await.unwrap(), None);

    let stale = ScanOptions { stale: true, ..ScanOptions::prefix("app/") };
    assert!(client.scan(stale).await.unwrap().staleness().is_some());
    let campaign = || client.try_campaign("vote", "", HOUR, Duration::ZERO);
    let leader = campaign().await.unwrap().unwrap();
    assert!(campaign().await.unwrap().is_none());
    leader.resign().await.unwrap();
    client.wait_for_cleanup().await;

    client.write(puts(&["app/a", "app0"])).await.unwrap();
    assert!(matches!(client.delete_prefix("").await, Err(ClientError::Invalid(_))));
    client.delete_prefix("app/").await.unwrap();
    assert_eq!(node.ctl(&["keys"]).ok(), "app0\n");
    assert!(client.status().await.unwrap().contains("\"leader\""));
}

/// A running copy of `examples/scheduler.rs`.
struct Scheduler(Child);

impl Scheduler {
    fn start(name: &str, variables: &[(&str, &str)]) -> Self {
        let example = Path::new(env!("CARGO_BIN_EXE_beachd")).with_file_name("examples/scheduler");
        assert!(example.is_file(), "run cargo build --example scheduler first");
        let mut command = program(example);
        command.arg(name).envs(variables.iter().copied());
        Self(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap())
    }

    fn first_line(&mut self) -> String {
        BufReader::new(self.0.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap()
    }
}

impl Drop for Scheduler {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

#[test]
fn example_logs_in_by_its_variables_and_another_copy_takes_over() {
    let node = Beachd::start();
    node.ctl(&["put", "scheduler/jobs/1", "sweep"]).ok();
    let file = node.scratch().join("token").to_str().unwrap().to_owned();
    std::fs::write(&file, node.ctl(&["user", "add", "root", "--admin"]).ok()).unwrap();
    node.ctl(&["--user", "root", "--token-file", &file, "auth", "enable"]).ok();
    let endpoints = ("BEACHCTL_ENDPOINTS", &node.listen[..]);
    let all = [endpoints, ("BEACHCTL_USER", "root"), ("BEACHCTL_TOKEN_FILE", &file)];

    let mut anna = Scheduler::start("anna", &all);
    assert!(anna.first_line().starts_with("anna starts b\"sweep\""));
    let mut bob = Scheduler::start("bob", &all);
    drop(anna);
    assert!(bob.first_line().starts_with("bob starts"));

    for (variable, why) in [
        (("BEACHCTL_USER", "root"), "also set BEACHCTL_TOKEN_FILE"),
        (("BEACHCTL_CLUSTR", "lake"), "did you mean BEACHCTL_CLUSTER?"),
        (("BEACHCTL_TLS", "perhaps"), "BEACHCTL_TLS is invalid"),
        (("BEACHCTL_CLUSTER", "lake"), "WrongCluster"),
    ] {
        let mut refused = Scheduler::start("eve", &[endpoints, variable]);
        let stderr = std::io::read_to_string(refused.0.stderr.take().unwrap()).unwrap();
        assert!(stderr.contains(why), "{stderr}");
    }
}
