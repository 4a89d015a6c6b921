//! The sentence about the archive that `status`, `doctor`, and the page share.

use crate::survey::{grouped, time};
use beachdb_proto::documents::ArchiveStatus;

/// How much a restore from the archive would lose now.
#[must_use]
pub fn loss(archive: &ArchiveStatus) -> String {
    let span = |ms: u64| time(ms.saturating_mul(1_000_000));
    let loss = match (archive.lag_entries, archive.lag_ms) {
        (Some(0), _) => "a restore would lose nothing".to_owned(),
        (Some(entries), Some(ms)) => {
            format!(
                "a restore would lose {} log entries, from the last {}",
                grouped(entries),
                span(ms)
            )
        }
        (Some(entries), None) => format!("a restore would lose {} log entries", grouped(entries)),
        (None, _) if archive.silent_ms.is_some() => "it has no complete base yet".to_owned(),
        (None, _) => return "no archiver has reported since the node started".to_owned(),
    };
    match archive.silent_ms.filter(|_| archive.late) {
        Some(ms) => format!("{loss}; the archiver's last report was {} ago", span(ms)),
        None => loss,
    }
}

/// The same, after a word for its state.
#[must_use]
pub fn summary(archive: &ArchiveStatus) -> String {
    let state = match archive {
        ArchiveStatus { late: true, .. } => "late",
        ArchiveStatus { index: None, .. } => "starting",
        _ => "current",
    };
    format!("{state}; {}", loss(archive))
}
