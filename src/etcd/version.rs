//! [`Version`]: the version of etcd that a node reports.

use std::fmt;
use std::str::FromStr;

/// Three plain numbers, because some clients accept nothing else.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Version([u16; 3]);

impl Version {
    /// The version without its patch number, as etcd reports it for the cluster.
    pub(crate) const fn of_cluster(self) -> Self {
        Self([self.0[0], self.0[1], 0])
    }

    /// Its first two numbers.
    #[must_use]
    pub const fn release(self) -> [u16; 2] {
        [self.0[0], self.0[1]]
    }

    /// The storage version. Before 3.6 there is none, and the other fields of 3.6 are missing too.
    pub(crate) fn of_storage(self) -> Option<String> {
        (self >= Self([3, 6, 0])).then(|| self.of_cluster().to_string())
    }
}

impl Default for Version {
    fn default() -> Self {
        Self([3, 6, 14])
    }
}

impl FromStr for Version {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let numbers: Result<Vec<u16>, _> = text.split('.').map(str::parse).collect();
        match numbers.as_deref() {
            Ok(&[3, minor, patch]) => Ok(Self([3, minor, patch])),
            _ => Err("expected a version of etcd 3, such as 3.5.33".to_owned()),
        }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.0;
        write!(f, "{major}.{minor}.{patch}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_has_three_numbers() {
        assert_eq!(crate::ETCD_VERSION.parse(), Ok(Version::default()));
        for text in ["", "3.6", "v3.6.0", "3.6.0-rc.1", "2.3.8", "3.6.0.1"] {
            assert!(text.parse::<Version>().is_err(), "{text}");
        }
    }
}
