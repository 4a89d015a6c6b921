//! Files as Windows, spreadsheets, and editors save them.

use super::{Beachd, beachctl, write};
use serde_json::Value;
use std::path::Path;

fn utf16(text: &str, big_endian: bool) -> Vec<u8> {
    let units = format!("\u{feff}{text}").encode_utf16().collect::<Vec<_>>().into_iter();
    units.flat_map(|u| if big_endian { u.to_be_bytes() } else { u.to_le_bytes() }).collect()
}

/// A text as several programs save it.
fn saved(text: &str) -> Vec<(&'static str, Vec<u8>)> {
    let windows = text.replace('\n', "\r\n");
    vec![
        ("plain", text.into()),
        ("carriage returns", windows.clone().into()),
        ("byte-order mark", format!("\u{feff}{text}").into()),
        ("UTF-16", utf16(&windows, false)),
        ("UTF-16, big-endian", utf16(text, true)),
        ("blank lines", format!("{windows}\r\n\r\n").into()),
        ("no last line end", text.trim_end().into()),
    ]
}

fn write_bytes(path: &Path, bytes: &[u8]) -> String {
    std::fs::write(path, bytes).unwrap();
    path.to_str().unwrap().to_owned()
}

#[test]
#[ignore = "long"]
fn tsv_is_the_same_data_however_it_was_saved() {
    let daemon = Beachd::start();
    let path = daemon.scratch().join("rows.tsv");
    let check = |name: &str, bytes: &[u8], options: &[&str]| {
        let file = write_bytes(&path, bytes);
        let loaded = daemon.ctl(&[&["load", "--tsv", &file], options].concat()).ok();
        assert!(loaded.starts_with("loaded 2 lines in 1 batches"), "{name}: {loaded}");
        let found = daemon.ctl(&["scan"]).ok();
        assert_eq!(found, "city/k\\xc3\\xb6ln\tDom, Rhein\ncity/oslo\tNorway\n", "{name}");
        daemon.ctl(&["delete-range", "", "", "--open-start", "--open-end"]).ok();
    };
    let text = "city/köln\tDom, Rhein\ncity/oslo\tNorway\n";
    for (name, bytes) in saved(text) {
        check(name, &bytes, &[]);
    }
    let (first, last) = text.split_at(text.find('\n').unwrap() + 1);
    check("joined", format!("\u{feff}{first}\u{feff}{last}").as_bytes(), &[]);
    check("lone returns", text.replace('\n', "\r").as_bytes(), &[]);
    check("empty rows", format!("\t\r\n{first}\t\n{last}").as_bytes(), &[]);
    check("titles", format!("KEY\tVALUE\r\n{text}").as_bytes(), &["--skip-header"]);
    let quoted = text.replace("Dom, Rhein", "\"Dom, Rhein\"");
    check("quoted", quoted.as_bytes(), &["--quoted"]);

    // Nothing is guessed.
    let file = write_bytes(&path, b"k\xf6ln\t1\n");
    daemon.ctl(&["load", "--tsv", &file]).fails(1, "--encoding");
    let file = write(&path, "KEY\tVALUE\nk\tv\n");
    daemon.ctl(&["load", "--tsv", &file]).fails(1, "--skip-header");
    let file = write(&path, "k\t\"v\"\n");
    daemon.ctl(&["load", "--tsv", &file]).fails(1, "--quoted");
    assert_eq!(daemon.ctl(&["scan"]).ok(), "");
}

#[test]
#[ignore = "long"]
fn tsv_of_another_form_is_refused_before_anything_is_written() {
    let daemon = Beachd::start();
    let path = daemon.scratch().join("rows.tsv");
    let text = "a\t1\nb\t2\n";
    let utf32: Vec<u8> = "\u{feff}a\t1\n".chars().flat_map(|c| (c as u32).to_le_bytes()).collect();
    for (bytes, cause) in [
        (&utf16(text, false)[2..], "UTF-16 without a byte-order mark"),
        (&utf32, "UTF-32"),
        (b"PK\x03\x04\x14\0\x06\0a\tb\n", "workbook"),
        (b"\x1f\x8b\x08\0a\tb\n", "gunzip"),
        (b"a\t1\rb\t2\nc\t3\r", "different kinds of line ends"),
        (b"a;1\r\nb;2\r\n", "CSV"),
    ] {
        let ran = daemon.ctl(&["load", "--tsv", &write_bytes(&path, bytes)]);
        assert!(ran.code == Some(1) && ran.stderr.contains(cause), "{cause}: {ran:?}");
        assert_eq!(daemon.ctl(&["scan"]).ok(), "", "{cause}");
    }
}

