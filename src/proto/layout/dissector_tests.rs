//! The tables of the Wireshark dissector, `proto-spec/beachdb.lua`. In their text, a tab is a place
//! where a line may end.

use super::{BATCH, DETAILS, Data, ERROR, Field, Kind, Nested, OTHERS, STALE, all};
use crate::peer::PeerOpcode;
use crate::{ErrorCode, Opcode};
use std::collections::BTreeMap;

const LINE_CHARS: usize = 120;

/// The definitions of the dissector's fields, by name.
type Filters = BTreeMap<&'static str, String>;

/// Lua's table with these entries.
fn table(entries: impl IntoIterator<Item = String>) -> String {
    format!("{{{}}}", Vec::from_iter(entries).join(",\t"))
}

fn names<'n>(names: impl IntoIterator<Item = &'n str>) -> String {
    table(names.into_iter().map(|name| format!("{name:?}")))
}

fn layout(fields: &[Field], filters: &mut Filters) -> String {
    table(fields.iter().flat_map(|field| entries(field, filters)))
}

/// What the dissector reads for a field: `{size or type, name, field of the dissector, more}`.
fn entries(field: &Field, filters: &mut Filters) -> Vec<String> {
    let name = field.name;
    let (filter, _) = field.filter;
    if !filter.is_empty() && !matches!(field.kind, Kind::List(_)) {
        let new = definition(field);
        let old = filters.entry(filter).or_insert_with(|| new.clone());
        assert_eq!(*old, new, "{filter} has one definition");
    }
    vec![match field.kind {
        Kind::Number(bytes, ..) => format!("{{{bytes}, {name:?}, {filter:?}}}"),
        Kind::Flags(bytes, bits) => {
            format!("{{{bytes}, {name:?}, {filter:?}, {}}}", names(bits.iter().copied()))
        }
        Kind::Opcodes => format!("{{8, {name:?}, {filter:?}}}"),
        Kind::Features => format!("{{\"features\", {name:?}, {filter:?}}}"),
        Kind::Bytes(len, data) => {
            let len = len.map_or(String::new(), |len| format!(", {len:?}"));
            format!("{{\"{data:?}\", {name:?}, {filter:?}{len}}}").to_lowercase()
        }
        Kind::Padding => "{\"padding\"}".to_owned(),
        Kind::List(of) => {
            let titles = names(filter.split('|'));
            format!("{{\"list\", {name:?}, {titles}, {}}}", layout(of, filters))
        }
        Kind::Object(of) => return of.iter().flat_map(|field| entries(field, filters)).collect(),
        Kind::Part(of) => format!("{{\"part\", {name:?}, \"\", {}}}", layout(of, filters)),
        Kind::Nested(nested) => format!("{{\"nested\", {:?}}}", name_of(nested)),
        Kind::Case(cases) => {
            let cases = table(cases.iter().map(|(value, of)| match *value {
                OTHERS => format!("others = {}", layout(of, filters)),
                value => format!("[{value}] = {}", layout(of, filters)),
            }));
            format!("{{\"case\", {name:?}, \"\", {cases}}}")
        }
    }]
}

fn name_of(nested: Nested) -> &'static str {
    match nested {
        Nested::Txn => "txn",
        Nested::Result => "txn_result",
    }
}

