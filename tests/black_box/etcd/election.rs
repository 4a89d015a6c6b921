//! The services Lock and Election.

use beachdb_proto::{Request, Response};
use serde_json::{Value, json};
use testkit::gateway::{Http, b64, start, text};
use testkit::wait_until;

fn lease(http: &mut Http) -> Value {
    http.ok("lease/grant", &json!({"TTL": 600}))["ID"].take()
}

fn wait_for_queue(http: &mut Http, length: u64) {
    let queue = json!({"key": b64("q/"), "range_end": b64("q0"), "count_only": true});
    wait_until("the queue has this length", || {
        http.ok("kv/range", &queue)["count"].as_str() == Some(&length.to_string())
    });
}

/// Guarantee: E8
#[test]
fn etcd_lock_passes_to_the_oldest_waiter_that_is_left() {
    let (_dir, daemon, mut http) = start();
    let leases = [(); 4].map(|()| lease(&mut http));
    let request = |n: usize| json!({"name": b64("q"), "lease": leases[n]});
    let held = http.ok("lock/lock", &request(0));
    assert_eq!(http.ok("lock/lock", &request(0))["key"], held["key"], "the holder may ask again");
    let [gone, mut expired, mut last] = [1, 2, 3].map(|n| {
        let mut waiter = Http::connect(daemon.listen);
        waiter.begin("lock/lock", &request(n));
        wait_for_queue(&mut http, 1 + n as u64);
        waiter
    });
    drop(gone);
    wait_for_queue(&mut http, 3);
    http.ok("lease/revoke", &json!({"ID": leases[2]}));
    let unlocked = http.ok("lock/unlock", &json!({"key": held["key"]}));
    let (status, taken) = last.finish();
    assert_eq!(
        (status, &taken["header"]["revision"]),
        (200, &unlocked["header"]["revision"]),
        "{taken}"
    );
    assert_eq!(expired.finish().1["message"], "mutex: session is expired");
}

/// Guarantee: E8
#[test]
fn etcd_election_shows_each_leader_and_refuses_an_old_one() {
    let (_dir, daemon, mut http) = start();
    let name = json!({"name": b64("q")});
    assert_eq!(http.post("election/leader", &name).1["message"], "election: no leader");
    let first =
        http.ok("election/campaign", &json!({"name": b64("q"), "value": b64("one")}))["leader"]
            .take();
    let mut observer = Http::connect(daemon.listen);
    observer.begin("election/observe", &name);
    assert_eq!(observer.response().0, 200);
    let mut second = Http::connect(daemon.listen);
    second.begin("election/campaign", &json!({"name": b64("q"), "value": b64("four")}));
    wait_for_queue(&mut http, 2);
    let without_lease = json!({"key": first["key"], "rev": first["rev"]});
    for (leader, value) in [(&first, "two"), (&without_lease, "three")] {
        http.ok("election/proclaim", &json!({"leader": leader, "value": b64(value)}));
    }
    assert_eq!(http.ok("election/leader", &name)["kv"]["lease"], first["lease"]);
    assert_eq!(text(&http.ok("election/leader", &name)["kv"]["value"]), "three");
    http.ok("election/resign", &json!({"leader": first}));
    assert_eq!(second.finish().0, 200);
    assert_eq!(
        http.post("election/proclaim", &json!({"leader": first})).1["message"],
        "election: not leader"
    );
    assert_eq!(
        [(); 4].map(|()| text(&observer.next()["kv"]["value"])),
        ["one", "two", "three", "four"]
    );
}

/// Guarantee: E8
#[test]
fn etcd_canceled_waiter_on_a_paused_node_does_not_release_the_lock_of_its_retry() {
    let cluster = testkit::cluster::Cluster::start_patient(3);
    let (leader, paused) = (cluster.node(cluster.leader()), cluster.node(cluster.follower()));
    let mut http = Http::connect(leader.listen);
    let held = http.ok("lock/lock", &json!({"name": b64("q")}));
    let request = json!({"name": b64("q"), "lease": lease(&mut http)});
    let mut waiter = Http::connect(paused.listen);
    waiter.begin("lock/lock", &request);
    let daemon = paused.daemon.as_ref().expect("it runs");
    let watches = || match paused.connect().ask(&Request::Stats).response {
        Response::Stats(json) => {
            serde_json::from_str::<Value>(&json).expect("JSON")["reads"]["watches"].take()
        }
        other => panic!("{other:?}"),
    };
    wait_until("it waits", || watches() == 1);
    daemon.signal("STOP");
    drop(waiter);
    http.ok("lock/unlock", &json!({"key": held["key"]}));
    let taken = http.ok("lock/lock", &request);
    daemon.signal("CONT");
    // Its write follows the withdrawal of the waiter.
    wait_until("the waiter is gone", || watches() == 0);
    Http::connect(paused.listen).put("other", "v");
    assert_eq!(http.ok("kv/range", &json!({"key": taken["key"]}))["count"], "1");
}
