//! [`Logins`]: a node's own setting about authentication.

use std::str::FromStr;

/// Whether clients must log in.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Logins {
    /// The cluster's setting decides: `beachctl auth enable`.
    #[default]
    Cluster,
    /// Always, even before the cluster enables authentication.
    Required,
    /// Authentication is off, whatever the cluster's setting. The owner of the machine can regain
    /// access this way.
    Off,
}

impl Logins {
    /// The name of this value in settings.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Cluster => "cluster",
            Self::Required => "on",
            Self::Off => "off",
        }
    }
}

impl FromStr for Logins {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let all = [Self::Cluster, Self::Required, Self::Off];
        let found = all.into_iter().find(|logins| logins.name() == text);
        found.ok_or_else(|| format!("{text}: expected cluster, on, or off"))
    }
}
