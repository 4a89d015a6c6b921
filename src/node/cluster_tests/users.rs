//! Users among three nodes: who may do what holds wherever it was applied, on connections that
//! stand, and after a snapshot.

use super::*;
use beachdb_base::access::{AccessChange, Rights, Secret, Token, User, Verifier};
use beachdb_env::Lane;
use beachdb_env::sim::SimRandom;
use beachdb_proto as proto;
use beachdb_raft::LogView;

pub fn token(of: &str) -> Token {
    Token::parse(&format!("token-of-{of}")).unwrap()
}

pub fn add(name: &str, admin: bool, prefix: &str) -> AccessChange {
    let grants = [(prefix.as_bytes().to_vec(), Rights { read: true, write: true })];
    AccessChange::Add(User {
        name: name.to_owned(),
        admin,
        token: Some(Verifier::new(&token(name), || 4)),
        certificate: Some(format!("{name}.example")),
        grants: if admin { [].into() } else { grants.into() },
    })
}

/// A request on a connection of its own.
pub fn ask(cluster: &mut Cluster, node: u64, conn: u64, request: Request<'_>) -> Response {
    let request_id = cluster.next_request();
    let origin = Origin { conn, request_id };
    cluster.driver(node).request(origin, request, 10_000);
    cluster.settle();
    cluster.answer(node, origin)
}

pub fn code(response: &Response) -> Option<ErrorCode> {
    match response {
        Response::Error(error) => Some(error.code),
        _ => None,
    }
}

pub fn log_in(cluster: &mut Cluster, node: u64, conn: u64, user: &str, token: &Token) -> Response {
    let token = Secret(token.reveal().as_bytes());
    ask(cluster, node, conn, Request::Auth(beachdb_proto::AuthRequest { user, token }))
}

pub fn change(cluster: &mut Cluster, node: u64, conn: u64, change: &AccessChange) -> Response {
    let encoded = change.encode();
    let response = ask(cluster, node, conn, Request::Admin(AdminRequest::Access(Secret(&encoded))));
    // Until the others have applied it, too.
    cluster.pass(300);
    response
}

fn get(cluster: &mut Cluster, node: u64, conn: u64, key: &str) -> Option<ErrorCode> {
    let request = get_request(key);
    code(&ask(cluster, node, conn, request))
}

pub const ROOT: u64 = 10;
pub const BOB: u64 = 11;
const STRANGER: u64 = 12;

/// Root and bob are users, who have logged in at the leader, and everybody must.
pub fn guarded(change_config: fn(&mut NodeConfig)) -> (Cluster, u64) {
    let (mut cluster, leader) = Cluster::with_leader(3, change_config);
    for user in [add("root", true, ""), add("bob", false, "b/")] {
        assert_eq!(code(&change(&mut cluster, leader, STRANGER, &user)), None);
    }
    for (conn, name) in [(ROOT, "root"), (BOB, "bob")] {
        assert_eq!(log_in(&mut cluster, leader, conn, name, &token(name)), Response::LoggedIn);
    }
    assert_eq!(code(&change(&mut cluster, leader, ROOT, &AccessChange::Require(true))), None);
    (cluster, leader)
}

