//! Roles and alarms among three nodes, and changes of users through a follower.

use super::users::{BOB, ROOT, add, ask, change, code, guarded, log_in, token};
use super::*;
use beachdb_base::access::{AccessChange, AccessRefusal, Rights, RoleChange, RoleStep};
use beachdb_base::batch::WriteBatch;
use beachdb_base::conditions::Expect;
use beachdb_base::limits::MAX_USER_ROLES;
use beachdb_base::region::KeyRange;
use beachdb_env::Lane;
use beachdb_proto::{ScanRange, ScanRequest};
use beachdb_store::apply::Replicated;

const DENIED: Option<ErrorCode> = Some(ErrorCode::PermissionDenied);
const READ: Rights = Rights { read: true, write: false };
const WRITE: Rights = Rights { read: false, write: true };

fn role(role: &str, step: RoleStep) -> AccessChange {
    AccessChange::Role(RoleChange { role: role.into(), step })
}

fn permit(start: &str, end: &str, rights: Rights) -> AccessChange {
    role("app", RoleStep::Permit(KeyRange { start: start.into(), end: end.into() }, rights))
}

fn apply(cluster: &mut Cluster, node: u64, changes: impl IntoIterator<Item = AccessChange>) {
    for next in changes {
        assert_eq!(code(&change(cluster, node, ROOT, &next)), None, "{next}");
    }
}

fn assert_refused(cluster: &mut Cluster, node: u64, refused: &AccessChange, why: AccessRefusal) {
    assert_eq!(
        error(Some(change(cluster, node, ROOT, refused))).message,
        why.to_string(),
        "{refused}"
    );
}

/// The errors of a get and of a put of bob.
fn access(cluster: &mut Cluster, node: u64, key: &str) -> [Option<ErrorCode>; 2] {
    let get = get_request(key);
    [get, write_request(&put_batch(key, "v"))]
        .map(|request| code(&ask(cluster, node, BOB, request)))
}

/// A cluster in which root and bob have also logged in at a follower.
fn with_follower() -> (Cluster, u64, u64) {
    let (mut cluster, leader) = guarded(|_| {});
    let follower = cluster.another(leader);
    for (conn, name) in [(ROOT, "root"), (BOB, "bob")] {
        assert_eq!(log_in(&mut cluster, follower, conn, name, &token(name)), Response::LoggedIn);
    }
    (cluster, leader, follower)
}

/// A node that restarts after a flush reads the roles and alarms from their rows.
fn assert_rows_are_complete(cluster: &mut Cluster, node: u64) {
    let state = |cluster: &Cluster| {
        let replicated: &Replicated = cluster.node(node).cx.replica.rows();
        (replicated.users().clone(), replicated.alarms().clone())
    };
    let before = state(cluster);
    cluster.driver(node).node.machine_mut().freeze();
    cluster.pass(300);
    cluster.crash(node, CrashKind::PowerLoss);
    cluster.cut_off(node);
    cluster.restart(node);
    assert_eq!(state(cluster), before);
    cluster.heal();
    cluster.pass(1_000);
}

/// Guarantee: U1
#[test]
fn role_gives_exactly_its_ranges_until_it_is_removed() {
    let (mut cluster, leader, follower) = with_follower();
    let assign = || role("app", RoleStep::Assign("bob".into()));
    apply(
        &mut cluster,
        follower,
        [
            role("app", RoleStep::Add),
            permit("d", "f", READ),
            permit("k", "k\0", WRITE),
            permit("x", "", READ),
        ],
    );
    assert_eq!(access(&mut cluster, leader, "d"), [DENIED, DENIED]);
    apply(&mut cluster, follower, [assign()]);
    for (key, expected) in [
        ("c", [DENIED, DENIED]),
        ("d", [None, DENIED]),
        ("ezz", [None, DENIED]),
        ("f", [DENIED, DENIED]),
        ("k", [DENIED, None]),
        ("k1", [DENIED, DENIED]),
        ("zzz", [None, DENIED]),
        ("b/own", [None, None]),
    ] {
        assert_eq!(
            [leader, follower].map(|node| access(&mut cluster, node, key)),
            [expected; 2],
            "{key}"
        );
    }
    for (start, end, expected) in [
        ("d", "f", None),
        ("d", "f0", DENIED),
        ("c", "e", DENIED),
        ("d", "", DENIED),
        ("y", "", None),
    ] {
        let scan =
            ScanRequest::new(ScanRange::Range { start: start.as_bytes(), end: end.as_bytes() });
        assert_eq!(
            code(&ask(&mut cluster, leader, BOB, Request::Scan(scan))),
            expected,
            "{start}..{end}"
        );
    }
    let third = cluster.others(leader).into_iter().find(|node| *node != follower).unwrap();
    assert_rows_are_complete(&mut cluster, third);
    let removals: [&[AccessChange]; 4] = [
        &[permit("d", "f", Rights::default())],
        &[role("app", RoleStep::Unassign("bob".into()))],
        &[role("app", RoleStep::Delete), role("app", RoleStep::Add), permit("d", "f", READ)],
        &[AccessChange::Delete("bob".into()), add("bob", false, "b/")],
    ];
    for removal in removals {
        apply(&mut cluster, follower, [permit("d", "f", READ), assign()]);
        assert_eq!(access(&mut cluster, leader, "d")[0], None);
        apply(&mut cluster, follower, removal.to_vec());
        assert_eq!(log_in(&mut cluster, leader, BOB, "bob", &token("bob")), Response::LoggedIn);
        assert_eq!(access(&mut cluster, leader, "d")[0], DENIED, "{}", removal[0]);
        assert_rows_are_complete(&mut cluster, third);
    }
    cluster.same_state();
}