fn definition(field: &Field) -> String {
    let (filter, title) = field.filter;
    let (kind, words) = match field.kind {
        Kind::Number(bytes, words, _) => (format!("uint{}", 8 * bytes), words),
        Kind::Flags(bytes, _) => (format!("uint{}", 8 * bytes), &[][..]),
        Kind::Bytes(_, Data::Value | Data::Payload) => ("bytes".to_owned(), &[][..]),
        Kind::Bytes(..) => ("string".to_owned(), &[][..]),
        _ => ("uint64".to_owned(), &[][..]),
    };
    let labels = words.iter().filter_map(|(n, text)| Some((n, text.rsplit_once('|')?.1)));
    let labels = table(labels.map(|(n, label)| format!("[{n}] = {label:?}")));
    let is_hex = matches!(field.kind, Kind::Flags(..) | Kind::Opcodes | Kind::Features)
        || field.text.contains("{x}");
    let more = match (is_hex, labels.as_str()) {
        // Filters for these two have always had this form.
        _ if filter == "monitor.keys" => return format!("{{\"bool\", {filter:?}, {title:?}}}"),
        _ if filter == "monitor.outcome" => ", base.HEX".to_owned(),
        (false, "{}") => String::new(),
        (true, "{}") => ", base.HEX".to_owned(),
        (false, _) => format!(", base.DEC,\t{labels}"),
        (true, _) => format!(", base.HEX,\t{labels}"),
    };
    format!("{{{kind:?}, {filter:?}, {title:?}{more}}}")
}

fn tables() -> String {
    let mut filters = Filters::new();
    let mut layouts = String::new();
    let nested = [Nested::Txn, Nested::Result].map(|nested| (name_of(nested), nested.fields()));
    for (name, fields) in
        [("batch", BATCH), ("stale", STALE), ("details", DETAILS), ("error", ERROR)]
            .into_iter()
            .chain(nested)
    {
        layouts += &format!("LAYOUTS.{name} = {}\n", layout(fields, &mut filters));
    }
    for of in all().filter(|layout| !layout.body.is_empty()) {
        layouts += &format!("LAYOUTS[{:#04x}] = {}\n", of.opcode, layout(of.body, &mut filters));
    }
    // Lua's `nil` is as good as an empty text at the end of a table.
    let layouts = layouts.replace(", \"\"}", "}").replace(", \"\"}", "}");
    let named = |(number, name): (u32, &str)| format!("[{number}] = {name:?}");
    let opcodes = Opcode::ALL.iter().map(|opcode| (opcode.byte().into(), opcode.name()));
    let peers = (0..=u8::MAX).filter_map(|byte| {
        let (opcode, reply) = PeerOpcode::of_frame(byte)?;
        Some(format!("[{byte:#04x}] = {:?}", opcode.frame_name(reply)))
    });
    let status = ErrorCode::ALL.iter().map(|code| (code.status(), code.name()));
    wrapped(&format!(
        "local OPCODES = {}\nlocal PEER_OPCODES = {}\nlocal STATUS = {}\nfields({})\n{layouts}",
        table([(0, "connection")].into_iter().chain(opcodes).map(named)),
        table(peers),
        table([(0, "OK")].into_iter().chain(status).map(named)),
        table(filters.into_values()),
    ))
}

fn wrapped(text: &str) -> String {
    let mut out = String::new();
    for line in text.lines() {
        let mut line_start = out.len();
        for (i, part) in line.split('\t').enumerate() {
            if i > 0 && out.len() + part.len() >= line_start + LINE_CHARS {
                line_start = out.len() + 1;
                out += "\n ";
            }
            out += if i > 0 { " " } else { "" };
            out += part;
        }
        out.push('\n');
    }
    out
}

/// `BEACH_BLESS=1 cargo test -p beachdb-proto --lib layout` writes the tables into the dissector.
#[test]
#[expect(clippy::disallowed_methods, reason = "the dissector is not in a simulated disk")]
fn dissector_has_the_tables_of_the_layouts() {
    const BEGIN: &str = "-- Generated from src/proto/layout:\n";
    const END: &str = "-- End of the generated tables.\n";
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../proto-spec/beachdb.lua");
    let script = std::fs::read_to_string(path).unwrap();
    let (before, rest) = script.split_once(BEGIN).unwrap();
    let (_, after) = rest.split_once(END).unwrap();
    let expected = format!("{before}{BEGIN}{}{END}{after}", tables());
    if std::env::var_os("BEACH_BLESS").is_some() {
        std::fs::write(path, expected).unwrap();
    } else {
        let how = "BEACH_BLESS=1 cargo test -p beachdb-proto --lib layout";
        assert!(script == expected, "proto-spec/beachdb.lua differs from the layouts. Run {how}");
    }
}
