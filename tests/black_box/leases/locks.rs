//! Locks and elections of the Rust client.

use super::proxy::Proxy;
use super::{LONG, SHORT, client, client_of};
use beachdb_base::batch::WriteBatch;
use beachdb_base::limits::MAX_SCAN_ENTRIES;
use beachdb_client::{ClientError, Election, ScanOptions};
use beachdb_proto::Opcode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, Instant};
use testkit::cluster::Cluster;
use testkit::{Beachd, let_time_pass};

/// Guarantee: L5
/// Guarantee (client): L5
#[test]
fn lock_is_exclusive_with_rising_fences_while_the_leader_is_killed() {
    const CONTENDERS: usize = 4;
    const TURNS: usize = 8;
    let mut cluster = Cluster::start(3);
    let endpoints = cluster.endpoints();
    let (is_taken, fences) = (AtomicBool::new(false), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..CONTENDERS {
            scope.spawn(|| {
                let mut client = client_of(&endpoints);
                for _ in 0..TURNS {
                    let lock = client.lock(b"job", LONG).unwrap();
                    assert!(!is_taken.swap(true, SeqCst), "two holders");
                    fences.lock().unwrap().push(lock.fence());
                    assert!(lock.verify(&mut client).unwrap());
                    let_time_pass(Duration::from_millis(10));
                    is_taken.store(false, SeqCst);
                    lock.unlock().unwrap();
                }
            });
        }
        testkit::wait_until("some turns", || fences.lock().unwrap().len() >= TURNS);
        cluster.kill(cluster.leader());
    });
    let fences = fences.into_inner().unwrap();
    assert_eq!(fences.len(), CONTENDERS * TURNS);
    assert!(fences.is_sorted_by(|a, b| a < b), "{fences:?}");
}

/// Guarantee: L5
#[test]
fn lock_passes_in_the_order_of_arrival() {
    let daemon = Beachd::start();
    let mut client = client(&daemon.listen);
    let first = client.lock(b"job", LONG).unwrap();
    assert_eq!(first.key(), format!("job/{:x}", first.lease().id().0).as_bytes());
    let [second, third, fourth] = [(); 3].map(|()| client.contend(b"job", b"", LONG).unwrap());
    assert!(client.try_lock(b"job", LONG, Duration::ZERO).unwrap().is_none());
    // Another name, although its keys have the same prefix.
    let _inner = client.try_lock(b"job/part", LONG, Duration::ZERO).unwrap().unwrap();

    let mut other = client.sibling();
    let last = std::thread::spawn(move || fourth.acquire(&mut other).unwrap().fence());
    // The predecessor of the last one gives up, which is not its turn yet.
    let begun = Instant::now();
    assert!(third.try_acquire(&mut client, Duration::from_millis(300)).unwrap().is_none());
    assert!(begun.elapsed() >= Duration::from_millis(300));
    drop(first);
    let second = second.acquire(&mut client).unwrap();
    let_time_pass(Duration::from_millis(200));
    assert!(!last.is_finished());
    let fence = second.fence();
    second.unlock().unwrap();
    assert!(last.join().unwrap() > fence);
}

/// Guarantee: L5, L6
#[test]
#[ignore = "long"]
fn lock_of_a_holder_that_is_cut_off_passes_on_and_fences_it() {
    let daemon = Beachd::start();
    let (proxy, mut direct) = (Proxy::to(&daemon.listen), client(&daemon.listen));
    let old = client(&proxy.listen).lock(b"job", SHORT).unwrap();
    proxy.hang(true);
    let new = direct.lock(b"job", LONG).unwrap();
    assert!(!old.lease().is_held() && new.fence() > old.fence());
    for (lock, is_written) in [(&new, true), (&old, false)] {
        let written = direct.txn().compare(lock.guard()).put(b"result", b"").commit().unwrap();
        assert_eq!(written.succeeded, is_written);
    }
}

/// Guarantee: L5
#[test]
fn lock_finds_its_holder_after_a_page_of_other_keys() {
    let daemon = Beachd::start();
    let mut client = client(&daemon.listen);
    let mut batch = WriteBatch::new();
    (0..=MAX_SCAN_ENTRIES).for_each(|n| batch.put(format!("job/#{n}").as_bytes(), b"").unwrap());
    client.write(&batch).unwrap();
    let _holder = client.try_lock(b"job", LONG, Duration::ZERO).unwrap().unwrap();
    assert!(client.try_lock(b"job", LONG, Duration::ZERO).unwrap().is_none());
}

