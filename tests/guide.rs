//! Compares the guide's excerpts and exercises with the source. It builds no exercise;
//! `scripts/exercise.py verify` does that.
#![expect(clippy::disallowed_methods, reason = "a test reads the source tree")]

use std::path::{Path, PathBuf};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// Shorter lines, such as a closing brace, reveal nothing about a solution.
const MIN_REVEALING_BYTES: usize = 20;

fn read(path: impl AsRef<Path>) -> String {
    let path = Path::new(ROOT).join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn files_below(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(files_below(&path));
        } else {
            files.push(path);
        }
    }
    files
}

fn trimmed_lines(text: &str) -> Vec<&str> {
    text.lines().map(str::trim).collect()
}

/// The texts between backticks.
fn quoted(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_')
}

/// A page of the guide, and the definition of its exercise.
struct Chapter {
    number: u32,
    page: String,
    fields: String,
    /// The comment that replaces the function's body.
    task: String,
}

impl Chapter {
    fn all() -> Vec<Self> {
        let mut chapters = Vec::new();
        for path in files_below(&Path::new(ROOT).join("docs/guide")) {
            let name = path.file_name().unwrap().to_str().unwrap();
            let Ok(number) = name.split('-').next().unwrap().parse() else { continue };

            let definition = read(format!("scripts/exercises/{number}.txt"));
            let (fields, task) = definition.split_once("\n\n").expect("a task follows the fields");
            let page = read(&path);
            chapters.push(Self { number, page, fields: fields.into(), task: task.into() });
        }
        assert_eq!(chapters.len(), 9);
        chapters
    }

    fn values(&self, field: &str) -> impl Iterator<Item = &str> {
        self.fields.lines().filter_map(move |line| line.strip_prefix(field)?.strip_prefix(": "))
    }

    fn value(&self, field: &str) -> &str {
        self.values(field).next().unwrap_or_else(|| panic!("{}.txt lacks {field}", self.number))
    }

    /// The excerpt's file, which is the last link before it, and the excerpt's lines.
    fn excerpt(&self) -> (&str, Vec<&str>) {
        let [before, rest] = self.page.split("```rust\n").collect::<Vec<_>>()[..] else {
            panic!("chapter {} needs exactly one excerpt", self.number);
        };
        let (_, link) = before.rsplit_once("](../../").expect("a link precedes the excerpt");
        let (file, _) = link.split_once(')').unwrap();
        let (code, _) = rest.split_once("```").unwrap();
        (file, trimmed_lines(code))
    }

    /// The body of the exercise's function. Its closing brace is indented like its signature.
    fn solution(&self) -> String {
        let (file, signature) = (self.value("file"), self.value("function"));
        let source = read(file);
        let [(start, _)] = source.match_indices(signature).collect::<Vec<_>>()[..] else {
            panic!("exercise {}: {file} must contain `{signature}` once", self.number);
        };

        let (_, indent) = source[..start].rsplit_once('\n').unwrap();
        assert_eq!(indent.trim(), "", "{file}: `{signature}` must begin its line");
        let (_, rest) = source[start..].split_once("{\n").unwrap();
        let (body, _) = rest.split_once(&format!("\n{indent}}}\n")).unwrap();
        body.to_owned()
    }

    /// All code of the package that contains the exercise's function.
    fn package_code(&self) -> String {
        let file = Path::new(ROOT).join(self.value("file"));
        code_below(file.ancestors().find(|dir| dir.join("Cargo.toml").exists()).unwrap())
    }
}

fn code_below(dir: &Path) -> String {
    let is_rust = |path: &PathBuf| path.extension().is_some_and(|ending| ending == "rs");
    files_below(dir).into_iter().filter(is_rust).map(read).collect()
}

#[test]
fn excerpts_equal_the_source() {
    for chapter in Chapter::all() {
        let (file, excerpt) = chapter.excerpt();
        let source = read(file);
        let is_found = trimmed_lines(&source).windows(excerpt.len()).any(|lines| lines == excerpt);
        assert!(is_found, "the excerpt of chapter {} differs from {file}", chapter.number);
    }
}

#[test]
fn excerpts_reveal_no_solution() {
    let chapters = Chapter::all();
    let shown: Vec<&str> = chapters.iter().flat_map(|chapter| chapter.excerpt().1).collect();
    for chapter in &chapters {
        for line in trimmed_lines(&chapter.solution()) {
            let is_revealed = line.len() >= MIN_REVEALING_BYTES && shown.contains(&line);
            assert!(!is_revealed, "an excerpt shows `{line}` of exercise {}", chapter.number);
        }
    }
}

#[test]
fn chapters_have_questions_and_name_their_exercise() {
    for chapter in Chapter::all() {
        let Chapter { number, page, .. } = &chapter;
        assert_eq!(page.matches("<details>\n<summary>").count(), 3, "chapter {number}");

        let function = words(chapter.value("function")).skip_while(|word| *word != "fn").nth(1);
        let (_, file) = chapter.value("file").rsplit_once('/').unwrap();
        for text in [format!("`{}`", function.unwrap()), format!("exercises/{number}/{file}")] {
            assert!(page.contains(&text), "chapter {number} does not name {text}");
        }
    }
}

#[test]
fn mistakes_match_their_function() {
    for chapter in Chapter::all() {
        let number = chapter.number;
        let counts = ["correct", "mistake", "breaks"].map(|field| chapter.values(field).count());
        assert_eq!(counts, [counts[0].max(1); 3], "exercise {number}: a mistake has three fields");

        for (correct, mistake) in chapter.values("correct").zip(chapter.values("mistake")) {
            let count = chapter.solution().matches(correct).count();
            assert_eq!(count, 1, "exercise {number}: the function must contain `{correct}` once");
            assert_ne!(correct, mistake, "exercise {number}");
        }
    }
}

#[test]
fn exercises_name_tests_and_rules_that_exist() {
    let simulator = code_below(&Path::new(ROOT).join("tools/sim/src"));
    for chapter in Chapter::all() {
        let (number, code) = (chapter.number, chapter.package_code());
        let tests: Vec<&str> = chapter.values("test").filter_map(|it| words(it).next()).collect();
        for test in &tests {
            assert!(code.contains(&format!("fn {test}(")), "exercise {number}: {test} is missing");
        }

        let is_simulated = chapter.values("seeds").next().is_some();
        for rule in chapter.values("breaks").flat_map(str::split_whitespace) {
            let is_judged = tests.contains(&rule)
                || (is_simulated && simulator.contains(&format!("\"{rule}\"")));
            assert!(is_judged, "exercise {number}: its judge lacks {rule}");
        }
    }
}

#[test]
fn tasks_use_the_names_of_the_source() {
    for chapter in Chapter::all() {
        let (number, file) = (chapter.number, chapter.value("file"));
        let source = read(file);

        // Only fields, methods, and variants count. A task may invent names for arguments.
        let members = quoted(&chapter.task).flat_map(|code| code.split(['.', ':']).skip(1));
        for name in members.filter_map(|rest| words(rest).next()) {
            assert!(words(&source).any(|it| it == name), "exercise {number}: {file} lacks {name}");
        }
    }
}
