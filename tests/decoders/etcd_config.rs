//! The reader of etcd's config file.

use beachdb_env::sim::SimDisk;
use beachdb_server::etcd_flags::{Invocation, translate};

/// Any file is translated or refused. A refusal is short, and safe for a terminal.
pub fn read(data: &[u8]) {
    let disk = SimDisk::new(1);
    disk.write_file("/etcd.yml", data);
    let words = ["etcd", "--config-file=/etcd.yml"].map(Into::into);

    if let Invocation::Refuse(problems) = translate(words, [], &disk) {
        for problem in problems {
            assert!(problem.len() < 1_000 && !problem.contains(char::is_control), "{problem:?}");
        }
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let files = [
        "name: a\nData-Dir:\t'd' # e\nmax-request-bytes: 1_572_864\nlog-outputs: [\nstderr\n]\n",
        "listen-client-urls: https://127.0.0.1:1,unix://a:0\nclient-transport-security: &t\n  \
         cert-file: c\n  auto-tls: yes\npeer-transport-security:\n  <<: [*t, {allowed-cn: [a]}]\n",
        "%YAML 1.1\n%TAG !e! tag:%41\n---\n? name\n: !!str >-\n  a\nx:\n- !e!a |2\n   b\n...\n",
        r#"{"log-level": "\e\u202e", "discovery-config": {"client": {"endpoints": ["e"]}}}"#,
        "a: &a [x, x]\nb: &b [*a, *a]\nname: [*b, *b]\ngrpc-keepalive-interval: 0x10\n",
    ];
    files.map(Vec::from).into()
}
