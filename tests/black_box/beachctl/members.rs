//! The real `beachctl` against clusters of real `beachd`: members, leadership, a wiped disk, and
//! the status of all nodes.

use serde_json::Value;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use testkit::cluster::{Cluster, Node, Place};
use testkit::{Ran, beachctl, wait_until};

/// A transfer of the leadership has one election timeout, so this is long enough for a busy
/// machine.
const JOIN: [&str; 5] = ["--join", "--heartbeat", "20ms", "--election-timeout", "3s"];

/// Three nodes with one key.
fn three_nodes() -> Cluster {
    let cluster = Cluster::start_patient(3);
    cluster.put(b"beach", b"sand");
    cluster
}

/// A node that waits to be added, and that is not among the cluster's endpoints.
fn joining(directory: &std::path::Path, id: u64) -> Node {
    let mut node = Node::new(directory, id, Place::wrapped(Vec::new()));
    node.spawn(&JOIN);
    node
}

fn ctl_at(endpoints: &str, args: &[&str]) -> Ran {
    beachctl(&[&["--endpoints", endpoints, "--timeout", "10s"], args].concat(), b"")
}

/// The output of `member list`, once it names a leader.
fn members(cluster: &Cluster) -> Value {
    let mut document = Value::Null;
    wait_until("an election", || {
        let ran = cluster.ctl(&["--json", "member", "list"]);
        document = serde_json::from_str(&ran.stdout).unwrap_or_default();
        document["leader"].is_u64()
    });
    document
}

fn listed_leader(cluster: &Cluster) -> u64 {
    members(cluster)["leader"].as_u64().expect("a leader")
}

fn roles(document: &Value) -> Vec<(u64, String)> {
    let role = |m: &Value| (m["node"].as_u64().unwrap(), m["role"].as_str().unwrap().to_owned());
    document["members"].as_array().unwrap().iter().map(role).collect()
}

#[test]
#[ignore = "long"]
fn a_node_is_added_promoted_made_the_leader_and_removed() {
    let mut cluster = three_nodes();
    let mut fourth = Node::new(cluster.dir.path(), 4, Place::wrapped(Vec::new()));
    let nobody = cluster.ctl(&["member", "add", &format!("4={}", fourth.peer)]);
    assert_eq!(nobody.code, Some(1));
    assert!(nobody.stderr.contains("not_applied"), "{nobody:?}");
    fourth.spawn(&JOIN);
    let other = cluster.node(2).peer;
    let wrong = cluster.ctl(&["member", "add", &format!("4={other}")]);
    assert!(wrong.code == Some(1) && wrong.stderr.contains("node 2"), "{wrong:?}");
    // By the command that it names itself.
    let at = fourth.listen.to_string();
    wait_until("the new node", || {
        let said = ctl_at(&at, &["--json", "status"]).stdout;
        let (_, rest) = said.split_once("beachctl member add ").unwrap_or_default();
        let member = rest.split('"').next().unwrap_or_default();
        cluster.ctl(&["member", "add", member]).code == Some(0)
    });
    cluster.ctl(&["member", "promote", "4"]).ok();
    cluster.nodes.push(fourth);
    wait_until("four voters", || {
        let voters = roles(&members(&cluster));
        voters.len() == 4 && voters.iter().all(|(_, role)| role == "voter")
    });
    let two = format!("{},{}", cluster.nodes[0].listen, cluster.nodes[1].listen);
    wait_until("status to list each member once", || {
        let listed = ctl_at(&two, &["status"]).stdout;
        cluster.nodes.iter().all(|node| listed.matches(&format!("{} ", node.listen)).count() == 1)
    });
    // On a slow machine it may come too late for the command, which says so.
    wait_until("the transfer", || {
        cluster.ctl(&["transfer-leader", "4"]).code == Some(0) || listed_leader(&cluster) == 4
    });
    wait_until("the new leader", || listed_leader(&cluster) == 4);
    // A client that only knows a follower is redirected to the leader.
    let follower = cluster.nodes[0].listen.to_string();
    ctl_at(&follower, &["put", "k", "v"]).ok();
    cluster.ctl(&["member", "remove", "4"]).ok();
    wait_until("another leader", || listed_leader(&cluster) != 4);
    wait_until("three members", || roles(&members(&cluster)).len() == 3);
    assert_eq!(cluster.ctl(&["get", "k"]).ok(), "v\n");
}

