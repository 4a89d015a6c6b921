//! The rules of the handshake as tables. Node 2 dials node 1.

use super::*;
use crate::FEATURES;

const OURS: ClusterUid = ClusterUid(0xa);
const THEIRS: ClusterUid = ClusterUid(0xb);

fn me(node: u64, cluster_uid: ClusterUid) -> Me {
    Me {
        replica: ReplicaId { node: NodeId(node), incarnation: 10 * node },
        cluster: "beach".into(),
        cluster_uid,
        peer_address: format!("n{node}:1"),
        client_address: format!("n{node}:0"),
        features: FEATURES,
        expectations: Expectations::default(),
    }
}

/// The kinds of node that read a HELLO.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Founding,
    Forming,
    Joining,
    NewlyFounded,
    Serving,
    Leaderless,
}
use Kind::*;

fn receiver(kind: Kind, has_derived_number: bool) -> (Me, Receiver) {
    let has_members = matches!(kind, NewlyFounded | Serving | Leaderless);
    let node = Receiver {
        state: match kind {
            Founding => NodeState::Blank,
            Forming => NodeState::Forming,
            Joining => NodeState::Joining,
            NewlyFounded | Serving => NodeState::Serving,
            Leaderless => NodeState::Replaying,
        },
        is_blank: !has_members,
        list: if matches!(kind, Founding | Forming) { 12 } else { 0 },
        listed: vec![NodeId(1), NodeId(2)],
        listed_clusters: Vec::new(),
        seed: None,
        members: Vec::from_iter(has_members.then_some(me(1, OURS).replica)),
        committed: Default::default(),
        removed: Vec::new(),
        voters_since: None,
        is_new: kind == NewlyFounded,
        has_serving_cluster: matches!(kind, NewlyFounded | Serving),
        has_derived_number,
    };
    (me(1, if has_members { OURS } else { ClusterUid::NONE }), node)
}

fn call(from: ClusterUid, wanted: u64, call: Call) -> PeerHello {
    let expectations = Expectations::default().of_etcd("second", None, true);
    hello(
        &Me { expectations, ..me(2, from) },
        (from.is_none(), 0),
        Lane::Raft,
        NodeId(wanted),
        call,
        HelloExtensions::default(),
    )
}

fn refusal(verdict: Verdict) -> Option<ErrorCode> {
    verdict.answer.err().map(|error| error.code)
}

#[test]
fn hello_is_refused_by_the_table() {
    use ErrorCode::*;
    let member = call(OURS, 1, Call::Plain);
    let blank = call(ClusterUid::NONE, 1, Call::Plain);
    let twin = ReplicaId { node: NodeId(1), incarnation: 99 };
    let rows = [
        (Serving, member.clone(), None),
        (Serving, blank.clone(), None),
        (Joining, member.clone(), None),
        (Serving, PeerHello { min_version: 2, max_version: 3, ..member.clone() }, Some(BadVersion)),
        (Serving, PeerHello { cluster: "other".into(), ..member.clone() }, Some(WrongCluster)),
        (
            Serving,
            PeerHello { replica: me(1, OURS).replica, ..member.clone() },
            Some(DuplicateNode),
        ),
        (Serving, PeerHello { replica: twin, ..member }, Some(DuplicateNode)),
        (Serving, call(THEIRS, 1, Call::Plain), Some(WrongCluster)),
        (Serving, PeerHello { blank: false, ..blank.clone() }, Some(WrongCluster)),
        (Serving, PeerHello { list: 13, ..blank.clone() }, None),
        (Forming, PeerHello { list: 12, ..blank.clone() }, None),
        (Forming, PeerHello { list: 13, ..blank.clone() }, Some(WrongCluster)),
        (Joining, PeerHello { list: 12, ..blank }, Some(WrongCluster)),
        (Serving, call(OURS, 3, Call::Plain), Some(WrongNode)),
        (Joining, call(THEIRS, 0, Call::Invitation), None),
        (Founding, call(THEIRS, 1, Call::Invitation), Some(WrongCluster)),
        (Founding, call(THEIRS, 0, Call::Plain), Some(WrongCluster)),
        (Founding, call(THEIRS, 0, Call::InvitationWithClaim), None),
        (Serving, call(THEIRS, 0, Call::InvitationWithClaim), Some(RIVAL)),
        (Serving, call(OURS, 0, Call::InvitationWithClaim), None),
        (Leaderless, call(THEIRS, 0, Call::InvitationWithClaim), Some(WrongCluster)),
    ];
    for (kind, hello, expected) in rows {
        let (me, node) = receiver(kind, false);
        assert_eq!(refusal(judge(&me, &node, &hello)), expected, "{kind:?} reads {hello:?}");
    }
}

