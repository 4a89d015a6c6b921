//! What the compiler cannot check about the layers: who may touch the outside world. (Which crate
//! may use which other one is in their `Cargo.toml`.)
//!
//! Reads every file under `src/`, except build scripts, as tokens,
//! so that comments and strings do not count, and checks each path, including those in
//! nested `use a::{b, c::d}` trees and in macro bodies:
//!
//! - `mio` is used only in `server::net`, and `signal-hook-mio` in `server`; `std::net` in
//!   `server`, `client`, `env::net`, and `base::address`, which parses addresses;
//! - the file system, clocks, threads, and random sources are used only in `env::os`, seeded
//!   generators also in `env::sim`. The blocking client starts the thread that renews leases;
//! - a lint is silenced only where [`LINT_EXCEPTIONS`] lists it;
//! - inside of `node`, an owner uses only those below it ([`NODE_OWNERS`]);
//! - `Requests`, `Replica`, and `Cluster` have methods only in their own files ([`ONE_FILE`]);
//! - inside of `ctl`, a folder uses only those below it ([`CTL_FOLDERS`]);
//! - no comment is wider than 100 columns, also outside `src/`;
//! - log lines have the shape that [`log_line`] describes, and their words are constant: what
//!   differs is in the fields.
//!
//! Code under `#[cfg(test)]` keeps the first rule; it may use files and threads, and silence lints.
//!
//! Limitations: the test does not see a renamed root (`use std as s`), nor macros of other crates
//! that expand to forbidden calls. `clippy.toml` forbids the calls themselves.

#![expect(clippy::disallowed_methods, reason = "a test that reads the source tree")]

use testkit::log_line;

use proc_macro2::{Delimiter, TokenStream, TokenTree};
use std::fmt;
use std::path::{Path, PathBuf};

/// What only some crates use: path prefix, the crates or modules that may name it, what others use
/// instead, and whether the rule holds for test code too.
const WORLD: [(&str, &[&str], &str, bool); 18] = [
    ("mio", &["server::net"], "use env::net::Network", true),
    ("h2", &["etcd::transport"], "only etcd's API uses HTTP/2", true),
    (
        "tokio",
        &["etcd::transport", "client::aio"],
        "the server has no runtime, and uses only the traits through which h2 reads and writes",
        true,
    ),
    ("tokio::net", &["client::aio::runtime"], "use aio::runtime::Runtime", false),
    ("tokio::time", &["client::aio::runtime"], "use aio::runtime::Runtime", false),
    ("tokio::runtime", &["client::aio::runtime"], "use aio::runtime::Runtime", false),
    ("signal_hook_mio", &["server"], "only the event loop knows signals", true),
    (
        "std::net",
        &["server", "client", "base::address", "env::net"],
        "sockets belong to server and client, and texts of addresses to base::address",
        true,
    ),
    ("std::fs", &["env::os"], "use env::Disk", false),
    ("std::os::unix::fs", &["env::os"], "use env::Disk", false),
    ("std::thread", &["env::os", "client::blocking"], "use env::Jobs", false),
    ("std::time::Instant", &["env::os"], "use env::Clock", false),
    ("std::time::SystemTime", &["env::os"], "use env::Clock", false),
    ("std::time::UNIX_EPOCH", &["env::os", "server::http::page"], "use env::Clock", false),
    ("rand", &["env"], "use env::Random", false),
    ("rand::make_rng", &["env::os"], "seed from the run, not from the OS", false),
    ("rand::rng", &["env::os"], "seed from the run, not from the OS", false),
    ("rand::rngs::SysRng", &["env::os"], "seed from the run, not from the OS", false),
];

/// `beachctl` reads the user's files and terminal, and the demo runs processes. Neither is ever
/// simulated.
const TERMINAL_CRATES: [&str; 3] = ["src/ctl", "src/demo", "src/terminal"];

/// The owners inside of `node`, the lowest first: each uses only those before it.
const NODE_OWNERS: [&str; 5] = ["replica", "requests", "cluster", "events", "directory"];

