//! Causes that STATUS carries only as text.

/// Rewords the error of a link to `at` like that of a client, so that the doctor recognizes it.
pub fn as_client_error(at: &str, error: &str) -> String {
    match error {
        _ if error.starts_with("no answer") => format!("{at}: timed out: {error}"),
        _ if error.contains("refused") && !error.starts_with("connect") => {
            format!("{at}: connect: {error}")
        }
        _ => format!("{at}: {error}"),
    }
}