#[test]
fn lock_survives_lost_replies() {
    let daemon = Beachd::start();
    let (proxy, mut direct) = (Proxy::to(&daemon.listen), client(&daemon.listen));
    let writes = [Opcode::LeaseGrant, Opcode::Txn, Opcode::LeaseRevoke];
    writes.into_iter().for_each(|opcode| proxy.lose_reply_to(opcode));
    let lock = client(&proxy.listen).lock(b"job", LONG).unwrap();
    assert_eq!(direct.get(lock.key()).unwrap().unwrap().seq.0, lock.fence());
    lock.unlock().unwrap();
    assert_eq!(direct.scan(ScanOptions::prefix(b"job/")).count(), 0);
    // One transaction reads the queue.
    assert_eq!(writes.map(|opcode| proxy.count(opcode)), [2, 3, 2]);
}

#[test]
fn contender_whose_lease_has_ended_does_not_get_the_lock() {
    let daemon = Beachd::start();
    let mut client = client(&daemon.listen);
    let contender = client.contend(b"job", b"", LONG).unwrap();
    client.revoke_lease(contender.lease().id()).unwrap();
    assert!(matches!(contender.acquire(&mut client), Err(ClientError::Lost { .. })));
}

#[test]
fn election_is_observed_in_order() {
    let daemon = Beachd::start();
    let (mut client, mut observing) = (client(&daemon.listen), client(&daemon.listen));
    let election = Election::new(b"boss");
    let mut observer = election.observe(&mut observing);
    assert_eq!(observer.next(), Some(Ok(None)));

    let anna = election.campaign(&mut client, b"anna", LONG).unwrap();
    assert!(election.try_campaign(&mut client, b"carla", LONG, Duration::ZERO).unwrap().is_none());
    let ben = client.contend(b"boss", b"ben", LONG).unwrap();
    anna.proclaim(&mut client, b"anna again").unwrap();
    let leader = election.leader(&mut client).unwrap().unwrap();
    assert_eq!((&leader.value[..], leader.created.0), (&b"anna again"[..], anna.lock().fence()));
    client.delete(anna.lock().key()).unwrap();
    assert!(matches!(anna.proclaim(&mut client, b"late"), Err(ClientError::Lost { .. })));
    anna.resign().unwrap();
    drop(ben);

    let values: Vec<_> = observer.take(4).map(|leader| leader.unwrap().map(|e| e.value)).collect();
    assert_eq!(values, [Some("anna".into()), Some("anna again".into()), Some("ben".into()), None]);
}

/// Guarantee: L5
#[test]
fn holder_whose_key_was_changed_notices_it_and_fails_its_guard() {
    let daemon = Beachd::start();
    let mut client = client(&daemon.listen);
    for steps in [&["put"][..], &["delete"], &["delete", "attach"], &["put", "attach"]] {
        let name = steps.concat();
        let old = client.lock(name.as_bytes(), LONG).unwrap();
        let (key, lease) = (old.key(), old.lease().id());
        let mut new = None;
        for step in steps {
            match *step {
                "put" => drop(client.put(key, b"note").unwrap()),
                "delete" => drop(client.delete(key).unwrap()),
                _ => drop(client.put_with_lease(key, b"", lease).unwrap()),
            }
            new = new.or_else(|| client.try_lock(name.as_bytes(), LONG, Duration::ZERO).unwrap());
        }
        assert!(new.unwrap().verify(&mut client).unwrap(), "{name}");
        assert!(!client.txn().compare(old.guard()).commit().unwrap().succeeded, "{name}");
        assert_eq!(old.lease().wait_lost(LONG), beachdb_client::LeaseState::Ended, "{name}");
    }

    let leader = Election::new(b"chair").campaign(&mut client, b"first", LONG).unwrap();
    let guard = leader.lock().guard();
    leader.proclaim(&mut client, b"second").unwrap();
    assert!(client.txn().compare(guard.clone()).commit().unwrap().succeeded);
    for value in [b"third", b"forth", b"fifth"] {
        leader.proclaim(&mut client, value).unwrap();
    }
    let (key, guard) = (leader.lock().key(), leader.lock().guard());
    assert!(client.txn().compare(guard.clone()).commit().unwrap().succeeded);
    client.txn().put(key, b"detached").commit().unwrap();
    assert!(!client.txn().compare(guard.clone()).commit().unwrap().succeeded);
    client.put_with_lease(key, b"attached", leader.lock().lease().id()).unwrap();
    assert!(!client.txn().compare(guard).commit().unwrap().succeeded);
    assert!(!leader.lock().verify(&mut client).unwrap());
}