/// Types that hold many features, each with the only file that may implement it. A method in
/// another file would reach the state of all those features.
const ONE_FILE: [(&str, &str); 4] = [
    ("Engine", "src/engine/engine.rs"),
    ("Requests", "src/node/requests/mod.rs"),
    ("Replica", "src/node/replica/mod.rs"),
    ("Cluster", "src/node/cluster/mod.rs"),
];

/// The folders of `ctl`, the lowest first.
const CTL_FOLDERS: [&str; 11] = [
    "error_texts",
    "text",
    "process",
    "cli",
    "cluster",
    "keys",
    "bulk",
    "table",
    "admin",
    "inspect",
    "shell",
];

/// As `max_width` in `rustfmt.toml`, which does not apply to comments.
const COMMENT_COLUMNS: usize = 100;

/// Imports that would hide one of the above from this test: `use std::time;` and then
/// `time::Instant`.
const HIDING: [&str; 4] = ["std", "std::time", "std::os", "std::os::unix"];

/// Methods without arguments that ask the file system although no `std::fs` is in sight
/// (`Path::exists`, …).
const PATH_METHODS: [&str; 8] = [
    "exists",
    "try_exists",
    "is_file",
    "is_dir",
    "is_symlink",
    "canonicalize",
    "read_dir",
    "metadata",
];

/// Where a clippy lint of `clippy.toml` may be silenced outside test code: lint, part or file, why
/// it is right.
const LINT_EXCEPTIONS: [(&str, &str, &str); 1] =
    [("disallowed_methods", "env::os", "the part that touches the real world")];

#[derive(Debug, PartialEq, Eq)]
struct Violation {
    file: String,
    line: usize,
    what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.file, self.line, self.what)
    }
}

/// A token with its line, groups opened up: what a path is found in.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Token {
    Word(String),
    Mark(char),
    Open(Delimiter),
    Close(Delimiter),
    /// As it is written.
    Literal(String),
}

fn flatten(stream: TokenStream, out: &mut Vec<(Token, usize)>) {
    for tree in stream {
        let line = tree.span().start().line;
        match tree {
            TokenTree::Ident(word) => out.push((Token::Word(word.to_string()), line)),
            TokenTree::Punct(mark) => out.push((Token::Mark(mark.as_char()), line)),
            TokenTree::Literal(literal) => out.push((Token::Literal(literal.to_string()), line)),
            TokenTree::Group(group) => {
                out.push((Token::Open(group.delimiter()), line));
                flatten(group.stream(), out);
                out.push((Token::Close(group.delimiter()), group.span_close().end().line));
            }
        }
    }
}

/// One file being checked.
struct Source<'a> {
    file: &'a str,
    /// The module path of the file: `["engine", "db"]`.
    module: Vec<String>,
    is_test: bool,
    is_terminal_crate: bool,
    tokens: Vec<(Token, usize)>,
    violations: Vec<Violation>,
    /// Files that `#[cfg(test)] mod name;` declares.
    test_modules: Vec<Vec<String>>,
}

impl<'a> Source<'a> {
    fn new(file: &'a str, text: &str, is_test: bool) -> Self {
        let stream: TokenStream = text.parse().unwrap_or_else(|e| panic!("{file}: {e}"));
        let mut tokens = Vec::new();
        flatten(stream, &mut tokens);
        Self {
            file,
            module: module_of(file),
            is_test,
            is_terminal_crate: TERMINAL_CRATES.iter().any(|name| Path::new(file).starts_with(name)),
            tokens,
            violations: Vec::new(),
            test_modules: Vec::new(),
        }
    }

    fn token(&self, at: usize) -> Option<&Token> {
        self.tokens.get(at).map(|(token, _)| token)
    }

    fn word(&self, at: usize) -> Option<&str> {
        match self.token(at) {
            Some(Token::Word(word)) => Some(word),
            _ => None,
        }
    }

    fn is_mark(&self, at: usize, mark: char) -> bool {
        self.token(at) == Some(&Token::Mark(mark))
    }

    fn is_path_separator(&self, at: usize) -> bool {
        self.is_mark(at, ':') && self.is_mark(at + 1, ':')
    }

