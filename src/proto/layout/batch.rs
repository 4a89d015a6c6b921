//! A batch, and the members of a cluster: `proto-spec/batch.md`.

use super::Data::{Access, Key, Text, Value};
use super::{Field, Json, Kind, Nested, OTHERS};
use super::{bytes, field, len, u8, u64, varint};

/// A write, as the log has it. [`batch_json`](crate::explain::batch_json) creates its JSON.
pub(crate) const BATCH: &[Field] = &[
    u8("version", "batch version {}"), u8("flags", ", flags {}").words(&[(1, ", flags conditions")]),
        len(2, "window", ", session window {}").words(&[(0, "")]).filter("batch.window", "Session window"),
        len(4, "ops", ", {} operations").filter("batch.ops", "Operations"),
    u64("client_id", "client id {}").words(&[(0, "client id 0: none")]).filter("batch.client_id", "Client id"),
    u64("client_seq", "client sequence {}").words(&[(0, "client sequence 0: none")]).filter("batch.client_seq", "Client sequence"),
    field("flags", "", Kind::Case(&[(1, CONDITIONS), (3, CONDITIONS), (OTHERS, &[])])),
    field("ops", "", Kind::List(&[
        u8("op", "{x}").words(&[
            (0x01, "operation {i}: PUT|PUT"),
            (0x02, "operation {i}: DELETE|DELETE"),
            (0x03, "operation {i}: DELETE_RANGE|DELETE_RANGE"),
            (0x04, "operation {i}: transaction|transaction"),
            (0x80, "operation {i}: no-op|no-op"),
            (0x81, "operation {i}: register a session|REGISTER"),
            (0x82, "operation {i}: membership|membership"),
            (0x83, "operation {i}: change of users|users"),
            (0x84, "operation {i}: history floor|history floor"),
            (0x85, "operation {i}: leases|leases"),
            (0x86, "operation {i}: keys of a region|KEYS"),
        ]).filter("op.kind", "Operation"),
        field("op", "", Kind::Case(&[
            (0x01, &[KEY_LEN, KEY, varint("value", "value of {} bytes"), bytes(Value, "value").filter("value", "Value")]),
            (0x02, &[KEY_LEN, KEY]),
            (0x03, &[
                varint("start", ", start of {} bytes"),
                bytes(Key, "start").filter("scan.start", "Start or prefix"),
                varint("end", "end of {} bytes"),
                bytes(Key, "end").filter("scan.end", "End"),
            ]),
            (0x04, &[varint("part", " of {} bytes"), field("part", "", Kind::Part(&[field("", "", Kind::Nested(Nested::Txn))]))]),
            (0x80, &[]),
            (0x81, &[]),
            (0x82, &[varint("part", " of {} bytes"), field("part", "", Kind::Part(MEMBERS))]),
            (0x83, &[varint("change", " of {} bytes"), bytes(Access, "change").called("unexplained")]),
            (0x84, &[u64("seq", "the history starts at sequence {}").filter("watch.floor", "Start of the history")]),
            (0x85, &[varint("part", " of {} bytes"), field("part", "", Kind::Part(LEASE_CHANGE))]),
            (0x86, &[varint("part", " of {} bytes"), field("part", "", Kind::Part(KEYS_CHANGE))]),
        ])),
    ])).filter("{op} {key}|{op} {start}..{end}|{op}", ""),
];

const KEY_LEN: Field = varint("key", ", key of {} bytes");
const KEY: Field = bytes(Key, "key").filter("key", "Key");