/// Guarantee: U2
#[test]
fn what_a_user_may_do_changes_on_connections_that_stand_and_on_every_node() {
    let (mut cluster, leader) = guarded(|_| {});
    let follower = cluster.another(leader);
    assert_eq!(log_in(&mut cluster, follower, BOB, "bob", &token("bob")), Response::LoggedIn);
    let denied = Some(ErrorCode::PermissionDenied);
    let stranger = Some(ErrorCode::Unauthenticated);
    let both = |cluster: &mut Cluster, key: &str| {
        [leader, follower].map(|node| get(cluster, node, BOB, key))
    };
    assert_eq!(both(&mut cluster, "b/1"), [None, None]);
    assert_eq!(both(&mut cluster, "c/1"), [denied, denied]);
    assert_eq!(get(&mut cluster, leader, STRANGER, "b/1"), stranger);
    let read = Rights { read: true, write: false };
    let grant = |prefix: &[u8], rights| AccessChange::Grant {
        user: "bob".into(),
        prefix: prefix.to_vec(),
        rights,
    };
    for change in [grant(b"c/", read), grant(b"b/", Rights::default())] {
        assert_eq!(code(&self::change(&mut cluster, leader, ROOT, &change)), None);
    }
    assert_eq!(both(&mut cluster, "c/1"), [None, None]);
    assert_eq!(both(&mut cluster, "b/1"), [denied, denied]);
    // Who logged in with the old token is nobody any more.
    let new = token("bob-again");
    let user = "bob".to_owned();
    let other = AccessChange::Token { user, token: Verifier::new(&new, || 5) };
    assert_eq!(code(&change(&mut cluster, leader, ROOT, &other)), None);
    assert_eq!(both(&mut cluster, "c/1"), [stranger, stranger]);
    assert_eq!(log_in(&mut cluster, leader, BOB, "bob", &new), Response::LoggedIn);
    assert_eq!(both(&mut cluster, "c/1"), [None, stranger]);
    // Nor is somebody of the same name the one who was deleted.
    for change in [AccessChange::Delete("bob".into()), add("bob", false, "c/")] {
        assert_eq!(code(&self::change(&mut cluster, leader, ROOT, &change)), None);
    }
    assert_eq!(both(&mut cluster, "c/1"), [stranger, stranger]);
    cluster.same_state();
}

/// Guarantee: U2
#[test]
fn what_was_let_in_is_judged_again_when_it_is_read_or_proposed() {
    let (mut cluster, leader) = guarded(|_| {});
    let follower = cluster.another(leader);
    assert_eq!(log_in(&mut cluster, follower, BOB, "bob", &token("bob")), Response::LoggedIn);
    let revoke = AccessChange::Grant {
        user: "bob".into(),
        prefix: b"b/".to_vec(),
        rights: Rights::default(),
    };
    // Of which the follower has not heard when it is asked.
    cluster.cut(leader, follower);
    let encoded = revoke.encode();
    let revoke = Request::Admin(AdminRequest::Access(Secret(&encoded)));
    assert_eq!(code(&ask(&mut cluster, leader, ROOT, revoke)), None);
    assert!(cluster.node(follower).applied() < cluster.node(leader).applied());
    cluster.heal();
    assert_eq!(get(&mut cluster, follower, BOB, "b/1"), Some(ErrorCode::PermissionDenied));
}

#[test]
fn a_session_that_nobody_has_yet_is_refused_for_good_and_one_that_is_being_given_to_another_is_not_taken()
 {
    let (mut cluster, leader) = guarded(|_| {});
    let write = |session: u64| {
        let mut batch = put_batch("b/1", "v");
        batch.set_client(session, 1, 1);
        batch
    };
    let never = write(1 << 40);
    let refused = ask(&mut cluster, leader, BOB, write_as(Opcode::Put, &never));
    let Response::Error(refused) = refused else { panic!("{refused:?}") };
    assert_eq!(
        (refused.code, refused.effect),
        (ErrorCode::UnknownSession, proto::Effect::NotApplied)
    );
    // Root's session will follow the offset's entry, which bob has guessed. Both are in one turn.
    let next = cluster.node(leader).log().last().0.0 + 2 + cluster.session_offset(leader);
    let guess = write(next);
    let [roots, bobs] = [ROOT, BOB].map(|conn| Origin { conn, request_id: cluster.next_request() });
    cluster.driver(leader).request(roots, Request::Register, 10_000);
    cluster.driver(leader).request(bobs, write_as(Opcode::Put, &guess), 10_000);
    cluster.pass(300);
    let Some(Response::Registered(session)) = cluster.reply(leader, roots) else { panic!() };
    assert_eq!(session.client_id, next, "he has guessed right");
    assert_eq!(code(&cluster.reply(leader, bobs).unwrap()), Some(ErrorCode::Busy));
    let denied = ask(&mut cluster, leader, BOB, write_as(Opcode::Put, &guess));
    assert_eq!(code(&denied), Some(ErrorCode::PermissionDenied));
}