fn frame(from: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    from.read_exact(&mut length)?;
    let mut frame = length.to_vec();
    frame.resize(u32::from_be_bytes(length) as usize, 0);
    from.read_exact(&mut frame[4..])?;
    Ok(frame)
}

/// The address of a way to this node on which the answer is lost to every change that was made.
fn losing_answers(node: SocketAddr) -> String {
    let pass_on = |mut client: TcpStream, mut node: TcpStream| -> io::Result<()> {
        loop {
            node.write_all(&frame(&mut client)?)?;
            let reply = frame(&mut node)?;
            let (opcode, status) = (reply[5], &reply[16..20]);
            if opcode == 0x8c && status == [0; 4] {
                return Ok(());
            }
            client.write_all(&reply)?;
        }
    };
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("bound").to_string();
    std::thread::spawn(move || {
        for client in listener.incoming() {
            let node = TcpStream::connect(node).expect("it runs");
            // It ends with the connection.
            drop(pass_on(client.expect("a client"), node));
        }
    });
    address
}

/// A change of members can be repeated after its reply was lost.
#[test]
#[ignore = "long"]
fn the_members_are_changed_although_every_answer_is_lost() {
    let cluster = three_nodes();
    let fourth = joining(cluster.dir.path(), 4);
    let leader = listed_leader(&cluster);
    let at = losing_answers(cluster.node(leader).listen);
    let member = format!("4={}", fourth.peer);
    wait_until("the new node", || ctl_at(&at, &["member", "add", &member]).code == Some(0));
    ctl_at(&at, &["member", "promote", "4"]).ok();
    wait_until("its vote", || roles(&members(&cluster)).contains(&(4, "voter".to_owned())));
    ctl_at(&at, &["member", "remove", "4"]).ok();
    wait_until("three members", || roles(&members(&cluster)).len() == 3);
}

/// A relay to `to` that closes its first `lost` connections without a reply.
fn closing_at_first(lost: usize, to: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for (count, near) in listener.incoming().flatten().take(32).enumerate() {
            if count < lost {
                near.shutdown(std::net::Shutdown::Write).unwrap();
                _ = io::copy(&mut &near, &mut io::sink());
                continue;
            }
            let far = TcpStream::connect(to).unwrap();
            let back = (far.try_clone().unwrap(), near.try_clone().unwrap());
            for (mut from, mut to) in [(near, far), back] {
                std::thread::spawn(move || io::copy(&mut from, &mut to));
            }
        }
    });
    address
}

#[test]
fn a_node_is_added_although_the_first_probes_of_it_are_cut() {
    let cluster = three_nodes();
    let fourth = joining(cluster.dir.path(), 4);
    let at = fourth.listen.to_string();
    wait_until("the new node", || ctl_at(&at, &["--json", "status"]).stdout.contains("member add"));
    listed_leader(&cluster);
    let add_behind = |lost| {
        cluster.ctl(&["member", "add", &format!("4={}", closing_at_first(lost, fourth.peer))])
    };
    let never = add_behind(usize::MAX);
    assert!(never.code == Some(1) && never.stderr.contains("closed the connection"), "{never:?}");
    add_behind(2).ok();
    assert!(roles(&members(&cluster)).contains(&(4, "learner".to_owned())));
}

