//! Checks the documents against the tree: named files and tests exist, guarantees and bug classes
//! have tests, guarantees are short and under their headings, and links and references lead
//! somewhere.
#![expect(clippy::disallowed_methods, reason = "a test reads the source tree")]

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The folders with tests.
const SOURCES: [&str; 4] = ["src", "tests", "tools", "loadgen"];

/// Calls `found` with each file below `dir`, except the output of builds.
fn paths_below(dir: &Path, found: &mut impl FnMut(&Path)) {
    const SKIPPED: [&str; 5] = ["target", ".git", "node_modules", "__pycache__", ".mypy_cache"];
    for entry in std::fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let path = entry.path();
        if !path.is_dir() {
            found(&path);
        } else if !SKIPPED.iter().any(|name| path.ends_with(name)) {
            paths_below(&path, found);
        }
    }
}

/// Calls `found` with each file below `dir` that has this ending, and its text.
fn files_below(dir: &Path, ending: &str, found: &mut impl FnMut(&Path, &str)) {
    paths_below(dir, &mut |path| {
        if path.extension().is_some_and(|e| e == ending) {
            found(path, &std::fs::read_to_string(path).unwrap());
        }
    });
}

/// The names of all functions marked `#[test]`, those inside `proptest!`, and those in a list
/// `for_every_machine!`, below `dir`; each alone and after its module.
fn collect_tests(root: &Path, dir: &Path, out: &mut BTreeSet<String>) {
    files_below(&root.join(dir), "rs", &mut |path, text| {
        let mut names = BTreeSet::new();
        tests_in(text, &mut names);
        let module = module_of(path.strip_prefix(root).unwrap());
        out.extend(names.iter().map(|name| format!("{module}::{name}")));
        out.append(&mut names);
    });
}

/// `src/wal/tests.rs` is `wal::tests`, `tools/sim/src/check/mod.rs` is `tools::sim::check`.
fn module_of(file: &Path) -> String {
    let file = file.with_extension("");
    let mut parts: Vec<&str> = file.iter().map(|part| part.to_str().unwrap()).collect();
    if let Some(sources) = parts.iter().position(|part| ["src", "tests"].contains(part)) {
        parts.remove(sources);
    }
    if parts.last() == Some(&"mod") {
        parts.pop();
    }
    parts.join("::")
}

fn tests_in(text: &str, out: &mut BTreeSet<String>) {
    let (mut marked, mut listed) = (false, false);
    for line in text.lines().map(str::trim) {
        // The state machines' tests, each run over every one of them.
        if line == "for_every_machine! {" || line == "}" {
            listed = line != "}";
        } else if listed {
            out.insert(line.to_owned());
        } else if line.starts_with("#[test]") {
            marked = true;
        } else if let Some(rest) = line.strip_prefix("fn ").filter(|_| marked) {
            out.insert(rest.split(['(', '<']).next().unwrap().to_owned());
            marked = false;
        }
    }
}

/// The pages for contributors, which name files and tests.
const CONTRIBUTORS: [&str; 7] = [
    "docs/internals/compatibility.md",
    "docs/internals/health.md",
    "docs/internals/architecture.md",
    "docs/internals/replication.md",
    "docs/internals/overload.md",
    "docs/internals/testing.md",
    "docs/internals/bug-classes.md",
];

/// The folders to which the paths in these pages are relative.
const PATHS_BEGIN_IN: [&str; 4] = ["", "src", "src/node", "tests"];

/// The texts between backticks, outside of code blocks.
fn quoted(markdown: &str) -> impl Iterator<Item = &str> {
    let prose = markdown.split("```").step_by(2);
    prose.flat_map(|text| text.split('`').skip(1).step_by(2))
}

/// The quoted texts that look like the name of a test: lower case, at least three underscores, with
/// or without a module.
fn named_tests(markdown: &str) -> BTreeSet<&str> {
    let is_name = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b"_:".contains(&b);
    quoted(markdown)
        .filter(|name| name.bytes().all(is_name))
        .filter(|name| name.rsplit("::").next().unwrap().matches('_').count() >= 3)
        .collect()
}

/// The quoted texts that look like the path of a file or folder of this repository.
fn named_paths(markdown: &str) -> BTreeSet<&str> {
    let is_path = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b"_-./".contains(&b);
    quoted(markdown)
        .filter(|path| path.bytes().all(is_path))
        .filter(|path| path.contains('/') && !path.starts_with('/'))
        .collect()
}