#[test]
fn calls_are_reported_by_the_table() {
    let claimed = |member| Some(Report::Claimed { member: NodeId(member), is_named: false });
    let offered = |number| Some(Report::Offered(NodeId(number)));
    // The receiver, whether its number is derived, the call, and the expected node.
    let rows = [
        (Founding, false, Call::Plain, 1, None),
        (Founding, false, Call::Claim, 1, claimed(1)),
        (Founding, false, Call::Claim, 3, None),
        (Founding, true, Call::Claim, 3, claimed(3)),
        (Serving, false, Call::Claim, 1, claimed(1)),
        (Founding, false, Call::UnprovenClaim, 1, claimed(1)),
        (NewlyFounded, false, Call::UnprovenClaim, 1, claimed(1)),
        (Serving, false, Call::UnprovenClaim, 1, None),
        (Serving, false, Call::Invitation, 1, None),
        (Founding, true, Call::InvitationWithClaim, 3, claimed(1)),
        (Serving, false, Call::InvitationWithClaim, 1, claimed(0)),
        (Joining, false, Call::Invitation, 3, None),
        (Joining, true, Call::Invitation, 3, offered(3)),
        (Joining, true, Call::InvitationWithClaim, 3, offered(3)),
        (Joining, true, Call::Invitation, 0, None),
        (Founding, true, Call::Invitation, 3, None),
    ];
    for (kind, is_derived, purpose, wanted, expected) in rows {
        let (me, node) = receiver(kind, is_derived);
        let hello = call(THEIRS, wanted, purpose);
        let report = judge(&me, &node, &hello).report;
        assert_eq!(report, expected, "{kind:?}, {is_derived}, {purpose:?}, {wanted}");

        let foreign = PeerHello { cluster: "other".into(), ..hello };
        assert_eq!(judge(&me, &node, &foreign).report, None, "another name has no say");
    }
}

fn with_remarks(hello: PeerHello, extensions: HelloExtensions) -> PeerHello {
    PeerHello { software: extensions.after(software()), ..hello }
}

/// Guarantee: N17
#[test]
fn foreign_claims_have_no_effect() {
    // The receiver's token, the token and the name in the claim, and whether it counts.
    let rows = [
        (Some("ours"), Some("ours"), Some("renamed"), true),
        (Some("ours"), Some("theirs"), Some("first"), false),
        (Some("ours"), None, Some("first"), true),
        (Some("ours"), None, Some("other"), false),
        (None, Some("theirs"), Some("other"), false),
        (None, Some("theirs"), None, true),
        (None, None, None, true),
    ];
    for (own, token, name, counts) in rows {
        let extensions = HelloExtensions {
            token: token.map(hash_of),
            name: name.map(hash_of),
            ..HelloExtensions::default()
        };
        for kind in [Founding, NewlyFounded, Serving] {
            let (mut me, node) = receiver(kind, true);
            me.expectations = Expectations::default().of_etcd("first", own, true);
            let verdict =
                judge(&me, &node, &with_remarks(call(THEIRS, 1, Call::Claim), extensions));
            assert_eq!(verdict.report.is_some(), counts, "{kind:?}, {own:?}, {token:?}, {name:?}");
            assert_eq!(verdict.answer.is_ok(), counts && kind == Founding);
        }
    }
}