#[test]
#[ignore = "long"]
fn a_wiped_node_is_replaced_by_one_command_and_one_that_is_only_down_is_not() {
    let mut cluster = three_nodes();
    let wiped = 1 + listed_leader(&cluster) % 3;
    cluster.kill(wiped);
    let name = wiped.to_string();
    wait_until("the silence", || cluster.ctl(&["member", "list"]).stdout.contains("unreachable"));
    let down = cluster.ctl(&["member", "replace", &name]);
    assert!(down.code == Some(1) && down.stderr.contains("nothing was changed"), "{down:?}");
    // The leader checks the new address before it removes the member.
    let other = cluster.node(1 + wiped % 3).peer.to_string();
    for peer in [other.as_str(), "no-such-host.invalid:7401"] {
        let wrong = cluster.ctl(&["member", "replace", &name, "--peer", peer]);
        assert!(
            wrong.code == Some(1) && wrong.stderr.contains("no member was removed"),
            "{wrong:?}"
        );
    }
    assert_eq!(roles(&members(&cluster)).len(), 3);
    let data = cluster.node(wiped).data.clone();
    std::fs::rename(&data, data.with_extension("old")).unwrap();
    // A node that has formed its own cluster cannot replace the member, so the member is not
    // removed.
    let others = cluster.nodes.iter().filter(|node| node.id != wiped);
    let others: Vec<String> = others.map(|node| node.listen.to_string()).collect();
    cluster.spawn_with(wiped, &["--cluster-id", "unclaimed"]);
    wait_until("a cluster of its own", || {
        let ran = ctl_at(&others.join(","), &["member", "replace", &name]);
        assert!(ran.code == Some(1) && ran.stderr.contains("nothing was changed"), "{ran:?}");
        ran.stderr.contains("has formed a cluster of its own")
    });
    cluster.kill(wiped);
    std::fs::remove_dir_all(&data).unwrap();
    cluster.spawn_with(wiped, &["--join"]);
    wait_until("the new life", || {
        let ran = cluster.ctl(&["member", "replace", &name]);
        assert!(ran.code == Some(0) || ran.stderr.contains("does not reply"), "{ran:?}");
        ran.code == Some(0)
    });
    let again = cluster.ctl(&["member", "replace", &name]).ok();
    assert!(again.contains("nothing to replace"), "{again}");
    assert!(roles(&members(&cluster)).iter().all(|(_, role)| role == "voter"));
    let at = cluster.node(wiped).listen.to_string();
    assert_eq!(ctl_at(&at, &["get", "beach"]).ok(), "sand\n", "linearizable, on a follower");
    // Its next life is somewhere else.
    cluster.kill(wiped);
    let directory = cluster.dir.path().join("elsewhere");
    std::fs::create_dir(&directory).unwrap();
    let elsewhere = joining(&directory, wiped);
    let peer = elsewhere.peer.to_string();
    wait_until("the next life", || {
        let ran = cluster.ctl(&["member", "replace", &name, "--peer", &peer]);
        ran.code == Some(0) && ran.stdout.contains("is replaced and votes")
    });
}

#[test]
#[ignore = "long"]
fn status_of_one_endpoint_shows_every_member_and_marks_who_does_not_answer() {
    let mut cluster = three_nodes();
    let leader = listed_leader(&cluster);
    let dead = 1 + leader % 3;
    cluster.kill(dead);
    let at = cluster.node(leader).listen.to_string();
    let status = ctl_at(&at, &["status"]);
    assert_eq!(status.code, Some(0), "{status:?}");
    let lines: Vec<&str> = status.stdout.lines().collect();
    assert_eq!(lines.len(), 4, "{status:?}");
    let of_dead = cluster.node(dead).listen.to_string();
    let line = lines.iter().find(|line| line.starts_with(&of_dead)).expect("its line");
    assert!(line.contains("unreachable"), "{line}");
    let status = ctl_at(&at, &["--json", "status"]);
    let document: Value = serde_json::from_str(&status.stdout).unwrap();
    let nodes = document["nodes"].as_array().unwrap();
    assert_eq!(nodes.iter().filter(|node| node["error"].is_object()).count(), 1);
    wait_until("both to know who leads", || {
        let leader = listed_leader(&cluster);
        let status = ctl_at(&at, &["--json", "status"]);
        let document: Value = serde_json::from_str(&status.stdout).unwrap();
        let nodes = document["nodes"].as_array().unwrap();
        nodes.iter().filter(|node| node["status"]["leader"] == leader).count() == 2
    });
    // A stale read needs no other node: it works with the last node, after that has what the other
    // two wrote.
    let last = (1..=3).find(|id| *id != leader && *id != dead).unwrap();
    let at = cluster.node(last).listen.to_string();
    let stale = || ctl_at(&at, &["get", "--stale", "beach"]);
    wait_until("the last node to have it", || stale().stdout == "sand\n");
    cluster.kill(leader);
    let stale = stale();
    assert_eq!(stale.stdout, "sand\n", "{stale:?}");
    let fresh = beachctl(&["--endpoints", &at, "--timeout", "1s", "get", "beach"], b"");
    assert_eq!(fresh.code, Some(3), "{fresh:?}");
}

