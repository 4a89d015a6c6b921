//! [`ConfigFile`]: etcd's config file, which is YAML or JSON. Most keys have the names of flags.
//!
//! etcd converts the YAML to JSON with sorted keys, and then matches them ignoring case. The
//! rules for repeated keys follow from these two steps.

mod values;

use super::excerpt::{VALUE_BYTES, excerpt};
use super::table;
use super::yaml::{self, Node};
use std::collections::BTreeSet;
use std::rc::Rc;

const SECTIONS: [&str; 4] = [
    "client-transport-security",
    "peer-transport-security",
    "discovery-config",
    "discovery-config.client",
];

/// Earlier versions ignored other spellings of these keys. After an upgrade, a leftover one would
/// split the cluster, or stop a member whose log is in its data directory.
const LOWERCASE_ONLY: [&str; 2] = ["force-new-cluster", "wal-dir"];

/// A later entry overrides an earlier one with the same flag.
#[derive(Default)]
pub(super) struct Entry {
    /// The key as the file spells it, with its section. It is safe to print.
    pub key: String,
    /// Empty if the key stands for no flag.
    pub flag: String,
    /// As the flag takes it.
    pub value: String,
}

type Pairs<'a> = Vec<(&'a str, &'a Node)>;

/// The values of a config file.
pub struct ConfigFile {
    documents: Rc<[Node]>,
    pub(super) entries: Vec<Entry>,
}

impl ConfigFile {
    /// Parses the text of a file.
    pub fn parse(text: &str) -> Result<Self, String> {
        let documents = yaml::documents(text)?;
        let mut entries = Vec::new();
        if let Some(root) = documents.first() {
            read_section("", root, &mut entries)?;
        }

        // etcd uses only the first document, so the others are reported like an unknown key.
        if documents.iter().skip(1).any(|other| !matches!(other, Node::Null)) {
            let key = "(all YAML documents after the first)".into();
            entries.push(Entry { key, ..Entry::default() });
        }
        Ok(Self { documents, entries })
    }

    /// The value of a flag.
    pub fn value(&self, flag: &str) -> Option<String> {
        Some(self.entries.iter().rfind(|entry| entry.flag == flag)?.value.clone())
    }

    /// The same for a reader that matches the case of keys, and never lets `<<` override a key.
    pub fn literal_value(&self, flag: &str) -> Option<String> {
        let root = self.documents.first()?;
        let exact = [pairs(root).ok()?, written_pairs(root).ok()?].concat();
        values::text_of(exact.iter().rfind(|(key, _)| *key == flag)?.1)
    }
}

/// `prefix` is empty, or the name of the section with a dot.
fn read_section(prefix: &str, section: &Node, entries: &mut Vec<Entry>) -> Result<(), String> {
    for (name, value) in pairs(section)? {
        let key = excerpt(&format!("{prefix}{name}"), VALUE_BYTES);
        if SECTIONS.contains(&&key.to_lowercase()[..]) {
            read_section(&format!("{key}."), value, entries)?;
            continue;
        }

        let flag = flag_of(&prefix.to_lowercase(), &name.to_lowercase());
        match (table::find(&flag), value) {
            (None, _) => entries.push(Entry { key, ..Entry::default() }),
            _ if LOWERCASE_ONLY.contains(&&flag[..]) && name != flag => {
                entries.push(Entry { key, ..Entry::default() });
            }
            // In Go, null leaves a setting as it is.
            (Some(_), Node::Null) => {}
            (Some(rule), _) => match values::for_flag(&flag, rule, value) {
                // An empty key must not hide the discovery that a different section selects.
                Some(value) if value.is_empty() && matches!(rule, table::Rule::Refused { .. }) => {
                    entries.retain(|earlier| !earlier.key.eq_ignore_ascii_case(&key));
                }
                Some(value) => entries.push(Entry { key, flag, value }),
                None => return Err(format!("{key}: expected a value or a list")),
            },
        }
    }
    Ok(())
}

fn flag_of(prefix: &str, name: &str) -> String {
    match (prefix.strip_suffix("-transport-security."), name) {
        (Some(side), "allowed-cn" | "allowed-hostname") => format!("{side}-cert-{name}"),
        (Some("peer"), _) => format!("peer-{name}"),
        _ if prefix.starts_with("discovery-config.") => format!("discovery-{name}"),
        _ => name.to_owned(),
    }
}

/// The entries of a mapping, in the order in which they take effect.
fn pairs(mapping: &Node) -> Result<Pairs<'_>, String> {
    let mut all = Vec::new();
    merge(mapping, &mut all)?;

    // A repeated key replaces the whole earlier value, even a section.
    let mut keys = BTreeSet::new();
    all.reverse();
    all.retain(|(key, _)| keys.insert(*key));
    all.reverse();

    // Among the spellings of a key, the lowercase one sorts last, and so overrides the others.
    let (mut capitalized, lowercase): (Pairs<'_>, Pairs<'_>) =
        all.into_iter().partition(|(key, _)| key.contains(char::is_uppercase));
    capitalized.sort_by_key(|(key, _)| *key);
    Ok([capitalized, lowercase].concat())
}

/// Appends the entries of a mapping. As in Go, those of `<<` count as written in its place.
fn merge<'a>(mapping: &'a Node, all: &mut Pairs<'a>) -> Result<(), String> {
    for pair in written_pairs(mapping)? {
        match pair {
            // The first mapping of a list overrides the others.
            ("<<", Node::List(list)) => list.iter().rev().try_for_each(|item| merge(item, all))?,
            ("<<", other) => merge(other, all)?,
            _ => all.push(pair),
        }
    }
    Ok(())
}

fn written_pairs(mapping: &Node) -> Result<Pairs<'_>, String> {
    const EXPECTED: &str = "expected lines of the form `name: value`";
    let nodes = match mapping {
        Node::Null => return Ok(Vec::new()),
        Node::Mapping(nodes) => nodes,
        _ => return Err(EXPECTED.into()),
    };

    let mut all = Vec::new();
    for pair in nodes.chunks(2) {
        let [Node::Plain(key) | Node::Text(key), value] = pair else { return Err(EXPECTED.into()) };
        all.push((&**key, value));
    }
    Ok(all)
}
