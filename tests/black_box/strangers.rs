//! Nodes that are no members, by the dozen, on the peer port of real processes: they take neither
//! the members' places nor the memory, and are not all dialed. And nodes that say one thing and
//! then another.

use beachdb_base::raft_message::Body;
use beachdb_base::{ClusterUid, LogIndex, NodeId, ReplicaId, Term};
use beachdb_proto::ErrorCode;
use beachdb_proto::frame::{self, CrcPolicy, Decoded};
use beachdb_proto::peer::{self, Lane, PEER_PROTOCOL_VERSION, PeerFrame, PeerHello, PeerWelcome};
use beachdb_proto::request::AdminRequest;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;
use testkit::admin;
use testkit::cluster::Cluster;
use testkit::preload::{STEADY_CLOCK, preload};
use testkit::{PATIENCE, let_time_pass, or_skip, wait_until};

/// HELLO of node `node` to whoever is there.
pub fn hello(node: u64, peer_address: &str) -> PeerHello {
    PeerHello {
        min_version: PEER_PROTOCOL_VERSION,
        max_version: PEER_PROTOCOL_VERSION,
        lane: Lane::Raft,
        features: beachdb_node::FEATURES,
        replica: ReplicaId { node: NodeId(node), incarnation: 0x5000 + node },
        wanted: NodeId(0),
        blank: true,
        list: 0,
        cluster_uid: ClusterUid::NONE,
        cluster: "beachdb".into(),
        peer_address: peer_address.into(),
        client_address: String::new(),
        software: "a test".into(),
    }
}

/// A connection that has said HELLO, and the answer; `None` when it was closed without one.
pub fn greet(to: SocketAddr, hello: PeerHello) -> (TcpStream, Option<PeerFrame>) {
    let mut socket = TcpStream::connect(to).expect("the peer port accepts");
    socket.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    let mut bytes = Vec::new();
    peer::encode(&PeerFrame::Hello(hello), &mut bytes).expect("it fits");
    socket.write_all(&bytes).expect("it reads");
    let answer = read_frame(&mut socket);
    (socket, answer)
}

/// The next frame but replies to PING; `None` at the end.
fn read_frame(socket: &mut TcpStream) -> Option<PeerFrame> {
    let mut input = Vec::new();
    let mut byte = [0; 1];
    while let Ok(1) = socket.read(&mut byte) {
        input.push(byte[0]);
        if let Ok(Decoded::Frame { .. }) = frame::decode(&input, CrcPolicy::Required) {
            return Some(peer::decode(input.into()).expect("a peer's frame"));
        }
    }
    None
}

fn refusal(answer: Option<&PeerFrame>) -> Option<ErrorCode> {
    match answer {
        Some(PeerFrame::Refused(error)) => Some(error.code),
        _ => None,
    }
}

/// Places for nodes that do not notice a stall of the machine. After a stall of half a second, a
/// node would close the peer connections that these tests hold open.
fn steady_places(nodes: u64) -> Option<Cluster> {
    let mut cluster = Cluster::prepared(nodes);
    let library = or_skip(preload(cluster.dir.path(), STEADY_CLOCK))?;
    for node in &mut cluster.nodes {
        node.wrap = vec!["env".to_owned(), library.clone()];
    }
    Some(cluster)
}

/// A cluster of such nodes.
fn steady_cluster(nodes: u64) -> Option<Cluster> {
    let mut cluster = steady_places(nodes)?;
    cluster.form();
    Some(cluster)
}

/// Guarantee: N9
#[test]
fn strangers_have_few_places_and_a_member_always_finds_one() {
    let Some(mut cluster) = steady_cluster(3) else { return };
    cluster.put(b"k", b"1");
    let at = cluster.node(1).peer;
    let mut held = Vec::new();
    let mut refused = 0;
    for node in 100..130 {
        let (socket, answer) = greet(at, hello(node, ""));
        match &answer {
            Some(PeerFrame::Welcome(_)) => held.push(socket),
            other => {
                assert_eq!(
                    refusal(other.as_ref()),
                    Some(ErrorCode::TooManyConnections),
                    "{other:?}"
                );
                refused += 1;
            }
        }
    }
    assert_eq!((held.len(), refused), (16, 14));
    // And four hundred that say nothing at all, again and again.
    let mut silent: Vec<TcpStream> = Vec::new();
    let mut knock = || {
        silent.clear();
        silent.extend((0..400).filter_map(|_| TcpStream::connect(at).ok()));
    };
    knock();
    let other = if cluster.leader() == 2 { 3 } else { 2 };
    cluster.kill(other);
    cluster.put(b"k", b"2");
    knock();
    cluster.spawn(other);
    cluster.wait_ready(&[other]);
    knock();
    wait_until("the member is linked again", || {
        let status = cluster.node(other).status().unwrap_or_default();
        let links = status["links"].as_array().cloned().unwrap_or_default();
        links.iter().any(|link| link["node"] == 1 && link["state"] == "up")
    });
    cluster.put(b"k", b"3");
    assert_eq!(cluster.get(other, b"k").as_deref(), Some(&b"3"[..]));
    drop(held);
}

