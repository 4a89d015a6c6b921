//! A transaction and its result: `proto-spec/client.md`.

use super::Data::{Key, Value};
use super::{Field, Json, Kind, Nested, OTHERS, Words};
use super::{bytes, field, u8, varint};

/// A transaction. [`to_text`](crate::text::txn::to_text) creates its JSON.
pub(super) const TXN: &[Field] = &[
    varint("compares", "{} compares"),
    field("compares", "", Kind::List(&[
        u8("target", "{x}").words(&[
            (1, "compare {i}: value|value"),
            (2, "compare {i}: version|version"),
            (3, "compare {i}: created|created"),
            (4, "compare {i}: sequence|sequence"),
            (5, "compare {i}: lease|lease"),
        ]).filter("txn.target", "Compared property"),
            u8("is", " {x}").words(&[(1, " =|="), (2, " !=|!="), (3, " <|<"), (4, " >|>")]).filter("txn.is", "Operator"),
            KEY_LEN,
        KEY,
        END,
        field("target", "", Kind::Case(&[(1, &[VALUE_LEN, VALUE]), (OTHERS, &[varint("number", "number {}")])])),
    ])).filter("If {target} {is}: {key}", ""),
    varint("then_ops", "{} then-operations"),
    field("then_ops", "", Kind::List(OPS)).filter("Then {op} {key}|Then {op}", ""),
    varint("else_ops", "{} else-operations"),
    field("else_ops", "", Kind::List(OPS)).filter("Else {op} {key}|Else {op}", ""),
];

const OPS: &[Field] = &[
    u8("op", "{x}").words(OP_KINDS).filter("txn.op", "Operation"),
    field("op", "", Kind::Case(&[
        (1, &[KEY_LEN, KEY, VALUE_LEN, VALUE]),
        (2, &[KEY_LEN, KEY]),
        (4, &[field("", "", Kind::Nested(Nested::Txn))]),
        (5, &[KEY_LEN, KEY, END_LEN, END_KEY]),
        (6, &[
            KEY_LEN,
            KEY,
            END,
            varint("limit", "limit {}").words(&[(0, "no limit")]),
                field("", ", flags {}", Kind::Flags(1, &["keys_only", "count", "has_snapshot"])).filter("txn.read_flags", "Read flags"),
            field("has_snapshot", "", Kind::Case(&[(0, &[]), (1, &[varint("snapshot", "snapshot {}")])])),
        ]),
        (7, &[KEY_LEN, KEY, VALUE_LEN, VALUE, LEASE]),
        (8, &[
            KEY_LEN,
            KEY,
            field("", "flags {}", Kind::Flags(1, &["has_value", "has_lease"])).filter("txn.update_flags", "Update flags"),
            field("has_value", "", Kind::Case(&[(0, &[]), (1, &[VALUE_LEN, VALUE])])),
            field("has_lease", "", Kind::Case(&[(0, &[]), (1, &[LEASE])])),
        ]),
    ])),
];
const OP_KINDS: Words = &[
    (1, "operation {i}: PUT|PUT"),
    (2, "operation {i}: DELETE|DELETE"),
    (4, "operation {i}: transaction, |transaction"),
    (5, "operation {i}: DELETE_EACH|DELETE_EACH"),
    (6, "operation {i}: READ|READ"),
    (7, "operation {i}: PUT_LEASED|PUT_LEASED"),
    (8, "operation {i}: UPDATE|UPDATE"),
];

const LEASE: Field = varint("lease", "lease {}").words(&[(0, "no lease")]);
/// The lease of a key, at the end of the row with its version.
pub(super) const KEY_LEASE: Field = varint("lease", ", lease {}").words(&[(0, ", no lease")]).json(Json::Number);

const KEY_LEN: Field = varint("key", ", key of {} bytes").words(&[(0, ", no first key")]);
const KEY: Field = bytes(Key, "key").filter("key", "Key");
const VALUE_LEN: Field = varint("value", "value of {} bytes");
const VALUE: Field = bytes(Value, "value").filter("value", "Value");
const END_LEN: Field = varint("end", "end of {} bytes").words(&[(0, "no end")]);
const END_KEY: Field = bytes(Key, "end").filter("scan.end", "End");
/// The second half of the keys of a compare or read.
const END: Field = field("", "", Kind::Object(&[
    u8("is_range", "a range, ").words(&[(0, "only this key")]).json(Json::Flag).filter("txn.is_range", "Range"),
    field("is_range", "", Kind::Case(&[(0, &[]), (1, &[END_LEN, END_KEY])])),
]));

const ENTRY_COUNT: Field = varint("entries", ", {} entries");

/// The result of a transaction.
pub(super) const RESULT: &[Field] = &[
    varint("seq", "sequence {}").json(Json::Number),
        u8("succeeded", ", then").words(&[(0, ", else")]).json(Json::Flag).filter("txn.succeeded", "All compares hold"),
        varint("ops", ", {} results"),
    field("ops", "", Kind::List(&[
        u8("kind", "{x}").words(&[
            (1, "result {i}: PUT|put"),
            (2, "result {i}: DELETE|delete|DELETE"),
            (4, "result {i}: transaction, |transaction|transaction"),
            (6, "result {i}: READ|read|READ"),
        ]).json(Json::Text).filter("txn.result", "Result of"),
        field("kind", "", Kind::Case(&[
            (1, &[]),
            (2, &[varint("count", ", {} keys deleted").json(Json::Number)]),
            (4, &[field("", "", Kind::Nested(Nested::Result))]),
            (6, &[
                field("", ", flags {}", Kind::Flags(1, &["more", "has_count"])).filter("txn.result_flags", "Result flags"),
                field("has_count", "", Kind::Case(&[
                    (0, &[ENTRY_COUNT]),
                    (1, &[varint("count", ", {} keys in all").json(Json::Number), ENTRY_COUNT]),
                ])),
                field("entries", "", Kind::List(&[
                    varint("key", "entry {i}: key of {} bytes"),
                    KEY,
                    VALUE_LEN,
                    VALUE,
                    varint("version", "version {}").json(Json::Number),
                        varint("created", ", created at sequence {}").json(Json::Number),
                        varint("modified", ", modified at {}").json(Json::Number),
                        KEY_LEASE,
                ])).filter("Entry {key}", ""),
            ]),
        ])),
    ])).filter("{kind}", ""),
];
