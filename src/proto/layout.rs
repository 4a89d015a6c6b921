//! The layouts of frame bodies, one table for clients and one for peers.
//! [`explain`](crate::explain) prints frames by them and creates their JSON, and the tables of the
//! Wireshark dissector (`proto-spec/beachdb.lua`) are generated from them.
//!
//! ```text
//! u32("limit", "limit {} entries").filter("scan.limit", "Limit")
//!  │    │        │                         │             └ its title in the dissector
//!  │    │        │                         └ the dissector's field, `beachdb.scan.limit`
//!  │    │        └ what `explain` prints for it
//!  │    └ its name in JSON, by which other fields refer to it
//!  └ its type
//! ```
//!
//! Numbers are big-endian. `explain` ends a row after 8 bytes, and before a field that is not a
//! number. In the tables, a line is a row.
//!
//! The codec does not use the tables: it decodes by hand, because it serves every request. Tests
//! compare both readings of the same frames.
//!
//! # To add an opcode
//! 1. Add it to [`Opcode`] in `lib.rs`.
//! 2. Write its codec: a variant of [`Request`](crate::Request) and, if no other fits, one of
//!    [`Response`](crate::Response). The compiler lists the places that have to know it.
//! 3. Describe both bodies in `layout/client.rs`. `explain`, the JSON, and the dissector then know
//!    the opcode. To show something of it in Wireshark's column Info, add a text to `INFO` in
//!    `proto-spec/beachdb.lua`.
//! 4. Add a sample of each to `requests_round_trip` and `any_response` in `tests.rs`. They fail if
//!    codec and layout disagree.
//! 5. Describe what it means in `proto-spec`, with an example frame in `tests/proto_spec.rs`.
//! 6. Run `BEACH_BLESS=1 cargo test -p beachdb-proto --lib layout` and
//!    `BEACH_BLESS=1 cargo test --test quick proto_spec`. They write the tables of the dissector
//!    and the examples of the pages. Review the difference.
//!
//! An opcode between nodes takes the same steps with [`PeerOpcode`], `peer/`, and `layout/peer.rs`.

use crate::peer::PeerOpcode;
use crate::{Opcode, REPLY_BIT};

// A line of their tables is a row.
#[rustfmt::skip]
mod batch;
#[rustfmt::skip]
mod client;
#[cfg(test)]
mod dissector_tests;
#[rustfmt::skip]
mod peer;
#[cfg(test)]
pub(crate) mod tests;
#[rustfmt::skip]
mod txn;

pub(crate) use batch::BATCH;
pub(crate) use client::{DETAILS, ERROR, STALE};

/// A field of a body.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Field {
    /// The name in JSON, and for the fields that refer to this one. If it is empty, JSON does not
    /// have the field.
    pub(crate) name: &'static str,
    /// What `explain` prints. In the text of a number, `{}` is the number, `{x}` the same in hex,
    /// and `{i}` the position in the list.
    pub(crate) text: &'static str,
    /// The dissector's field without `beachdb.`, and its title. For a list: texts with names of
    /// fields, separated by `|`; the first one whose fields are all there is the title of an
    /// element.
    #[cfg_attr(not(test), expect(dead_code, reason = "a test generates the dissector's tables"))]
    pub(crate) filter: (&'static str, &'static str),
    /// The type.
    pub(crate) kind: Kind,
}

/// Values of a number with a text of their own: `explain`'s, then after `|` the one in JSON, then
/// after `|` the dissector's. A part that is absent is the same as the one before it.
pub(crate) type Words = &'static [(u64, &'static str)];

/// The type of a field.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    /// A number of so many bytes; 0: a varint.
    Number(usize, Words, Json),
    /// Bits from the lowest one on, by name. JSON has the first one always, and each other one only
    /// if it is set.
    Flags(usize, &'static [&'static str]),
    /// A bit for each opcode; 0: all opcodes.
    Opcodes,
    /// A peer's feature bits. The highest 16 bits are the time in ms for which it stays loyal to a
    /// leader.
    Features,
    /// As many bytes as the named number says; without a name, all that are left.
    Bytes(Option<&'static str>, Data),
    /// Zeros up to the next row.
    Padding,
    /// As many elements as the number with the list's name says.
    List(&'static [Field]),
    /// Fields that are an object of their own in JSON; without a name, they are fields of the same
    /// object.
    Object(&'static [Field]),
    /// Fields in as many bytes as the number with this one's name says.
    Part(&'static [Field]),
    /// A transaction or its result, whose operations can contain the same fields again.
    Nested(Nested),
    /// Fields that depend on the number with this one's name. A value without a case cannot be read
    /// further.
    Case(&'static [(u64, &'static [Field])]),
}

/// The structures that can contain themselves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Nested {
    /// A transaction.
    Txn,
    /// Its result.
    Result,
}

