//! The bodies of frames between nodes: `proto-spec/peer.md`.

use super::Data::{Document, Payload, Text, Value};
use super::batch::MEMBERS;
use super::{Field, Json, Kind, Layout, OTHERS, PADDING, Words};
use super::{bytes, field, len, peer, rest, u8, u32, u64, zero};
use crate::REPLY_BIT;
use crate::peer::PeerOpcode;

const HELLO: &str = "proto-spec/peer.md, \"HELLO\"";
const VOTES: &str = "proto-spec/peer.md, \"Votes\"";
const APPEND: &str = "proto-spec/peer.md, \"APPEND\"";
const READ_INDEX: &str = "proto-spec/peer.md, \"READ_INDEX\"";
const SNAPSHOT: &str = "proto-spec/peer.md, \"SNAPSHOT\"";
const PROPOSE: &str = "proto-spec/peer.md, \"PROPOSE\"";
const PING: &str = "proto-spec/peer.md, \"PING\"";

const NEITHER: &str = "BAD: neither 0 nor 1";
const BLANK: Field = u8("blank", ", blank").words(&[(0, ", not blank")]).json(Json::Flag).filter("peer.blank", "Blank");
const NODE: Field = u64("node", "node {}").filter("hello.node", "Node");
const INCARNATION: Field =
    u64("incarnation", "incarnation {x}").json(Json::Hex).filter("peer.incarnation", "Incarnation");
const KNOWN: Field = u64("known", "the connecting node is a member with incarnation {x}")
    .words(&[(0, "the connecting node is not a member")]).json(Json::Hex).filter("peer.known", "Known as incarnation");
const CLUSTER: Field = u64("cluster_uid", "cluster uid {x}").words(&[(0, "no cluster yet")]).json(Json::Hex)
    .filter("peer.cluster_uid", "Cluster uid");
const FEATURES: Field = field("features", "", Kind::Features).filter("peer.features", "Features");
const TEXTS: &[Field] = &[
    len(2, "cluster", "lengths: cluster {}"), len(2, "peer_address", ", peer address {}"),
        len(2, "client_address", ", client address {}"), len(2, "software", ", software {}"),
    bytes(Text, "cluster").filter("hello.cluster", "Cluster"),
    bytes(Text, "peer_address").called("peer address").filter("peer.peer_address", "Peer address"),
    bytes(Text, "client_address").called("client address").filter("peer.client_address", "Client address"),
    bytes(Text, "software").filter("hello.name", "Name"),
];
const LAST_INDEX: Field = u64("last_index", "last index {}").filter("vote.last_index", "Last index");
const LAST_TERM: Field = u64("last_term", "last term {}").filter("vote.last_term", "Last term");
const GRANTED: &[Field] = &[
    u8("granted", NEITHER).words(&[(0, "refused"), (1, "granted")]).json(Json::Flag).filter("vote.granted", "Granted"), zero(7),
];
const SESSION: Field = u64("session", "session {}").filter("append.session", "Replication session");
const ROUND: Field = u64("round", "round {}").filter("append.round", "Round");
const PREVIOUS: Field = u64("prev_index", "previous index {}").filter("append.prev_index", "Previous index");
const READ: Field = u64("read", "read {}").filter("read", "Read");
const INDEX: Field = u64("index", "index {}").filter("index", "Log index");
const TRANSFER: Field = u64("transfer", "transfer {}").filter("snapshot.transfer", "Transfer");
const OFFSET: Field = u64("offset", "offset {}").filter("snapshot.offset", "Offset");
const RUN: Field = u64("run", "run {x}").json(Json::Hex).filter("propose.run", "Run");
const NUMBER: Field = u64("number", "proposal {}").words(&[(0, "no reply is wanted")]).filter("propose.number", "Proposal");
const LANES: Words = &[(1, ", lane raft|raft"), (2, ", lane bulk|bulk")];

