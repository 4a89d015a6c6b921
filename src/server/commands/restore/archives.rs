//! The restore and the check of an archive of `beachctl backup --follow`.

use super::files::Progress;
use beachdb_archive::chain::Archive;
use beachdb_archive::folder::Folder;
use beachdb_base::shell::shell_path;
use beachdb_base::timeline::{Choice, show_time};
use beachdb_env::Env;
use beachdb_node::{ArchiveReport, ArchiveSource, RestoreError, RestoreOptions, RestorePlan};
use std::error::Error;
use std::io::Write;
use std::path::Path;

/// Calls `work` with the only cluster of the archive `from`. Progress and warnings go to `report`.
pub(crate) fn with_source<T>(
    env: &Env,
    from: &Path,
    folders: Vec<Folder>,
    report: fn(&str),
    work: impl FnOnce(&mut ArchiveSource<'_>) -> Result<T, RestoreError>,
) -> Result<(T, Vec<String>), RestoreError> {
    // After a restore, the newest uid may be the wrong one: a test, or a cluster that began empty.
    let [folder] = <[Folder; 1]>::try_from(folders).map_err(|folders| {
        let choices = folders.into_iter().map(|folder| {
            let from = shell_path(folder.dir());
            let chain = Archive::open(folder).and_then(|mut archive| archive.newest_chain());
            format!("\n  --from {from}    {}", chain.map_or_else(|e| e.to_string(), |it| it.span()))
        });
        let choices: String = choices.collect();
        RestoreError::of_source(from, format!("it has several cluster uids; choose one:{choices}"))
    })?;

    let progress = Progress::new(env, report);
    let on_progress =
        |done, last| progress.show(|| format!("replayed to revision {done} of {last}"));
    let mut source =
        ArchiveSource::open(env, folder).map_err(|it| RestoreError::of_source(from, it))?;
    source.on_progress = &on_progress;
    let result = work(&mut source)?;
    Ok((result, source.warnings))
}

/// Restores the archive `plan.from`. Returns its description, and the warnings.
pub(super) fn restore(
    env: &Env,
    folders: Vec<Folder>,
    plan: &mut RestorePlan,
    options: &RestoreOptions,
    report: fn(&str),
    choice: &mut Option<Choice>,
) -> Result<(String, Vec<String>), RestoreError> {
    with_source(env, &plan.from.clone(), folders, report, |source| {
        let end = source.restore(plan, options, choice)?;
        let time = show_time(end.unix_ms);
        Ok(format!(
            "an archive of uid {} that ends at revision {} of {time}",
            end.uid, end.revision
        ))
    })
}

/// Checks the folders of all clusters, and prints what can be restored.
pub(super) fn verify(
    env: &Env,
    folders: Vec<Folder>,
    out: &mut dyn Write,
) -> Result<(), Box<dyn Error>> {
    let mut all_faults = Vec::new();
    for folder in folders {
        let (dir, uid) = (folder.dir().display().to_string(), folder.uid());
        let ArchiveReport { chains, faults } = match ArchiveSource::open(env, folder)?.verify() {
            Ok(report) => report,
            Err(error) => ArchiveReport { chains: Vec::new(), faults: vec![error.to_string()] },
        };

        let verdict = if faults.is_empty() { "no damage" } else { "DAMAGED" };
        writeln!(out, "{dir} is an archive of uid {uid}, {verdict}")?;
        for (at, chain) in chains.iter().enumerate() {
            if at > 0 {
                writeln!(out, "  then a gap")?;
            }
            writeln!(out, "  can restore {}", chain.span())?;
        }
        all_faults.extend(faults.into_iter().map(|fault| format!("uid {uid}: {fault}")));
    }
    if all_faults.is_empty() { Ok(()) } else { Err(all_faults.join("\nbeachd: ").into()) }
}