/// Guarantee: N12, N17
#[test]
fn claim_for_another_number_depends_on_the_callers_flags() {
    // The caller's flags and token, the name in its claim, and whether the claim counts.
    let rows = [
        (Some(Flags::Joiner), Some("theirs"), Some("first"), false),
        (Some(Flags::Joiner), None, Some("first"), true),
        (Some(Flags::Joiner), Some("theirs"), Some("other"), false),
        (Some(Flags::Joiner), Some("theirs"), None, false),
        (Some(Flags::Joiner), Some("ours"), Some("renamed"), true),
        (Some(Flags::Founder), Some("theirs"), Some("first"), false),
        (Some(Flags::Founder), None, None, false),
        (Some(Flags::Native), None, None, false),
        (Some(Flags::Native), None, Some("first"), true),
        (None, None, None, true),
    ];
    for (flags, token, name, counts) in rows {
        let (mut me, node) = receiver(Founding, true);
        me.expectations = Expectations::default().of_etcd("first", Some("ours"), true);
        let extensions = HelloExtensions {
            flags,
            token: token.map(hash_of),
            name: name.map(hash_of),
            ..HelloExtensions::default()
        };
        let verdict = judge(&me, &node, &with_remarks(call(THEIRS, 3, Call::Claim), extensions));
        assert_eq!(verdict.report.is_some(), counts, "{flags:?}, {token:?}, {name:?}");
    }
}

/// A named claim would also stop a cluster that is no longer new.
///
/// Guarantee: N12, N17
#[test]
fn name_in_an_invitation_only_spares_other_nodes() {
    let (mut me, node) = receiver(Serving, true);
    me.expectations = Expectations::default().of_etcd("first", None, true);
    let unnamed = Report::Claimed { member: NodeId::ZERO, is_named: false };
    for (name, expected) in [("first", Some(unnamed)), ("other", None)] {
        let mut inviter = Expectations::default();
        inviter.add_name("N1:1", name);
        let extensions = inviter.invitation(Call::InvitationWithClaim, "n1:1");
        let hello = with_remarks(call(THEIRS, 0, Call::InvitationWithClaim), extensions);
        assert_eq!(judge(&me, &node, &hello).report, expected);
    }
}

#[test]
fn tokens_matter_only_to_founders_and_strangers() {
    let extensions =
        HelloExtensions { token: Some(hash_of("theirs")), ..HelloExtensions::default() };
    let blank = call(ClusterUid::NONE, 1, Call::Plain);
    let restored = lineage::descendant(THEIRS, [me(1, OURS).replica]);
    let rows = [
        (Forming, PeerHello { list: 12, ..blank }, Some(ErrorCode::WrongCluster)),
        (Forming, call(THEIRS, 0, Call::Invitation), Some(ErrorCode::WrongCluster)),
        (Joining, call(THEIRS, 0, Call::Invitation), None),
        (Serving, call(OURS, 1, Call::Claim), None),
        (Serving, call(THEIRS, 0, Call::InvitationWithClaim), Some(ErrorCode::WrongCluster)),
        (Serving, call(restored, 0, Call::InvitationWithClaim), Some(RIVAL)),
    ];
    for (kind, hello, expected) in rows {
        let (mut me, node) = receiver(kind, true);
        me.expectations = Expectations::default().of_etcd("first", Some("ours"), kind != Joining);
        let hello = with_remarks(hello, extensions);
        assert_eq!(refusal(judge(&me, &node, &hello)), expected, "{kind:?} reads {hello:?}");
    }
}

/// Guarantee: N5
#[test]
fn blank_node_accepts_only_the_cluster_of_its_list() {
    let judged = |listed: &str, listed_clusters: Vec<ClusterUid>| {
        let (mut me, node) = receiver(Joining, false);
        me.expectations = Expectations::listing(vec![listed.into()]);
        judge(&me, &Receiver { listed_clusters, ..node }, &call(THEIRS, 0, Call::Invitation))
    };
    let accepted = Verdict { report: None, answer: Ok(()) };
    assert_eq!(judged("N2:1", Vec::new()), accepted);
    assert_eq!(judged("n3:1", vec![THEIRS]), accepted);

    let refused = judged("n3:1", vec![OURS]);
    assert!(refused.answer.unwrap_err().message.contains("add n2:1 to its list"));
}

/// The founders have lost their disks, and the other members were added later.
///
/// Guarantee: N4
#[test]
fn unlisted_member_still_prevents_a_founding() {
    let (mut me, node) = receiver(Forming, false);
    me.expectations = Expectations::listing(vec!["n3:1".into()]);
    assert_eq!(refusal(judge(&me, &node, &call(THEIRS, 1, Call::Claim))), None);
}

