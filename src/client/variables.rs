//! [`ClientOptions::from_env`]: the environment variables of `beachctl`.

use crate::{ClientOptions, LoginArgs, TlsArgs};
use beachdb_base::ignored_variables;
use clap::error::{ContextKind, ErrorKind};
use clap::{CommandFactory, Parser};

/// Why the environment has no usable options.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct EnvError(String);

#[derive(Parser)]
struct Variables {
    #[arg(
        long,
        env = "BEACHCTL_ENDPOINTS",
        value_delimiter = ',',
        default_value = "127.0.0.1:7400"
    )]
    endpoints: Vec<String>,
    #[arg(long, env = "BEACHCTL_CLUSTER")]
    cluster: Option<String>,
    #[command(flatten)]
    tls: TlsArgs,
    #[command(flatten)]
    login: LoginArgs,
}

impl ClientOptions {
    /// The default options, with the endpoints, cluster, certificates, and login that `beachctl`
    /// would take from its variables: `BEACHCTL_ENDPOINTS`, `BEACHCTL_CLUSTER`, `BEACHCTL_TLS`,
    /// `BEACHCTL_TLS_CA`, `BEACHCTL_TLS_CERT`, `BEACHCTL_TLS_KEY`, `BEACHCTL_TLS_SERVER_NAME`,
    /// `BEACHCTL_USER`, and `BEACHCTL_TOKEN_FILE`.
    ///
    /// # Errors
    /// A variable is misspelled, is invalid, or lacks its partner, or its file cannot be read.
    pub fn from_env() -> Result<Self, EnvError> {
        let parser = Variables::command();
        let ignored = ignored_variables("BEACHCTL_", &parser, |_| false, std::env::vars_os());
        if let Some(variable) = ignored.iter().find(|variable| variable.is_misspelled) {
            return Err(EnvError(variable.to_string()));
        }

        let Variables { endpoints, cluster, tls, login } =
            Variables::try_parse_from([""]).map_err(|error| describe(&error, &parser))?;
        Ok(Self {
            cluster: cluster.unwrap_or_default(),
            tls: tls.load().map_err(|error| EnvError(error.to_string()))?,
            login: login.load().map_err(|error| EnvError(error.to_string()))?,
            ..Self::new(endpoints)
        })
    }
}

/// The parser names a flag, which the program does not have.
fn describe(error: &clap::Error, parser: &clap::Command) -> EnvError {
    let named = error.get(ContextKind::InvalidArg).map(ToString::to_string).unwrap_or_default();
    let is_named = |arg: &&clap::Arg| {
        named.split([' ', ',']).any(|word| word.strip_prefix("--") == arg.get_long())
    };
    let variables = parser.get_arguments().filter(is_named).filter_map(clap::Arg::get_env);
    let variables = Vec::from_iter(variables.map(|name| name.to_string_lossy())).join(" and ");
    EnvError(match error.kind() {
        ErrorKind::MissingRequiredArgument => format!("also set {variables}"),
        ErrorKind::InvalidUtf8 => "a variable of beachctl is not UTF-8".into(),
        _ => format!("the value of {variables} is invalid"),
    })
}
