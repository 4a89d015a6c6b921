//! Which cluster a client uses when addresses change their owners.

use super::*;
use beachdb_base::{ClusterUid, ReplicaId};
use beachdb_proto::{ClusterIdentity, DescentMark};

const OURS: u64 = 1;
const FOREIGN: u64 = 2;

/// What runs at an address.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Program {
    Node(u64),
    /// A node of 0.4.0, which does not name its cluster.
    OldNode(u64),
    /// A node whose cluster serves no requests.
    Leaderless(u64),
    Nothing,
    Frozen,
}
use Program::{Frozen, Leaderless, Node, Nothing, OldNode};

struct Host {
    endpoint: String,
    program: Arc<Mutex<Program>>,
}

fn member_of(uid: u64) -> ReplicaId {
    ReplicaId { node: NodeId(1), incarnation: uid }
}

fn restored(random: u64) -> u64 {
    DescentMark::of_member(member_of(OURS)).stamp(ClusterUid(random)).0
}

impl Host {
    fn new(program: Program) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = listener.local_addr().unwrap().to_string();
        let program = Arc::new(Mutex::new(program));
        let shared = Arc::clone(&program);
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let peer = Peer { stream: stream.unwrap(), input: Vec::new() };
                let shared = Arc::clone(&shared);
                std::thread::spawn(move || Self::serve(peer, &shared));
            }
        });
        Self { endpoint, program }
    }

    /// Answers each read with the uid, until the program is replaced.
    fn serve(mut peer: Peer, current: &Mutex<Program>) {
        let program = *locked(current);
        while let Some((opcode, id, _)) = peer.request() {
            let uid = match program {
                _ if program != *locked(current) => return,
                Nothing => return,
                Frozen => continue,
                Node(uid) | OldNode(uid) | Leaderless(uid) => uid,
            };
            let mut hello = HelloReply::with_limits(NodeId(1), "test", 0);
            ClusterIdentity::new(ClusterUid(uid), [member_of(uid)]).add_to(&mut hello);
            if program == OldNode(uid) {
                hello.server = "beachd 0.4.0".into();
            }
            let seq = SequenceNumber(1);
            let response = match Opcode::from_u8(opcode).unwrap() {
                Opcode::Hello => Response::Hello(hello),
                Opcode::Ping => Response::Pong,
                Opcode::Members => Response::Members(format!(
                    r#"{{"cluster": "test", "cluster_uid": "{uid:016x}", "node": 1, "index": 0,
                    "committed": true, "members": [{{"node": 1, "incarnation": "{uid:016x}",
                    "role": "voter", "peer_address": "", "client_address": ""}}]}}"#
                )),
                _ if program == Leaderless(uid) => error(ErrorCode::NotLeader, Effect::None),
                _ => Response::Value { seq, applied: seq, value: uid.to_string().into() },
            };
            peer.reply(opcode, id, &response);
        }
    }

    fn run(&self, program: Program) {
        *locked(&self.program) = program;
    }
}

fn cluster_of(client: &mut Client) -> Result<u64, ClientError> {
    Ok(text(client.get(b"uid")?.unwrap().value).parse().unwrap())
}

#[track_caller]
fn assert_stays(client: &mut Client) {
    let error = client.with_timeout(Duration::from_secs(1), cluster_of).unwrap_err();
    assert!(error.safe_to_retry(), "{error}");
}

#[track_caller]
fn assert_refuses(client: &mut Client) {
    assert_eq!(cluster_of(client).unwrap_err().code(), Some(ErrorCode::WrongCluster));
}

fn two_nodes(program: Program) -> ([Host; 2], Client) {
    let hosts = [program; 2].map(Host::new);
    let mut client = client_of(hosts.iter().map(|host| &host.endpoint));
    assert_eq!(cluster_of(&mut client), Ok(OURS));
    (hosts, client)
}