/// The mark of such a cluster shows only that it had a member at this address.
#[test]
fn restore_of_an_etcd_snapshot_does_not_outweigh_a_token() {
    let (mut me, node) = receiver(Serving, true);
    me.expectations = Expectations::default().of_etcd("first", Some("ours"), true);
    let retired = lineage::descendant(THEIRS, [ReplicaId { node: NodeId(1), incarnation: 1 }]);
    let extensions =
        HelloExtensions { token: Some(hash_of("theirs")), ..HelloExtensions::default() };
    let hello = with_remarks(call(retired, 1, Call::Claim), extensions);
    assert_eq!(judge(&me, &node, &hello).report, None);

    me.cluster_uid = lineage::descendant(OURS, [ReplicaId { node: NodeId(1), incarnation: 1 }]);
    assert_eq!(judge(&me, &node, &hello).report, None, "both clusters have the same mark");
}

/// Guarantee: C9
#[test]
fn only_voter_of_an_old_image_is_refused() {
    // The last changes of node 2's voters and members, the voters at entry 9, and the refusal.
    let rows = [
        (9, 9, vec![2], None),
        (0, 9, vec![2], None),
        (0, 8, vec![2], Some(OUTDATED)),
        (0, 12, vec![1, 2], Some(OUTDATED)),
        (10, 12, vec![1, 2], None),
        (8, 8, vec![1, 2], Some(OUTDATED)),
        (8, 12, vec![1], Some(ErrorCode::WrongCluster)),
    ];
    for (changed, since, voters, expected) in rows {
        let (me, mut node) = receiver(Serving, false);
        node.committed = (LogIndex(9), voters.into_iter().map(NodeId).collect());
        let extensions = HelloExtensions {
            alone_since: Some(LogIndex(since)),
            voters_since: Some(LogIndex(changed)),
            ..HelloExtensions::default()
        };
        let hello = with_remarks(call(OURS, 1, Call::Plain), extensions);
        assert_eq!(refusal(judge(&me, &node, &hello)), expected, "{since}");
    }
}