    fn violation(&mut self, at: usize, what: String) {
        let violation = Violation { file: self.file.into(), line: self.tokens[at].1, what };
        // One line in a `use` tree and in the path rule is one mistake.
        if !self.violations.contains(&violation) {
            self.violations.push(violation);
        }
    }

    /// Walks all tokens, following inline modules and `#[cfg(test)]`.
    fn check(&mut self) {
        let mut module = self.module.clone();
        let mut test_until = if self.is_test { usize::MAX } else { 0 };
        // (end of the inline module, module path outside of it)
        let mut stack: Vec<(usize, Vec<String>)> = Vec::new();
        for at in 0..self.tokens.len() {
            while let Some((_, outer)) = stack.pop_if(|(end, _)| at >= *end) {
                module = outer;
            }
            if let Some(after) = self.cfg_test_attribute(at) {
                test_until = test_until.max(self.end_of_item(after));
                if let Some(name) = self.declared_module(after) {
                    let mut path = module.clone();
                    path.push(name);
                    self.test_modules.push(path);
                }
            }
            if self.word(at) == Some("mod")
                && let Some(name) = self.word(at + 1).map(String::from)
                && self.token(at + 2) == Some(&Token::Open(Delimiter::Brace))
            {
                stack.push((self.matching_close(at + 2), module.clone()));
                module.push(name);
            }
            let in_test = at < test_until;
            if !self.is_terminal_crate {
                self.check_silenced_lint(at, in_test);
                self.check_path_method(at, in_test);
                self.check_log_line(at, in_test);
            }
            self.check_impl(at, in_test);
            if self.starts_a_path(at) {
                self.walk_path(at, Vec::new(), in_test);
            }
        }
    }

    /// The position after `#[cfg(test)]` or `#[cfg(all(test, …))]` at `at`.
    fn cfg_test_attribute(&self, at: usize) -> Option<usize> {
        let attribute = self.is_mark(at, '#')
            && self.token(at + 1) == Some(&Token::Open(Delimiter::Bracket))
            && self.word(at + 2) == Some("cfg");
        let end = attribute.then(|| self.matching_close(at + 1))?;
        let inner = at + 3..end;
        let negated = inner.clone().any(|i| matches!(self.word(i), Some("not" | "any")));
        let test = inner.into_iter().any(|i| self.word(i) == Some("test"));
        (test && !negated).then_some(end + 1)
    }

    /// `mod name;`, after other attributes and a visibility.
    fn declared_module(&self, from: usize) -> Option<String> {
        let end = self.end_of_item(from);
        let at = (from..end).find(|i| self.word(*i) == Some("mod"))?;
        self.is_mark(at + 2, ';').then(|| self.word(at + 1).map(String::from))?
    }

    /// Just after the item that starts at `from`: its `;` or its closing brace.
    fn end_of_item(&self, from: usize) -> usize {
        let mut at = from;
        while at < self.tokens.len() {
            match self.token(at) {
                Some(Token::Mark(';' | ',')) => return at + 1,
                Some(Token::Open(Delimiter::Brace)) => return self.matching_close(at) + 1,
                Some(Token::Open(_)) => at = self.matching_close(at) + 1,
                _ => at += 1,
            }
        }
        at
    }

    fn matching_close(&self, open: usize) -> usize {
        let mut depth = 0_usize;
        for at in open..self.tokens.len() {
            match self.token(at) {
                Some(Token::Open(_)) => depth += 1,
                Some(Token::Close(_)) => {
                    depth -= 1;
                    if depth == 0 {
                        return at;
                    }
                }
                _ => {}
            }
        }
        self.tokens.len()
    }

    /// A word that is not a field, a method, or the continuation of a path.
    fn starts_a_path(&self, at: usize) -> bool {
        if self.word(at).is_none() {
            return false;
        }
        let continues = at >= 3 && self.is_path_separator(at - 2) && {
            // `::std::fs` starts a path although `::` is before it; `use` and `(` are before that.
            matches!(self.token(at - 3), Some(Token::Word(w)) if w != "use")
                || self.is_mark(at - 3, '>')
        };
        let is_member = at >= 1 && self.is_mark(at - 1, '.');
        !continues && !is_member
    }

