//! The flags of etcd 3.4 to 3.7, and what `beachd etcd` does with each of them.

use super::ignored;

/// What happens to a flag.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rule {
    /// It becomes these flags of `beachd`. A switch needs no value.
    Translated {
        /// The flags, with their dashes.
        ours: &'static str,
        /// Whether etcd's flag is a boolean.
        is_switch: bool,
    },
    /// It is accepted with this warning, unless it has one of the `harmless` values.
    Differs {
        /// The values that describe what BeachDB does.
        harmless: &'static [&'static str],
        /// How BeachDB differs.
        warning: &'static str,
    },
    /// It is safe to ignore. [`help`] gives the reason.
    Ignored,
    /// Only its prefix is known. It is ignored with its own warning, because that may be unsafe.
    Unknown,
    /// Ignoring it would be unsafe, unless it is empty or has one of the `harmless` values.
    Refused {
        /// The values that describe what BeachDB does.
        harmless: &'static [&'static str],
        /// What to do instead.
        advice: &'static str,
    },
}

impl Rule {
    /// Whether the flag is a boolean, which never takes the next word.
    pub fn is_switch(self) -> bool {
        match self {
            Self::Translated { is_switch, .. } => is_switch,
            Self::Ignored | Self::Unknown => false,
            Self::Refused { harmless, .. } | Self::Differs { harmless, .. } => harmless == OFF,
        }
    }
}

const OFF: &[&str] = &["false"];

const fn to(ours: &'static str) -> Rule {
    Rule::Translated { ours, is_switch: false }
}

const fn switch(ours: &'static str) -> Rule {
    Rule::Translated { ours, is_switch: true }
}

const fn refused(harmless: &'static [&'static str], advice: &'static str) -> Rule {
    Rule::Refused { harmless, advice }
}

const NO_DISCOVERY: Rule = refused(&[], "list the members in --initial-cluster");
const ONLY_V3: &str = "only version 3 of the API is served, so clients of version 2 fail";
const OWN_TOKENS: &str = "BeachDB issues its own logins, which work on every node and expire \
    after about an hour without use; it accepts no JWT";
const NO_QUOTA: &str =
    "BeachDB has no quota, and its data can fill the disk; limit the volume instead";

const fn differs(harmless: &'static [&'static str], warning: &'static str) -> Rule {
    Rule::Differs { harmless, warning }
}

/// The flags that are not ignored.
#[rustfmt::skip]
const RULES: &[(&str, Rule)] = &[
    ("name", to("--node-id and --node-name")),
    ("data-dir", to("--data-dir")),
    ("listen-client-urls", to("--listen")),
    ("listen-client-http-urls", to("--listen")),
    ("listen-peer-urls", to("--peer-listen")),
    ("listen-metrics-urls", to("--http")),
    ("advertise-client-urls", to("--advertise")),
    ("initial-advertise-peer-urls", to("--advertise-peer")),
    ("initial-cluster", to("--initial-cluster")),
    ("initial-cluster-state", to("--join")),
    ("initial-cluster-token", to("--cluster-id")),
    ("cert-file", to("--tls-cert")),
    ("key-file", to("--tls-key")),
    ("trusted-ca-file", to("--tls-client-ca")),
    ("client-cert-auth", switch("--tls-client-ca")),
    ("client-crl-file", to("--tls-client-crl")),
    ("peer-cert-file", to("--peer-tls-cert")),
    ("peer-key-file", to("--peer-tls-key")),
    ("peer-trusted-ca-file", to("--peer-tls-ca")),
    ("peer-client-cert-auth", switch("--peer-tls-ca")),
    ("heartbeat-interval", to("--heartbeat")),
    ("election-timeout", to("--election-timeout")),
    ("auto-compaction-retention", to("--history")),
    ("auto-compaction-mode", to("--history")),
    ("log-level", to("--log")),
    ("log-outputs", to("--log-outputs")),
    ("config-file", to("--config")),
    ("wal-dir", to("--raft-dir")),
    ("force-new-cluster", switch("beachd recover")),
    ("auto-tls", switch("--tls-auto")),
    ("peer-auto-tls", switch("--peer-tls-auto")),
    ("cipher-suites", to("--tls-cipher-suites")),
    ("tls-min-version", to("--tls-min-version")),
    ("tls-max-version", to("--tls-max-version")),
    ("client-cert-allowed-cn", to("--tls-client-common-names")),
    ("client-cert-allowed-hostname", to("--tls-client-hosts")),
    ("peer-cert-allowed-cn", to("--peer-tls-common-names")),
    ("peer-cert-allowed-hostname", to("--peer-tls-hosts")),
    ("peer-skip-client-san-verification", switch("--peer-tls-check-callers")),
    ("experimental-peer-skip-client-san-verification", switch("--peer-tls-check-callers")),
    ("peer-crl-file", to("--peer-tls-crl")),
    ("peer-client-cert-file", to("--peer-tls-client-cert")),
    ("peer-client-key-file", to("--peer-tls-client-key")),
    ("host-whitelist", to("--etcd-json-hosts")),
    ("enable-grpc-gateway", switch("--etcd-json")),
    ("max-request-bytes", to("--etcd-max-request-size")),
    ("grpc-keepalive-interval", to("--keepalive-interval")),
    ("grpc-keepalive-timeout", to("--keepalive-timeout")),
    ("max-txn-ops", to("--etcd-max-txn-ops")),

    ("auth-token", differs(&["simple"], OWN_TOKENS)),
    ("auth-token-ttl", differs(&[], OWN_TOKENS)),
    ("quota-backend-bytes", differs(&["0"], NO_QUOTA)),
    ("enable-v2", differs(OFF, ONLY_V3)),
    ("experimental-enable-v2v3", differs(&[], ONLY_V3)),
    ("enable-log-rotation", differs(OFF, "BeachDB does not rotate its log files; use logrotate")),

    ("discovery", NO_DISCOVERY),
    ("discovery-srv", NO_DISCOVERY),
    ("discovery-token", NO_DISCOVERY),
    ("discovery-endpoints", NO_DISCOVERY),
    ("proxy", refused(&["off"], "every node accepts all requests, so connect to a node")),
];

