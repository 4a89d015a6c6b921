//! Passes the commands of etcd's API to a [`Sink`] that takes only requests.

use crate::clients::connection::{Incoming, Sink};
use beachdb_proto::internal::{Command, Operation};

/// [`Sink::act_as`] has named the user already.
pub(crate) fn submit(sink: &mut (impl Sink + ?Sized), command: &Command<'_>) {
    let Command { id: request_id, received_at, deadline, bytes, .. } = *command;
    if matches!(command.operation, Operation::Watch(watch) if watch.with_previous) {
        sink.include_previous(request_id);
    }
    command.as_request(|request| {
        sink.request(Incoming { request_id, request, received_at, deadline, bytes })
    });
    if command.is_stale && matches!(command.operation, Operation::Lease(_)) {
        sink.end_wait(request_id);
    }
}