/// The beginning of the largest frame there is.
fn half_a_frame(bytes: usize) -> Vec<u8> {
    let mut out = vec![0xaa; bytes];
    out[..8].copy_from_slice(&[0, 0xff, 0xff, 0, 1, 0x45, 0, 0]);
    out[16..20].fill(0);
    out
}

/// Guarantee: N9
#[test]
#[ignore = "long"]
fn halves_of_frames_from_strangers_are_bounded_together() {
    let Some(cluster) = steady_cluster(1) else { return };
    let daemon = cluster.daemon(1);
    let before = daemon.rss_bytes();
    let mut strangers = Vec::new();
    for node in 100..116 {
        let (socket, answer) = greet(cluster.node(1).peer, hello(node, ""));
        assert!(matches!(answer, Some(PeerFrame::Welcome(_))), "{answer:?}");
        strangers.push(socket);
    }
    let half = half_a_frame(12 << 20);
    for socket in &mut strangers {
        // Whoever is refused may be closed before everything is said.
        drop(socket.write_all(&half));
    }
    let grown = daemon.rss_bytes().saturating_sub(before);
    assert!(grown < 64 << 20, "{} MiB for strangers", grown >> 20);
    wait_until("it says why", || {
        cluster.node(1).log().contains("disconnected, too many bytes of incomplete frames node=1")
    });
    let refused = || testkit::metric(daemon, "beachd_peer_refused_total");
    wait_until("most of them are refused", || refused() >= 14.0);
    assert!(refused() <= 16.0, "{} were refused", refused());
    cluster.put(b"still", b"here");
}

/// A connection that sends more before the reply to HELLO is refused, and receives nothing else.
/// Guarantee: N9
#[test]
fn whoever_goes_on_before_hello_is_answered_is_refused_and_not_welcomed_after_all() {
    let cluster = Cluster::start(1);
    let mut both = Vec::new();
    for frame in [PeerFrame::Hello(hello(9, "")), PeerFrame::Ping] {
        peer::encode(&frame, &mut both).expect("it fits");
    }
    let mut socket = TcpStream::connect(cluster.node(1).peer).expect("the peer port accepts");
    socket.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    socket.write_all(&both).expect("it reads");
    let answer = read_frame(&mut socket);
    assert_eq!(refusal(answer.as_ref()), Some(ErrorCode::BadFrame), "{answer:?}");
    assert_eq!(read_frame(&mut socket), None, "these were its last words");
}

/// Guarantee: N9
#[test]
#[ignore = "long"]
fn not_everybody_who_says_hello_is_dialed() {
    let Some(mut cluster) = steady_places(1) else { return };
    cluster.spawn_with(1, &["--join"]);
    wait_until("it waits", || cluster.node(1).field("not_ready_reason").contains("member add 1"));
    let mut held = Vec::new();
    for node in 100..160 {
        // Names that nobody has, and that take a resolver its time.
        let name = format!("nobody-{node}.invalid:7401");
        held.push(greet(cluster.node(1).peer, hello(node, &name)));
    }
    assert!(held.iter().all(|(_, answer)| matches!(answer, Some(PeerFrame::Welcome(_)))));
    let links =
        || cluster.node(1).status().map_or(0, |s| s["links"].as_array().map_or(0, Vec::len));
    wait_until("some are dialed", || links() > 0);
    assert_eq!(links(), 32, "as many as a cluster has members");
    let metrics = testkit::http_get(cluster.node(1).http, "/metrics");
    assert!(!metrics.contains("{node="), "they choose their numbers: {metrics}");
    wait_until("the others are told of", || {
        cluster.node(1).log().contains("not connecting to a node that is not a member")
    });
    drop(held);
    wait_until("they are forgotten", || links() == 0);
}

fn say(socket: &mut TcpStream, frame: &PeerFrame) {
    let mut bytes = Vec::new();
    peer::encode(frame, &mut bytes).expect("it fits");
    socket.write_all(&bytes).expect("it reads");
}