#[test]
fn an_admin_who_is_deleted_while_a_node_is_asked_does_not_add_it() {
    let (mut cluster, leader) = guarded(|_| {});
    const EVE: u64 = 13;
    assert_eq!(code(&change(&mut cluster, leader, ROOT, &add("eve", true, ""))), None);
    assert_eq!(log_in(&mut cluster, leader, EVE, "eve", &token("eve")), Response::LoggedIn);
    let origin = Origin { conn: EVE, request_id: cluster.next_request() };
    let add = AdminRequest::Add { node: NodeId(9), peer_address: "eve.example:7401" };
    cluster.driver(leader).request(origin, Request::Admin(add), 10_000);
    let (token, ..) = cluster.driver(leader).introductions.pop().unwrap();
    let delete = AccessChange::Delete("eve".into());
    assert_eq!(code(&change(&mut cluster, leader, ROOT, &delete)), None);
    let hers = learner(ReplicaId { node: NodeId(9), incarnation: 7 });
    cluster.driver(leader).event(Event::Introduced { token, result: Ok(hers) });
    cluster.pass(500);
    let refused = cluster.reply(leader, origin).expect("an answer");
    assert_eq!(code(&refused), Some(ErrorCode::Unauthenticated), "{refused:?}");
    assert_eq!(cluster.node(leader).members().members.len(), 3);
}

/// Guarantee: U2
#[test]
fn a_node_that_comes_back_opens_no_door_until_its_log_is_applied() {
    let (mut cluster, leader) = guarded(|_| {});
    let others = cluster.others(leader);
    // Nothing after it records that it is committed.
    let encoded = add("carol", false, "c/").encode();
    let carol = Request::Admin(AdminRequest::Access(Secret(&encoded)));
    assert_eq!(code(&ask(&mut cluster, leader, ROOT, carol)), None);
    for node in 1..=3 {
        cluster.crash(node, CrashKind::PowerLoss);
    }
    // Alone it cannot know whether it is.
    cluster.restart(others[0]);
    let stale = Request::StaleGet { key: b"b/1", snapshot: SequenceNumber::ZERO };
    let slow = Request::Admin(AdminRequest::Verify { rate: 0 });
    for request in [stale, Request::Users, slow] {
        let answer = ask(&mut cluster, others[0], STRANGER, request);
        assert_eq!(code(&answer), Some(ErrorCode::Busy), "{request:?}");
    }
    let early = log_in(&mut cluster, others[0], BOB, "carol", &token("carol"));
    assert_eq!(code(&early), Some(ErrorCode::Busy));
    // Who was there before is known, and may look at the node.
    assert_eq!(log_in(&mut cluster, others[0], ROOT, "root", &token("root")), Response::LoggedIn);
    assert_eq!(code(&ask(&mut cluster, others[0], ROOT, Request::Status)), None);
    cluster.restart(others[1]);
    let new = cluster.elect();
    assert_eq!(code(&ask(&mut cluster, new, STRANGER, stale)), Some(ErrorCode::Unauthenticated));
    assert_eq!(log_in(&mut cluster, new, BOB + 1, "bob", &token("bob")), Response::LoggedIn);
    assert_eq!(get(&mut cluster, new, BOB + 1, "b/1"), None);
}

/// A node that leads again, alone, and has not applied yet who may do what: everybody must log in.
fn leads_without_its_users() -> (Cluster, u64) {
    let (mut cluster, alone) = Cluster::with_leader(1, |_| {});
    assert_eq!(code(&change(&mut cluster, alone, ROOT, &add("root", true, ""))), None);
    log_in(&mut cluster, alone, ROOT, "root", &token("root"));
    assert_eq!(code(&change(&mut cluster, alone, ROOT, &AccessChange::Require(true))), None);
    cluster.crash(alone, CrashKind::PowerLoss);
    cluster.restart(alone);
    let driver = cluster.driver(alone);
    while driver.node.role() != Role::Leader {
        driver.turn();
        driver.run_lane(Lane::Log);
    }
    assert_eq!(driver.node.applied(), LogIndex::ZERO, "so far it has no users");
    (cluster, alone)
}

