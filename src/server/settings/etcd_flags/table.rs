//! The flags of etcd 3.4 to 3.6, and what `beachd etcd` does with each of them.

/// What happens to a flag.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rule {
    /// It becomes these flags of `beachd`. A switch needs no value.
    Translated { ours: &'static str, is_switch: bool },
    /// It tunes something that BeachDB lacks, or turns off a protection that BeachDB keeps.
    Ignored,
    /// Ignoring it would be unsafe, unless it is empty or has one of the `harmless` values.
    Refused { harmless: &'static [&'static str], advice: &'static str },
}

impl Rule {
    /// Whether the flag is a boolean, which never takes the next word.
    pub fn is_switch(self) -> bool {
        match self {
            Self::Translated { is_switch, .. } => is_switch,
            Self::Ignored => false,
            Self::Refused { harmless, .. } => harmless == OFF,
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
const NO_AUTO_TLS: Rule = refused(OFF, "create certificates with a CA of your own");
const NO_ALLOWED_NAMES: Rule = refused(&[], "use a CA that signs only the allowed certificates");
const ONE_PEER_CERTIFICATE: Rule =
    refused(&[], "give --peer-cert-file a certificate for both serverAuth and clientAuth");

/// The flags that are translated or refused.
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

    ("config-file", refused(&[], "pass its settings as flags or as ETCD_* variables")),
    ("wal-dir", refused(&[], "the log is always in the data directory")),
    ("force-new-cluster", refused(OFF, "run beachd recover --force-new-cluster once")),
    ("discovery", NO_DISCOVERY),
    ("discovery-srv", NO_DISCOVERY),
    ("discovery-token", NO_DISCOVERY),
    ("discovery-endpoints", NO_DISCOVERY),
    ("auto-tls", NO_AUTO_TLS),
    ("peer-auto-tls", NO_AUTO_TLS),
    ("cipher-suites", refused(&[], "all ciphers that beachd offers have forward secrecy and AEAD")),
    ("tls-min-version", refused(&["TLS1.2"], "clients may always use TLS 1.2 or 1.3")),
    ("tls-max-version", refused(&["TLS1.3"], "clients may always use TLS 1.2 or 1.3")),
    ("client-cert-allowed-hostname", NO_ALLOWED_NAMES),
    ("peer-cert-allowed-cn", NO_ALLOWED_NAMES),
    ("peer-cert-allowed-hostname", NO_ALLOWED_NAMES),
    ("peer-crl-file", refused(&[], "replace the CA to revoke the certificate of a node")),
    ("peer-client-cert-file", ONE_PEER_CERTIFICATE),
    ("peer-client-key-file", ONE_PEER_CERTIFICATE),
    ("host-whitelist", refused(&["*"], "use TLS, or plain beachd with --allow-hosts")),
    ("auth-token", refused(&["simple"], "beachd issues its own tokens, which work on every node")),
    ("enable-v2", refused(OFF, "only version 3 of the API is served")),
    ("experimental-enable-v2v3", refused(&[], "only version 3 of the API is served")),
    ("proxy", refused(&["off"], "every node accepts all requests, so connect to a node")),
];

/// The flags that are ignored, separated by white space. `*` stands for any text.
const IGNORED: &str = "
    auth-token-ttl backend-* bcrypt-cost bootstrap-defrag-threshold-megabytes client-cert-file
    client-key-file compact-hash-check-time compaction-* corrupt-check-time cors debug discovery-*
    distributed-tracing-* downgrade-check-time enable-distributed-tracing enable-grpc-gateway
    enable-log-rotation enable-pprof experimental-* feature-gates grpc-keepalive-*
    initial-cluster-token initial-election-tick-advance log-format log-output log-outputs
    log-package-levels log-rotation-config-json logger max-concurrent-streams max-learners
    max-request-bytes max-snapshots max-txn-ops max-wals memory-mlock metrics
    peer-skip-client-san-verification pre-vote proxy-* quota-backend-bytes raft-read-timeout
    raft-write-timeout self-signed-cert-validity snapshot-catchup-entries snapshot-count
    socket-reuse-* strict-reconfig-check unsafe-no-fsync v2-deprecation warning-*
    watch-progress-notify-interval";

/// The rule of a flag, whose name has no leading dashes; `None` if etcd has no such flag.
pub fn find(name: &str) -> Option<Rule> {
    let matches = |pattern: &str| match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => name == pattern,
    };
    let listed = RULES.iter().find(|(own, _)| *own == name).map(|(_, rule)| *rule);
    listed.or_else(|| IGNORED.split_whitespace().any(matches).then_some(Rule::Ignored))
}

/// The names of all flags that the table spells out.
pub fn names() -> impl Iterator<Item = &'static str> {
    let ignored = IGNORED.split_whitespace().filter(|name| !name.ends_with('*'));
    RULES.iter().map(|(name, _)| *name).chain(ignored)
}

/// The text of `--help`.
pub fn help() -> String {
    let mut translated = String::new();
    let mut refused = String::new();
    for (name, rule) in RULES {
        match rule {
            Rule::Translated { ours, .. } => translated += &format!("  --{name:<30}{ours}\n"),
            Rule::Refused { harmless, advice } => {
                let unless = harmless.iter().map(|value| format!("unless `{value}`: "));
                refused += &format!("  --{name:<30}{}{advice}\n", unless.collect::<String>());
            }
            Rule::Ignored => {}
        }
    }
    let ignored = IGNORED.replace("\n    ", "\n  ");
    format!(
        "Run BeachDB with the flags, the ETCD_* variables, and the default ports of etcd

Usage: beachd etcd [FLAGS]                    or a link to beachd that is named etcd
       beachd restore --from FILE -- [FLAGS]  create the data directory for these flags first
       beachd print-config -- [FLAGS]         show the resulting settings; also check-config

A flag overrides its variable, such as ETCD_DATA_DIR. Set other settings of beachd with BEACHD_* variables.

Translated:
{translated}
Refused:
{refused}
Ignored, with one line in the log:{ignored}
"
    )
}
