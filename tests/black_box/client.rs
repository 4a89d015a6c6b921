//! The guarantees, as a program sees them through the client library.

mod aio;
mod forwarding;
mod identity;
mod requests;
mod services;

use beachdb_base::batch::WriteBatch;
use beachdb_client::{Client, ClientError, ClientOptions, ErrorCode};
use std::fmt::Debug;
use std::time::Duration;
use testkit::PATIENCE;

const HOUR: Duration = Duration::from_secs(3_600);

fn options(endpoints: impl IntoIterator<Item = impl Into<String>>) -> ClientOptions {
    ClientOptions { timeout: PATIENCE, ..ClientOptions::new(endpoints) }
}

fn value(client: &mut Client, key: &str) -> Option<String> {
    let found = client.get(key.as_bytes()).unwrap()?;
    Some(String::from_utf8(found.value.to_vec()).unwrap())
}

fn puts(keys: &[&str]) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for key in keys {
        batch.put(key.as_bytes(), b"v").unwrap();
    }
    batch
}

#[track_caller]
fn assert_refused<T: Debug>(outcome: Result<T, ClientError>, code: ErrorCode) {
    let error = outcome.unwrap_err();
    assert_eq!(error.code(), Some(code), "{error}");
}
