//! [`ClientTls`]: the certificates of a client, which follow their files.

use super::pem::{bad, read_revocations};
use super::policy::{NodeVerifier, Policy};
use super::refusal::RefusedName;
use super::{
    ANY_NAME, Clients, Identity, Session, TlsError, fingerprint, mismatch, names, provider,
    read_authorities, read_identity, read_system_authorities, server_name,
};
use beachdb_env::Disk;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// What a client needs to speak TLS. The client checks the files before each new connection, so it
/// uses a renewed certificate or a replaced CA without a restart.
#[derive(Clone, Debug)]
pub struct ClientTls {
    files: Arc<Files>,
    loaded: Arc<Mutex<Loaded>>,
    /// The name that every server must have, whatever its address.
    name: Option<ServerName<'static>>,
    /// The names of servers that are dialed by address.
    called: BTreeMap<String, String>,
    /// The protocol that every handshake offers (ALPN).
    protocol: Option<Vec<u8>>,
    /// The encoded alternative names of its own certificate.
    pub(crate) alternative_names: Vec<u8>,
}

#[derive(Debug)]
struct Files {
    ca: Option<PathBuf>,
    identity: Option<Identity>,
}

#[derive(Debug)]
struct Loaded {
    config: Arc<ClientConfig>,
    /// The fingerprint of the files from which `config` was read.
    fingerprint: u64,
}

impl ClientTls {
    /// Reads the files. `ca` signs the certificates of servers, and defaults to the authorities
    /// that this system trusts. `identity` is sent to a server that asks for it. A server's
    /// certificate must have `name`, which defaults to the name in its address.
    pub fn load(
        disk: &dyn Disk,
        ca: Option<&Path>,
        identity: Option<&Identity>,
        name: Option<&str>,
    ) -> Result<Self, TlsError> {
        let name = name.map(server_name).transpose()?;
        let files = Files { ca: ca.map(Path::to_path_buf), identity: identity.cloned() };
        let fingerprint = files.fingerprint(disk);
        let (config, alternative_names) = files.read(disk)?;
        Ok(Self {
            files: Arc::new(files.absolute()),
            loaded: Arc::new(Mutex::new(Loaded { config: Arc::new(config), fingerprint })),
            name,
            called: BTreeMap::new(),
            protocol: None,
            alternative_names,
        })
    }

    /// Reads the files with which a node dials the others. The node must not [reload](Self::reload)
    /// the result, which would drop its revocation lists.
    pub fn of_node(
        disk: &dyn Disk,
        identity: &Identity,
        nodes: Clients<'_>,
        policy: &Policy,
    ) -> Result<Self, TlsError> {
        let Clients { ca, crl, name } = nodes;
        let identity = policy.dials_as.as_ref().unwrap_or(identity);
        let tls =
            Self::load(disk, Some(ca), Some(identity), name.filter(|name| *name != ANY_NAME))?;

        let roots = Arc::new(read_authorities(disk, ca)?);
        let lists = crl.map(|path| read_revocations(disk, path)).transpose()?.unwrap_or_default();
        let authority = WebPkiServerVerifier::builder_with_provider(roots, provider());
        let authority = authority.with_crls(lists).only_check_end_entity_revocation();
        let authority = authority.build().map_err(|e| bad(crl.unwrap_or(ca), &e))?;

        let verifier = Arc::new(NodeVerifier { authority, policy: policy.clone() });
        Arc::make_mut(&mut tls.loaded().config).dangerous().set_certificate_verifier(verifier);
        Ok(tls)
    }

    /// Reads the files again if they have changed. If they cannot be used, the last good ones stay,
    /// because a renewal may have replaced only one of them so far.
    pub fn reload(&self, disk: &dyn Disk) {
        let fingerprint = self.files.fingerprint(disk);
        if fingerprint != self.loaded().fingerprint
            && let Ok((config, _)) = self.files.read(disk)
        {
            *self.loaded() = Loaded { config: Arc::new(config), fingerprint };
        }
    }

    /// For callers that resolve names themselves: the server at `address` is `endpoint`,
    /// `HOST:PORT`, and must have a certificate for that name.
    #[must_use]
    pub fn calling(mut self, address: String, endpoint: &str) -> Self {
        self.called.insert(address, endpoint.to_owned());
        self
    }

    /// Offers this protocol (ALPN) in every handshake, as servers of HTTP/2 want it: `h2`.
    #[must_use]
    pub fn offering(self, protocol: &str) -> Self {
        Self { protocol: Some(protocol.into()), ..self }
    }

    /// A connection to `endpoint`, `HOST:PORT`.
    pub fn connect(&self, endpoint: &str) -> Result<Session, TlsError> {
        let name = match &self.name {
            Some(name) => name.clone(),
            None => server_name(host(self.called.get(endpoint).map_or(endpoint, String::as_str)))?,
        };
        let config = Arc::clone(&self.loaded().config);
        let connection =
            ClientConnection::new_with_alpn(config, name, Vec::from_iter(self.protocol.clone()))
                .map_err(|e| TlsError::BadName { name: format!("{endpoint}: {e}") })?;
        Ok(Session::new(connection.into(), RefusedName::default(), None))
    }

    #[cfg(test)]
    pub(crate) fn with_config(disk: &dyn Disk, config: ClientConfig) -> Self {
        let tls = Self::load(disk, Some(Path::new("/ca.pem")), None, None).unwrap();
        tls.loaded().config = Arc::new(config);
        tls
    }

    fn loaded(&self) -> MutexGuard<'_, Loaded> {
        self.loaded.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Files {
    /// Returns the configuration, and the alternative names of the client's certificate.
    fn read(&self, disk: &dyn Disk) -> Result<(ClientConfig, Vec<u8>), TlsError> {
        let ca = self.ca.as_deref();
        let roots = match ca {
            Some(path) => read_authorities(disk, path)?,
            None => read_system_authorities(disk)?,
        };
        let bad_roots = |e: rustls::Error| bad(ca.unwrap_or(Path::new("TLS")), &e);
        let builder = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(bad_roots)?
            .with_root_certificates(roots);
        let mut alternative_names = Vec::new();
        let mut config = match &self.identity {
            None => builder.with_no_client_auth(),
            Some(identity) => {
                let (chain, key) = read_identity(disk, identity)?;
                alternative_names.extend(chain.iter().take(1).flat_map(names::alternative));
                builder.with_client_auth_cert(chain, key).map_err(|e| mismatch(identity, &e))?
            }
        };
        config.resumption = Resumption::disabled();
        Ok((config, alternative_names))
    }

    fn fingerprint(&self, disk: &dyn Disk) -> u64 {
        let own = self.identity.iter().flat_map(|identity| [&identity.cert, &identity.key]);
        fingerprint(disk, self.ca.iter().chain(own).map(PathBuf::as_path))
    }

    /// The program may change its working directory. Links stay, because a renewal may replace
    /// them.
    fn absolute(self) -> Self {
        let absolute = |path: PathBuf| std::path::absolute(&path).unwrap_or(path);
        let identity = self
            .identity
            .map(|Identity { cert, key }| Identity { cert: absolute(cert), key: absolute(key) });
        Self { ca: self.ca.map(absolute), identity }
    }
}

/// `HOST` of `HOST:PORT`, without the brackets of an IPv6 address.
pub(crate) fn host(endpoint: &str) -> &str {
    let host = endpoint.rsplit_once(':').map_or(endpoint, |(host, _)| host);
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}