    /// Follows a path and its `use` tree, judging each full path; returns where it stopped.
    fn walk_path(&mut self, mut at: usize, mut path: Vec<String>, test: bool) {
        let start = at;
        loop {
            match self.token(at) {
                Some(Token::Word(word)) => path.push(word.clone()),
                Some(Token::Mark('*')) => path.push("*".into()),
                Some(Token::Open(Delimiter::Brace)) if at > start || !path.is_empty() => {
                    let close = self.matching_close(at);
                    let mut branch = at + 1;
                    while branch < close {
                        self.walk_path(branch, path.clone(), test);
                        branch = self.end_of_branch(branch, close);
                    }
                    return;
                }
                _ => break,
            }
            if !self.is_path_separator(at + 1) {
                break;
            }
            at += 3;
        }
        self.judge(start, &path, test);
    }

    /// The start of the next branch of a `use` tree.
    fn end_of_branch(&self, mut at: usize, close: usize) -> usize {
        while at < close {
            match self.token(at) {
                Some(Token::Mark(',')) => return at + 1,
                Some(Token::Open(_)) => at = self.matching_close(at) + 1,
                _ => at += 1,
            }
        }
        close
    }

    /// Outside tests, a path in `ctl` names its own folder or a lower one. The re-exports of
    /// `lib.rs` count as above all folders, because they would hide the direction.
    fn judge_ctl_folder(&mut self, at: usize, path: &[String]) {
        let supers = path.iter().take_while(|word| *word == "super").count();
        let from_root = match path {
            [first, rest @ ..] if first == "crate" => rest,
            _ if supers > 0 && supers + 1 == self.module.len() => &path[supers..],
            _ => return,
        };

        let rank = |path: &[String]| {
            CTL_FOLDERS.iter().position(|folder| *folder == path[0]).unwrap_or(usize::MAX)
        };
        if let (Some(own), Some(used)) = (self.module.get(1), from_root.first())
            && rank(from_root) > rank(&self.module[1..])
        {
            self.violation(at, format!("{own} uses {used}, which is above it"));
        }
    }

    fn judge(&mut self, at: usize, path: &[String], in_test: bool) {
        if self.is_in("ctl") && !in_test {
            self.judge_ctl_folder(at, path);
        }
        if self.is_terminal_crate {
            return;
        }

        match path.first().map(String::as_str) {
            Some("crate") if !in_test => self.judge_owner(at, path),
            Some("crate" | "self" | "super") => {}
            _ => self.judge_world(at, &path.join("::"), in_test),
        }
    }

    /// `src/node/replica` does not use `crate::requests`.
    fn judge_owner(&mut self, at: usize, path: &[String]) {
        let [krate, own, ..] = &self.module[..] else { return };
        let rank = |name: &str| NODE_OWNERS.iter().position(|owner| *owner == name);
        let (Some(ours), Some(theirs)) = (rank(own), path.get(1).and_then(|name| rank(name)))
        else {
            return;
        };
        if krate == "node" && theirs > ours {
            let what = format!("{own} uses {}, which is above it", path[1]);
            self.violation(at, what);
        }
    }

    fn judge_world(&mut self, at: usize, path: &str, in_test: bool) {
        let is_import = at >= 1 && self.word(at - 1) == Some("use");
        let hides = path.strip_suffix("::*").unwrap_or(path);
        let hides = hides.strip_suffix("::self").unwrap_or(hides);
        if !in_test && HIDING.contains(&hides) && (is_import || path != hides) {
            self.violation(at, format!("`{path}` hides what is used from it; import the item"));
        }
        for (prefix, parts, instead, also_tests) in WORLD {
            let named = hides == prefix
                || path.strip_prefix(prefix).is_some_and(|rest| rest.starts_with("::"));
            // A local variable may be called `mio` or `rand`; a crate's name stands before `::` or
            // after `use`.
            let bare = path == prefix && !is_import && !prefix.contains("::");
            let is_checked = named && !bare && (also_tests || !in_test);
            if is_checked && !parts.iter().any(|part| self.is_in(part)) {
                let parts = parts.join(", ");
                self.violation(at, format!("`{path}` outside {parts}: {instead}"));
            }
        }
    }

