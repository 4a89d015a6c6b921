//! Reads etcd's config file, which is YAML or JSON. Most keys have the names of flags.

use super::table::{self, Rule};
use crate::settings::config::read_text;
use beachdb_env::Disk;
use std::path::Path;
use yaml_rust2::{Yaml, YamlLoader};

pub struct Entry {
    /// As the file has it, with its section.
    pub key: String,
    pub flag: String,
    /// As the flag takes it.
    pub value: String,
}

pub fn read(disk: &dyn Disk, path: &Path) -> Result<Vec<Entry>, String> {
    let text = read_text(path, disk).map_err(|error| error.to_string())?;
    let documents = YamlLoader::load_from_str(&text).map_err(|error| error.to_string())?;

    let mut entries = Vec::new();
    for (key, value) in pairs(documents.first().unwrap_or(&Yaml::Null))? {
        let Some(side @ ("client" | "peer")) = key.strip_suffix("-transport-security") else {
            entries.push(entry(key.to_owned(), key.to_owned(), value)?);
            continue;
        };
        for (inner, value) in pairs(value)? {
            let flag = match (side, inner) {
                (_, "allowed-cn" | "allowed-hostname") => format!("{side}-cert-{inner}"),
                ("peer", _) => format!("peer-{inner}"),
                _ => inner.to_owned(),
            };
            entries.push(entry(format!("{key}.{inner}"), flag, value)?);
        }
    }
    Ok(entries)
}

/// The entries of a mapping. Those that `<<` merges come first, so that the others override them.
fn pairs(mapping: &Yaml) -> Result<Vec<(&str, &Yaml)>, String> {
    const EXPECTED: &str = "expected lines of the form `name: value`";
    if mapping.is_null() || mapping.is_badvalue() {
        return Ok(Vec::new());
    }

    let mut all = pairs(&mapping["<<"])?;
    for (key, value) in mapping.as_hash().ok_or(EXPECTED)? {
        all.push((key.as_str().ok_or(EXPECTED)?, value));
    }
    all.retain(|(key, _)| *key != "<<");
    Ok(all)
}

fn entry(key: String, flag: String, value: &Yaml) -> Result<Entry, String> {
    let key = key.escape_debug().to_string();
    let value = match (table::find(&flag), text_of(value)) {
        (None | Some(Rule::Ignored), _) => "unused".to_owned(),
        (_, None) => return Err(format!("{key}: expected a value or a list")),
        // etcd reads YAML 1.1, which has more booleans.
        (Some(rule), Some(text)) => match &text.to_ascii_lowercase()[..] {
            "y" | "yes" | "on" if rule.is_switch() => "true".to_owned(),
            "n" | "no" | "off" if rule.is_switch() => "false".to_owned(),
            _ => text,
        },
    };
    Ok(Entry { key, flag, value })
}

fn text_of(value: &Yaml) -> Option<String> {
    Some(match value {
        Yaml::Null => String::new(),
        Yaml::String(text) | Yaml::Real(text) => text.clone(),
        Yaml::Integer(number) => number.to_string(),
        Yaml::Boolean(on) => on.to_string(),
        Yaml::Array(items) => items.iter().map(text_of).collect::<Option<Vec<_>>>()?.join(","),
        _ => return None,
    })
}