impl Nested {
    pub(crate) const fn fields(self) -> &'static [Field] {
        match self {
            Self::Txn => txn::TXN,
            Self::Result => txn::RESULT,
        }
    }
}

/// The case for all values without one of their own.
pub(crate) const OTHERS: u64 = u64::MAX;

/// How JSON has a number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Json {
    /// The field is omitted, because it is a length or is reserved.
    Nothing,
    /// As a number.
    Number,
    /// As a number; 0 is left out.
    NotZero,
    /// As a number; this value is `null`.
    NullIf(u64),
    /// As `true`, or `false` for 0.
    Flag,
    /// As its text.
    Text,
    /// As hex digits.
    Hex,
}

/// The meaning of a field's bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Data {
    /// Text for people, such as a name or an address.
    Text,
    /// A key: escaped text.
    Key,
    /// A value: escaped text in JSON, bytes in the dissector.
    Value,
    /// A document or a message: text in one piece.
    Document,
    /// A document that may be binary: escaped text in JSON.
    Dump,
    /// A secret, which is never shown.
    Secret,
    /// A batch.
    Batch,
    /// The payload of a log entry: a batch, or else a value.
    Payload,
    /// A change of users.
    Access,
}

/// The body of the frames with one opcode.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Layout {
    /// The opcode's byte; replies have [`REPLY_BIT`].
    pub(crate) opcode: u8,
    /// What JSON calls such a frame.
    pub(crate) kind: &'static str,
    /// Where the specification has its rules: page and heading.
    pub(crate) rule: &'static str,
    /// Its body.
    pub(crate) body: &'static [Field],
}

/// All layouts of frames.
pub(crate) fn all() -> impl Iterator<Item = &'static Layout> {
    client::CLIENT.iter().chain(peer::PEER)
}

/// The layout of frames with this opcode byte.
pub(crate) fn of(opcode: u8) -> Option<&'static Layout> {
    all().find(|layout| layout.opcode == opcode)
}

const fn request(opcode: Opcode, rule: &'static str, body: &'static [Field]) -> Layout {
    Layout { opcode: opcode.byte(), kind: opcode.name(), rule, body }
}

const fn peer(opcode: PeerOpcode, rule: &'static str, body: &'static [Field]) -> Layout {
    Layout { opcode: opcode.byte(), kind: opcode.name(), rule, body }
}

const fn reply(
    opcode: Opcode,
    kind: &'static str,
    rule: &'static str,
    body: &'static [Field],
) -> Layout {
    Layout { opcode: opcode.byte() | REPLY_BIT, kind, rule, body }
}

const fn field(name: &'static str, text: &'static str, kind: Kind) -> Field {
    Field { name, text, filter: ("", ""), kind }
}

const fn u8(name: &'static str, text: &'static str) -> Field {
    field(name, text, Kind::Number(1, &[], Json::Number))
}

const fn u32(name: &'static str, text: &'static str) -> Field {
    field(name, text, Kind::Number(4, &[], Json::Number))
}

const fn u64(name: &'static str, text: &'static str) -> Field {
    field(name, text, Kind::Number(8, &[], Json::Number))
}

/// The length of the bytes with this name, or the number of elements in the list with it.
const fn len(bytes: usize, name: &'static str, text: &'static str) -> Field {
    field(name, text, Kind::Number(bytes, &[], Json::Nothing))
}

/// As [`len`], but as a varint.
const fn varint(name: &'static str, text: &'static str) -> Field {
    len(0, name, text)
}

/// A reserved field.
const fn zero(bytes: usize) -> Field {
    len(bytes, "", "")
}

/// Bytes whose length is the number with the same name.
const fn bytes(data: Data, name: &'static str) -> Field {
    field(name, name, Kind::Bytes(Some(name), data))
}

/// The bytes up to the end of the frame.
const fn rest(data: Data, name: &'static str) -> Field {
    field(name, name, Kind::Bytes(None, data))
}

const PADDING: Field = field("", "", Kind::Padding);

impl Field {
    const fn filter(self, name: &'static str, title: &'static str) -> Self {
        Self { filter: (name, title), ..self }
    }

    const fn named(self, name: &'static str) -> Self {
        Self { name, ..self }
    }

    /// Sets the text that is shown for the bytes instead of their name.
    const fn called(self, text: &'static str) -> Self {
        Self { text, ..self }
    }

    const fn words(mut self, with: Words) -> Self {
        if let Kind::Number(_, words, _) = &mut self.kind {
            *words = with;
        }
        self
    }

    const fn json(mut self, with: Json) -> Self {
        if let Kind::Number(_, _, json) = &mut self.kind {
            *json = with;
        }
        self
    }
}