    /// Whether the file belongs to `part` (`env::os` includes its files).
    fn is_in(&self, part: &str) -> bool {
        let part: Vec<&str> = part.split("::").collect();
        self.module.len() >= part.len() && self.module.iter().zip(part).all(|(own, r)| own == r)
    }

    /// `impl Requests`, or `impl Trait for Requests`, outside the type's own file.
    fn check_impl(&mut self, at: usize, in_test: bool) {
        // In a signature, `impl` follows a colon, a comma, an arrow, or a bracket.
        let begins_item = at == 0
            || matches!(
                self.token(at - 1),
                Some(Token::Close(_) | Token::Open(Delimiter::Brace) | Token::Mark(';'))
            );
        if in_test || self.word(at) != Some("impl") || !begins_item {
            return;
        }
        if !self.is_in("node") && !self.is_in("engine") {
            return;
        }
        // The type is the last name outside angle brackets, before the body or its `where`.
        let mut depth = 0;
        let mut name = None;
        for (token, _) in &self.tokens[at + 1..] {
            match token {
                Token::Mark('<') => depth += 1,
                Token::Mark('>') => depth -= 1,
                Token::Open(Delimiter::Brace) => break,
                Token::Word(word) if word == "where" => break,
                Token::Word(word) if depth == 0 => name = Some(word.as_str()),
                _ => {}
            }
        }
        if let Some((name, home)) =
            ONE_FILE.iter().find(|(of, home)| name == Some(of) && *home != self.file)
        {
            self.violation(
                at,
                format!("`{name}` has methods only in {home}; give these to a feature"),
            );
        }
    }

    /// `.exists()` and its kin, without arguments: those of `std::path::Path`.
    fn check_path_method(&mut self, at: usize, in_test: bool) {
        let Some(name) = self.word(at) else { return };
        let called = at >= 1
            && self.is_mark(at - 1, '.')
            && self.token(at + 1) == Some(&Token::Open(Delimiter::Parenthesis))
            && self.token(at + 2) == Some(&Token::Close(Delimiter::Parenthesis));
        if called && PATH_METHODS.contains(&name) && !in_test && !self.is_in("env::os") {
            let what = format!("`.{name}()` asks the file system outside env::os: use env::Disk");
            self.violation(at, what);
        }
    }

    /// `log::warn!("…")`, and `say!(warn, …, "…")` of the peers. `{line}` is one that was put
    /// together before, `{fields}` are some `key=value`.
    fn check_log_line(&mut self, at: usize, in_test: bool) {
        let is_log = at >= 3 && self.is_path_separator(at - 2) && self.word(at - 3) == Some("log");
        let opens = self.is_mark(at + 1, '!') && matches!(self.token(at + 2), Some(Token::Open(_)));
        if in_test || !opens || !(is_log || self.word(at) == Some("say")) {
            return;
        }
        let literal = self.tokens[at..].iter().find_map(|(token, _)| match token {
            Token::Literal(text) => text.strip_prefix('"')?.strip_suffix('"'),
            _ => None,
        });
        let line = on_one_line(literal.unwrap_or_default());
        if line == "{line}" {
            return;
        }
        let mut words = line.split(' ').take_while(|word| !word.contains('='));
        let differs = words.find(|word| word.contains('{') && *word != "{fields}");
        let fault = match differs {
            Some(word) => Err(format!("`{word}` is not in a field")),
            None => log_line::check(&line.replace("{fields}", "a=b")),
        };
        if let Err(why) = fault {
            self.violation(at, format!("the log line `{line}`: {why}"));
        }
    }

    /// `expect(clippy::disallowed_methods)` and `allow(...)` of the lints that guard the outside
    /// world.
    fn check_silenced_lint(&mut self, at: usize, in_test: bool) {
        let Some(lint @ ("disallowed_methods" | "disallowed_types")) = self.word(at) else {
            return;
        };
        let named =
            at >= 3 && self.is_path_separator(at - 2) && self.word(at - 3) == Some("clippy");
        let excepted = |(of, part, _): &(&str, &str, &str)| *of == lint && self.is_in(part);
        if named && !in_test && !LINT_EXCEPTIONS.iter().any(excepted) {
            let what = format!("clippy::{lint} is silenced here; only LINT_EXCEPTIONS may do that");
            self.violation(at, what);
        }
    }
}