/// Guarantee: U2
#[test]
fn a_new_leader_proposes_nothing_before_it_knows_what_was_acknowledged_before_it() {
    let (mut cluster, alone) = leads_without_its_users();
    let batch = put_batch("k", "v");
    let put = write_as(Opcode::Put, &batch);
    let encoded = add("mallory", true, "").encode();
    let user = Request::Admin(AdminRequest::Access(Secret(&encoded)));
    let mut found = Vec::new();
    for (request, request_id) in [(put, 1), (Request::Register, 2), (user, 3)] {
        let origin = Origin { conn: STRANGER, request_id };
        cluster.driver(alone).request(origin, request, 10_000);
        found.push(origin);
    }
    let found: Vec<_> = found.iter().map(|at| code(&cluster.answer(alone, *at))).collect();
    let stranger = Some(ErrorCode::Unauthenticated);
    assert_eq!(found, [stranger, stranger, Some(ErrorCode::Busy)]);
}

/// A leader that has not loaded its users yet delays writes, and its loop sleeps meanwhile.
#[test]
fn nothing_is_due_while_writes_wait_until_it_is_known_who_may_write() {
    let (mut cluster, alone) = leads_without_its_users();
    let now = cluster.now();
    let origin = Origin { conn: STRANGER, request_id: 1 };
    let driver = cluster.driver(alone);
    driver.request(origin, Request::Register, 10_000);
    // Its log is not read back meanwhile.
    (0..5).for_each(|_| driver.turn());
    assert!(driver.node.next_wakeup() > Some(now), "{:?}", driver.node.next_wakeup());
    assert_eq!(code(&cluster.answer(alone, origin)), Some(ErrorCode::Unauthenticated));
}

/// A new session is refused with `BUSY` while the client's user is not known, because a session
/// belongs to one user.
/// Guarantee: U7
#[test]
fn a_session_that_was_asked_for_before_its_user_was_known_is_not_everybodys() {
    let (mut cluster, alone) = leads_without_its_users();
    let names = vec!["root.example".to_owned()];
    cluster.driver(alone).event(Event::Certificate { conn: ROOT, names });
    let early = ask(&mut cluster, alone, ROOT, Request::Register);
    assert_eq!(code(&early), Some(ErrorCode::Busy));
    let Response::Registered(session) = ask(&mut cluster, alone, ROOT, Request::Register) else {
        panic!("root may write");
    };
    assert_eq!(
        cluster.node(alone).cx.replica.rows().session_owner(session.client_id),
        Some("root")
    );
}

/// Guarantee: U6
#[test]
fn a_certificate_is_a_user_from_when_there_is_one_until_there_is_none() {
    let (mut cluster, leader) = guarded(|_| {});
    let names = vec!["nobody".to_owned(), "carol.example".to_owned()];
    cluster.driver(leader).event(Event::Certificate { conn: 20, names });
    assert_eq!(get(&mut cluster, leader, 20, "c/1"), Some(ErrorCode::Unauthenticated));
    assert_eq!(code(&change(&mut cluster, leader, ROOT, &add("carol", false, "c/"))), None);
    assert_eq!(get(&mut cluster, leader, 20, "c/1"), None);
    assert_eq!(get(&mut cluster, leader, 20, "b/1"), Some(ErrorCode::PermissionDenied));
    // Who logs in is the one whose token he has, whatever he showed.
    assert_eq!(log_in(&mut cluster, leader, 20, "bob", &token("bob")), Response::LoggedIn);
    assert_eq!(get(&mut cluster, leader, 20, "b/1"), None);
    // Another connection under this number has shown nothing.
    cluster.driver(leader).event(Event::ConnectionClosed { conn: 20 });
    assert_eq!(get(&mut cluster, leader, 20, "b/1"), Some(ErrorCode::Unauthenticated));
}

/// Guarantee: U5
#[test]
fn a_wrong_name_and_a_wrong_token_get_one_answer_and_one_try_a_connection() {
    let (mut cluster, leader) = guarded(|_| {});
    let wrong = log_in(&mut cluster, leader, 30, "bob", &token("root"));
    assert_eq!(code(&wrong), Some(ErrorCode::AuthFailed));
    assert_eq!(log_in(&mut cluster, leader, 31, "nobody", &token("bob")), wrong);
    assert_eq!(log_in(&mut cluster, leader, 30, "bob", &token("bob")), wrong, "it is being closed");
    assert_eq!(log_in(&mut cluster, leader, 32, "bob", &token("bob")), Response::LoggedIn);
}

