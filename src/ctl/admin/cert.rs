//! cert: creates a certificate authority (CA), and the certificates of nodes and clients.
#![allow(clippy::disallowed_methods, reason = "a tool reads and writes the user's files")]

use super::init::DEFAULT_ADMIN;
use crate::cli::args::Cert;
use crate::text::output::{Failure, Output};
use beachdb_env::os::special_files::write_file;
use beachdb_env::os::wall_clock;
use beachdb_tls::{Authority, Issued};
use serde_json::json;
use std::fs;
use std::path::{Path, PathBuf};

const CA: &str = "ca";
const MAX_PEM_BYTES: usize = 1 << 20;

fn paths(dir: &Path, name: &str) -> [PathBuf; 2] {
    ["pem", "key"].map(|extension| dir.join(format!("{name}.{extension}")))
}

pub(crate) fn run(out: Output, args: &Cert) -> Result<(), Failure> {
    let now = wall_clock();
    let [ca_cert, ca_key] = paths(&args.dir, CA);
    let is_new = !ca_cert.exists() && !ca_key.exists();
    let read = |path: &Path| crate::text::files::read_text(path, MAX_PEM_BYTES);
    let ca = if is_new {
        Authority::create(now).map_err(Failure::Failed)?
    } else {
        Issued { cert: read(&ca_cert)?, key: read(&ca_key)? }
    };
    let authority = Authority::open(&ca)
        .map_err(|why| Failure::Failed(format!("{}: {why}", ca_cert.display())))?;

    // All certificates are issued first, so that a wrong name leaves no files.
    let mut all = vec![(CA, ca)];
    for node in &args.nodes {
        let hosts: Vec<&str> = node.split(',').collect();
        all.push((hosts[0], authority.issue_node(&hosts, now, args.days).map_err(Failure::Usage)?));
    }
    let mut clients: Vec<&str> = args.client.iter().map(String::as_str).collect();
    if is_new && !clients.contains(&DEFAULT_ADMIN) {
        clients.push(DEFAULT_ADMIN);
    }
    for name in clients {
        all.push((name, authority.issue_client(name, now, args.days).map_err(Failure::Usage)?));
    }
    for (at, (name, _)) in all.iter().enumerate() {
        if all[..at].iter().any(|(other, _)| other == name) {
            return Err(Failure::Usage(format!("two certificates would have the file {name}.pem")));
        }
        let [has_cert, has_key] = paths(&args.dir, name).map(|path| path.exists());
        if !args.renew && (has_cert != has_key || has_cert && is_new) {
            return Err(Failure::Failed(format!(
                "the files of {name} are incomplete, or from another CA; --renew replaces them"
            )));
        }
    }

    fs::create_dir_all(&args.dir).map_err(|e| Failure::cannot("create", &args.dir, e))?;
    for (name, issued) in all {
        store(out, paths(&args.dir, name), &issued, args.renew && name != CA)?;
    }
    Ok(())
}

fn store(
    out: Output,
    [cert, key]: [PathBuf; 2],
    issued: &Issued,
    replaces: bool,
) -> Result<(), Failure> {
    let is_created = replaces || !cert.exists();
    if is_created {
        write_file(&key, 0o600, &issued.key).map_err(|e| Failure::cannot("write", &key, e))?;
        write_file(&cert, 0o644, &issued.cert).map_err(|e| Failure::cannot("write", &cert, e))?;
    }

    let (cert, key) = (cert.to_string_lossy(), key.to_string_lossy());
    let verb = if is_created { "created" } else { "kept" };
    let document = json!({"certificate": cert, "key": key, "created": is_created});
    Ok(out.line(&format!("{verb} {cert} and {key}"), &document)?)
}