#[test]
fn utf16_load_resumes_by_line() {
    let daemon = Beachd::start();
    let rows: String = (0..30).map(|i| format!("k{i:02}\t{i}\r\n")).collect();
    let bad = format!("KEY\tVALUE\r\n\r\n{rows}no tab\r\nlast\t1\r\n");
    let file = write_bytes(&daemon.scratch().join("rows.tsv"), &utf16(&bad, false));
    let log = daemon.scratch().join("acknowledged");
    let load = ["load", "--tsv", "--skip-header", "--batch-lines", "20", "--json", &file];
    let ran = daemon.ctl(&[&load[..], &["--ack-log", log.to_str().unwrap()]].concat());
    assert!(ran.code == Some(1) && ran.stderr.contains("line 33: no tab"), "{ran:?}");
    assert_eq!(daemon.ctl(&["scan", "--count"]).ok(), "0\n");

    write_bytes(file.as_ref(), &utf16(&bad.replace("no tab", ""), false));
    let rest = ["--resume-from", "13", "--ack-log", log.to_str().unwrap()];
    let document: Value =
        serde_json::from_str(&daemon.ctl(&[&load[..], &rest].concat()).ok()).unwrap();
    assert_eq!((&document["lines"], &document["acknowledged_through"]), (&21.into(), &34.into()));
    let log = std::fs::read_to_string(log).unwrap();
    let lines: Vec<_> = log.lines().map(|l| l.split('\t').take(2).collect::<Vec<_>>()).collect();
    assert_eq!(lines, [["13", "32"], ["34", "34"]]);
    assert_eq!(daemon.ctl(&["scan", "--count"]).ok(), "21\n");
}

#[test]
#[ignore = "long"]
fn batches_and_scripts_are_the_same_however_they_were_saved() {
    let daemon = Beachd::start();
    let text = "put köln 'fine sand'\nput b \"x\\x31\"\n";
    for (name, bytes) in saved(text) {
        let file = write_bytes(&daemon.scratch().join("changes"), &bytes);
        for (args, input) in [(&["batch", &file][..], &b""[..]), (&[], &bytes)] {
            daemon.ctl_with(args, input).ok();
            let found = daemon.ctl(&["scan"]).ok();
            assert_eq!(found, "b\tx1\nk\\xc3\\xb6ln\tfine sand\n", "{name} {args:?}");
            daemon.ctl(&["delete-range", "", "", "--open-start", "--open-end"]).ok();
        }
    }
}

#[test]
fn batch_quotes_are_those_of_a_shell() {
    let daemon = Beachd::start();
    let text = "put a 'x'\nset b 'it'\\''s \"wet\"'\nput c it's\nput d 'tis\nput e 'C:\\\\temp'\n";
    daemon.ctl_with(&["batch", "-"], text.as_bytes()).ok();
    let expected = "a\tx\nb\tit's \"wet\"\nc\tit's\nd\t'tis\ne\tC:\\\\temp\n";
    assert_eq!(daemon.ctl(&["scan"]).ok(), expected);
    let raw = b"put a C:\\new\nput b '{\"a\": \"x\\n\"}'\n";
    daemon.ctl_with(&["batch", "--raw", "-"], raw).ok();
    assert_eq!(daemon.ctl(&["get", "a"]).ok(), "C:\\new\n");
    assert_eq!(daemon.ctl(&["get", "b"]).ok(), "{\"a\": \"x\\n\"}\n");
    let open = daemon.ctl_with(&["batch", "-"], b"put a 'fine sand\n");
    assert!(open.stderr.contains("line 1: ") && open.stderr.contains("not closed"), "{open:?}");
}

#[test]
fn hex_digits_may_be_in_utf16() {
    let frame = beachctl(&["frame", "encode", "get", "beach"], b"").ok();
    let decoded = beachctl(&["frame", "decode", "-"], &utf16(&frame, false)).ok();
    assert!(decoded.contains("\"beach\""), "{decoded}");
}

#[test]
fn values_of_files_are_unchanged() {
    let daemon = Beachd::start();
    let bytes = [b"\xef\xbb\xbfa\r\n\r\n", &utf16("b\r\n", false)[..]].concat();
    let copy = daemon.scratch().join("copy");
    let file = write_bytes(&daemon.scratch().join("value"), &bytes);
    daemon.ctl(&["put", "k", "--file", &file]).ok();
    daemon.ctl(&["get", "k", "--file", copy.to_str().unwrap()]).ok();
    assert_eq!(std::fs::read(copy).unwrap(), bytes);
}