/// A node that has not caught up answers an unknown token with `BUSY`, because the token may be
/// valid.
/// Guarantee: U5
#[test]
fn a_node_that_has_not_caught_up_calls_no_token_wrong() {
    let (mut cluster, leader) = guarded(|_| {});
    cluster.join(4, 0);
    let early = log_in(&mut cluster, 4, BOB, "bob", &token("bob"));
    assert_eq!(code(&early), Some(ErrorCode::Busy));
    let replica = cluster.replica(4);
    cluster.admin(leader, Admin::AddLearner(learner(replica))).unwrap();
    cluster.run_until(5_000, |c| c.node(4).is_ready());
    assert_eq!(log_in(&mut cluster, 4, BOB, "bob", &token("bob")), Response::LoggedIn);
    let wrong = log_in(&mut cluster, 4, BOB, "bob", &token("root"));
    assert_eq!(code(&wrong), Some(ErrorCode::AuthFailed));
}

/// A follower that lags answers an unknown token with `BUSY`, even if it has caught up once and
/// hears from the leader.
/// Guarantee: U5
#[test]
fn a_node_that_falls_behind_calls_no_token_wrong() {
    let (mut cluster, leader) = guarded(|_| {});
    let behind = cluster.another(leader);
    cluster.hold(behind, Lane::Log, true);
    assert_eq!(code(&change(&mut cluster, leader, ROOT, &add("carol", false, "c/"))), None);
    cluster.pass(1_000);
    assert!(cluster.node(behind).is_ready(), "it hears the leader");
    let early = log_in(&mut cluster, behind, 20, "carol", &token("carol"));
    assert_eq!(code(&early), Some(ErrorCode::Busy));
    cluster.hold(behind, Lane::Log, false);
    cluster.pass(500);
    let late = log_in(&mut cluster, behind, 20, "carol", &token("carol"));
    assert_eq!(late, Response::LoggedIn);
}

/// A follower answers a login with `BUSY` while the user is in its log but not applied.
#[test]
fn a_user_who_is_in_the_log_only_has_no_wrong_token() {
    let (mut cluster, leader) = guarded(|_| {});
    let behind = cluster.another(leader);
    cluster.hold(behind, Lane::Log, true);
    let encoded = add("carol", false, "c/").encode();
    let request = Request::Admin(AdminRequest::Access(Secret(&encoded)));
    assert_eq!(code(&ask(&mut cluster, leader, ROOT, request)), None);
    let early = log_in(&mut cluster, behind, 20, "carol", &token("carol"));
    assert_eq!(code(&early), Some(ErrorCode::Busy));
}

/// Connects the owner of the certificate that [`add`] assigns to this user.
fn present_certificate(cluster: &mut Cluster, node: u64, conn: u64, user: &str) {
    let names = vec![format!("{user}.example")];
    cluster.driver(node).event(Event::Certificate { conn, names });
}

/// Guarantee: U5
#[test]
fn empty_node_sends_certificates_elsewhere_and_shows_its_status() {
    let (mut cluster, leader) = Cluster::with_leader(1, |config| config.logins = Logins::Required);
    assert_eq!(
        code(&ask(&mut cluster, leader, STRANGER, Request::Status)),
        Some(ErrorCode::Unauthenticated),
        "a node that serves has its cluster's users, even if there are none"
    );
    cluster.join(2, 0);
    present_certificate(&mut cluster, 2, BOB, "bob");
    assert_eq!(get(&mut cluster, 2, BOB, "b/1"), Some(ErrorCode::NotLeader));
    assert!(!cluster.node(2).is_stranger(BOB), "a large request must get the same reply");

    assert_eq!(code(&log_in(&mut cluster, 2, ROOT, "root", &token("root"))), Some(ErrorCode::Busy));
    assert_eq!(get(&mut cluster, 2, ROOT, "b/1"), Some(ErrorCode::NotLeader));
    assert!(cluster.node(2).is_stranger(ROOT));

    assert_eq!(get(&mut cluster, 2, STRANGER, "b/1"), Some(ErrorCode::Unauthenticated));
    for request in [Request::Status, Request::Stats, Request::Members] {
        assert_eq!(code(&ask(&mut cluster, 2, STRANGER, request)), None, "{request:?}");
    }
    let users = ask(&mut cluster, 2, STRANGER, Request::Users);
    assert_eq!(code(&users), Some(ErrorCode::Unauthenticated));
}