/// A string literal that goes on in the next lines of the source.
fn on_one_line(literal: &str) -> String {
    let mut parts = literal.split("\\\n");
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, next| text + next.trim_start())
}

/// `src/engine/db.rs` is `engine::db`, `src/engine/lib.rs` is `engine`, and `src/lib.rs` the empty
/// path.
fn module_of(file: &str) -> Vec<String> {
    let path = file.trim_start_matches("src/").trim_end_matches(".rs");
    let mut module: Vec<String> = path.split('/').map(String::from).collect();
    if module.last().is_some_and(|last| ["lib", "main", "mod"].contains(&last.as_str())) {
        module.pop();
    }
    module
}

fn check_text(file: &str, text: &str, is_test: bool) -> Vec<Violation> {
    let mut source = Source::new(file, text, is_test);
    source.check();
    source.violations
}

/// All `.rs` files under `dir`, relative to the root of the package.
fn rust_files(root: &Path, dir: &Path, out: &mut Vec<PathBuf>) {
    let mut entries: Vec<PathBuf> = std::fs::read_dir(root.join(dir))
        .unwrap_or_else(|e| panic!("{}: {e}", dir.display()))
        .map(|entry| dir.join(entry.expect("a directory entry").file_name()))
        .collect();
    entries.sort();
    for path in entries {
        if path.ends_with("target") || path.ends_with("node_modules") {
            // Crates outside the workspace are built in place, and so are the page's tools.
        } else if root.join(&path).is_dir() {
            rust_files(root, &path, out);
        } else if path.extension().is_some_and(|e| e == "rs") && !path.ends_with("build.rs") {
            out.push(path);
        }
    }
}

#[test]
fn only_env_touches_the_outside_world() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut files = Vec::new();
    rust_files(root, Path::new("src"), &mut files);
    assert!(files.len() > 30, "found only {} files", files.len());
    let texts: Vec<(String, String)> = files
        .iter()
        .map(|path| {
            let name = path.to_str().expect("our names are ASCII").to_string();
            (name, std::fs::read_to_string(root.join(path)).expect("readable"))
        })
        .collect();
    // First who is test code: a file may be declared so by its parent only.
    let mut test_modules: Vec<Vec<String>> = Vec::new();
    let declares_module = |line: &str| line.ends_with(';') && line.contains("mod ");
    for (file, text) in texts.iter().filter(|(_, text)| text.lines().any(declares_module)) {
        let mut source = Source::new(file, text, false);
        source.check();
        test_modules.append(&mut source.test_modules);
    }
    let mut violations = Vec::new();
    for (file, text) in &texts {
        let module = module_of(file);
        let is_test = test_modules.iter().any(|test| module.starts_with(test));
        violations.extend(check_text(file, text, is_test));
    }
    let report: Vec<String> = violations.iter().map(Violation::to_string).collect();
    assert!(report.is_empty(), "{} rules broken:\n{}", report.len(), report.join("\n"));
}

/// Plants `bad` in a file and returns what is said about it.
fn planted(file: &str, bad: &str) -> Vec<String> {
    let text = format!("//! A part.\n\nuse std::sync::Arc;\n{bad}\nfn fine(_: Arc<u8>) {{}}\n");
    check_text(file, &text, false).into_iter().map(|v| format!("{}: {}", v.line, v.what)).collect()
}

#[track_caller]
fn assert_caught(file: &str, bad: &str, wanted: &str) {
    let found = planted(file, bad);
    assert_eq!(found.len(), 1, "{file}: `{bad}` gave {found:?}");
    assert!(found[0].starts_with("4: ") && found[0].contains(wanted), "{found:?}");
}

#[track_caller]
fn assert_fine(file: &str, good: &str) {
    let found = planted(file, good);
    assert!(found.is_empty(), "{file}: `{good}` gave {found:?}");
}