/// Released versions accept every flag with one of these prefixes.
const ACCEPTED_PREFIXES: [&str; 9] = [
    "backend-",
    "compaction-",
    "discovery-",
    "distributed-tracing-",
    "experimental-",
    "grpc-keepalive-",
    "proxy-",
    "socket-reuse-",
    "warning-",
];

/// The rule of a flag, whose name has no leading dashes; `None` if etcd has no such flag.
pub fn find(name: &str) -> Option<Rule> {
    if let Some((_, rule)) = RULES.iter().find(|(own, _)| *own == name) {
        Some(*rule)
    } else if ignored::names().any(|own| own == name) {
        Some(Rule::Ignored)
    } else if ACCEPTED_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
        Some(Rule::Unknown)
    } else {
        None
    }
}

/// The setting that takes the value of a translated flag.
pub fn setting_of(name: &str) -> &'static str {
    match find(name) {
        Some(Rule::Translated { ours, .. }) => ours.trim_start_matches('-'),
        _ => unreachable!("--{name} is not translated"),
    }
}

/// The first flag of etcd that is translated into this one, which has its dashes.
pub fn flag_for(own: &str) -> Option<&'static str> {
    let is_it = |rule: &Rule| matches!(rule, Rule::Translated { ours, .. } if *ours == own);
    RULES.iter().find(|(_, rule)| is_it(rule)).map(|(name, _)| *name)
}

/// The names of all flags that the table spells out.
pub fn names() -> impl Iterator<Item = &'static str> {
    RULES.iter().map(|(name, _)| *name).chain(ignored::names())
}

/// The text of `--help`.
pub fn help() -> String {
    let mut translated = String::new();
    let mut different = String::new();
    let mut refused = String::new();
    for (name, rule) in RULES {
        match rule {
            Rule::Translated { ours, .. } => translated += &format!("  --{name:<29} {ours}\n"),
            Rule::Refused { harmless, advice } => {
                let unless = harmless.iter().map(|value| format!("unless `{value}`: "));
                refused += &format!("  --{name}\n      {}{advice}\n", unless.collect::<String>());
            }
            Rule::Differs { warning, .. } => different += &format!("  --{name}\n      {warning}\n"),
            Rule::Ignored | Rule::Unknown => {}
        }
    }

    let mut ignored = String::new();
    for (reason, names) in ignored::BY_REASON {
        let names = Vec::from_iter(names.split_whitespace()).join(" ");
        ignored += &format!("\n  {reason}:\n    {names}");
    }
    let unknown = ACCEPTED_PREFIXES.join("* ");
    format!(
        "Run BeachDB with the flags, the ETCD_* variables, and the default ports of etcd

Usage: beachd etcd [FLAGS]                    or a link named etcd
       beachd restore --from FILE -- [FLAGS]  create the data directory first
       beachd print-config -- [FLAGS]         show the resulting settings

A flag overrides its variable, such as ETCD_DATA_DIR. Set other settings of beachd with BEACHD_* variables.

Translated:
{translated}
Accepted, with a warning:
{different}
Refused:
{refused}
Ignored, with one line in the log:{ignored}
  Other flags with these prefixes are unknown, so each also gets a warning:
    {unknown}*
"
    )
}
