//! Logs in over TLS, changes two keys in one transaction, and watches both changes.

use beachdb_client::base::change::ChangeKind;
use beachdb_client::{Client, ClientOptions, LoginArgs, TlsArgs, WatchOptions};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let tls = TlsArgs { tls_ca: Some("certs/ca.pem".into()), ..TlsArgs::default() };
    let login = LoginArgs { user: Some("app".into()), token_file: Some("app.token".into()) };
    let mut options = ClientOptions::new(std::env::args().skip(1));
    options.tls = tls.load()?;
    options.login = login.load()?;
    let mut client = Client::with_options(options)?;

    // Take the job, unless another worker was faster.
    client.put(b"app/job", b"waiting")?;
    let txn = client
        .txn()
        .if_value(b"app/job", b"waiting")
        .put(b"app/job", b"running")
        .put(b"app/worker", b"anna")
        .commit()?;
    if !txn.succeeded {
        return Err("another worker has the job".into());
    }

    // Both changes have the transaction's revision.
    for change in client.watch(WatchOptions::prefix(b"app/").from(txn.seq)).take(2) {
        let change = change?;
        if let ChangeKind::Put { value, .. } = change.kind {
            println!("{} is {}", change.key.escape_ascii(), value.escape_ascii());
        }
    }
    Ok(())
}