/// Guarantee: U5
#[test]
fn lagging_node_refuses_no_certificate_and_no_right_for_good() {
    const CAROL: u64 = 20;
    const NOBODY: u64 = 21;
    let (mut cluster, leader) = guarded(|_| {});
    let behind = cluster.another(leader);
    for (conn, user) in [(BOB, "bob"), (CAROL, "carol"), (NOBODY, "nobody")] {
        present_certificate(&mut cluster, behind, conn, user);
    }
    let replies =
        |cluster: &mut Cluster| [BOB, CAROL, NOBODY].map(|conn| get(cluster, behind, conn, "c/1"));

    cluster.hold(behind, Lane::Log, true);
    let rights = Rights { read: true, write: false };
    let grant = AccessChange::Grant { user: "bob".into(), prefix: b"c/".to_vec(), rights };
    for new in [add("carol", false, "c/"), grant] {
        assert_eq!(code(&change(&mut cluster, leader, ROOT, &new)), None);
    }
    assert_eq!(replies(&mut cluster), [Some(ErrorCode::NotLeader); 3]);
    let status = ask(&mut cluster, behind, STRANGER, Request::Status);
    assert_eq!(code(&status), Some(ErrorCode::Unauthenticated));
    let users = [BOB, CAROL].map(|conn| code(&ask(&mut cluster, behind, conn, Request::Users)));
    assert_eq!(users, [Some(ErrorCode::PermissionDenied), Some(ErrorCode::NotLeader)]);

    cluster.hold(behind, Lane::Log, false);
    cluster.pass(500);
    assert_eq!(replies(&mut cluster), [None, None, Some(ErrorCode::Unauthenticated)]);
}

/// Guarantee: U3
#[test]
fn nobody_can_lock_everybody_out() {
    let (mut cluster, leader) = Cluster::with_leader(3, |_| {});
    let refused = Some(ErrorCode::BadRequest);
    let on = AccessChange::Require(true);
    assert_eq!(code(&change(&mut cluster, leader, ROOT, &on)), refused, "there is nobody");
    for user in [add("root", true, ""), add("bob", false, "")] {
        assert_eq!(code(&change(&mut cluster, leader, ROOT, &user)), None);
        assert_eq!(code(&change(&mut cluster, leader, ROOT, &user)), refused, "again");
    }
    assert_eq!(code(&change(&mut cluster, leader, ROOT, &on)), refused, "nobody has logged in");
    log_in(&mut cluster, leader, BOB, "bob", &token("bob"));
    assert_eq!(code(&change(&mut cluster, leader, BOB, &on)), refused, "bob is not an admin");
    log_in(&mut cluster, leader, ROOT, "root", &token("root"));
    assert_eq!(code(&change(&mut cluster, leader, ROOT, &on)), None);
    let gone = AccessChange::Delete("root".into());
    assert_eq!(code(&change(&mut cluster, leader, ROOT, &gone)), refused, "the last admin");
    assert_eq!(code(&change(&mut cluster, leader, ROOT, &add("other", true, ""))), None);
    assert_eq!(code(&change(&mut cluster, leader, ROOT, &gone)), None);
    assert_eq!(get(&mut cluster, leader, ROOT, "k"), Some(ErrorCode::Unauthenticated));
}

