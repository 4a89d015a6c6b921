//! The rules of the handshake between nodes, as pure functions. The server carries
//! the frames, and decides nothing. `proto-spec/peer.md` has the layouts.
//!
//! | The sender of HELLO | Reply |
//! |---|---|
//! | wants to add this node, which is about to form a cluster | `WRONG_CLUSTER` |
//! | was restored with this node in its list, but this node serves | `CONDITION_FAILED` |
//! | has no version in common with this node | `BAD_VERSION` |
//! | has a different cluster name, or the same name and a different uid | `WRONG_CLUSTER` |
//! | has this node's id | `DUPLICATE_NODE` |
//! | is about to form a cluster with a different `--initial-cluster` | `WRONG_CLUSTER` |
//! | is about to form a cluster, while this node waits to be added to one | `WRONG_CLUSTER` |
//! | has another token and unrelated data, and one of the two is a founder | `WRONG_CLUSTER` |
//! | belongs to a cluster without any member that this blank node lists | `WRONG_CLUSTER` |
//! | is the only voter in a membership that this node knows to be outdated | `CONDITION_FAILED` |
//! | meant to dial a different node | `WRONG_NODE` |
//! | is older than 0.6.0. Its claim still counts | `BAD_VERSION` |
//!
//! Any other HELLO is accepted, even from a node that is not a member, because a new node must talk
//! to the members that add it. Its messages reach Raft, which counts only members.
//!
//! Under etcd's flags, the number of a new node is only the hash of its address. A member that has
//! moved keeps its old number. So while such a node is blank, it takes a claim for any number, and
//! adopts the number in an invitation. A caller with BeachDB's own flags has no token, so its claim
//! needs the node's number or name.
//!
//! Invariants:
//! - Nodes of different clusters never get a link, even if both have the same name.
//! - A caller that contradicts the node's [`Expectations`] is *foreign*, and its call has no
//!   effect.

mod expectations;
mod extensions;

pub use expectations::Expectations;
pub(crate) use expectations::hash_of;
pub use extensions::{Flags, HelloExtensions};

use super::lineage::{self, Kinship};
use crate::{BASELINE_FEATURES, NodeState, PeerFacts};
use beachdb_base::{ClusterUid, LogIndex, Member, MemberRole, NodeId, ReplicaId};
use beachdb_proto::peer::{Lane, PEER_PROTOCOL_VERSION, PeerHello, PeerWelcome};
use beachdb_proto::{Effect, ErrorCode, ErrorReply};
use beachdb_store::features::LOG_FEATURES;

/// The refusal of an invitation by a rival.
pub const RIVAL: ErrorCode = ErrorCode::ConditionFailed;
/// The refusal of any other call that proves that the caller has lost committed entries.
pub const OUTDATED: ErrorCode = ErrorCode::ConditionFailed;

const UNPROVEN: u64 = 1 << 44;
const CLAIM: u64 = 1 << 46;
const INVITATION: u64 = 1 << 47;

/// The identity that a node sends in handshakes.
#[derive(Clone, Debug)]
pub struct Me {
    /// The node id and the incarnation.
    pub replica: ReplicaId,
    /// The cluster's name.
    pub cluster: String,
    /// The cluster that it belongs to.
    pub cluster_uid: ClusterUid,
    /// Where peers reach it.
    pub peer_address: String,
    /// Where clients reach it.
    pub client_address: String,
    /// As in [`PeerFacts`].
    pub features: u64,
    /// What its settings say about its cluster.
    pub expectations: Expectations,
}

/// The state of a node, as far as its reply to HELLO depends on it.
#[derive(Clone, Debug)]
pub struct Receiver {
    /// Its relation to its cluster.
    pub state: NodeState,
    /// It has not voted, nor acknowledged an entry.
    pub is_blank: bool,
    /// As [`PeerHello::list`].
    pub list: u32,
    /// The nodes in that list.
    pub listed: Vec<NodeId>,
    /// The clusters that those nodes are known to belong to.
    pub listed_clusters: Vec<ClusterUid>,
    /// The cluster that its imported data would become, if it has such a seed.
    pub seed: Option<ClusterUid>,
    /// The members that it knows.
    pub members: Vec<ReplicaId>,
    /// The entry of its last membership that is known to be committed, and the voters in it.
    pub committed: (LogIndex, Vec<NodeId>),
    /// The replicas whose removal it has applied.
    pub removed: Vec<ReplicaId>,
    /// As in [`HelloExtensions`], if it is the only voter itself.
    pub voters_since: Option<LogIndex>,
    /// This process has recently founded or formed its cluster.
    pub is_new: bool,
    /// Its cluster serves clients.
    pub has_serving_cluster: bool,
    /// Its number is the hash of its address.
    pub has_derived_number: bool,
}