#[test]
fn welcome_is_checked_by_the_table() {
    let member = welcome(&me(1, OURS), false, 20);
    let rows = [
        (member.clone(), 1, Ok("n1:1")),
        (member.clone(), 0, Ok("n1:1")),
        (PeerWelcome { peer_address: String::new(), ..member.clone() }, 1, Ok("dialed:1")),
        (welcome(&me(1, ClusterUid::NONE), true, 0), 1, Ok("n1:1")),
        (member.clone(), 3, Err("node 3 was expected")),
        (PeerWelcome { version: 2, ..member.clone() }, 1, Err("version 2")),
        (PeerWelcome { cluster: "other".into(), ..member }, 1, Err("--cluster-id")),
        (welcome(&me(1, THEIRS), false, 20), 1, Err("with the same name")),
    ];
    for (welcome, wanted, expected) in rows {
        match (take_welcome(&me(2, OURS), false, (NodeId(wanted), "dialed:1"), welcome), expected) {
            (Ok(facts), Ok(address)) => assert_eq!(facts.peer_address, address),
            (Err(why), Err(part)) => assert!(why.contains(part), "{why}"),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn newcomers_are_checked_by_the_table() {
    let leader = me(2, OURS);
    let facts = |uid: ClusterUid, known| {
        let welcome = welcome(&me(1, uid), uid.is_none(), known);
        take_welcome(&me(2, uid), false, (NodeId(1), ""), welcome).unwrap()
    };
    let blank = facts(ClusterUid::NONE, 0);
    let rows = [
        (blank.clone(), 1, None),
        (blank.clone(), 0, None),
        (facts(OURS, 20), 1, None),
        (facts(OURS, 20), 0, Some("it has data;")),
        (facts(OURS, 0), 1, Some("beachd rejoin")),
        (facts(THEIRS, 0), 1, Some("does not come from this cluster")),
        (PeerFacts { features: 1, ..blank }, 1, Some("upgrade it first")),
    ];
    for (facts, wanted, expected) in rows {
        match (newcomer(&leader, NodeId(wanted), facts), expected) {
            (Ok(member), None) => assert_eq!(member.role, MemberRole::Learner),
            (Err(why), Some(part)) => assert!(why.contains(part), "{why}"),
            other => panic!("{other:?}"),
        }
    }
}

/// Guarantee: C9, N13
#[test]
fn image_of_a_removed_voter_is_outdated() {
    let since = Some(LogIndex(5));
    let extensions =
        HelloExtensions { alone_since: since, voters_since: since, ..HelloExtensions::default() };
    let hello = with_remarks(call(OURS, 1, Call::Claim), extensions);

    // If the receiver has always been the only voter, it is the image.
    for (voters_since, expected) in [(9, OUTDATED), (0, ErrorCode::WrongCluster)] {
        let (me, mut node) = receiver(Serving, false);
        node.committed = (LogIndex(9), vec![NodeId(1)]);
        node.removed = vec![hello.replica];
        node.voters_since = Some(LogIndex(voters_since));
        assert_eq!(refusal(judge(&me, &node, &hello)), Some(expected));
    }
}

/// Guarantee: N12
#[test]
fn names_decide_if_the_tokens_were_mixed() {
    let [token, name] = ["theirs", "first"].map(|text| Some(hash_of(text)));
    let extensions = HelloExtensions { token, name, is_mixed: true, ..HelloExtensions::default() };
    let reports = [Founding, Serving].map(|kind| {
        let (mut me, node) = receiver(kind, true);
        me.expectations = Expectations::default().of_etcd("first", Some("ours"), true);
        judge(&me, &node, &with_remarks(call(OURS, 1, Call::Claim), extensions)).report
    });
    let claimed = Report::Claimed { member: NodeId(1), is_named: true };
    assert_eq!(reports, [claimed, Report::Tokens { node: NodeId(2), differs: true }].map(Some));
}

/// Guarantee: N17
#[test]
fn import_outweighs_a_token_only_with_the_same_source_and_list() {
    let restored = |random, node| lineage::descendant(random, [me(node, OURS).replica]);
    let blank = call(ClusterUid::NONE, 1, Call::Plain);
    let member = call(restored(THEIRS, 1), 1, Call::Claim);
    let rows = [
        (PeerHello { list: 12, ..blank.clone() }, true),
        (PeerHello { list: 13, ..blank }, false),
        (call(restored(THEIRS, 1), 0, Call::InvitationWithClaim), true),
        (call(restored(THEIRS, 7), 0, Call::InvitationWithClaim), false),
        (member.clone(), true),
        (PeerHello { peer_address: "n9:1".into(), ..member }, false),
        (call(THEIRS, 1, Call::Claim), false),
    ];

    let (mut me, mut node) = receiver(Forming, true);
    node.seed = Some(restored(OURS, 1));
    me.expectations =
        Expectations::listing(vec!["n2:1".into()]).of_etcd("first", Some("ours"), true);
    let extensions =
        HelloExtensions { token: Some(hash_of("theirs")), ..HelloExtensions::default() };
    for (hello, is_accepted) in rows {
        let verdict = judge(&me, &node, &with_remarks(hello.clone(), extensions));
        assert_eq!(verdict.answer.is_ok(), is_accepted, "{hello:?}");
        assert!(is_accepted || verdict.report.is_none(), "{hello:?}");
    }
}

#[test]
fn node_before_0_6_0_is_refused_but_its_claim_counts() {
    let (me, node) = receiver(Founding, false);
    let claim = call(THEIRS, 1, Call::Claim);
    let of_0_6_0 =
        PeerHello { features: claim.features & !(FEATURES >> 36 << 36), ..claim.clone() };
    let accepted = judge(&me, &node, &of_0_6_0);
    assert!(accepted.answer.is_ok() && matches!(accepted.report, Some(Report::Claimed { .. })));

    let counted = Some(Report::ClaimedByOlder(NodeId(1)));
    for kind in [Founding, Forming] {
        let (me, node) = receiver(kind, false);
        let of_0_2_0 = PeerHello { features: 1, ..call(THEIRS, 1, Call::Plain) };
        assert_eq!(judge(&me, &node, &of_0_2_0).report, counted, "{kind:?}");
    }

    for bit in 0..=35 {
        let older = PeerHello { features: of_0_6_0.features & !(1 << bit), ..claim.clone() };
        let Verdict { report, answer } = judge(&me, &node, &older);
        let refusal = answer.unwrap_err();
        assert_eq!((report, refusal.code), (counted, ErrorCode::BadVersion), "bit {bit}");
        assert!(refusal.message.contains("node 2 runs a version before 0.6.0"), "{refusal}");
    }
}