/// Guarantee: U7
#[test]
fn nobody_writes_in_the_session_of_another_user() {
    let (mut cluster, leader) = guarded(|_| {});
    let Response::Registered(session) = ask(&mut cluster, leader, BOB, Request::Register) else {
        panic!("bob may write");
    };
    let mut batch = put_batch("b/1", "v");
    let mut write = |cluster: &mut Cluster, conn, session, sequence| {
        batch.set_client(session, sequence, 1);
        code(&ask(cluster, leader, conn, write_as(Opcode::Put, &batch)))
    };
    let id = session.client_id;
    assert_eq!(write(&mut cluster, ROOT, id, 1), Some(ErrorCode::PermissionDenied));
    assert_eq!(write(&mut cluster, BOB, id, 1), None);
    // Also when another node leads.
    cluster.crash(leader, CrashKind::PowerLoss);
    let new = cluster.elect();
    let mut write = |cluster: &mut Cluster, conn, user, sequence| {
        log_in(cluster, new, conn, user, &token(user));
        batch.set_client(id, sequence, 1);
        code(&ask(cluster, new, conn, write_as(Opcode::Put, &batch)))
    };
    assert_eq!(write(&mut cluster, ROOT, "root", 2), Some(ErrorCode::PermissionDenied));
    assert_eq!(write(&mut cluster, BOB, "bob", 2), None);
}

/// Guarantee: U7
#[test]
fn users_survive_a_restart_and_come_with_a_snapshot() {
    let (mut cluster, leader) = guarded(tiny);
    let follower = cluster.another(leader);
    // Those who write.
    assert_eq!(log_in(&mut cluster, leader, 1, "root", &token("root")), Response::LoggedIn);
    crash_and_outgrow(&mut cluster, leader, follower);
    cluster.restart(follower);
    cluster.run_until(20_000, |c| c.node(follower).applied() == c.node(leader).applied());
    let received = cluster.node(follower).status(Nanos(0)).snapshots.received;
    assert_eq!(received.installed, 1, "{received:?}");
    assert_eq!(get(&mut cluster, follower, BOB, "b/1"), Some(ErrorCode::Unauthenticated));
    assert_eq!(log_in(&mut cluster, follower, BOB, "bob", &token("bob")), Response::LoggedIn);
    assert_eq!(get(&mut cluster, follower, BOB, "b/1"), None);
    assert_eq!(get(&mut cluster, follower, BOB, "c/1"), Some(ErrorCode::PermissionDenied));
    cluster.same_state();
}

#[test]
fn a_node_that_was_told_so_asks_nobody_or_everybody_whatever_the_cluster_says() {
    let (mut cluster, leader) = Cluster::with_leader(1, |config| config.logins = Logins::Required);
    assert_eq!(get(&mut cluster, leader, STRANGER, "k"), Some(ErrorCode::Unauthenticated));
    let (mut cluster, leader) = Cluster::with_leader(1, |config| config.logins = Logins::Off);
    assert_eq!(code(&change(&mut cluster, leader, ROOT, &add("root", true, ""))), None);
    log_in(&mut cluster, leader, ROOT, "root", &token("root"));
    assert_eq!(code(&change(&mut cluster, leader, ROOT, &AccessChange::Require(true))), None);
    assert_eq!(get(&mut cluster, leader, STRANGER, "k"), None);
}

