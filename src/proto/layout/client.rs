//! The bodies of requests and replies: `proto-spec/client.md`, `errors.md`, `sessions.md`,
//! `admin-and-users.md`, and `status.md`.

use super::Data::{Access, Batch, Document, Dump, Key, Secret, Text, Value};
use super::batch::REGION;
use super::{Field, Json, Kind, Layout, Nested, OTHERS, PADDING, Words};
use super::{bytes, field, len, reply, request, rest, u8, u32, u64, varint, zero};
use crate::Opcode;

const HELLO: &str = "proto-spec/client.md, \"HELLO\"";
const PING: &str = "proto-spec/client.md, \"PING\"";
const GET: &str = "proto-spec/client.md, \"GET\"";
const WRITE: &str = "proto-spec/client.md, \"PUT, DELETE, WRITE\"";
const TXN: &str = "proto-spec/client.md, \"TXN\"";
const SCAN: &str = "proto-spec/client.md, \"SCAN\"";
const WATCH: &str = "proto-spec/client.md, \"WATCH\"";
const LEASES: &str = "proto-spec/leases.md, \"Requests\"";
const MULTI_GET: &str = "proto-spec/client.md, \"MULTI_GET\"";
const REGISTER: &str = "proto-spec/sessions.md, \"Sessions\"";
const STATUS: &str = "proto-spec/status.md, \"STATUS and STATS\"";
const TRACE: &str = "proto-spec/status.md, \"What a request waited for\"";
const MONITOR: &str = "proto-spec/status.md, \"MONITOR\"";
const MEMBERS: &str = "proto-spec/admin-and-users.md, \"MEMBERS\"";
const ADMIN: &str = "proto-spec/admin-and-users.md, \"ADMIN\"";
const REGIONS: &str = "proto-spec/regions.md, \"REGIONS\"";
const USERS: &str = "proto-spec/admin-and-users.md, \"Users\"";

const SNAPSHOT: Field = u64("snapshot", "snapshot {}").words(&[(0, "snapshot 0: now")]).filter("snapshot", "Snapshot");
const APPLIED: Field = u64("applied", "applied sequence {}").filter("applied", "Applied sequence");
const INDEX: Field = u64("index", "log index {}").filter("index", "Log index");
const NOT_FOUND: Words = &[(0, "sequence 0: the key was not found")];
const BATCH: &[Field] = &[rest(Batch, "batch").called("unexplained")];
const DOCUMENT: &[Field] = &[rest(Document, "document").called("JSON").filter("json", "Document")];
const WRITTEN: &[Field] = &[
    INDEX,
    u64("first_seq", "first sequence {}").filter("first_seq", "First sequence"),
    u64("last_seq", "last sequence {}").filter("last_seq", "Last sequence"),
];

/// What precedes the body of a reply with flag DETAILS.
pub(crate) const DETAILS: &[Field] = &[
    len(4, "details", "{} details"), zero(4),
    field("details", "", Kind::List(&[u64("number", "detail {i}: {}").filter("detail", "Lease or end of a batch")])),
];

/// What precedes the body of a reply with flag STALE.
pub(crate) const STALE: &[Field] = &[
    u64("applied_index", "applied log index {}").filter("index", "Log index"),
    u64("age_ms", "age {} ms").words(&[(u64::MAX, "age: never known to be up to date")]).json(Json::NullIf(u64::MAX))
        .filter("stale.age_ms", "Age (ms)"),
];

/// The body of a reply whose status is not 0. JSON has the status in words.
pub(crate) const ERROR: &[Field] = &[
    u32("retry_after_ms", "retry after {} ms").filter("error.retry_after_ms", "Retry after (ms)"),
    u8("effect", ", effect on the write: BAD").words(EFFECTS).json(Json::Text).filter("error.effect", "Effect on the write"),
        zero(1), len(2, "leader", ", leader's address of {}").words(&[(0, "")]),
    bytes(Text, "leader").called("leader's address").filter("error.leader", "Leader's address"),
    field("status", "", Kind::Case(&[(29, &[field("condition", "", Kind::Object(CONDITION_FAILED))]), (46, MOVED), (OTHERS, &[])])),
    rest(Document, "message").filter("error.message", "Message"),
];