/// The first rows of the description in a snapshot's first chunk, which has the members and the
/// files after them.
const DESCRIPTION: &[Field] = &[
    INDEX.called("snapshot of index {}"),
    u64("term", "snapshot of term {}").filter("entry.term", "Term"),
    u64("membership_index", "membership of index {}").filter("snapshot.membership_index", "Membership of index"),
    u64("stream_bytes", "stream bytes {}").filter("snapshot.stream_bytes", "Bytes of the stream"),
    len(4, "body", "description of {} bytes"), zero(4),
    field("description", "", Kind::Part(MEMBERS)), PADDING,
    bytes(Value, "body").called("description").filter("snapshot.description", "Description"), PADDING,
];

/// Frames between nodes, by opcode.
pub(super) const PEER: &[Layout] = &[
    peer(PeerOpcode::Hello, HELLO, &[
        u8("min_version", "versions {}").filter("hello.min_version", "Lowest version"),
            u8("max_version", " to {}").filter("hello.max_version", "Highest version"),
            u8("lane", ", lane BAD").words(LANES).json(Json::Text).filter("peer.lane", "Lane"), BLANK,
            u32("list", ", list {x}").words(&[(0, "")]).filter("peer.list", "Check of the initial list"),
        FEATURES,
        NODE,
        INCARNATION,
        u64("wanted", "expects node {}").words(&[(0, "expects any node")]).filter("peer.wanted", "Wanted node"),
        CLUSTER,
        field("", "", Kind::Object(TEXTS)),
    ]),
    Layout { opcode: PeerOpcode::Hello.byte() | REPLY_BIT, kind: "WELCOME", rule: HELLO, body: &[
        u8("version", "version {}").filter("version", "Version"), BLANK, zero(6),
        FEATURES,
        NODE,
        INCARNATION,
        KNOWN,
        CLUSTER,
        field("", "", Kind::Object(TEXTS)),
    ] },
    peer(PeerOpcode::PreVote, VOTES, &[LAST_INDEX, LAST_TERM]),
    peer(PeerOpcode::PreVoteReply, VOTES, GRANTED),
    peer(PeerOpcode::Vote, VOTES, &[
        LAST_INDEX,
        LAST_TERM,
        u8("by_transfer", NEITHER).words(&[(0, "a timeout began this election"), (1, "the leader asked for this election")])
            .json(Json::Flag).filter("vote.transfer", "Asked for by the leader"), zero(7),
    ]),
    peer(PeerOpcode::VoteReply, VOTES, GRANTED),
    peer(PeerOpcode::Append, APPEND, &[
        SESSION,
        ROUND,
        PREVIOUS,
        u64("prev_term", "previous term {}").filter("append.prev_term", "Previous term"),
        u64("commit", "commit index {}").filter("append.commit", "Commit index"),
        len(4, "entries", "{} entries").filter("append.entries", "Entries"), zero(4),
        field("entries", "", Kind::List(&[
            u64("index", "entry {i}: index {}").filter("entry.index", "Index"),
            u64("term", "entry {i}: term {}").filter("entry.term", "Term"),
            len(4, "payload", "entry {i}: payload of {} bytes"), zero(4),
            bytes(Payload, "payload").filter("entry.payload", "Payload"), PADDING,
        ])).filter("Entry {index}", ""),
    ]),
    peer(PeerOpcode::AppendReply, APPEND, &[
        SESSION,
        ROUND,
        len(1, "answer", "BAD: neither 1 nor 2").words(&[(1, "accepted|accepted"), (2, "rejected|rejected")])
            .filter("append.answer", "Answer"),
            u8("pressure", ", pressure {} of 255").words(&[(0, "")]).filter("append.pressure", "Pressure on writers"), zero(6),
        field("answer", "", Kind::Case(&[
            (1, &[u64("matched", "matched index {}").filter("append.matched", "Matched index")]),
            (2, &[
                PREVIOUS,
                u64("conflict_term", "conflict: an entry of term {}").words(&[(0, "conflict: the log ends before it")])
                    .filter("append.conflict_term", "Conflicting term"),
                u64("conflict_index", "continue from index {}").filter("append.conflict_index", "Go on from index"),
            ]),
        ])),
    ]),
    peer(PeerOpcode::ReadIndex, READ_INDEX, &[READ]),
    peer(PeerOpcode::ReadIndexReply, READ_INDEX, &[
        READ,
        len(1, "answered", NEITHER)
            .words(&[(0, "refused: ask another node"), (1, "answer once this index is applied:")])
            .filter("read.answered", "Answered"), zero(7),
        field("answered", "", Kind::Case(&[(0, &[INDEX.json(Json::NullIf(0))]), (1, &[INDEX])])),
    ]),
    peer(PeerOpcode::Snapshot, SNAPSHOT, &[
        SESSION,
        TRANSFER,
        OFFSET,
        u32("data_crc", "CRC32C of the data {x}").filter("snapshot.data_crc", "CRC32C of the data"),
            len(4, "description", ", membership of {} bytes").words(&[(0, ", no description")]).json(Json::NullIf(0)),
        field("description", "", Kind::Case(&[(0, &[]), (OTHERS, &[field("description", "", Kind::Object(DESCRIPTION))])])),
        rest(Value, "data").filter("snapshot.data", "Data"),
    ]),
    peer(PeerOpcode::SnapshotReply, SNAPSHOT, &[
        SESSION,
        TRANSFER,
        len(1, "answer", "BAD: not 1 to 3")
            .words(&[(1, "continue from offset:|go on"), (2, "installed up to index:|installed"), (3, "refused|refused")])
            .filter("snapshot.answer", "Answer"), zero(7),
        field("answer", "", Kind::Case(&[
            (1, &[OFFSET.named("next_offset")]),
            (2, &[INDEX.named("installed_index")]),
            (3, &[rest(Document, "refused").called("reason").filter("snapshot.reason", "Reason")]),
        ])),
    ]),
    peer(PeerOpcode::TransferNow, "proto-spec/peer.md, \"TRANSFER_NOW\"", &[]),
    peer(PeerOpcode::Begin, "proto-spec/peer.md, \"BEGIN\"", &[CLUSTER, field("", "", Kind::Object(MEMBERS))]),
    peer(PeerOpcode::Ping, PING, &[]),
    Layout { opcode: PeerOpcode::Ping.byte() | REPLY_BIT, kind: "PONG", rule: PING, body: &[
        BLANK.called("blank").words(&[(0, "not blank")]), zero(7),
        KNOWN,
        CLUSTER,
    ] },
    peer(PeerOpcode::Cluster, "proto-spec/peer.md, \"Which cluster\"", &[CLUSTER]),
    peer(PeerOpcode::Propose, PROPOSE, &[
        RUN,
        NUMBER,
        u64("applied_index", "applied index {}").filter("propose.applied", "Applied index"),
        len(4, "batches", "{} batches").filter("propose.batches", "Batches"),
            u8("requires_login", ", BAD: neither 0 nor 1").words(&[(0, ", no login required"), (1, ", login required")])
                .json(Json::Flag).filter("propose.requires_login", "Login required"), zero(3),
        field("batches", "", Kind::List(&[
            len(4, "payload", "batch {i}: payload of {} bytes"), zero(4),
            bytes(Payload, "payload").filter("entry.payload", "Payload"), PADDING,
        ])).filter("Proposed batch", ""),
    ]),
    peer(PeerOpcode::ProposeReply, PROPOSE, &[
        RUN,
        NUMBER,
        u64("first_index", "appended from index {}").words(&[(0, "nothing was appended")]).filter("propose.first", "First index"),
        u64("wait_for", "apply index {} before the next proposal").words(&[(0, "no entry to wait for")])
            .filter("propose.wait_for", "Entry to wait for"),
        u32("pause_ms", "pause of {} ms").filter("propose.pause_ms", "Pause in ms"),
            u32("decided", ", {} batches decided").filter("propose.decided", "Decided batches"),
        len(4, "refusals", "{} of them refused").filter("propose.refusals", "Refusals"), zero(4),
        field("refusals", "", Kind::List(&[
            u32("batch", "refusal {i}: batch {}").filter("propose.batch", "Refused batch"),
                u32("status", ", status {}").filter("propose.status", "Status of the refusal"),
            u32("retry_after_ms", "retry after {} ms"), len(4, "message", ", message of {} bytes"),
            bytes(Text, "message").filter("propose.message", "Message of the refusal"), PADDING,
        ])).filter("Refusal of batch {batch}", ""),
    ]),
];