/// Guarantee: U3
#[test]
fn role_of_the_admins_cannot_be_taken_from_the_last_one() {
    let (mut cluster, leader, _) = with_follower();
    let unassign = |user: &str| role("root", RoleStep::Unassign(user.into()));
    apply(&mut cluster, leader, [role("root", RoleStep::Add)]);
    assert_refused(&mut cluster, leader, &unassign("root"), AccessRefusal::LastAdmin);
    assert_refused(&mut cluster, leader, &role("root", RoleStep::Delete), AccessRefusal::LastAdmin);
    assert_refused(&mut cluster, leader, &unassign("bob"), AccessRefusal::RoleNotAssigned);
    let promote = role("root", RoleStep::Assign("bob".into()));
    assert_eq!(code(&change(&mut cluster, leader, BOB, &promote)), DENIED);
    apply(&mut cluster, leader, [promote]);
    assert_eq!(access(&mut cluster, leader, "any"), [None, None]);
    apply(&mut cluster, leader, [unassign("bob")]);
    assert_eq!(access(&mut cluster, leader, "any"), [DENIED, DENIED]);
    apply(&mut cluster, leader, [AccessChange::Require(false), role("root", RoleStep::Delete)]);
    assert_refused(
        &mut cluster,
        leader,
        &AccessChange::RequireFor("root".into()),
        AccessRefusal::RoleNotAssigned,
    );
    assert_refused(
        &mut cluster,
        leader,
        &AccessChange::RequireFor("eve".into()),
        AccessRefusal::NoUser,
    );
}

/// Guarantee: U3
#[test]
fn last_admin_stays_if_only_the_flag_of_a_node_requires_logins() {
    let (mut cluster, leader, _) = with_follower();
    apply(&mut cluster, leader, [AccessChange::Require(false)]);
    cluster.driver(leader).node.cx.replica.parts_mut().0.config.logins = crate::Logins::Required;
    for removal in [
        AccessChange::Delete("root".into()),
        role("root", RoleStep::Unassign("root".into())),
        role("root", RoleStep::Delete),
    ] {
        assert_refused(&mut cluster, leader, &removal, AccessRefusal::LastAdmin);
    }
}

#[test]
fn roles_of_a_user_are_limited() {
    let (mut cluster, leader, _) = with_follower();
    let assign = |n: usize| role(&n.to_string(), RoleStep::Assign("bob".into()));
    apply(&mut cluster, leader, (0..=MAX_USER_ROLES).map(|n| role(&n.to_string(), RoleStep::Add)));
    apply(&mut cluster, leader, (0..MAX_USER_ROLES).chain([0]).map(assign));
    assert_refused(&mut cluster, leader, &assign(MAX_USER_ROLES), AccessRefusal::TooManyUserRoles);
}

/// Guarantee: U2
#[test]
fn lagging_leader_does_not_write_with_a_right_that_a_follower_has_revoked() {
    let (mut cluster, leader, follower) = with_follower();
    assert_eq!(access(&mut cluster, leader, "b/1"), [None, None]);
    cluster.driver(leader).node.machine_mut().freeze();
    cluster.pass(300);
    // The leader stops applying at this write, because it must read the key from a table.
    cluster.hold(leader, Lane::Replica, true);
    let mut conditional = WriteBatch::new();
    conditional.require(b"b/1", Expect::Absent).unwrap();
    conditional.put(b"b/1", b"v").unwrap();
    assert_eq!(
        code(&ask(&mut cluster, follower, ROOT, write_request(&conditional))),
        Some(ErrorCode::ConditionFailed)
    );
    let revoke = AccessChange::Grant {
        user: "bob".into(),
        prefix: b"b/".to_vec(),
        rights: Rights::default(),
    };
    apply(&mut cluster, follower, [revoke]);
    assert!(cluster.node(leader).applied() < cluster.node(follower).applied());
    let origin = Origin { conn: BOB, request_id: cluster.next_request() };
    cluster.driver(leader).request(origin, write_request(&put_batch("b/2", "v")), 10_000);
    cluster.pass(300);
    let remove = Request::Admin(AdminRequest::Remove(NodeId(follower)));
    assert_eq!(code(&ask(&mut cluster, leader, ROOT, remove)), Some(ErrorCode::Busy));
    cluster.hold(leader, Lane::Replica, false);
    assert_eq!(code(&cluster.answer(leader, origin)), DENIED);
}

/// Guarantee: E7
#[test]
fn alarm_stops_puts_on_every_node_until_the_last_one_is_cleared() {
    let (mut cluster, leader, follower) = with_follower();
    let alarm = |member, on| AccessChange::Alarm { member, on };
    let full = [None, Some(ErrorCode::NoSpace)];
    assert_eq!(code(&change(&mut cluster, follower, BOB, &alarm(0, true))), DENIED);
    apply(&mut cluster, follower, [alarm(0, true), alarm(2, true), alarm(2, true)]);
    assert_eq!([leader, follower].map(|node| access(&mut cluster, node, "b/1")), [full; 2]);
    let delete = delete_batch("b/1");
    assert_eq!(code(&ask(&mut cluster, follower, BOB, write_request(&delete))), None);
    let third = cluster.others(leader).into_iter().find(|node| *node != follower).unwrap();
    assert_rows_are_complete(&mut cluster, third);
    apply(&mut cluster, follower, [alarm(0, false), alarm(0, false)]);
    assert_eq!(access(&mut cluster, leader, "b/1"), full);
    apply(&mut cluster, leader, [alarm(2, false)]);
    assert_eq!(access(&mut cluster, follower, "b/1"), [None, None]);
    assert_rows_are_complete(&mut cluster, third);
}