/// Guarantee: K1
/// Guarantee (client): K1
#[test]
fn own_cluster_is_preferred_to_any_other() {
    let own = Node(OURS);
    for other in [Node(FOREIGN), OldNode(FOREIGN), Node(restored(1)), Node(0)] {
        let (hosts, mut client) = two_nodes(own);
        let mut sibling = client.sibling();
        hosts[0].run(other);
        assert_eq!(cluster_of(&mut sibling), Ok(OURS), "{own:?} {other:?}");
        assert_eq!(cluster_of(&mut client), Ok(OURS), "{own:?} {other:?}");
    }
}

#[test]
fn cluster_without_a_leader_keeps_only_the_clients_that_it_has_served() {
    let hosts = [Leaderless(FOREIGN), Node(OURS)].map(Host::new);
    let mut client = client_of(hosts.iter().map(|host| &host.endpoint));
    assert_eq!(cluster_of(&mut client), Ok(OURS));

    hosts[0].run(Node(FOREIGN));
    hosts[1].run(Leaderless(OURS));
    assert_stays(&mut client);
}

#[test]
fn only_a_siblings_other_cluster_ends_an_unused_connection() {
    for (first, retries) in [(Leaderless(FOREIGN), 0), (Leaderless(OURS), 1)] {
        let hosts = [first, Node(OURS)].map(Host::new);
        let mut client = client_of(hosts.iter().map(|host| &host.endpoint));
        assert_eq!(cluster_of(&mut client.sibling()), Ok(OURS));

        // A retry shows that the client has still asked the first node.
        assert_eq!(cluster_of(&mut client), Ok(OURS));
        assert_eq!(client.retries(), retries, "{first:?}");
    }
}

/// Guarantee: K2
#[test]
fn unrelated_cluster_is_an_error_only_while_it_has_every_endpoint() {
    let (hosts, mut client) = two_nodes(Node(OURS));
    hosts[0].run(Node(FOREIGN));
    for second in [Nothing, Frozen] {
        hosts[1].run(second);
        assert_stays(&mut client);
    }
    hosts[1].run(Node(FOREIGN));
    assert_refuses(&mut client);
    assert_refuses(&mut client);
    hosts[1].run(Node(OURS));
    assert_eq!(cluster_of(&mut client), Ok(OURS));
}

#[test]
fn descendant_is_followed_unless_the_old_cluster_is_only_slow() {
    let (hosts, mut client) = two_nodes(Node(OURS));
    hosts[0].run(Node(restored(1)));
    hosts[1].run(Frozen);
    assert_stays(&mut client);

    hosts[1].run(Nothing);
    assert_eq!(cluster_of(&mut client), Ok(restored(1)));
    hosts[0].run(Node(restored(2)));
    assert_eq!(cluster_of(&mut client), Ok(restored(2)), "the same backup, restored again");
}

#[test]
fn address_that_a_sibling_has_learned_keeps_the_cluster() {
    let [given, learned] = [Node(OURS); 2].map(Host::new);
    let mut client = client(&given.endpoint);
    let mut sibling = client.sibling();
    sibling.core.route.redirected(Some(&learned.endpoint));
    assert_eq!(cluster_of(&mut sibling), Ok(OURS));

    given.run(Node(FOREIGN));
    assert_eq!(cluster_of(&mut client), Ok(OURS));
    learned.run(Nothing);
    assert_refuses(&mut client);
}

#[test]
fn copy_at_the_leaders_address_is_not_followed_while_a_tunnel_is_down() {
    let [tunnel, copy] = [Node(OURS), Node(restored(1))].map(Host::new);
    let mut client = client(&tunnel.endpoint);
    client.core.route.add(&copy.endpoint);
    tunnel.run(Nothing);
    assert_stays(&mut client);

    tunnel.run(Node(OURS));
    assert_eq!(cluster_of(&mut client), Ok(OURS));
}

#[test]
fn blank_node_answers_only_about_itself_until_it_has_joined() {
    let host = Host::new(Node(OURS));
    let mut client = client(&host.endpoint);
    host.run(Node(0));
    client.ping().unwrap();
    assert_stays(&mut client);

    host.run(Node(OURS));
    assert_eq!(cluster_of(&mut client), Ok(OURS));
}