fn is_there(root: &Path, path: &str) -> bool {
    PATHS_BEGIN_IN.iter().any(|folder| root.join(folder).join(path).exists())
}

#[test]
fn files_and_tests_that_pages_name_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut tests = BTreeSet::new();
    for dir in SOURCES {
        collect_tests(root, Path::new(dir), &mut tests);
    }
    let (mut paths, mut missing) = (0, Vec::new());
    for page in CONTRIBUTORS {
        let text = std::fs::read_to_string(root.join(page)).unwrap();
        let named = named_paths(&text);
        paths += named.len();
        let lost_paths = named.into_iter().filter(|path| !is_there(root, path));
        let lost_tests = named_tests(&text).into_iter().filter(|name| !tests.contains(*name));
        missing.extend(lost_paths.chain(lost_tests).map(|name| format!("{page}: {name}")));
    }
    assert!(paths > 60, "only {paths} paths: are they still found?");
    assert!(missing.is_empty(), "pages name what does not exist: {missing:#?}");
}

/// The numbers in the first column of the tables: the bug classes, and those whose tests the page
/// lists under *More tests*.
fn bug_classes(page: &str) -> (BTreeSet<u32>, BTreeSet<u32>) {
    let numbers = |part: &str| {
        let first = part.lines().filter_map(|line| line.strip_prefix("| ")?.split(" |").next());
        first.flat_map(|cell| cell.split(", ")).filter_map(|n| n.parse().ok()).collect()
    };
    let (classes, more) = page.split_once("## More tests").unwrap();
    (numbers(classes), numbers(more))
}

#[test]
fn bug_classes_have_tests() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut tests = BTreeSet::new();
    for dir in SOURCES {
        collect_tests(root, Path::new(dir), &mut tests);
    }
    let page = std::fs::read_to_string(root.join("docs/internals/bug-classes.md")).unwrap();
    let (classes, listed) = bug_classes(&page);
    let number = |test: &String| test.strip_prefix("pitfall_")?.split('_').next()?.parse().ok();
    let named: BTreeSet<u32> = tests.iter().filter_map(number).collect();
    assert_eq!(classes, (1..=56).collect(), "comments in the code use these numbers");
    assert_eq!(
        &named | &listed,
        classes,
        "each class has a test `pitfall_N_…` or a file, and each test a class"
    );
}

/// The comment with which CI runs all seeds of a unit test, even if the test is ignored.
const CI_MARK: &str = "/// Tier: CI";

/// Whether `.ci/run` runs a test of this file that has these attributes.
fn runs_in_ci(root: &Path, file: &Path, attributes: &str) -> bool {
    let is_selected = |program: &Path, array: &str| {
        let arrays = include_str!("../scripts/lib/test-skips.sh");
        let (_, rest) = arrays.split_once(&format!("\n{array}=(")).expect(array);
        let module = file.strip_prefix(program).unwrap().with_extension("");
        let module = format!("{}/", module.display()).replace("/mod/", "/").replace('/', "::");
        rest.split(')').next().unwrap().split_whitespace().any(|filter| module.contains(filter))
    };
    let is_test = attributes.contains("#[test]") || attributes.contains("#[tokio::test]");
    if !is_test || attributes.contains("#[cfg") {
        return false;
    }

    let is_ignored = attributes.contains("#[ignore");
    let folder: PathBuf = file.iter().take(2).collect();
    match folder.to_str().unwrap() {
        "tests/main_paths" => !is_ignored,
        "tests/black_box" => !is_ignored || is_selected(&folder, "CI_IGNORED_BLACK_BOX"),
        "tests/cluster_history" => is_ignored && is_selected(&folder, "CI_IGNORED_CLUSTER_HISTORY"),
        "tools/sim" if file.starts_with("tools/sim/src") => {
            !is_ignored && is_selected(&folder.join("src"), "CI_SIM_LIB")
        }
        _ => {
            let manifest = std::fs::read_to_string(root.join(&folder).join("Cargo.toml"));
            let is_quick = manifest.is_ok_and(|text| !text.contains("\ntest = false"));
            is_quick && (!is_ignored || file.starts_with("src") && attributes.contains(CI_MARK))
        }
    }
}

