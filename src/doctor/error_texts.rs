//! Causes that surveys and STATUS carry only as English text. They select advice, and never decide
//! whether a finding is reported.

/// Why a node has not replied.
pub(crate) enum Silence {
    PortClosed,
    HostUnreachable,
    Timeout,
    NameUnresolved,
    LoginRefused,
    Other,
}

/// Classifies the error of a node in a survey, which may have been read from a file.
pub(crate) fn silence(error: &str) -> Silence {
    let refusals = ["UNAUTHENTICATED", "AUTH_FAILED", "does not know all users"];
    if refusals.iter().any(|refusal| error.contains(refusal)) {
        return Silence::LoginRefused;
    }
    match error.rsplit_once("connect: ") {
        Some((_, why)) if why.to_lowercase().contains("refused") => Silence::PortClosed,
        Some(_) => Silence::HostUnreachable,
        None if error.contains("timed out") => Silence::Timeout,
        None if error.contains("cannot resolve") => Silence::NameUnresolved,
        None => Silence::Other,
    }
}

/// Whether `read_only` of STATUS reports flushes that fail although the disk has space.
pub(crate) fn cannot_flush(read_only: &str) -> bool {
    read_only.contains("no sstable can be built")
}

/// Whether `read_only` of STATUS reports a disk with too few free inodes.
pub(crate) fn lacks_inodes(read_only: &str) -> bool {
    read_only.contains("inodes are free")
}
