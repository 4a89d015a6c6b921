//! Finds environment variables that look like settings but are not, so that a misspelled one is not
//! ignored silently.
//!
//! Kubernetes and Docker set variables of their own in every container, named after services: for
//! one called `beachd` these are `BEACHD_SERVICE_HOST`, `BEACHD_PORT=tcp://10.0.0.1:7400`,
//! `BEACHD_PORT_7400_TCP_ADDR`, and the like. They deserve no warning.

use super::nearest;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fmt;

/// Other prefixes of variables that users may expect instead of the program's own.
const OTHER_PREFIXES: [&str; 2] = ["BEACHDB_", "BEACH_"];

/// A variable that is ignored, although it looks like a setting.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IgnoredVariable {
    name: String,
    /// The variable whose name is nearly the same.
    meant: Option<String>,
    /// The program would have another setting if this variable had the meant name.
    pub is_misspelled: bool,
}

impl fmt::Display for IgnoredVariable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the environment variable {} is ignored because it is not a setting", self.name)?;
        self.meant.iter().try_for_each(|meant| write!(f, "; did you mean {meant}?"))
    }
}

/// The ignored variables of a program whose variables begin with `prefix`. `has_flag` returns
/// whether the command line has a flag, which takes precedence over its variable.
pub fn ignored_variables(
    prefix: &str,
    program: &clap::Command,
    has_flag: impl Fn(&clap::Arg) -> bool,
    variables: impl IntoIterator<Item = (OsString, OsString)>,
) -> Vec<IgnoredVariable> {
    let name_of = |flag: &clap::Arg| Some(flag.get_env()?.to_string_lossy().into_owned());
    let known: BTreeSet<String> = program.get_arguments().filter_map(name_of).collect();
    let overridden = program.get_arguments().filter(|flag| has_flag(flag));
    let overridden: BTreeSet<String> = overridden.filter_map(name_of).collect();
    let variables = BTreeMap::from_iter(variables);
    let mut ignored = Vec::new();
    for (name, value) in &variables {
        let (Some(name), value) = (name.to_str(), value.to_string_lossy()) else { continue };
        if known.contains(name) {
            continue;
        }
        let meant = match name.to_ascii_uppercase() {
            upper if known.contains(&upper) => Some(upper),
            _ => match name.strip_prefix(prefix) {
                Some(rest) if is_of_a_service(rest, &value) => continue,
                Some(rest) => {
                    let known = known.iter().filter_map(|name| name.strip_prefix(prefix));
                    nearest(rest, known).map(|rest| format!("{prefix}{rest}"))
                }
                None => {
                    let rest = OTHER_PREFIXES.iter().find_map(|other| name.strip_prefix(other));
                    let meant = rest.map(|rest| format!("{prefix}{rest}"));
                    let Some(meant) = meant.filter(|meant| known.contains(meant)) else { continue };
                    Some(meant)
                }
            },
        };
        let is_misspelled = meant.as_ref().is_some_and(|meant| {
            let actual = variables.get(&OsString::from(meant));
            !overridden.contains(meant) && actual.is_none_or(|actual| *actual != *value)
        });
        ignored.push(IgnoredVariable { name: name.to_owned(), meant, is_misspelled });
    }
    ignored
}

/// Whether Kubernetes or Docker set the variable for a service: `SERVICE_HOST`, `SERVICE_PORT`,
/// `SERVICE_PORT_NAME`, `PORT`, `PORT_7400_TCP`, or `PORT_7400_TCP_ADDR`, perhaps after the rest of
/// the service's name.
fn is_of_a_service(rest: &str, value: &str) -> bool {
    let is = |words: &[&str]| match words {
        ["SERVICE", "HOST"] | ["SERVICE", "PORT", ..] => true,
        ["PORT"] => value.contains("://"),
        ["PORT", port, "TCP" | "UDP" | "SCTP", rest @ ..] => {
            port.parse::<u16>().is_ok() && matches!(rest, [] | ["PROTO" | "PORT" | "ADDR"])
        }
        _ => false,
    };
    let words: Vec<&str> = rest.split('_').collect();
    (0..words.len()).any(|at| is(&words[at..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ignored(variables: &[(&str, &str)]) -> Vec<String> {
        let known = ["BEACHD_DATA_DIR", "BEACHD_LISTEN", "BEACHD_HTTP"];
        let known = known.map(|name| clap::Arg::new(name).long(name).env(name));
        let program = clap::Command::new("beachd").args(known);
        let variables = variables.iter().map(|(name, value)| (name.into(), value.into()));
        let ignored = ignored_variables("BEACHD_", &program, |_| false, variables);
        ignored.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_misspelled_variable_is_named_with_the_nearest_one() {
        for (name, meant) in [
            ("BEACHD_DATADIR", "; did you mean BEACHD_DATA_DIR?"),
            ("BEACHD_LISTN", "; did you mean BEACHD_LISTEN?"),
            ("beachd_data_dir", "; did you mean BEACHD_DATA_DIR?"),
            ("BEACHDB_DATA_DIR", "; did you mean BEACHD_DATA_DIR?"),
            ("BEACHD_PORT", "it is not a setting"),
            ("BEACHD_COLOUR", "it is not a setting"),
        ] {
            let told = ignored(&[(name, "7400"), ("PATH", "/bin")]);
            assert!(
                told.len() == 1 && told[0].contains(name) && told[0].ends_with(meant),
                "{told:?}"
            );
        }
    }

    #[test]
    fn variables_of_services_and_other_programs_are_no_mistake() {
        let told = ignored(&[
            ("BEACHD_DATA_DIR", "/x"),
            ("BEACHD_PORT", "tcp://10.0.0.1:7400"),
            ("BEACHD_SERVICE_HOST", "10.0.0.1"),
            ("BEACHD_SERVICE_PORT", "7400"),
            ("BEACHD_SERVICE_PORT_CLIENT", "7400"),
            ("BEACHD_PORT_7400_TCP", "tcp://10.0.0.1:7400"),
            ("BEACHD_PORT_7400_TCP_PROTO", "tcp"),
            ("BEACHD_PORT_7400_TCP_PORT", "7400"),
            ("BEACHD_PORT_7400_TCP_ADDR", "10.0.0.1"),
            ("BEACHD_PEERS_SERVICE_HOST", "10.0.0.1"),
            ("BEACHD_PEERS_PORT", "tcp://10.0.0.1:7401"),
            ("BEACHD_HTTP_PORT_7402_TCP_ADDR", "10.0.0.1"),
            ("BEACHDB_SERVICE_HOST", "10.0.0.1"),
            ("BEACHCTL_USER", "root"),
        ]);
        assert_eq!(told, [""; 0]);
    }
}
