//! The certificates of both ports, and their limits. A limit that would have no effect is an error.

use super::settings::*;
use super::{ConfigError, Values, bad};
use crate::net::tls_config::{ClientPort, PeerPort, TlsFiles};
use beachdb_tls::{AllowedNames, Identity, Policy};
use std::path::{Path, PathBuf};

pub(super) fn read(s: &Values) -> Result<TlsFiles, ConfigError> {
    let mut tls = TlsFiles::default();
    tls.client = client_port(s, &mut tls)?;
    tls.peer = peer_port(s, &mut tls)?;
    Ok(tls)
}

fn client_port(s: &Values, tls: &mut TlsFiles) -> Result<Option<ClientPort>, ConfigError> {
    let mut own = identity(s, &TLS_CERT, &TLS_KEY)?;
    if own.is_none() && s.get(&TLS_AUTO) {
        own = Some(self_signed(s, "client", tls));
    }
    let limits =
        [&TLS_CLIENT_CRL.setting, &TLS_CLIENT_HOSTS.setting, &TLS_CLIENT_COMMON_NAMES.setting];
    check_has_ca(s, &limits, &TLS_CLIENT_CA)?;

    tls.client_policy = Policy {
        refuses_1_2: s.get(&TLS_MIN_VERSION) == "TLS1.3",
        refuses_1_3: s.get(&TLS_MAX_VERSION) == "TLS1.2",
        cipher_suites: s.list(&TLS_CIPHER_SUITES),
        names: AllowedNames {
            common: s.list(&TLS_CLIENT_COMMON_NAMES),
            hosts: s.list(&TLS_CLIENT_HOSTS),
        },
        ..Policy::default()
    };
    if tls.client_policy.refuses_1_2 && tls.client_policy.refuses_1_3 {
        return Err(bad("tls-max-version", "TLS1.2", "it is below --tls-min-version"));
    }

    let client_crl = s.find(&TLS_CLIENT_CRL);
    match (own, s.find(&TLS_CLIENT_CA)) {
        (Some(identity), client_ca) => Ok(Some(ClientPort { identity, client_ca, client_crl })),
        (None, Some(ca)) => Err(lacks(&TLS_CLIENT_CA, &ca, "--tls-cert and --tls-key")),
        (None, None) => Ok(None),
    }
}

fn peer_port(s: &Values, tls: &mut TlsFiles) -> Result<Option<PeerPort>, ConfigError> {
    let limits = [
        &PEER_TLS_CRL.setting,
        &PEER_TLS_HOSTS.setting,
        &PEER_TLS_COMMON_NAMES.setting,
        &PEER_TLS_CLIENT_CERT.setting,
    ];
    check_has_ca(s, &limits, &PEER_TLS_CA)?;
    tls.peer_crl = s.find(&PEER_TLS_CRL);
    tls.peer_policy.dials_as = identity(s, &PEER_TLS_CLIENT_CERT, &PEER_TLS_CLIENT_KEY)?;
    tls.peer_policy.names =
        AllowedNames { common: s.list(&PEER_TLS_COMMON_NAMES), hosts: s.list(&PEER_TLS_HOSTS) };

    let name = s.get(&PEER_TLS_NAME);
    match (identity(s, &PEER_TLS_CERT, &PEER_TLS_KEY)?, s.find(&PEER_TLS_CA)) {
        (Some(identity), Some(ca)) => {
            tls.checks_callers = s.get(&PEER_TLS_CHECK_CALLERS);
            Ok(Some(PeerPort { identity, ca, name }))
        }
        (Some(identity), None) => {
            let what = "--peer-tls-ca, because nodes verify each other's certificates";
            Err(lacks(&PEER_TLS_CERT, &identity.cert, what))
        }
        (None, Some(ca)) => Err(lacks(&PEER_TLS_CA, &ca, "--peer-tls-cert and --peer-tls-key")),
        (None, None) if s.get(&PEER_TLS_AUTO) => {
            tls.peer_policy.trusts_all_nodes = true;
            let identity = self_signed(s, "peer", tls);
            Ok(Some(PeerPort { ca: identity.cert.clone(), identity, name }))
        }
        (None, None) => Ok(None),
    }
}

/// The files have the same paths as in etcd, because scripts may read them.
fn self_signed(s: &Values, port: &str, tls: &mut TlsFiles) -> Identity {
    let dir = s.get(&DATA_DIR).join("fixtures").join(port);
    let identity = Identity { cert: dir.join("cert.pem"), key: dir.join("key.pem") };
    tls.self_signed.push(identity.clone());
    identity
}

fn check_has_ca(s: &Values, limits: &[&Setting], ca: &Key<PathBuf>) -> Result<(), ConfigError> {
    for limit in limits {
        if let (Some(value), None) = (s.value(limit.name), s.find(ca)) {
            let why = format!("this setting requires --{}", ca.setting.name);
            return Err(bad(limit.name, limit.form.show(value).as_str().unwrap_or_default(), why));
        }
    }
    Ok(())
}

fn identity(
    s: &Values,
    cert_key: &Key<PathBuf>,
    key_key: &Key<PathBuf>,
) -> Result<Option<Identity>, ConfigError> {
    let needs = |key: &Key<PathBuf>| format!("--{}", key.setting.name);
    match (s.find(cert_key), s.find(key_key)) {
        (Some(cert), Some(key)) => Ok(Some(Identity { cert, key })),
        (Some(cert), None) => Err(lacks(cert_key, &cert, &needs(key_key))),
        (None, Some(key)) => Err(lacks(key_key, &key, &needs(cert_key))),
        (None, None) => Ok(None),
    }
}

fn lacks(key: &Key<PathBuf>, value: &Path, what: &str) -> ConfigError {
    bad(key.setting.name, value.display(), format!("this setting requires {what}"))
}
