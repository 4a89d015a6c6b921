//! The codec and the table read every frame alike.

use super::*;
use crate::explain::{explain_frame, frame_json};
use crate::frame::{self, CrcPolicy, Decoded};
use crate::{Request, Response, text};
use bytes::Bytes;
use serde_json::Value;
use std::fmt::Debug;

/// Fields that the codec's types have in another form: names of values, parts of a number, and what
/// other modules decode.
const UNLIKE: &str = "token kind command what outcome effect code batch change lane role features keeps_leader_ms by_transfer \
                      seq_step age has_count by";

/// Fails unless the frame's layout describes it to its last byte, and each field that it finds is
/// in what the codec has decoded: under the same name, if the codec has this name.
pub(crate) fn assert_agree(frame: &[u8], decoded: &impl Debug) {
    let rows = explain_frame(frame, true).text;
    assert!(!rows.contains("  unexplained"), "{rows}");
    let json = frame_json(frame, CrcPolicy::OptionalOnLoopback).unwrap();
    let body = ["request", "reply", "peer"].into_iter().find_map(|name| json.get(name)).unwrap();
    assert_ne!(body["kind"], "", "no layout of {decoded:?}");
    assert_shown("", body, &format!("{decoded:?}"));
}

fn assert_shown(name: &str, value: &Value, decoded: &str) {
    match value {
        _ if !name.is_empty() && UNLIKE.split(' ').any(|unlike| unlike == name) => {}
        Value::Object(fields) => fields.iter().for_each(|(n, v)| assert_shown(n, v, decoded)),
        Value::Array(elements) => elements.iter().for_each(|v| assert_shown("", v, decoded)),
        leaf => {
            let label = format!("{name}: ");
            let mut places =
                decoded.match_indices(&label).map(|(at, _)| &decoded[at + label.len()..]);
            let found = match !name.is_empty() && decoded.contains(&label) {
                true => places.any(|after| begins_with(after, leaf)),
                false => decoded.char_indices().any(|(at, _)| begins_with(&decoded[at..], leaf)),
            };
            assert!(found, "{name} is {leaf} by the table, but the codec has {decoded}");
        }
    }
}

/// Whether the debug text of a value begins with this one, which may be wrapped in types.
fn begins_with(text: &str, value: &Value) -> bool {
    let inner = text.trim_start_matches(|c: char| c.is_ascii_alphabetic() || c == '(');
    let is_number = |n: u64| {
        inner
            .strip_prefix(&n.to_string())
            .is_some_and(|rest| !rest.starts_with(|c: char| c.is_ascii_digit()))
    };
    match value {
        Value::Null => text.starts_with("None"),
        Value::Number(n) => is_number(n.as_u64().unwrap()),
        Value::String(s) => {
            // Keys are lists in requests, and `Bytes` in replies.
            let bytes = text::unescape(s.as_bytes()).unwrap_or_default();
            let list = format!("{bytes:?}");
            let slice = format!("{:?}", Bytes::from(bytes));
            let list = list.trim_matches(['[', ']']);
            u64::from_str_radix(s, 16).is_ok_and(is_number)
                || inner.starts_with(&format!("{s:?}"))
                || inner.starts_with(slice.trim_start_matches('b'))
                || inner.trim_start_matches('[').starts_with(list)
        }
        other => text.starts_with(&other.to_string()),
    }
}

#[test]
fn codec_and_table_agree_on_every_vector() {
    let vectors = include_str!("../../../proto-spec/vectors/frames.json");
    let vectors: Value = serde_json::from_str(vectors).unwrap();
    for vector in vectors["frames"].as_array().unwrap() {
        let bytes = text::from_hex(vector["hex"].as_str().unwrap()).unwrap();
        let found = frame::decode(&bytes, CrcPolicy::OptionalOnLoopback);
        let Ok(Decoded::Frame { header, body, .. }) = found else { panic!("{vector}: {found:?}") };
        if header.opcode & REPLY_BIT == 0 {
            assert_agree(&bytes, &Request::decode_frame(&header, body).unwrap());
        } else {
            let body = Bytes::copy_from_slice(body);
            assert_agree(&bytes, &Response::decode(&header, &body).unwrap());
        }
    }
}