const LEASE_CHANGE: &[Field] = &[
    u8("change", "{x}").words(&[(1, "grant|grant"), (2, "revoke|revoke"), (3, "clock|clock")]).filter("lease.change", "Change of leases"),
    field("change", "", Kind::Case(&[
        (1, &[varint("id", " lease {}").words(&[(0, " a lease")]), varint("ttl_ms", " of {} ms"), USER_LEN, USER]),
        (2, &[varint("id", " lease {}"), USER_LEN, USER]),
        (3, &[
            varint("now_ms", " at {} ms"), varint("rounds", ", {} rounds"),
            field("rounds", "", Kind::List(&[varint("round", "round {}")])),
            varint("ids", "{} leases are renewed"),
            field("ids", "", Kind::List(&[varint("step", "lease +{}")])),
        ]),
    ])),
];
const KEYS_CHANGE: &[Field] = &[
    u8("change", "{x}").words(&[(1, "reserve|reserve"), (2, "split|split"), (3, "begin|begin"), (4, "locate|locate"), (5, "shrink|shrink")])
        .filter("region.change", "Change of regions"),
    field("change", "", Kind::Case(&[
        (1, &[varint("above", " above region {}")]),
        (2, &[
            field("", "", Kind::Object(BIRTH)), varint("uid", ", uid {}"),
            varint("part", ", members of {} bytes"), field("part", "", Kind::Part(MEMBERS)),
        ]),
        (3, BIRTH),
        (4, &[field("record", "", Kind::Object(REGION))]),
        (5, &[varint("end", " to an end of {} bytes"), bytes(Key, "end").filter("scan.end", "End")]),
    ])),
];
const BIRTH: &[Field] = &[
    field("parent", "", Kind::Object(REGION)),
    field("child", "", Kind::Object(REGION)),
    varint("first_leader", "first leader {}"), varint("first_uid", ", uid of region 1: {}"),
];
/// The record of a region.
pub(super) const REGION: &[Field] = &[
    varint("region", " region {}").json(Json::Number), varint("epoch", ", epoch {}").json(Json::Number),
    varint("members_at", ", members of entry {}").json(Json::Number), varint("start", ", start of {} bytes"),
    bytes(Key, "start").filter("scan.start", "Start or prefix"),
    varint("end", "end of {} bytes"),
    bytes(Key, "end").filter("scan.end", "End"),
    varint("leader", "leader's address of {} bytes"),
    bytes(Text, "leader").called("leader's address").filter("error.leader", "Leader's address"),
    varint("addresses", "{} addresses"),
    field("addresses", "", Kind::List(&[
        varint("length", "address {i}: {} bytes"),
        bytes(Text, "length").named("").called("client address").filter("peer.client_address", "Client address"),
    ])),
];
const USER_LEN: Field = varint("user", ", user of {} bytes").words(&[(0, ", no user")]);
const USER: Field = bytes(Text, "user").filter("user", "User");

const CONDITIONS: &[Field] = &[
    len(2, "conditions", "{} conditions").filter("batch.conditions", "Conditions"),
    field("conditions", "", Kind::List(&[
        u8("expect", "{x}").words(&[
            (1, "condition {i}: absent|absent"),
            (2, "condition {i}: exists|exists"),
            (3, "condition {i}: written under a sequence number|written under a sequence number"),
        ]).filter("condition.kind", "Condition"),
        field("expect", "", Kind::Case(&[
            (1, &[KEY_LEN, KEY]),
            (2, &[KEY_LEN, KEY]),
            (3, &[KEY_LEN, KEY, varint("seq", "sequence number {}")]),
        ])),
    ])).filter("{expect} {key}", ""),
];

/// The members of a cluster.
pub(super) const MEMBERS: &[Field] = &[
    len(1, "", "membership version {}"), len(1, "members", ", {} members"),
    field("members", "", Kind::List(&[
        u64("node", "node {}").filter("hello.node", "Node"),
        u64("incarnation", "incarnation {x}").json(Json::Hex).filter("peer.incarnation", "Incarnation"),
        field("", "", Kind::Object(&[
            u8("role", "BAD").words(&[(1, "voter|voter"), (2, "learner|learner")]).json(Json::Text).filter("member.role", "Role"),
        ])),
        len(2, "peer_address", "addresses: for peers {} bytes"), len(2, "client_address", ", for clients {}"),
        bytes(Text, "peer_address").called("peer address").filter("peer.peer_address", "Peer address"),
        bytes(Text, "client_address").called("client address").filter("peer.client_address", "Client address"),
    ])).filter("Member {node}, {role}", ""),
];
