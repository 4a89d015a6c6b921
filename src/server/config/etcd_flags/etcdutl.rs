//! Lets `beachd restore` take the arguments of `etcdutl snapshot restore`.

use std::ffi::OsString;

/// The flags that describe the member, and that `beachd restore` lacks or reads differently.
const OF_MEMBER: [&str; 5] = [
    "--name",
    "--initial-cluster",
    "--initial-cluster-token",
    "--initial-advertise-peer-urls",
    "--wal-dir",
];

/// Takes the words from `restore` on. If they describe a member as etcdutl's do, these flags move
/// behind `--`, and the node does not start.
pub fn rewrite(words: &[OsString]) -> Vec<OsString> {
    let is_of_etcdutl = |word: &str| {
        let name = word.split('=').next().unwrap_or_default();
        OF_MEMBER.contains(&name) && name != "--initial-cluster"
            || word.contains("=http") && word.contains("://") && !name.ends_with("-urls")
    };
    let has_separator = words.iter().any(|word| word == "--");
    let has_member =
        !has_separator && words.iter().filter_map(|word| word.to_str()).any(is_of_etcdutl);
    let has_source = words.iter().any(|word| word.as_encoded_bytes().starts_with(b"--from"));

    let mut own = vec![words[0].clone()];
    let mut member = Vec::new();
    let mut is_after_separator = false;
    let mut words = words[1..].iter().cloned().peekable();
    while let Some(word) = words.next() {
        let text = word.to_string_lossy().into_owned();
        let name = text.split('=').next().unwrap_or_default();
        let is_switch =
            ["--", "--skip-hash-check", "--mark-compacted", "--no-start", "--keep-revision"]
                .contains(&name);
        let mut flag = vec![word];
        if name == text && name.starts_with('-') && !is_switch {
            flag.extend(words.next_if(|next| !next.as_encoded_bytes().starts_with(b"-")));
        }

        match name {
            "--" if !is_after_separator => is_after_separator = true,
            // Older revisions always count as compacted, and nothing is mapped.
            "--mark-compacted" | "--initial-memory-map-size" => {}
            "--skip-hash-check" | "--bump-revision" => own.extend(flag),
            _ if is_after_separator => member.extend(flag),
            "--no-start" if has_member => {}
            "--data-dir" if has_member => member.extend(flag),
            // A restore stores no scheme, and has no flags for certificates.
            _ if has_member && OF_MEMBER.contains(&name) => {
                member.extend(
                    flag.iter()
                        .map(|word| word.to_string_lossy().replace("https://", "http://").into()),
                );
            }
            _ if !has_source && !name.starts_with('-') => {
                own.extend(["--from".into(), flag.remove(0)])
            }
            _ => own.extend(flag),
        }
    }

    if (has_member || !has_source) && !own.iter().any(|word| word == "--no-start") {
        own.push("--no-start".into());
    }
    if has_member || has_separator {
        own.push("--".into());
    }
    [own, member].concat()
}