/// Why a node dials, which HELLO states in its feature bits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Call {
    /// It only wants a link.
    Plain,
    /// Its cluster has this member, which has answered at this address before.
    Claim,
    /// The same for a new address, which may be mistyped.
    UnprovenClaim,
    /// Its cluster wants to add the node.
    Invitation,
    /// The same for an initial voter of a restored cluster, which must not found its own cluster.
    InvitationWithClaim,
}

impl Call {
    /// The claim of a member at `address`. The membership has the `proven` address.
    #[must_use]
    pub fn claim(address: &str, proven: &str) -> Self {
        if address == proven { Self::Claim } else { Self::UnprovenClaim }
    }

    const fn bits(self) -> u64 {
        match self {
            Self::Plain => 0,
            Self::Claim => CLAIM,
            Self::UnprovenClaim => CLAIM | UNPROVEN,
            Self::Invitation => INVITATION,
            Self::InvitationWithClaim => INVITATION | CLAIM,
        }
    }

    fn of(hello: &PeerHello) -> Self {
        let has = |bit: u64| hello.features & bit != 0;

        // An older version invites a planned member without the bit, and without a number.
        let invites = has(INVITATION) || hello.wanted == NodeId::ZERO;
        match (invites, has(CLAIM)) {
            (true, true) => Self::InvitationWithClaim,
            (true, false) => Self::Invitation,
            (false, true) if has(UNPROVEN) => Self::UnprovenClaim,
            (false, true) => Self::Claim,
            (false, false) => Self::Plain,
        }
    }
}

/// What the node must learn from a HELLO.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Report {
    /// The sender's cluster has [claimed](crate::Node::claimed) the node as this member. The claim
    /// `is_named` if the member has this node's name.
    Claimed { member: NodeId, is_named: bool },
    /// The same by a node that is refused for its old version. No link can confirm this claim.
    ClaimedByOlder(NodeId),
    /// A leader wants to add the node under this other number.
    Offered(NodeId),
    /// The sender `node` is accepted, both nodes have a token, and that of the sender `differs`.
    Tokens { node: NodeId, differs: bool },
}

/// The decision about a HELLO.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Verdict {
    /// It counts even after a refusal, because the node may have founded a second cluster.
    pub report: Option<Report>,
    /// Whether the link may begin.
    pub answer: Result<(), ErrorReply>,
}

/// The HELLO of a node that expects to reach `wanted`. It adds its settings to the `extensions`.
#[must_use]
pub fn hello(
    me: &Me,
    (blank, list): (bool, u32),
    lane: Lane,
    wanted: NodeId,
    call: Call,
    extensions: HelloExtensions,
) -> PeerHello {
    let token = me.expectations.token();
    let extensions = HelloExtensions { token, flags: Some(me.expectations.flags()), ..extensions };
    PeerHello {
        min_version: PEER_PROTOCOL_VERSION,
        max_version: PEER_PROTOCOL_VERSION,
        lane,
        features: me.features | call.bits(),
        replica: me.replica,
        wanted,
        blank,
        list,
        cluster_uid: me.cluster_uid,
        cluster: me.cluster.clone(),
        peer_address: me.peer_address.clone(),
        client_address: me.client_address.clone(),
        software: extensions.after(software()),
    }
}

/// The reply that accepts a HELLO. `known` is the sender's incarnation in the membership, or 0.
#[must_use]
pub fn welcome(me: &Me, blank: bool, known: u64) -> PeerWelcome {
    PeerWelcome {
        version: PEER_PROTOCOL_VERSION,
        features: me.features,
        replica: me.replica,
        blank,
        known,
        cluster_uid: me.cluster_uid,
        cluster: me.cluster.clone(),
        peer_address: me.peer_address.clone(),
        client_address: me.client_address.clone(),
        software: software(),
    }
}