/// Requests whose answers must be errors: nodes crash, come back, are cut off, and lead by turns.
/// Guarantee: U2
#[test]
fn whatever_breaks_no_stranger_gets_in_and_nobody_who_was_shut_out() {
    let mut changes = 0;
    for seed in beachdb_env::sim::sweep(0..10) {
        let mut random = SimRandom::new(seed);
        let (mut cluster, _) = guarded(|_| {});
        let mut conn = 1_000;
        let mut shut_out = false;
        let mut hopeless: Vec<(u64, Origin)> = Vec::new();
        for _ in 0..80 {
            let node = 1 + random.below(3);
            match random.below(8) {
                0 if cluster.is_up(node) && cluster.running().len() > 1 => {
                    cluster.crash(node, CrashKind::PowerLoss)
                }
                1 | 2 if !cluster.is_up(node) => cluster.restart(node),
                3 => cluster.cut_off(node),
                4 => cluster.heal(),
                _ => cluster.pass(random.below(400)),
            }
            conn += 10;
            let leader = cluster.leaders().first().copied();
            if let Some(leader) = leader.filter(|leader| cluster.node(*leader).is_ready())
                && random.chance(1, 3)
                && log_in(&mut cluster, leader, conn, "root", &token("root")) == Response::LoggedIn
            {
                let rights = Rights { read: shut_out, write: shut_out };
                let user = "bob".to_owned();
                let prefix = b"b/".to_vec();
                let revokes = !std::mem::take(&mut shut_out);
                // What bob still waits for may be his by then.
                hopeless.retain(|(_, origin)| origin.conn % 10 == 2);
                let grant = AccessChange::Grant { user, prefix, rights };
                let encoded = grant.encode();
                let grant = Request::Admin(AdminRequest::Access(Secret(&encoded)));
                // One of the others has not heard of it when it is asked.
                cluster.cut(leader, cluster.others(leader).last().copied().unwrap_or_default());
                let done = code(&ask(&mut cluster, leader, conn, grant)).is_none();
                cluster.heal();
                shut_out = revokes && done;
                changes += u32::from(done);
            }
            for node in cluster.running() {
                log_in(&mut cluster, node, conn + 1, "bob", &token("bob"));
                let batch = put_batch("b/1", "v");
                let encoded = add("mallory", true, "").encode();
                for (request, request_id) in [
                    (get_request("b/1"), 1),
                    (write_as(Opcode::Put, &batch), 2),
                    (Request::Register, 3),
                    (Request::Admin(AdminRequest::Access(Secret(&encoded))), 4),
                    (Request::StaleGet { key: b"b/1", snapshot: SequenceNumber::ZERO }, 5),
                ] {
                    // A stale read may be judged by what was.
                    let is_stale = matches!(request, Request::StaleGet { .. });
                    for (conn, hopes) in [(conn + 1, !shut_out || is_stale), (conn + 2, false)] {
                        let origin = Origin { conn, request_id: request_id + 100 * node };
                        cluster.driver(node).request(origin, request, 3_000);
                        if !hopes {
                            hopeless.push((node, origin));
                        }
                    }
                }
            }
            cluster.settle();
            hopeless.retain(|(node, origin)| {
                if !cluster.is_up(*node) {
                    return true;
                }
                let answer = cluster.reply(*node, *origin);
                let refused = answer.as_ref().is_none_or(|answer| code(answer).is_some());
                assert!(refused, "seed {seed}, node {node}: {origin:?} {answer:?}");
                answer.is_none()
            });
        }
        cluster.heal();
        for node in (1..=3).filter(|node| !cluster.is_up(*node)).collect::<Vec<_>>() {
            cluster.restart(node);
        }
        cluster.elect();
        cluster.same_state();
    }
    if beachdb_env::sim::is_full_sweep() {
        assert!(changes > 30, "{changes} changes");
    }
}

/// Guarantee: U2
#[test]
fn new_member_serves_no_state_from_before_its_addition() {
    let (mut cluster, leader) = Cluster::with_leader(1, |_| {});
    cluster.put(leader, "secret", "1");
    (0..100).for_each(|n| cluster.put(leader, "filler", &n.to_string().repeat(20_000)));
    change(&mut cluster, leader, ROOT, &add("root", true, ""));
    log_in(&mut cluster, leader, ROOT, "root", &token("root"));
    change(&mut cluster, leader, ROOT, &AccessChange::Require(true));

    // The new member gets only the first entries.
    cluster.join(2, 1);
    cluster.hold(2, Lane::Log, true);
    let replica = cluster.replica(2);
    cluster.admin(leader, Admin::AddLearner(learner(replica))).unwrap();
    cluster.cut_off(2);
    cluster.driver(2).run_lane(Lane::Log);
    cluster.hold(2, Lane::Log, false);
    cluster.pass(100);
    assert!(cluster.node(2).applied() > LogIndex(2) && !cluster.node(2).requires_login());

    let stale = Request::StaleGet { key: b"secret", snapshot: SequenceNumber::ZERO };
    assert_eq!(code(&ask(&mut cluster, 2, STRANGER, stale)), Some(ErrorCode::NotLeader));
    cluster.heal();
    cluster.run_until(10_000, |cluster| cluster.node(2).is_ready());
    assert_eq!(code(&ask(&mut cluster, 2, STRANGER, stale)), Some(ErrorCode::Unauthenticated));
}
