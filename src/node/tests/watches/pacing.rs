//! The delay of replies while each change causes many of them.

use super::*;

/// The replies to this many watches cost 1.5 times the full budget.
const WATCHES: usize = 3_000;

/// The watches are spread over several connections, because each one has a limit.
fn send_watch(cluster: &mut Cluster, n: usize, request: Request<'_>) -> Origin {
    let origin = Origin { conn: 100 + n as u64 % 10, request_id: n as u64 };
    cluster.driver(1).request(origin, request, 10_000);
    origin
}

fn watch_all(cluster: &mut Cluster, from: u64) -> Vec<Origin> {
    let watches = (0..WATCHES).map(|n| send_watch(cluster, n, all(from, 5_000))).collect();
    cluster.driver(1).settle();
    watches
}

/// Removes the watches that have a reply, and returns the numbers of their changes.
fn answered(cluster: &mut Cluster, watches: &mut Vec<Origin>) -> Vec<usize> {
    let mut counts = Vec::new();
    watches.retain(|watch| {
        cluster.reply(1, *watch).map(|reply| counts.push(changes(Some(reply)).0.len())).is_none()
    });
    counts
}

#[test]
fn busy_watches_get_later_changes_in_the_same_reply() {
    let (mut cluster, last) = with_history();
    let mut watches = watch_all(&mut cluster, last + 1);
    let lock = send_watch(&mut cluster, WATCHES, Key::of("a").from(last + 1, 5_000));
    cluster.put_now(1, "a", "v");
    assert_eq!(
        changes(cluster.reply(1, lock)).0.len(),
        1,
        "the watch of another range is not delayed"
    );
    let first = answered(&mut cluster, &mut watches);
    assert!((2_000..2_100).contains(&first.len()), "{}", first.len());
    cluster.put_now(1, "b", "v");
    let hurried = watches.pop().unwrap();
    cluster.driver(1).event(Event::EndWait(hurried));
    assert_eq!(changes(Some(cluster.answer_now(1, hurried))).0.len(), 2);
    let delayed = watches.len();
    let counted = cluster.node(1).stats(Nanos(0)).reads.delayed_watch_replies;
    assert_eq!(counted as usize, WATCHES - first.len());
    cluster.driver(1).pass(100);
    assert_eq!(answered(&mut cluster, &mut watches), vec![2; delayed]);
}

#[test]
fn watches_that_have_waited_are_not_delayed() {
    let (mut cluster, last) = with_history();
    let mut watches = watch_all(&mut cluster, last + 1);
    cluster.driver(1).pass(100);
    cluster.put_now(1, "a", "v");
    assert_eq!(answered(&mut cluster, &mut watches), vec![1; WATCHES]);
}

#[test]
#[ignore = "long"]
fn watches_of_different_keys_are_not_delayed() {
    let (mut cluster, last) = with_history();
    let keys: Vec<String> = (0..WATCHES).map(|n| n.to_string()).collect();
    let watches = keys
        .iter()
        .enumerate()
        .map(|(n, key)| send_watch(&mut cluster, n, Key::of(key).from(last + 1, 5_000)));
    let mut watches: Vec<Origin> = watches.collect();
    let mut batch = WriteBatch::new();
    keys.iter().for_each(|key| batch.put(key.as_bytes(), b"v").unwrap());
    let written = cluster.submit(1, write_request(&batch), 10_000);
    assert!(is_written(Some(cluster.answer_now(1, written))));
    assert_eq!(answered(&mut cluster, &mut watches), vec![1; WATCHES]);
}