#[test]
fn planted_uses_of_the_outside_world_are_caught() {
    assert_caught("src/node/lib.rs", "use mio::Poll;", "`mio::Poll` outside server");
    assert_caught("src/client/lib.rs", "fn f() { let p = mio::Poll::new(); }", "outside server");
    assert_caught("src/node/lib.rs", "use std::net::SocketAddr;", "outside server, client");
    assert_caught("src/node/lib.rs", "use ::std::net::SocketAddr;", "outside server, client");
    assert_caught("src/engine/db.rs", "use std::{fs, io};", "use env::Disk");
    assert_caught("src/engine/db.rs", "use std::fs::{self};", "use env::Disk");
    assert_caught("src/engine/db.rs", "fn f() { drop(std::fs::read(x)); }", "use env::Disk");
    assert_caught("src/engine/db.rs", "use std::time::{Duration, Instant};", "use env::Clock");
    assert_caught("src/engine/db.rs", "use std::time;", "hides");
    assert_caught("src/engine/db.rs", "use std::time::*;", "hides");
    assert_caught("src/engine/db.rs", "use std::thread;", "use env::Jobs");
    assert_caught("src/raft/core.rs", "fn f() -> u8 { rand::random() }", "use env::Random");
    assert_caught("src/env/sim/mod.rs", "use rand::make_rng;", "seed from the run");
    assert_caught("src/env/lib.rs", "use std::fs::File;", "use env::Disk");
    assert_caught(
        "src/wal/lib.rs",
        "fn f(p: &Path) -> bool { p.exists() }",
        "asks the file system",
    );
}

#[test]
fn planted_uses_of_higher_owners_are_caught() {
    assert_caught("src/node/replica/apply.rs", "use crate::requests::Requests;", "is above it");
    assert_caught("src/node/requests/mod.rs", "fn f(_: crate::cluster::Cluster) {}", "above it");
    assert_fine("src/node/requests/mod.rs", "use crate::replica::Replica;");
    assert_fine("src/server/requests.rs", "use crate::cluster::Cluster;");
}

#[test]
fn methods_outside_the_own_file_are_caught() {
    let file = "src/node/requests/watches/mod.rs";
    assert_caught(file, "impl Requests { fn f(&self) {} }", "only in src/node/requests/mod.rs");
    assert_caught(file, "impl<L: LogStore, S> crate::replica::Replica<L, S> {}", "`Replica` has");
    assert_caught(file, "impl<L> Serve<L> for super::Requests where L: Log {}", "`Requests` has");
    assert_fine(file, "impl From<Requests> for Watches {} fn f(_: impl Requests) {}");
    assert_fine("src/node/requests/mod.rs", "impl Requests {}");
}

/// The numbers of the lines that are comments, and too wide.
fn wide_comments(text: &str) -> impl Iterator<Item = usize> {
    let is_wide =
        |line: &str| line.trim_start().starts_with("//") && line.chars().count() > COMMENT_COLUMNS;
    (1..).zip(text.lines()).filter(move |(_, line)| is_wide(line)).map(|(number, _)| number)
}

#[test]
fn comments_fit_the_columns() {
    let fits = format!("  /// {}", "─".repeat(COMMENT_COLUMNS - 6));
    assert_eq!(wide_comments(&format!("{fits}\n{fits}x")).collect::<Vec<_>>(), [2]);

    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut files = Vec::new();
    for dir in ["src", "tools", "tests", "loadgen", "examples"] {
        rust_files(root, Path::new(dir), &mut files);
    }
    let mut wide = Vec::new();
    for file in files {
        let text = std::fs::read_to_string(root.join(&file)).expect("readable");
        wide.extend(wide_comments(&text).map(|line| format!("{}:{line}", file.display())));
    }
    assert!(wide.is_empty(), "wider than {COMMENT_COLUMNS} columns:\n{}", wide.join("\n"));
}

