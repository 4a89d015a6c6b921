//! The encodings. Tests with a server are in `tests/black_box/beachctl/tables.rs`.

use super::*;
use beachdb_base::limits::MAX_KEY_BYTES;
use serde_json::Value;

const SPEC: &str = include_str!("../../../proto-spec/table.md");
const TYPES: [PartType; 3] = [PartType::Text, PartType::Int, PartType::Bytes];

fn table(types: &[PartType]) -> Table {
    let column = |(n, part_type): (usize, &PartType)| KeyColumn {
        name: format!("p{n}"),
        part_type: *part_type,
    };
    Table::new("t", types.iter().enumerate().map(column)).unwrap()
}

/// Every list that takes one element from each choice.
fn product<T: Clone>(choices: &[Vec<T>]) -> Vec<Vec<T>> {
    choices.iter().fold(vec![vec![]], |lists, choice| {
        let longer = |list: &Vec<T>, next: &T| [&list[..], std::slice::from_ref(next)].concat();
        lists.iter().flat_map(|list| choice.iter().map(move |next| longer(list, next))).collect()
    })
}

/// Every list of these elements, up to a length.
fn lists<T: Clone>(elements: &[T], longest: usize) -> Vec<Vec<T>> {
    (0..=longest).flat_map(|length| product(&vec![elements.to_vec(); length])).collect()
}

/// Values that begin or end like an escape, an end, or each other.
fn awkward(part_type: PartType) -> Vec<Part> {
    match part_type {
        PartType::Text => {
            let texts = lists(&['\0', 'é'], 2).into_iter();
            texts.map(|characters| Part::Text(characters.into_iter().collect())).collect()
        }
        PartType::Int => {
            [i64::MIN, -256, -1, 0, 255, 0x7f00 << 48, i64::MAX].map(Part::Int).to_vec()
        }
        PartType::Bytes => lists(&[0, 1, 0xff], 2).into_iter().map(Part::Bytes).collect(),
    }
}

/// Every table with up to `parts` parts, and all of its awkward keys in order.
fn tables_with_keys(parts: usize) -> impl Iterator<Item = (Table, Vec<Vec<Part>>)> {
    lists(&TYPES, parts).into_iter().skip(1).map(|types| {
        let table = table(&types);
        let mut keys = product(&types.into_iter().map(awkward).collect::<Vec<_>>());
        keys.retain(|key| key != &[Part::from("")] && key != &[Part::Bytes(vec![])]);
        keys.sort();
        (table, keys)
    })
}

#[test]
fn key_order_is_part_order_and_decoding_reverses_encoding() {
    for (table, keys) in tables_with_keys(3) {
        let mut before = table.prefix();
        for key in keys {
            let encoded = table.encode_key(&key).unwrap();
            assert!(before < encoded, "{key:?}");
            assert_eq!(table.decode_key(&encoded).unwrap(), key);
            before = encoded;
        }
    }
}

#[test]
fn key_has_one_encoding() {
    for types in lists(&[PartType::Text, PartType::Bytes], 3).into_iter().skip(1) {
        let table = table(&types);
        let mut seen = std::collections::BTreeSet::new();
        for bytes in lists(&[0, 1, 0xff], 6) {
            let decoded = table.decode_key(&[b"t/", &bytes[..]].concat());
            assert!(decoded.ok().is_none_or(|key| seen.insert(key)), "{bytes:?}");
        }
        assert!(seen.len() > 10, "{types:?}");
    }
}

#[test]
fn scan_selects_exactly_the_rows_of_its_parts_and_bounds() {
    for (table, keys) in tables_with_keys(2) {
        let encoded: Vec<_> = keys.iter().map(|key| table.encode_key(key).unwrap()).collect();
        let check = |range: RowRange| {
            let ScanOptions { start, end, limit, .. } = range.options(&table).unwrap();
            let is_read = |key: &Vec<u8>| limit != Some(0) && (&start..&end).contains(&key);
            assert!(!is_read(&table.prefix()), "{range:?}");
            for (key, encoded) in keys.iter().zip(&encoded) {
                let next = key.get(range.first_parts.len());
                let is_wanted = key.starts_with(&range.first_parts)
                    && range.from.as_ref().is_none_or(|from| next >= Some(from))
                    && range.to.as_ref().is_none_or(|to| next < Some(to));
                assert_eq!(is_read(encoded), is_wanted, "{key:?} {range:?}");
            }
        };
        let values: Vec<_> = table.key().iter().map(|column| awkward(column.part_type)).collect();
        for given in 0..=values.len() {
            let next = values.get(given).into_iter().flatten().cloned();
            let bounds: Vec<_> = next.map(Some).chain([None]).collect();
            for first_parts in product(&values[..given]) {
                for pair in product(&[bounds.clone(), bounds.clone()]) {
                    let from = pair[0].clone();
                    let to = pair[1].clone();
                    let first_parts = first_parts.clone();
                    check(RowRange { first_parts, from, to, ..RowRange::default() });
                }
            }
        }
    }
}

