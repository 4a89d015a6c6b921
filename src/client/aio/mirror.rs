//! [`Mirror`]: a copy of a prefix that a task keeps current.

use super::Client;
use super::driver::Tasks;
use crate::core::mirror::Mirrored;
use crate::{ClientError, MirrorOptions, View};
use std::time::Duration;

/// A [mirror](crate::mirror) with a task of its own, which ends soon after the mirror is dropped.
#[derive(Debug)]
#[must_use = "dropping a mirror stops it"]
pub struct Mirror(Mirrored<Tasks>);

/// # Mirrors
impl Client {
    /// Loads the keys that begin with `prefix`, and keeps this [copy](crate::mirror) current.
    pub async fn mirror(&self, prefix: impl AsRef<[u8]>) -> Result<Mirror, ClientError> {
        self.mirror_with(MirrorOptions::prefix(prefix)).await
    }

    /// Like [`Client::mirror`], with another limit on its size.
    pub async fn mirror_with(&self, options: MirrorOptions) -> Result<Mirror, ClientError> {
        // Each page of the load has its own deadline.
        self.wait(Duration::MAX, Mirrored::start(self.waiting_caller(), options)).await.map(Mirror)
    }
}

impl Mirror {
    /// The newest copy. It sends no request.
    #[must_use]
    pub fn view(&self) -> View {
        self.0.view()
    }

    /// Waits until a key has changed since the last call, and returns the newest copy. If the
    /// future is dropped, the next call returns that change. See [`crate::Mirror::changed`] for
    /// errors.
    pub async fn changed(&mut self) -> Result<View, ClientError> {
        self.0.changed().await
    }

    /// The time since the mirror was last known to be current; see
    /// [`crate::Mirror::age`].
    #[must_use]
    pub fn age(&self) -> Duration {
        self.0.age()
    }

    /// Why the mirror does not follow the cluster now.
    #[must_use]
    pub fn error(&self) -> Option<ClientError> {
        self.0.error()
    }
}