fn software() -> String {
    concat!("beachd ", env!("CARGO_PKG_VERSION")).to_owned()
}

/// Decides about a HELLO.
#[must_use]
pub fn judge(me: &Me, node: &Receiver, hello: &PeerHello) -> Verdict {
    // A node with another cluster name has no say, whatever it calls for.
    if hello.cluster != me.cluster {
        return Verdict { report: None, answer: check_hello(me, node, hello) };
    }

    // Versions up to 0.2.0 do not mark their claims. A node with data dials only its members.
    let is_older = check_version(hello.replica.node, hello.features).is_err();
    let call = match Call::of(hello) {
        Call::Plain if is_older && node.is_blank && !hello.blank => Call::Claim,
        call => call,
    };
    let extensions = HelloExtensions::parse(&hello.software);
    if let Err(error) = check_expectations(me, node, hello, call, extensions) {
        return Verdict { report: None, answer: Err(error) };
    }

    // A foreign caller is neither a rival, nor a reason to stop or to wait.
    if is_foreign(me, node, hello, extensions) && !node.is_blank {
        return Verdict { report: None, answer: check_hello(me, node, hello) };
    }

    let answer = check_call(me, node, hello, call)
        .and_then(|()| check_hello(me, node, hello))
        .and_then(|()| check_history(me, node, hello, extensions));

    // An accepted claim matters only to a node that is about to form a cluster.
    if let (Some(own), Some(other)) = (me.expectations.token(), extensions.token)
        && answer.is_ok()
        && node.state != NodeState::Blank
    {
        let tokens = Report::Tokens { node: hello.replica.node, differs: own != other };
        return Verdict { report: Some(tokens), answer };
    }
    let report = match report(me, node, hello.wanted, call, extensions) {
        Some(Report::Claimed { member, .. }) if is_older => Some(Report::ClaimedByOlder(member)),
        report => report,
    };
    Verdict { report, answer }
}

/// Whether the caller contradicts this node's settings. A caller with related data is never
/// foreign, because a restore may change the settings.
fn is_foreign(me: &Me, node: &Receiver, hello: &PeerHello, extensions: HelloExtensions) -> bool {
    let uid = hello.cluster_uid;
    let is_related = (!uid.is_none() && uid == me.cluster_uid)
        || lineage::of_cluster(uid, &node.members) == Kinship::ByReplica
        || shares_import(me, node, hello);
    me.expectations.is_foreign(extensions)
        && !is_related
        && !beachdb_base::planted!(BelievesForeignClaims)
}

/// Whether the caller and this blank node take part in the same restore by etcdutl. The members of
/// the lost cluster may have had any tokens, and start with their usual flags.
fn shares_import(me: &Me, node: &Receiver, hello: &PeerHello) -> bool {
    let Some(seed) = node.seed.filter(|_| node.is_blank) else { return false };

    // The checksum covers both the list and the data.
    if hello.cluster_uid.is_none() {
        return node.list != 0 && hello.list == node.list;
    }

    // The caller has already turned its import into a cluster.
    lineage::have_same_source(seed, hello.cluster_uid) && is_listed(me, node, hello)
}

/// Whether the caller's cluster has a node in this node's list.
fn is_listed(me: &Me, node: &Receiver, hello: &PeerHello) -> bool {
    me.expectations.lists(&hello.peer_address) || node.listed_clusters.contains(&hello.cluster_uid)
}

/// A node without a cluster accepts only the one that its settings name.
fn check_expectations(
    me: &Me,
    node: &Receiver,
    hello: &PeerHello,
    call: Call,
    extensions: HelloExtensions,
) -> Result<(), ErrorReply> {
    let (own, expected) = (me.replica.node, &me.expectations);
    let is_free = node.is_blank && me.cluster_uid.is_none();
    let is_foreign = is_foreign(me, node, hello, extensions);

    let is_founding = is_free && expected.flags() == Flags::Founder || hello.list != 0;
    if is_founding && is_foreign {
        let differing = if expected.has_other_token(extensions.token) {
            "the connecting node has another --initial-cluster-token"
        } else {
            "the connecting node expects a member with another --name"
        };
        let advice = "correct that flag or the address. A node that joins a running cluster needs \
                      --initial-cluster-state existing";
        let message = format!("node {own} is in another cluster: {differing}; {advice}");
        return refuse(ErrorCode::WrongCluster, message);
    }

    // A blank caller can only form a cluster, which needs equal lists. A claim adds no member, and
    // the members that were added later must be able to keep this node from a second founding.
    let is_claim = matches!(call, Call::Claim | Call::UnprovenClaim) && !is_foreign;
    let is_listed = expected.others().is_empty()
        || is_listed(me, node, hello)
        || beachdb_base::planted!(JoinsAnyCluster);
    if is_free && !hello.blank && !is_claim && !is_listed {
        let message = format!(
            "node {own} joins only the cluster of a node in its --initial-cluster, and none of \
             these has answered as a member of the connecting node's cluster: {}. If it belongs in \
             that cluster, add {} to its list",
            expected.others()[..expected.others().len().min(5)].join(", "),
            hello.peer_address
        );
        return refuse(ErrorCode::WrongCluster, message);
    }
    Ok(())
}