/// Asserts that comments such as `/// Guarantee: W1, C2` name exactly the listed ids, and that each
/// id is above a test that CI runs.
fn assert_marked(root: &Path, mark: &str, listed: &BTreeSet<String>) {
    let mut untested = listed.clone();
    let mut check = |path: &Path, text: &str| {
        let file = path.strip_prefix(root).unwrap();
        for (at, start) in text.match_indices(&format!("/// {mark}: ")) {
            if !text[..at].trim_end_matches(' ').ends_with('\n') {
                continue;
            }
            let (ids, _) = text[at + start.len()..].split_once('\n').unwrap();

            // Attributes can also precede the comment.
            let item = &text[text[..at].rfind("\n\n").unwrap_or(0)..];
            let (attributes, _) = item.split_once("fn ").unwrap();
            let runs = runs_in_ci(root, file, attributes);
            for id in ids.split(", ") {
                assert!(listed.contains(id), "{file:?}: tests/guarantees.md lacks `{mark}: {id}`");
                if runs {
                    untested.remove(id);
                }
            }
        }
    };
    for dir in SOURCES {
        files_below(&root.join(dir), "rs", &mut check);
    }
    assert!(untested.is_empty(), "CI runs no test with the mark `{mark}: …` for {untested:?}");
}

#[test]
fn tests_outside_ci_are_noticed() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    for (file, attributes) in [
        ("src/wal/tests.rs", ""),
        ("src/wal/tests.rs", "#[test] #[ignore]"),
        ("src/wal/tests.rs", "#[cfg(beach_planted)] #[test]"),
        ("src/wal/crash_tests.rs", "#[test] #[ignore]"),
        ("src/demo/lib.rs", "#[test]"),
        ("tests/black_box/crash.rs", "#[test] #[ignore]"),
        ("tests/cluster_history/kills.rs", "#[test]"),
        ("tools/sim/src/planted.rs", "#[test]"),
    ] {
        assert!(!runs_in_ci(root, Path::new(file), attributes), "{file}: {attributes}");
    }
}

/// `scripts/lib/test-skips.sh` looks for the mark only in these folders.
#[test]
fn tier_marks_are_where_ci_finds_them() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    for dir in SOURCES {
        files_below(&root.join(dir), "rs", &mut |path, text| {
            let is_found = dir == "src" || path.starts_with(root.join("loadgen/tests/program"));
            let has_mark = text.lines().any(|line| line.trim_start().starts_with(CI_MARK));
            assert!(is_found || !has_mark, "{path:?}: the mark has no effect; see CONTRIBUTING.md");
        });
    }
}

/// The numbered guarantees, without their exceptions.
fn rules() -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/guarantees.md");
    std::fs::read_to_string(path).unwrap().split_once("\n## Exceptions\n").unwrap().0.to_owned()
}

/// The id and the promise, if this line is the row of a guarantee.
fn guarantee_in(line: &str) -> Option<(&str, &str)> {
    let (id, rest) = line.strip_prefix("| ")?.split_once(" |")?;
    id.ends_with(|c: char| c.is_ascii_digit()).then_some((id, rest.trim_end_matches('|')))
}

/// The ids in the first column of the page's tables.
fn guarantees(page: &str) -> Vec<String> {
    page.lines().filter_map(guarantee_in).map(|(id, _)| id.to_owned()).collect()
}

/// The guarantees with more than 50 words.
fn long_guarantees(page: &str) -> Vec<&str> {
    let rows = page.lines().filter_map(guarantee_in);
    rows.filter(|(_, promise)| promise.split_whitespace().count() > 50).map(|(id, _)| id).collect()
}

/// The guarantees that are not under their letter's heading. A heading gets the letter of its first
/// guarantee, unless an earlier heading has this letter.
fn misplaced_guarantees(page: &str) -> Vec<&str> {
    let (mut taken, mut misplaced) = (BTreeSet::new(), Vec::new());
    for section in page.split("\n#") {
        let mut own_letter = None;
        for (id, _) in section.lines().filter_map(guarantee_in) {
            let letter = &id[..1];
            if own_letter.is_none() && taken.insert(letter) {
                own_letter = Some(letter);
            }
            if own_letter != Some(letter) {
                misplaced.push(id);
            }
        }
    }
    misplaced
}

