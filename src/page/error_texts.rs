//! Causes that STATUS and the slow log carry only as text.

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

/// The duration of a slow request in nanoseconds, unless its sentence blames a disk or the client.
pub fn wait_without_cause(sentence: &str) -> Option<u64> {
    let (times, cause) = sentence.split_once(": ")?;
    if ["disk", "sync", "client"].iter().any(|word| cause.contains(word)) {
        return None;
    }
    let (number, unit) = times.split_once(" of ")?.1.split_once(' ')?;
    let unit_ns = match unit {
        "ms" => 1e6,
        "s" => 1e9,
        _ => return None,
    };
    Some((number.parse::<f64>().ok()? * unit_ns) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::Nanos;
    use beachdb_base::breakdown::Breakdown;
    use beachdb_base::trace::Stage;

    #[test]
    fn only_a_disk_or_the_client_is_a_cause() {
        let causes = [Stage::Append, Stage::Sync, Stage::ReadJob, Stage::Flush];
        for stage in Stage::ALL.into_iter().filter(|stage| *stage != Stage::Total) {
            for ns in [250_000_000, 2_500_000_000] {
                let mut path = Breakdown::begun(Nanos::ZERO, 0);
                path.until(stage, Nanos(ns));
                let expected = if causes.contains(&stage) { None } else { Some(ns) };
                assert_eq!(wait_without_cause(&path.sentence(true)), expected, "{stage:?}");
            }
        }
    }
}