/// Keeps the only voter of an old disk image away from the members that were added later.
///
/// The only voter has every committed entry. So a later committed membership in which it votes
/// proves that it has lost data. So does its removal by later voters. In any other case, this node
/// may be the one with old data.
fn check_history(
    me: &Me,
    node: &Receiver,
    hello: &PeerHello,
    extensions: HelloExtensions,
) -> Result<(), ErrorReply> {
    let (committed_at, voters) = &node.committed;
    let (own, other) = (me.replica.node, hello.replica.node);

    // An old image can change addresses or learners alone. If the voters differ, only its last
    // change of the voters counts.
    let since = match extensions.voters_since {
        Some(since) if *voters != [other] => Some(since),
        _ => extensions.alone_since,
    };
    let Some(since) = since.filter(|since| since < committed_at) else {
        return Ok(());
    };

    // An old image can remove a learner alone, but that does not change its voters.
    let was_removed =
        node.removed.contains(&hello.replica) && node.voters_since.is_none_or(|own| own > since);
    let code =
        if voters.contains(&other) || was_removed { OUTDATED } else { ErrorCode::WrongCluster };
    let message = format!(
        "node {other} is the only voter since entry {since}, but node {own} has other members since \
         entry {committed_at}: one of them runs on an old copy of its data"
    );
    refuse(code, message)
}

fn report(
    me: &Me,
    node: &Receiver,
    wanted: NodeId,
    call: Call,
    extensions: HelloExtensions,
) -> Option<Report> {
    let own = me.replica.node;
    let has_members = !node.members.is_empty();
    let is_named = me.expectations.is_named(extensions);
    let may_have_moved = match extensions.flags {
        _ if is_named => true,
        Some(Flags::Native) => false,
        Some(_) => me.expectations.token().is_none_or(|own| extensions.token == Some(own)),
        // An older version sends neither a name nor a token.
        None => true,
    };
    let is_meant = wanted == own || node.has_derived_number && may_have_moved;
    let is_established = has_members && !node.is_new;
    let has_other_number = node.has_derived_number && ![NodeId::ZERO, own].contains(&wanted);
    let may_found = node.state == NodeState::Blank;
    let claimed = |member| Some(Report::Claimed { member, is_named });

    match call {
        Call::Claim if is_meant => claimed(wanted),
        // A mistyped address must not stop a cluster that has run for a while.
        Call::UnprovenClaim if is_meant && !is_established => claimed(wanted),
        Call::InvitationWithClaim if may_found => claimed(own),
        // The restored cluster has not added this node yet, so it names no member.
        Call::InvitationWithClaim if has_members => {
            Some(Report::Claimed { member: NodeId::ZERO, is_named: false })
        }
        Call::Invitation | Call::InvitationWithClaim if has_other_number && !may_found => {
            Some(Report::Offered(wanted))
        }
        _ => None,
    }
}

/// Refuses an invitation to a node that founds or serves its own cluster.
fn check_call(me: &Me, node: &Receiver, hello: &PeerHello, call: Call) -> Result<(), ErrorReply> {
    match call {
        Call::Invitation if node.state == NodeState::Blank => refuse(
            ErrorCode::WrongCluster,
            format!(
                "node {} is about to form a cluster of its own; to add it, start it on an empty \
                 directory with --join, or with --initial-cluster-state existing",
                me.replica.node
            ),
        ),
        Call::InvitationWithClaim
            if node.has_serving_cluster && hello.cluster_uid != me.cluster_uid =>
        {
            Err(rival())
        }
        _ => Ok(()),
    }
}