#[test]
fn planted_uses_of_higher_ctl_folders_are_caught() {
    assert_caught("src/ctl/cli/args.rs", "use crate::admin::members::NodeAt;", "above it");
    assert_caught("src/ctl/cli/args.rs", "use crate::members::NodeAt;", "above it");
    assert_caught("src/ctl/cli/args.rs", "use super::super::table;", "above it");
    assert_caught("src/ctl/text/output.rs", "use crate::shell::repl;", "above it");
    assert_caught("src/ctl/error_texts.rs", "use crate::text::output;", "above it");
    assert_fine("src/ctl/keys/data.rs", "use crate::{error_texts, text}; use std::fs;");
}

#[test]
fn planted_lint_exceptions_are_caught() {
    let bad = "#[expect(clippy::disallowed_methods, reason = \"because\")] fn f() {}";
    assert_caught("src/engine/db.rs", bad, "disallowed_methods is silenced");
    let bad = "#[allow(clippy::disallowed_types)] fn f() {}";
    assert_caught("src/raft/core.rs", bad, "disallowed_types is silenced");
    assert_fine("src/raft/core.rs", "#[allow(clippy::too_many_lines)] fn f() {}");
}

#[test]
fn log_lines_of_another_shape_are_caught() {
    for (bad, wanted) in [
        ("log::warn!(\"cannot do it\")", "does not begin with"),
        ("log::warn!(\"{at}: it failed\")", "`{at}:` is not in a field"),
        ("log::warn!(\"raft: failed: {e}\")", "`{e}` is not in a field"),
        ("log::info!(\"Raft: it leads\")", "one word in small letters"),
        ("log::info!(\"raft: it leads node={node} at {at}\")", "is no key=value"),
        ("log::info!(\"raft: it leads because={why}; at last\")", "is no key=value"),
        ("say!(warn, self, now, \"{why}\")", "`{why}` is not in a field"),
    ] {
        assert_caught("src/server/peers.rs", &format!("fn f() {{ {bad}; }}"), wanted);
    }
    for good in [
        "log::info!(\"raft: it leads\")",
        "log::info!(\"raft: leader={leader}\")",
        "log::info!(\"raft: it leads, \\\n      at last node={} why={why:?}\", 1)",
        "log::info!(\"reload: changed {fields}\")",
        "say!(warn, self, now, \"{line}\")",
    ] {
        assert_fine("src/server/peers.rs", &format!("fn f() {{ {good}; }}"));
    }
    // As they are written in the end.
    let refused = r#"peers: refused reason="it said \"x y\", and \\" known=0"#;
    assert_eq!(log_line::check(refused), Ok(()));
    for bad in [r#"peers: refused reason="it ends nowhere"#, r#"peers: refused reason="it"s""#] {
        assert!(log_line::check(bad).is_err(), "{bad}");
    }
}

#[test]
fn what_is_allowed_is_not_reported() {
    assert_fine("src/engine/db.rs", "use beachdb_wal::{Writer, segment::{Reader, self}};");
    assert_fine("src/engine/db.rs", "use super::memtable::Memtable; use self::version::Version;");
    assert_fine("src/engine/db.rs", "mod tests { use super::super::memtable; }");
    assert_fine("src/engine/db.rs", "use std::time::Duration; use std::sync::Arc;");
    assert_fine(
        "src/engine/db.rs",
        "fn f(disk: &dyn Disk) { disk.exists(path); disk.fs.thread(); }",
    );
    assert_fine(
        "src/engine/db.rs",
        "// use crate::server::X;\n/// crate::node::Y\nfn g() { h(\"std::fs\") }",
    );
    assert_fine("src/env/os/disk.rs", "use std::fs; use std::time::Instant; use std::thread;");
    assert_fine(
        "src/env/sim/mod.rs",
        "use rand::rngs::Xoshiro256PlusPlus; fn f(rand: u64) { g(rand) }",
    );
    assert_fine(
        "src/server/net/mod.rs",
        "use mio::Poll; use std::net::TcpListener; use beachdb_node::Node;",
    );
    assert_fine("src/client/lib.rs", "use std::net::TcpStream; use beachdb_proto::frame;");
    assert_fine(
        "src/wal/lib.rs",
        "#[cfg(test)] mod tests { use std::{fs, thread}; use rand::rng; }",
    );
}
