//! Converts a value of the config file to the text that its flag takes.

use super::super::table::Rule;
use super::super::yaml::Node;

/// Returns `None` for a mapping, unless the flag has no effect.
pub fn for_flag(flag: &str, rule: Rule, value: &Node) -> Option<String> {
    if matches!(rule, Rule::Ignored | Rule::Unknown) {
        return Some("unused".to_owned());
    }
    if let (Some(unit), Node::Plain(text)) = (unit_of(flag), value)
        && let Some(number) = parse_number(text)
    {
        return Some(format!("{number}{unit}"));
    }

    // etcd reads YAML 1.1, which has more booleans.
    let text = text_of(value)?;
    Some(match &text.to_ascii_lowercase()[..] {
        "y" | "yes" | "on" if rule.is_switch() => "true".to_owned(),
        "n" | "no" | "off" if rule.is_switch() => "false".to_owned(),
        _ => text,
    })
}

/// The unit that a flag needs after a number of the file; `None` if etcd expects no number.
fn unit_of(flag: &str) -> Option<&'static str> {
    match flag {
        "heartbeat-interval" | "election-timeout" | "max-request-bytes" | "max-txn-ops" => Some(""),
        "grpc-keepalive-interval" | "grpc-keepalive-timeout" => Some("ns"),
        _ => None,
    }
}

/// A number as Go reads it: `1_000`, `1e3`, `0x3e8`, or the octal `01750`.
fn parse_number(text: &str) -> Option<f64> {
    let text = text.trim_start_matches('+').replace('_', "").to_ascii_lowercase();
    match parse_integer(&text, &[("0x", 16), ("0o", 8), ("0b", 2), ("0", 8)]) {
        Some(number) => Some(number as f64),
        None => text.parse().ok(),
    }
}

fn parse_integer(text: &str, bases: &[(&str, u32)]) -> Option<i64> {
    let (prefix, base) = bases.iter().find(|(prefix, _)| text.starts_with(prefix))?;
    i64::from_str_radix(&text[prefix.len()..], *base).ok()
}

/// Returns `None` for a mapping.
pub fn text_of(value: &Node) -> Option<String> {
    Some(match value {
        Node::Null => String::new(),
        Node::Text(text) => text.to_string(),
        Node::Plain(text) => normal_form(text),
        Node::List(items) => items.iter().map(text_of).collect::<Option<Vec<_>>>()?.join(","),
        Node::Mapping(_) => return None,
    })
}

/// etcd refuses a number or a boolean in place of text. Released versions accept them in the normal
/// form of YAML 1.2, so a member with `name: 01` has its data in `1.etcd`.
fn normal_form(text: &str) -> String {
    match parse_integer(text, &[("0x", 16), ("0o", 8), ("", 10)]) {
        Some(number) => number.to_string(),
        None if matches!(text, "True" | "TRUE" | "False" | "FALSE") => text.to_ascii_lowercase(),
        None => text.to_owned(),
    }
}