/// The refusal with [`RIVAL`].
#[must_use]
pub fn rival() -> ErrorReply {
    ErrorReply::new(RIVAL, Effect::NotApplied, "this node already runs a cluster with this name")
}

fn refuse(code: ErrorCode, message: String) -> Result<(), ErrorReply> {
    Err(ErrorReply::new(code, Effect::NotApplied, message))
}

fn check_hello(me: &Me, node: &Receiver, hello: &PeerHello) -> Result<(), ErrorReply> {
    let (own, other) = (me.replica.node, hello.replica.node);

    // Nothing else in the frame has a known meaning without a common version.
    if hello.common_version().is_none() {
        let (min, max) = (hello.min_version, hello.max_version);
        return refuse(
            ErrorCode::BadVersion,
            format!(
                "the connecting node supports peer protocol versions {min} to {max}, but node \
                 {own} uses version {PEER_PROTOCOL_VERSION}"
            ),
        );
    }

    // The two sides must be different nodes of one cluster.
    if hello.cluster != me.cluster {
        return refuse(
            ErrorCode::WrongCluster,
            format!(
                "node {own} belongs to cluster {}, but the connecting node belongs to cluster {}: \
                 correct --cluster-id or the address",
                me.cluster, hello.cluster
            ),
        );
    }
    if hello.replica == me.replica {
        return refuse(
            ErrorCode::DuplicateNode,
            format!("node {own} connected to itself: correct the address of the other node"),
        );
    }
    if other == own {
        return refuse(
            ErrorCode::DuplicateNode,
            format!(
                "two nodes have the node id {own}: incarnations {:016x} and {:016x}; give one of \
                 them another --node-id",
                me.replica.incarnation, hello.replica.incarnation
            ),
        );
    }
    check_dialer(me, node.is_blank, (hello.cluster_uid, hello.blank))?;

    // Nodes with different lists could form two clusters that share a member.
    if hello.list != 0 && node.list != 0 && hello.list != node.list {
        let listed: Vec<String> = node.listed.iter().map(NodeId::to_string).collect();
        return refuse(
            ErrorCode::WrongCluster,
            format!(
                "node {own} and the connecting node, node {other}, were started with different \
                 nodes in --initial-cluster: here {}; give every node the same list. After etcdutl \
                 snapshot restore, all also need the same etcd backup",
                listed.join(", ")
            ),
        );
    }

    // This node may have discarded the data of the same cluster that the others are about to form
    // again, empty.
    if hello.list != 0 && node.list == 0 && node.is_blank {
        return refuse(
            ErrorCode::WrongCluster,
            format!(
                "node {own} does not form a new cluster with node {other}: it waits to be added to \
                 an existing cluster (--join), or gave up its data (beachd rejoin). To make a new \
                 cluster from what is left of a lost one, use beachd recover. If there was no \
                 cluster, start node {own} on an empty directory with --initial-cluster"
            ),
        );
    }

    let wanted = hello.wanted;
    if wanted != NodeId::ZERO && wanted != own {
        return refuse(
            ErrorCode::WrongNode,
            format!(
                "this is node {own}, but node {wanted} was expected: correct the address of node \
                 {wanted}"
            ),
        );
    }
    check_version(other, hello.features).or_else(|why| refuse(ErrorCode::BadVersion, why))
}

/// Refuses a peer that is older than 0.6.0.
pub fn check_version(peer: NodeId, features: u64) -> Result<(), String> {
    if features & BASELINE_FEATURES == BASELINE_FEATURES {
        return Ok(());
    }
    Err(format!(
        "node {peer} runs a version before 0.6.0, which {} does not talk to: stop it, and start it \
         with the new program. Its data is kept",
        software()
    ))
}

/// Whether two nodes may exchange messages: they are in the same cluster, or one of them is blank
/// and in none. Each argument has a node's cluster uid, and whether the node is blank.
#[must_use]
pub(crate) fn may_meet(one: (ClusterUid, bool), other: (ClusterUid, bool)) -> bool {
    let is_free = |(cluster, is_blank): (ClusterUid, bool)| cluster.is_none() && is_blank;
    one.0 == other.0 || is_free(one) || is_free(other)
}