const MOVED: &[Field] = &[
    len(2, "part", "owner of {} bytes").words(&[(0, "the owner is unknown")]),
    field("part", "", Kind::Case(&[(0, &[]), (OTHERS, &[field("part", "", Kind::Part(&[field("owner", "", Kind::Object(REGION))]))])])),
];
const EFFECTS: Words = &[
    (0, ", effect on the write: none|none"),
    (1, ", effect on the write: not_applied|not_applied"),
    (2, ", effect on the write: applied|applied"),
    (3, ", effect on the write: unknown|unknown"),
];

const CONDITION_FAILED: &[Field] = &[
    INDEX,
    APPLIED,
    u64("present", "the key's present sequence {}").words(&[(0, "present sequence 0: the key is absent")])
        .json(Json::NullIf(0)).filter("error.present", "Present sequence"),
    u32("condition", "condition {}, counted from 0").filter("error.condition", "Failed condition"), zero(4),
];

/// Requests and replies, by opcode.
pub(super) const CLIENT: &[Layout] = &[
    request(Opcode::Hello, HELLO, &[
        u8("min_version", "versions {}").filter("hello.min_version", "Lowest version"),
            u8("max_version", " to {}").filter("hello.max_version", "Highest version"),
            len(2, "name", ", name of {} bytes"), len(2, "cluster", ", cluster of {}"), zero(1),
            u8("redirect", ", BAD: neither 0 nor 1").words(&[(0, ""), (1, ", redirect writes")]).json(Json::Flag)
                .filter("hello.redirect", "Redirect writes"),
        bytes(Text, "name").filter("hello.name", "Name"),
        bytes(Text, "cluster").filter("hello.cluster", "Cluster"),
    ]),
    reply(Opcode::Hello, "HELLO", HELLO, &[
        u8("version", "version {}").filter("version", "Version"), zero(3), u32("max_frame_bytes", ", largest frame {}"),
        u32("max_key_bytes", "longest key {}"), u32("max_value_bytes", ", longest value {}"),
        u32("max_batch_bytes", "largest batch {}"), u32("max_batch_ops", ", most operations in it {}"),
        u32("max_in_flight", "most requests in flight {}"), u32("max_scan_bytes", ", largest scan page {}"),
        u32("default_deadline_ms", "default deadline ms {}"), u32("max_deadline_ms", ", longest deadline ms {}"),
        u32("idle_timeout_ms", "idle timeout ms {}"), u32("snapshot_ttl_ms", ", snapshot kept ms {}"),
        u64("node_id", "node {}").filter("hello.node", "Node"),
        len(2, "cluster", "cluster of {} bytes"), len(2, "server", ", server of {}"), zero(4),
        bytes(Text, "cluster").filter("hello.cluster", "Cluster"),
        bytes(Text, "server").filter("hello.name", "Name"),
    ]),
    request(Opcode::Ping, PING, &[]),
    reply(Opcode::Ping, "PONG", PING, &[]),
    request(Opcode::Get, GET, &[SNAPSHOT, rest(Key, "key").filter("key", "Key")]),
    reply(Opcode::Get, "VALUE", GET, &[
        u64("seq", "the key's sequence {}").words(NOT_FOUND).json(Json::NotZero).filter("seq", "Sequence"),
        APPLIED,
        field("seq", "", Kind::Case(&[(0, &[]), (OTHERS, &[rest(Value, "value").filter("value", "Value")])])),
    ]),
    request(Opcode::Put, WRITE, BATCH),
    reply(Opcode::Put, "WRITTEN", WRITE, WRITTEN),
    request(Opcode::Delete, WRITE, BATCH),
    reply(Opcode::Delete, "WRITTEN", WRITE, WRITTEN),
    request(Opcode::Write, WRITE, BATCH),
    reply(Opcode::Write, "WRITTEN", WRITE, WRITTEN),
    request(Opcode::Scan, SCAN, &[
        SNAPSHOT,
        u32("limit", "limit {} entries").filter("scan.limit", "Limit"),
            u32("max_bytes", ", {} bytes (0 = the server's)").filter("scan.max_bytes", "Byte limit"),
        field("", "flags {}", Kind::Flags(2, &["keys_only", "prefix", "reverse"])).filter("scan.flags", "Scan flags"),
            len(2, "start", "; lengths: start {}"), len(2, "end", ", end {}"), len(2, "resume", ", resume {}"),
        field("prefix", "", Kind::Case(&[
            (0, &[bytes(Key, "start").filter("scan.start", "Start or prefix"), bytes(Key, "end").filter("scan.end", "End")]),
            (1, &[bytes(Key, "start").named("prefix").called("prefix").filter("scan.start", "Start or prefix")]),
        ])),
        bytes(Key, "resume").filter("scan.resume", "Resume key"),
    ]),
    reply(Opcode::Scan, "SCAN", SCAN, &[
        SNAPSHOT.words(&[]),
        APPLIED,
        len(4, "entries", "{} entries").filter("scan.count", "Entries"),
            field("", ", flags {}", Kind::Flags(2, &["keys_only"])).filter("scan.flags", "Scan flags"),
            len(2, "resume", ", resume key of {} bytes").json(Json::NullIf(0)),
        field("resume", "", Kind::Case(&[(0, &[]), (OTHERS, &[bytes(Key, "resume").filter("scan.resume", "Resume key"), PADDING])])),
        field("entries", "", Kind::List(&[
            u64("seq", "entry {i}: sequence {}").filter("seq", "Sequence"),
            len(4, "key", "entry {i}: key of {} bytes"), len(4, "value", ", value of {}"),
            bytes(Key, "key").filter("key", "Key"),
            bytes(Value, "value").filter("value", "Value"),
            PADDING,
        ])).filter("Entry {key}", ""),
    ]),
    request(Opcode::Status, STATUS, &[]),
    reply(Opcode::Status, "STATUS", STATUS, DOCUMENT),
    request(Opcode::Stats, STATUS, &[]),
    reply(Opcode::Stats, "STATS", STATUS, DOCUMENT),
    request(Opcode::Register, REGISTER, &[]),
    reply(Opcode::Register, "REGISTERED", REGISTER, &[
        u64("client_id", "client id {}").filter("batch.client_id", "Client id"),
        APPLIED,
        u32("window", "window of {} sequences").filter("session.window", "Window"), zero(4),
    ]),
    request(Opcode::Members, MEMBERS, &[]),
    reply(Opcode::Members, "MEMBERS", MEMBERS, DOCUMENT),
    request(Opcode::Admin, ADMIN, &[
        u8("command", "unknown, address").words(COMMANDS).json(Json::Text).filter("admin.kind", "Command"), zero(5),
            len(2, "content", " of {} bytes"),
        field("command", "", Kind::Case(&[
            (1, &[NODE, CONTENT.named("peer_address").called("peer address").filter("admin.address", "Peer address")]),
            (4, &[NODE.json(Json::NullIf(0))]),
            (5, &[zero(8).called("0"), CONTENT.named("dir").called("path").filter("admin.path", "Path")]),
            (6, &[u64("rate", "rate {} bytes a second").words(&[(0, "rate 0: unlimited")]).filter("admin.rate", "Bytes a second")]),
            (7, &[
                len(8, "start", "START of {} bytes"),
                bytes(Key, "start").called("START").filter("scan.start", "Start or prefix"),
                rest(Key, "end").called("END").filter("scan.end", "End"),
            ]),
            (8, &[zero(8).called("0"), field("change", "unexplained", Kind::Bytes(Some("content"), Access))]),
            (9, &[u64("floor", "the history starts at sequence {}").filter("watch.floor", "Start of the history")]),
            (10, &[u64("by", "filter: unknown").words(FILTERS).json(Json::Text), CONTENT.named("client").called("client")]),
            (11, &[u64("above", "above region {}").filter("region.id", "Region")]),
            (12, &[zero(8).called("0"), rest(Key, "key").filter("key", "Key")]),
            (13, &[
                u64("child", "new region {}").filter("region.id", "Region"),
                u64("leader", "first leader: node {}").words(&[(0, "first leader: this node")]).filter("hello.node", "Node"),
                rest(Key, "key").filter("key", "Key"),
            ]),
            (14, &[u64("region", "region {}").filter("region.id", "Region")]),
            (15, &[u64("incarnation", "incarnation {x}").json(Json::Hex).filter("peer.incarnation", "Incarnation")]),
            (16, &[zero(8).called("0"), field("record", "", Kind::Object(REGION))]),
            (OTHERS, &[NODE]),
        ])),
    ]),
    reply(Opcode::Admin, "WRITTEN", ADMIN, WRITTEN),
    request(Opcode::MultiGet, MULTI_GET, &[
        SNAPSHOT,
        len(4, "keys", "{} keys").filter("multi_get.keys", "Keys"), zero(4),
        field("keys", "", Kind::List(&[
            len(2, "length", "key {i}: {} bytes"),
            bytes(Key, "length").named("").called("key").filter("key", "Key"),
        ])),
    ]),
    reply(Opcode::MultiGet, "MULTI_GET", MULTI_GET, &[
        u64("at", "read at sequence {}").filter("applied", "Applied sequence"),
        len(4, "values", "{} values").filter("multi_get.keys", "Keys"), zero(4),
        field("values", "", Kind::List(&[
            u64("seq", "value {i}: the key's sequence {}").words(&[(0, "value {i}: sequence 0: the key was not found")])
                .json(Json::NotZero).filter("seq", "Sequence"),
            len(4, "value", "value {i}: {} bytes"), zero(4),
            field("seq", "", Kind::Case(&[(0, &[]), (OTHERS, &[bytes(Value, "value").filter("value", "Value"), PADDING])])),
        ])),
    ]),
    request(Opcode::Auth, USERS, &[
        len(2, "user", "name of {} bytes"), len(2, "token", ", token of {}"), zero(4),
        bytes(Text, "user").called("name").filter("user", "User"),
        bytes(Secret, "token"),
    ]),
    reply(Opcode::Auth, "LOGGED_IN", USERS, &[]),
    request(Opcode::Trace, TRACE, &[
        u8("what", "what: unknown").words(WHAT).json(Json::Text).filter("trace.kind", "What"), zero(7),
        field("what", "", Kind::Case(&[(3, &[OF_REQUEST]), (OTHERS, &[OF_REQUEST.json(Json::Nothing)])])),
    ]),
    reply(Opcode::Trace, "TRACE", TRACE, &[rest(Dump, "document").called("JSON").filter("json", "Document")]),
    request(Opcode::Monitor, MONITOR, &[
        field("opcodes", "opcodes: {}", Kind::Opcodes).filter("monitor.opcodes", "Opcodes (bit n = opcode n, 0 = all)"),
        u32("one_in", "one in {} requests").filter("monitor.one_in", "One in"),
            u32("us_min", " of {} µs or more").filter("monitor.us_min", "Least time (µs)"),
        u32("outcome", "status {}|Status({})").words(OUTCOMES).json(Json::Text).filter("monitor.outcome", "Outcome"),
            u8("keys", ", with keys").words(&[(0, ", without keys")]).json(Json::Flag).filter("monitor.keys", "With keys"), zero(3),
        rest(Key, "prefix"),
    ]),
    reply(Opcode::Monitor, "MONITOR", MONITOR, DOCUMENT),
    request(Opcode::Users, USERS, &[]),
    reply(Opcode::Users, "USERS", USERS, DOCUMENT),
    request(Opcode::Txn, TXN, BATCH),
    reply(Opcode::Txn, "TXN", TXN, Nested::Result.fields()),
    request(Opcode::Watch, WATCH, &[
        u64("from", "from sequence {}").words(&[(0, "from sequence 0: the next one")]).filter("watch.from", "From sequence"),
        u32("wait_ms", "wait {} ms").filter("watch.wait_ms", "Wait (ms)"),
            u32("max_bytes", ", {} bytes (0 = the server's)").filter("scan.max_bytes", "Byte limit"),
        zero(2), len(2, "start", "lengths: start {}"), len(2, "end", ", end {}"), zero(2),
        bytes(Key, "start").filter("scan.start", "Start or prefix"),
        bytes(Key, "end").filter("scan.end", "End"),
    ]),
    reply(Opcode::Watch, "CHANGES", WATCH, &[
        u64("through", "complete up to sequence {}").filter("watch.through", "Complete up to sequence"),
        u64("floor", "the history starts at sequence {}").filter("watch.floor", "Start of the history"),
        len(4, "changes", "{} changes").filter("watch.changes", "Changes"), zero(4),
        field("changes", "", Kind::List(&[
            varint("seq_step", "change {i}: sequence +{}").json(Json::Number),
                u8("kind", "{x}").words(&[
                    (1, ", PUT|put|PUT"),
                    (2, ", DELETE|delete|DELETE"),
                    (3, ", DELETE_RANGE|delete_range|DELETE_RANGE"),
                ]).json(Json::Text).filter("watch.kind", "Change"),
                varint("key", ", key of {} bytes").words(&[(0, ", no first key")]),
            bytes(Key, "key").filter("key", "Key"),
            field("kind", "", Kind::Case(&[
                (1, &[
                    varint("value", "value of {} bytes"),
                    bytes(Value, "value").filter("value", "Value"),
                    varint("version", "version {}").json(Json::Number),
                        varint("age", ", created {} sequence numbers before").json(Json::Number),
                        super::txn::KEY_LEASE,
                ]),
                (2, &[]),
                (3, &[varint("end", "end of {} bytes").words(&[(0, "no end")]), bytes(Key, "end").filter("scan.end", "End")]),
            ])),
        ])).filter("{kind} {key}|{kind}", ""),
    ]),
    request(Opcode::LeaseGrant, LEASES, &[LEASE.words(&[(0, "lease 0: the server chooses the id")]), TTL]),
    reply(Opcode::LeaseGrant, "LEASES", LEASES, LEASE_REPLY),
    request(Opcode::LeaseRevoke, LEASES, &[LEASE]),
    reply(Opcode::LeaseRevoke, "WRITTEN", LEASES, WRITTEN),
    request(Opcode::LeaseRenew, LEASES, &[LEASE_COUNT, zero(4), field("leases", "", Kind::List(&[LEASE]))]),
    reply(Opcode::LeaseRenew, "LEASES", LEASES, LEASE_REPLY),
    request(Opcode::LeaseGet, LEASES, &[LEASE, zero(7), field("", "flags {}", Kind::Flags(1, &["with_keys"])).filter("lease.flags", "Lease flags")]),
    reply(Opcode::LeaseGet, "LEASES", LEASES, LEASE_REPLY),
    request(Opcode::LeaseList, LEASES, &[u64("after", "leases after {}").filter("lease.id", "Lease")]),
    reply(Opcode::LeaseList, "LEASES", LEASES, LEASE_REPLY),
    request(Opcode::Regions, REGIONS, &[]),
    reply(Opcode::Regions, "REGIONS", REGIONS, DOCUMENT),
];