#[test]
fn new_cluster_notice_only_in_status_and_doctor() {
    let cluster = three_nodes();
    assert_eq!(cluster.ctl(&["get", "nothing"]).stderr, "beachctl: key nothing not found\n");
    assert!(cluster.ctl(&["status"]).stderr.contains("was formed"));
    assert!(cluster.ctl(&["doctor", "--window", "100ms"]).stdout.contains("formed a new cluster"));
}

#[test]
#[ignore = "long"]
fn doctor_tells_that_a_node_is_down_and_top_shows_everybody() {
    let mut cluster = three_nodes();
    let leader = listed_leader(&cluster);
    let at = cluster.node(leader).listen.to_string();
    // One endpoint is enough: the others are found in the membership.
    let ask = |args: &[&str]| ctl_at(&at, &[&["--json"], args].concat());
    let findings = |ran: &Ran| {
        let document: Value = serde_json::from_str(&ran.stdout).expect("JSON");
        assert_eq!(document["nodes"].as_array().map(Vec::len), Some(3), "{ran:?}");
        document["findings"].as_array().cloned().expect("a list")
    };
    let has = |all: &[Value], rule: &str, level: &str| {
        all.iter().any(|finding| finding["rule"] == rule && finding["level"] == level)
    };
    // What they said then is looked at: a moment later a busy machine may be slow.
    let saved = cluster.dir.path().join("said.json");
    let saved = saved.to_str().expect("a name");
    let save = ["doctor", "--window", "100ms", "--save", saved];
    let mut well = ask(&save);
    wait_until("three well nodes", || {
        well = ask(&save);
        well.code == Some(0)
    });
    assert!(has(&findings(&well), "one_machine", "soon"), "{well:?}");
    let again = beachctl(&["doctor", "--from", saved], b"");
    assert!(again.ok().contains("3 of 3 nodes answered"));

    let parts = ["3 of 3 nodes answered", "leader", "follower", "P50 / P99", "respond", "2/2"];
    let mut top = String::new();
    wait_until("a picture of everybody", || {
        top = ctl_at(&at, &["top", "--interval", "200ms"]).ok();
        parts.iter().all(|part| top.contains(part))
    });
    assert!(!top.contains('\x1b'), "no terminal, no colours: {top}");

    let dead = 1 + leader % 3;
    cluster.kill(dead);
    let mut ill = ask(&save);
    wait_until("the leader to notice", || {
        ill = ask(&save);
        has(&findings(&ill), "down", "now")
    });
    assert_eq!(ill.code, Some(1), "{ill:?}");
    let text = beachctl(&["doctor", "--from", saved], b"").stdout;
    let line = format!("NOW   node {dead} does not respond; one more failure will stop writes");
    assert!(text.contains(&line), "{text}");
}

#[test]
fn verify_checks_every_endpoint() {
    let mut cluster = three_nodes();
    let mut checked = String::new();
    wait_until("three checks", || {
        let ran = cluster.ctl(&["verify"]);
        checked = ran.stdout;
        ran.code == Some(0)
    });
    assert!((1..=3).all(|node| checked.contains(&format!("OK node {node}:"))), "{checked}");
    cluster.kill(2);
    let ran = cluster.ctl(&["verify"]);
    let missing = format!("{} was not checked", cluster.node(2).listen);
    assert!(ran.code != Some(0) && ran.stderr.contains(&missing), "{ran:?}");
    assert!(ran.stdout.contains("OK node 3:"), "{ran:?}");
}

#[test]
#[ignore = "long"]
fn doctor_tells_a_stopped_node_from_a_killed_one() {
    let mut cluster = three_nodes();
    let node = listed_leader(&cluster) % 3 + 1;
    cluster.daemon(node).signal("STOP");
    let remedy = |cluster: &Cluster| cluster.ctl(&["--json", "doctor"]).stdout;
    wait_until("the remedy for a stopped node", || remedy(&cluster).contains("kill -CONT"));
    cluster.kill(node);
    wait_until("the remedy for a killed node", || remedy(&cluster).contains("its port is closed"));
}