#[test]
fn guarantees_have_at_most_50_words() {
    let page = rules();
    let long = long_guarantees(&page);
    assert!(long.is_empty(), "{long:?} exceed 50 words: move their exceptions to the end");
}

#[test]
fn guarantees_are_under_the_heading_of_their_letter() {
    let page = rules();
    let misplaced = misplaced_guarantees(&page);
    assert!(misplaced.is_empty(), "move {misplaced:?} to the other guarantees of their letter");
}

#[test]
fn guarantees_that_are_long_or_misplaced_are_noticed() {
    let page = format!("| W1 | {}|\n| W2 | {}|", "word ".repeat(50), "word ".repeat(51));
    assert_eq!(long_guarantees(&page), ["W2"]);

    let page = "# W\n| W1 | a |\n| S2 | b |\n# S\n| S1 | c |\n# More\n| W2 | d |";
    assert_eq!(misplaced_guarantees(page), ["S2", "W2"]);
}

#[test]
fn guarantees_have_tests_and_marks_have_guarantees() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let page = rules();
    let listed = guarantees(&page);
    let unique: BTreeSet<String> = listed.iter().cloned().collect();
    assert!(unique.len() > 80, "only {} guarantees: is the page still read right?", unique.len());
    assert_eq!(unique.len(), listed.len(), "an id has two rows");
    assert_marked(root, "Guarantee", &unique);
}

/// The guarantees in a library's row, in which `W1 to W3` stands for three.
fn guarantees_of_library(page: &str, library: &str) -> BTreeSet<String> {
    let row = page.lines().find_map(|line| line.strip_prefix(&format!("| {library} | "))).unwrap();
    let mut ids = BTreeSet::new();
    for range in row.trim_end_matches(" |").split(", ") {
        let (first, last) = range.split_once(" to ").unwrap_or((range, range));
        let [from, to] = [first, last].map(|id| id[1..].parse::<u32>().unwrap());
        ids.extend((from..=to).map(|number| format!("{}{number}", &first[..1])));
    }
    ids
}

#[test]
fn guarantees_of_libraries_have_tests() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let page = rules();
    for library in ["client", "Db"] {
        let listed = guarantees_of_library(&page, library);
        assert_marked(root, &format!("Guarantee ({library})"), &listed);
        assert!(listed.is_subset(&guarantees(&page).into_iter().collect()), "{library}");
    }
}

/// The anchor that GitHub gives a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.trim_start_matches('#').trim().to_lowercase();
    let kept = kept.chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    kept.map(|c| if c == ' ' { '-' } else { c }).collect()
}

/// The targets of a page's links, outside of its code blocks.
fn links(page: &str) -> Vec<String> {
    let mut in_code = false;
    let mut out = Vec::new();
    for line in page.lines() {
        in_code ^= line.trim_start().starts_with("```");
        if !in_code {
            let targets = line.split("](").skip(1).filter_map(|rest| rest.split(')').next());
            out.extend(targets.map(str::to_owned));
        }
    }
    out
}

/// Why a link of the page at `from` leads nowhere, if it does.
fn dead(from: &Path, link: &str) -> Option<String> {
    if link.starts_with("https://") {
        return None;
    }
    let (file, wanted) = link.split_once('#').unwrap_or((link, ""));
    let at = if file.is_empty() { from.to_owned() } else { from.parent().unwrap().join(file) };
    if !at.exists() {
        return Some(format!("{}: {link}: no such file", from.display()));
    }
    if wanted.is_empty() || at.extension().is_none_or(|e| e != "md") {
        return None;
    }
    let text = std::fs::read_to_string(&at).unwrap();
    let found =
        text.lines().filter(|line| line.starts_with('#')).any(|line| anchor(line) == wanted);
    (!found).then(|| format!("{}: {link}: no such heading", from.display()))
}

#[test]
fn links_lead_somewhere() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let (mut checked, mut broken) = (0, Vec::new());
    let mut check = |path: &Path, text: &str| {
        let links = links(text);
        checked += links.len();
        broken.extend(links.iter().filter_map(|link| dead(path, link)));
    };
    let top = std::fs::read_dir(root).unwrap().map(|entry| entry.unwrap().path());
    for page in top.filter(|path| path.extension().is_some_and(|e| e == "md")) {
        check(&page, &std::fs::read_to_string(&page).unwrap());
    }
    for dir in ["docs", "proto-spec", "scripts", "src", "tests"] {
        files_below(&root.join(dir), "md", &mut check);
    }
    assert!(checked > 100, "only {checked} links: are they still found?");
    assert!(broken.is_empty(), "{broken:#?}");
}

