//! `beachd check-config` and `beachd print-config`. They report the settings without opening the
//! data directory.

use super::{Config, ConfigError, Given, Origin, Problem, Problems, Shown, Values};
use crate::config::budget::Budget;
use crate::config::cautions;
use crate::config::process::raise_descriptor_limit;
use crate::config::sizes::Resources;
use crate::net::tls_config::TlsFiles;
use beachdb_env::Disk;
use beachdb_env::os::{path_parser, wall_clock};
use beachdb_tls::{Policy, TlsError};
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::PathBuf;

/// What both take: the settings that the daemon would be started with.
#[derive(clap::Args, Debug)]
pub struct ShowArgs {
    /// Read settings from this TOML file
    #[arg(long, env = "BEACHD_CONFIG", value_name = "FILE", value_parser = path_parser())]
    pub config: Option<PathBuf>,
    /// Print one JSON document; print-config:
    /// {"settings":[{"name", "value", "origin", "file"?, "line"?, "variable"?, "flag"?}]}
    #[arg(long)]
    pub json: bool,
    /// The settings.
    #[command(flatten)]
    pub settings: Values,
}

/// Why nothing was printed.
#[derive(Debug, thiserror::Error)]
pub enum ShowError {
    /// The settings cannot be used.
    #[error(transparent)]
    Problems(#[from] Problems),
    /// The output could not be written.
    #[error("cannot write to stdout: {0}")]
    Output(#[from] io::Error),
}

/// Reports that the settings can be used, the certificates included. Returns the warnings, one
/// sentence each.
pub fn check_config(
    given: &Given,
    json: bool,
    disk: &dyn Disk,
    out: &mut impl Write,
) -> Result<Vec<String>, ShowError> {
    let config = given.load(disk)?;
    let mut warnings = config.warnings.clone();
    warnings.extend(cautions::of(&config));
    warnings.extend(Budget::new(&config, 1).descriptor_warning(raise_descriptor_limit()));
    check_certificates(&config, disk, &mut warnings)?;
    let shown = config.shown();
    let set = shown.iter().filter(|setting| setting.origin != Origin::Default).count();
    if json {
        let Resources { memory, volume, .. } = config.sizes.resources;
        let given = [("memory", memory), ("volume", config.sizes.capacity.or(volume))];
        let derived = config.sizes.named().map(|(name, bytes)| (name, Some(bytes)));
        let sizes = serde_json::json!(BTreeMap::from_iter(given.into_iter().chain(derived)));
        writeln!(out, r#"{{"valid":true,"given":{set},"sizes":{sizes}}}"#)?;
        return Ok(warnings);
    }
    match &given.file {
        Some(file) => writeln!(out, "{}: valid; settings given: {set}", file.display())?,
        None => writeln!(out, "valid; settings given: {set}, without a config file")?,
    }
    writeln!(out, "sizes: {}", config.sizes)?;
    Ok(warnings)
}

/// Reads the files of both ports as a reload does. A file that this user may not read is only a
/// warning, because the node may run as another user.
fn check_certificates(
    config: &Config,
    disk: &dyn Disk,
    warnings: &mut Vec<String>,
) -> Result<(), Problems> {
    let mut tls = config.tls.clone();
    // The start creates the self-signed certificates.
    tls.client.take_if(|port| tls.self_signed.contains(&port.identity));
    tls.peer.take_if(|port| tls.self_signed.contains(&port.identity));
    let client = TlsFiles { peer: None, peer_policy: Policy::default(), ..tls.clone() };
    let ports = [client, TlsFiles { client: None, ..tls }];
    // The problem of the setting that has this value.
    let problem = |value: &str, why: String| {
        let is_it = |s: &Shown| s.value.as_ref().and_then(toml::Value::as_str) == Some(value);
        let Shown { name, origin, .. } = config.shown().into_iter().find(is_it).unwrap_or_default();
        Problem { origin, error: ConfigError::BadForm(format!("{name} = {value}: {why}")) }
    };
    let mut problems = Vec::new();
    let checked = ports.map(|port| {
        let expiring = port.load(disk)?.expiry_warnings(wall_clock());
        warnings.extend(expiring.into_iter().map(|(_, warning)| warning));
        port.check_dates(disk)
    });
    for error in checked.into_iter().filter_map(Result::err) {
        match error {
            TlsError::Unreadable(e) if e.kind() == io::ErrorKind::PermissionDenied => {
                warnings.push(format!("the certificates were not checked: {e}"))
            }
            TlsError::Unreadable(e) => {
                problems.push(problem(&e.path.display().to_string(), e.to_string()))
            }
            TlsError::BadFile { path, why } => {
                problems.push(problem(&path.display().to_string(), why));
            }
            TlsError::BadName { ref name } => problems.push(problem(name, error.to_string())),
        }
    }
    if problems.is_empty() { Ok(()) } else { Err(Problems(problems)) }
}

/// Prints every setting with its value and origin: as TOML that is a config file, or as JSON.
/// Returns the warnings.
pub fn print_config(
    given: &Given,
    json: bool,
    disk: &dyn Disk,
    out: &mut impl Write,
) -> Result<Vec<String>, ShowError> {
    let config = given.load(disk)?;
    let text = match json {
        true => serde_json::json!({ "settings": config.shown() }).to_string(),
        false => as_toml(&config),
    };
    writeln!(out, "{text}")?;
    Ok(config.warnings)
}

fn as_toml(config: &Config) -> String {
    let lines = config.shown().into_iter().map(|Shown { name, value, origin, .. }| match value {
        Some(value) => format!("{:<36} # {origin}", format!("{name} = {value}")),
        None => format!("{:<36} # not set", format!("# {name} =")),
    });
    lines.collect::<Vec<_>>().join("\n")
}