/// A node that joins another cluster after its HELLO is refused.
/// Guarantee: N9
#[test]
#[ignore = "long"]
fn whoever_comes_to_belong_to_another_cluster_is_not_heard_any_more() {
    let Some(cluster) = steady_cluster(1) else { return };
    let node = cluster.node(1);
    let dropped = || node.status().map_or(0, |s| s["peers"]["other_cluster"].as_u64().unwrap_or(0));
    let (mut socket, answer) = greet(node.peer, hello(9, ""));
    let Some(PeerFrame::Welcome(welcome)) = answer else { panic!("{answer:?}") };
    assert_eq!(welcome.cluster_uid.to_string(), node.field("cluster_uid"));
    // It belongs to nobody, and has nothing to say yet.
    let vote = Body::PreVote { last: (LogIndex(9), Term(9)) };
    say(&mut socket, &PeerFrame::Raft(Term(9), vote));
    wait_until("it is dropped", || dropped() == 1);
    say(&mut socket, &PeerFrame::Cluster(ClusterUid(0xbad)));
    let answer = read_frame(&mut socket);
    assert_eq!(refusal(answer.as_ref()), Some(ErrorCode::WrongCluster), "{answer:?}");
    let Some(PeerFrame::Refused(error)) = answer else { unreachable!() };
    for words in [welcome.cluster_uid.to_string(), ClusterUid(0xbad).to_string()] {
        assert!(error.message.contains(&words), "{error}");
    }
    // One that belongs to this very cluster is heard.
    let (mut socket, _) = greet(node.peer, hello(8, ""));
    say(&mut socket, &PeerFrame::Cluster(welcome.cluster_uid));
    let received = || node.status().map_or(0, |s| s["peers"]["received"].as_u64().unwrap_or(0));
    let before = received();
    let vote = Body::PreVote { last: (LogIndex(0), Term(0)) };
    say(&mut socket, &PeerFrame::Raft(Term(1), vote));
    wait_until("it is taken", || received() > before);
    assert_eq!(dropped(), 1);
}

/// A node that replies to HELLO and then sends an invalid frame does not count as connected.
/// Guarantee: N9
#[test]
fn a_node_that_answers_and_breaks_off_is_not_counted_on() {
    let mut cluster = Cluster::prepared(3);
    for node in [2, 3] {
        let listener = TcpListener::bind(cluster.node(node).peer).expect("its port");
        thread::spawn(move || {
            for socket in listener.incoming() {
                let mut socket = socket.expect("a connection");
                let Some(PeerFrame::Hello(hello)) = read_frame(&mut socket) else { continue };
                let welcome = PeerWelcome {
                    version: PEER_PROTOCOL_VERSION,
                    features: hello.features,
                    replica: ReplicaId { node: NodeId(node), incarnation: node },
                    blank: true,
                    known: 0,
                    cluster_uid: ClusterUid::NONE,
                    cluster: hello.cluster,
                    peer_address: String::new(),
                    client_address: String::new(),
                    software: "a test".into(),
                };
                let mut bytes = Vec::new();
                peer::encode(&PeerFrame::Welcome(welcome), &mut bytes).expect("it fits");
                bytes.extend_from_slice(&[0x55; 40]);
                drop(socket.write_all(&bytes));
            }
        });
    }
    cluster.spawn(1);
    wait_until("both have answered", || {
        let log = cluster.node(1).log();
        [2, 3].iter().all(|node| log.contains(&format!("a connection ended node={node}")))
            || [2, 3].iter().all(|node| log.contains(&format!("trying again node={node}")))
    });
    let_time_pass(Duration::from_millis(500));
    assert_eq!(cluster.node(1).field("members"), "[]", "it has formed a cluster with nobody");
    assert!(cluster.node(1).field("not_ready_reason").contains("not reached yet"));
}

/// What a node says on a link that is up: as whom its membership knows the one who dialed.
/// Guarantee: N9
#[test]
#[ignore = "long"]
fn a_wiped_node_that_was_removed_is_told_to_be_added_and_not_to_be_replaced() {
    let Some(mut cluster) = steady_cluster(3) else { return };
    let wiped = if cluster.leader() == 2 { 3 } else { 2 };
    cluster.kill(wiped);
    std::fs::remove_dir_all(&cluster.node(wiped).data).expect("its disk is wiped");
    cluster.spawn(wiped);
    let node = cluster.node(wiped);
    let is_told = |what: &str| node.field("not_ready_reason").contains(&format!("{what} {wiped}"));
    wait_until("it finds out", || is_told("member replace"));
    let links = || node.status().unwrap_or_default()["links"].clone();
    let since = links()[0]["connected_ms"].as_u64();
    admin(&cluster, AdminRequest::Remove(NodeId(wiped)));
    wait_until("it is told anew", || is_told("member add"));
    let links = links();
    let up = |link: &serde_json::Value| link["connected_ms"].as_u64() > since;
    assert!(links.as_array().is_some_and(|links| links.iter().any(up)), "redialed: {links}");
}