#[test]
fn key_limits() {
    let one = table(&[PartType::Text]);
    let of_length = |bytes: usize| vec![Part::Text("k".repeat(bytes - 2))];
    assert_eq!(one.encode_key(&of_length(MAX_KEY_BYTES)).unwrap().len(), MAX_KEY_BYTES);
    let longest = RowRange { first_parts: of_length(MAX_KEY_BYTES), ..RowRange::default() };
    assert_eq!(longest.options(&one).unwrap().end.len(), MAX_KEY_BYTES);
    for (key, cause) in [
        (of_length(MAX_KEY_BYTES + 1), "has 8193 bytes"),
        (vec!["".into()], "must not be empty"),
        (vec![], "needs 1 (p0:text), but got 0"),
        (vec!["a".into(), "b".into()], "but got 2"),
        (vec![7.into()], "has the type text, not int"),
    ] {
        let why = one.encode_key(&key).unwrap_err().to_string();
        assert!(why.contains(cause), "{why}");
    }
}

/// The cells of the table under a heading of the page, without their backticks.
fn spec_rows(heading: &str) -> Vec<Vec<&'static str>> {
    let section = SPEC.split_once(heading).unwrap().1.split("\n#").next().unwrap();
    let cells = |line: &'static str| line.split('`').skip(1).step_by(2).collect();
    let rows: Vec<_> = section.lines().filter(|line| line.starts_with("| `")).map(cells).collect();
    assert!(rows.len() > 5, "{heading}");
    rows
}

fn spec_table(types: &str) -> Table {
    table(&types.split(',').map(|name| name.parse().unwrap()).collect::<Vec<_>>())
}

fn spec_bytes(hex: &str) -> Vec<u8> {
    text::from_hex(&hex.replace(' ', "")).unwrap()
}

#[test]
fn spec_vectors() {
    for cells in spec_rows("### Valid keys") {
        let table = spec_table(cells[0]);
        let bytes = spec_bytes(cells[2]);
        let values: Vec<Value> = serde_json::from_str(cells[1]).unwrap();
        let part = |(value, column): (&Value, &KeyColumn)| match column.part_type {
            PartType::Text => Part::from(value.as_str().unwrap()),
            PartType::Int => Part::Int(value.as_i64().unwrap()),
            PartType::Bytes => Part::Bytes(spec_bytes(value.as_str().unwrap())),
        };
        let key: Vec<Part> = values.iter().zip(table.key()).map(part).collect();
        assert_eq!(table.encode_key(&key).unwrap(), bytes, "{cells:?}");
        assert_eq!(table.decode_key(&bytes).unwrap(), key);
    }
    for cells in spec_rows("### Invalid keys") {
        assert!(spec_table(cells[0]).decode_key(&spec_bytes(cells[1])).is_err(), "{cells:?}");
    }
}

#[test]
fn description_is_that_of_the_spec() {
    let key = ["station", "at:int"].map(|column| column.parse().unwrap());
    let readings = Table::new("readings", key).unwrap();
    assert!(SPEC.lines().any(|line| line == readings.description()));
    let read = |value: &str| Table::from_description("readings", value.as_bytes());
    assert_eq!(read(&readings.description()), Ok(readings));
    assert!(read(r#"{"table": 1, "key": [{"name": "a", "type": "int", "x": 1}], "y": 2}"#).is_ok());
    assert!(matches!(read(r#"{"table": 2, "key": []}"#), Err(TableError::UnknownFormat { .. })));
    for other in ["", "7", r#"{"table": 12}"#, r#"{"table": 1, "key": []}"#] {
        assert!(matches!(read(other), Err(TableError::NotATable { .. })), "{other}");
    }
}

#[test]
fn description_limits() {
    let new = |name: &str, key: &str| Table::new(name, key.split(',').map(|c| c.parse().unwrap()));
    assert!(new(&"n".repeat(MAX_NAME_BYTES), "a,b,c,d,e,f,g,h").is_ok());
    for name in ["", "a/b", "é", "a b", &"n".repeat(MAX_NAME_BYTES + 1)] {
        assert!(new(name, "a").is_err(), "{name}");
    }
    for key in ["a,b,c,d,e,f,g,h,i", "a,a:int", ":int", "a\x1b"] {
        assert!(new("t", key).is_err(), "{key}");
    }
}

#[test]
fn row_keeps_its_order_and_its_numbers() {
    let json = "{\"z\":1.10,\n \"big\":123456789012345678901234567890, \"a\":[1,\r\n  \"x\\ny\"]}";
    let mut row = Row::parse(json.as_bytes()).unwrap();
    row.set("n", 4);
    row.set("n", "four");
    let expected =
        r#"{"z": 1.10, "big": 123456789012345678901234567890, "a": [1,"x\ny"], "n": "four"}"#;
    assert_eq!(row.to_string(), expected);
    assert_eq!((row.get("z"), row.get::<u8>("none")), (Ok(Some(1.1)), Ok(None)));
    assert!(row.get::<u8>("n").is_err());
    for invalid in ["[1]", "{", "{} {}", r#"{"a": 1, "a": 2}"#] {
        assert!(Row::parse(invalid.as_bytes()).is_err(), "{invalid}");
    }
}