const LEASE: Field = u64("id", "lease {}").filter("lease.id", "Lease");
const TTL: Field = u64("ttl_ms", "time to live {} ms").filter("lease.ttl_ms", "Time to live (ms)");
const LEASE_COUNT: Field = len(4, "leases", "{} leases").filter("lease.count", "Leases");
const LEASE_REPLY: &[Field] = &[
    APPLIED,
    LEASE_COUNT, len(4, "keys", ", {} keys").filter("multi_get.keys", "Keys"),
    zero(7), field("", "flags {}", Kind::Flags(1, &["more"])).filter("lease.flags", "Lease flags"),
    field("leases", "", Kind::List(&[
        LEASE,
        TTL.words(&[(0, "time to live 0: the lease does not exist")]),
        u64("remaining_ms", "about {} ms remain").filter("lease.remaining_ms", "Remaining (ms)"),
    ])).filter("Lease {id}", ""),
    field("keys", "", Kind::List(&[
        len(2, "length", "key {i}: {} bytes"),
        bytes(Key, "length").named("").called("key").filter("key", "Key"),
    ])),
];

const COMMANDS: Words = &[
    (1, "add, address|add"),
    (2, "promote, address|promote"),
    (3, "remove, address|remove"),
    (4, "transfer, address|transfer"),
    (5, "checkpoint, path|checkpoint"),
    (6, "verify, address|verify"),
    (7, "compact, keys|compact"),
    (8, "users, change|users"),
    (9, "trim history, address|trim history"),
    (10, "disconnect, text|disconnect"),
    (11, "reserve a region, content|reserve region"),
    (12, "check a split, key|check split"),
    (13, "split, content|split"),
    (14, "host a region, content|host region"),
    (15, "drop this replica, content|drop replica"),
    (16, "locate a region, record|locate region"),
];
const NODE: Field = u64("node", "node {}").words(&[(0, "node 0: any")]).filter("hello.node", "Node");
const CONTENT: Field = bytes(Text, "content");
const WHAT: Words = &[(1, "what: events|events"), (2, "what: slow log|slow log"), (3, "what: one request|request|one request"), (4, "what: clients|clients")];
const FILTERS: Words = &[(1, "filter: address|Address"), (2, "filter: user|User")];
const OF_REQUEST: Field = u64("id", "of request id {}").filter("trace.request_id", "Of request id");
const OUTCOMES: Words = &[(u32::MAX as u64, "any outcome|Any"), (u32::MAX as u64 - 1, "any error|AnyError")];