/// Checks the cluster of a node that has dialed this one. Call it again after either side has
/// joined a cluster.
pub fn check_dialer(me: &Me, is_blank: bool, dialer: (ClusterUid, bool)) -> Result<(), ErrorReply> {
    if may_meet((me.cluster_uid, is_blank), dialer) {
        return Ok(());
    }
    refuse(ErrorCode::WrongCluster, other_cluster(me, "the connecting node", dialer.0))
}

/// The same for a node that this one has dialed.
pub fn check_dialed(me: &Me, is_blank: bool, dialed: (ClusterUid, bool)) -> Result<(), String> {
    if may_meet((me.cluster_uid, is_blank), dialed) {
        return Ok(());
    }
    Err(other_cluster(me, "the other node", dialed.0))
}

fn other_cluster(me: &Me, who: &str, theirs: ClusterUid) -> String {
    let in_words = |uid: ClusterUid| match uid.is_none() {
        true => "created before clusters had a uid".to_owned(),
        false => format!("uid {uid}"),
    };
    format!(
        "node {} belongs to cluster {}, {}, but {who} belongs to another cluster with the same \
         name, {}. They were formed separately, or beachd recover made one of them from the data \
         of the other. Correct the addresses, or move one of the nodes to the other cluster: run \
         beachd rejoin on it, which gives up its data, and add it there with beachctl member add",
        me.replica.node,
        me.cluster,
        in_words(me.cluster_uid),
        in_words(theirs)
    )
}

/// Checks the reply of the node that was dialed at `address`, and returns its facts. `wanted` is
/// the node in HELLO.
pub fn take_welcome(
    me: &Me,
    is_blank: bool,
    (wanted, address): (NodeId, &str),
    welcome: PeerWelcome,
) -> Result<PeerFacts, String> {
    // The other side has checked all of this, but this node may have joined a cluster since then.
    if welcome.version != PEER_PROTOCOL_VERSION {
        return Err(format!(
            "it chose peer protocol version {}, but this node uses version {PEER_PROTOCOL_VERSION}",
            welcome.version
        ));
    }
    if welcome.cluster != me.cluster {
        return Err(format!(
            "it belongs to cluster {}, but this node belongs to cluster {}: correct --cluster-id \
             or the address",
            welcome.cluster, me.cluster
        ));
    }
    check_dialed(me, is_blank, (welcome.cluster_uid, welcome.blank))?;
    if wanted != NodeId::ZERO && welcome.replica.node != wanted {
        return Err(format!("it is node {}, but node {wanted} was expected", welcome.replica.node));
    }

    // A node that advertises no address is at least reachable where it has answered.
    let mut peer_address = welcome.peer_address;
    if peer_address.is_empty() {
        address.clone_into(&mut peer_address);
    }
    Ok(PeerFacts {
        replica: welcome.replica,
        cluster: welcome.cluster_uid,
        blank: welcome.blank,
        known: welcome.known,
        features: welcome.features,
        peer_address,
        client_address: welcome.client_address,
    })
}

/// Turns the node that has accepted an invitation for `wanted` into a new member.
pub fn newcomer(me: &Me, wanted: NodeId, facts: PeerFacts) -> Result<Member, String> {
    // An invitation without a number is for a planned member. The removed member at this address
    // may still run, and its operator is about to delete its data.
    if wanted == NodeId::ZERO && !facts.blank {
        return Err("it has data; start it on an empty directory".to_owned());
    }
    if facts.features & LOG_FEATURES != LOG_FEATURES {
        let why =
            "its version does not support features that this cluster may use: upgrade it first";
        return Err(why.to_owned());
    }

    // A node with another history would lose it, or fail on its committed entries.
    if !facts.blank && facts.known != me.replica.incarnation {
        if facts.cluster == me.cluster_uid {
            return Err(format!(
                "its data is from before node {} became a member, so it was a member of this \
                 cluster itself and was removed: run beachd rejoin there, and add it again",
                me.replica
            ));
        }
        let why = "it has data of its own that does not come from this cluster; start it with \
                   --join and an empty --data-dir";
        return Err(why.to_owned());
    }

    Ok(Member {
        replica: facts.replica,
        role: MemberRole::Learner,
        peer_address: facts.peer_address,
        client_address: facts.client_address,
    })
}

#[cfg(test)]
mod tests;