/// The references to pages of the manual in any text, each with its anchor if it has one.
fn references(text: &str) -> Vec<&str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"_-./#:".contains(c));
    words
        .filter(|word| !word.contains("://"))
        .flat_map(|word| word.split(':'))
        .filter_map(|word| Some(word[word.find("docs/")?..].trim_end_matches('.')))
        .filter(|path| path.ends_with(".md") || path.contains(".md#"))
        .collect()
}

#[test]
fn references_in_sources_lead_somewhere() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let (mut checked, mut broken) = (0, Vec::new());
    let mut check = |path: &Path| {
        // This file has broken references on purpose, and binary files have none.
        if path.ends_with("tests/docs.rs") {
            return;
        }
        let Ok(text) = std::fs::read_to_string(path) else { return };

        let lines = text.lines().filter(|line| line.contains("docs/"));
        for reference in lines.flat_map(references) {
            checked += 1;
            if dead(&root.join("README.md"), reference).is_some() {
                broken.push(format!("{}: {reference}", path.display()));
            }
        }
    };
    check(&root.join("Cargo.toml"));
    for dir in SOURCES.iter().chain(&["scripts", "examples", "proto-spec", ".ci", ".github"]) {
        paths_below(&root.join(dir), &mut check);
    }
    assert!(checked > 50, "only {checked} references: are they still found?");
    assert!(broken.is_empty(), "these pages or headings do not exist: {broken:#?}");
}

#[test]
fn references_are_found_in_any_text() {
    let text =
        "See docs/a.md#b-c. (`../docs/d/e.md`) $DOC/docs/f.md: docs/guide https://g/docs/h.md";
    assert_eq!(references(text), ["docs/a.md#b-c", "docs/d/e.md", "docs/f.md"]);
}

#[test]
fn links_that_lead_nowhere_are_noticed() {
    let readme = Path::new(env!("CARGO_MANIFEST_DIR")).join("README.md");
    assert_eq!(links("a [b](c.md#d)\n```\n[e](f)\n```\n[g](h)"), ["c.md#d", "h"]);
    assert_eq!(anchor("### `IDENTITY`, line by line"), "identity-line-by-line");
    assert_eq!(dead(&readme, "docs/limits.md#members"), None);
    assert!(dead(&readme, "docs/limits.md#no-such-heading").is_some());
    assert!(dead(&readme, "docs/no-such-page.md").is_some());
}

#[test]
fn a_name_without_a_test_is_noticed() {
    let mut tests = BTreeSet::new();
    tests_in("#[test]\nfn one_that_is_there() {}\nfn a_helper_of_the_tests() {}", &mut tests);
    let named =
        named_tests("`one_that_is_there`, `a_helper_of_the_tests`, `Db::open`, `beach_loadgen`");
    let missing: Vec<_> = named.iter().filter(|name| !tests.contains(**name)).collect();
    assert_eq!(missing, [&"a_helper_of_the_tests"]);
}

#[test]
fn a_path_without_a_file_is_noticed() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let page = "`src/lib.rs`, `node/types.rs`, `node/no_such_file.rs`, `/readyz`, `N/A`\n```\n`src/x.rs`\n```";
    let missing: Vec<_> = named_paths(page).into_iter().filter(|p| !is_there(root, p)).collect();
    assert_eq!(missing, ["node/no_such_file.rs"]);
}

#[test]
fn a_test_is_named_with_the_module_of_its_file() {
    let mut tests = BTreeSet::new();
    collect_tests(Path::new(env!("CARGO_MANIFEST_DIR")), Path::new("tests"), &mut tests);
    let there = "docs::a_test_is_named_with_the_module_of_its_file";
    let moved = "layering::a_test_is_named_with_the_module_of_its_file";
    let page = format!("`{there}`, `{moved}`");
    let missing: Vec<_> = named_tests(&page).into_iter().filter(|n| !tests.contains(*n)).collect();
    assert_eq!(missing, [moved]);
    assert_eq!(module_of(Path::new("tools/sim/src/check/mod.rs")), "tools::sim::check");
}
