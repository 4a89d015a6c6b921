#!/usr/bin/env python3
"""The exercises of docs/guide, in which you write one function of BeachDB.

  python3 scripts/exercise.py start 3      copy chapter 3's source file to exercises/3, without the function's body
  python3 scripts/exercise.py check 3      build BeachDB with your file, and judge it
  python3 scripts/exercise.py verify [3…]  test the exercises: the empty body and typical mistakes fail, and our code passes

No command overwrites your file or changes the sources. The builds use a scratch copy in target/exercises.
Exit codes: 0 passed, 1 a rule is broken, 2 the code was not judged, for example after a compile error.
"""

from __future__ import annotations

import argparse
import fcntl
import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import textwrap
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
DEFINITIONS = ROOT / "scripts/exercises"
# The learner's files are outside of `target`, so that they survive `cargo clean`.
WORK = ROOT / "exercises"
SCRATCH = ROOT / "target/exercises"
COPIED = ["docs", "examples", "loadgen", "proto-spec", "scripts", "src", "tests", "tools"]
GENERATED = {"target", "node_modules", "__pycache__"}

TEST_SECONDS = 90
# The simulator reports an endless loop itself, after two minutes.
SEED_SECONDS = 300
MAX_DETAIL_LINES = 12

# Cargo chooses the features of a dependency from the selected packages. Each build also selects
# this package, so all exercises share their dependencies. The package itself is never compiled.
FEATURES_MANIFEST = """\
[package]
name = "features"
edition = "2024"

[dependencies]
beachdb.path = ".."
beach-loadgen.path = "../loadgen"
beach-sim.path = "../tools/sim"
"""


class NotJudged(Exception):
    """The code has neither passed nor failed."""


@dataclass
class Failure:
    """A rule that the code has broken."""

    name: str  # of the test, or of the simulator's rule
    report: str
    page: Path | None = None


@dataclass
class Mistake:
    """A wrong replacement for a text in the function's body."""

    correct: str
    wrong: str
    breaks: list[str]  # tests or rules of the simulator, one of which must reject it


class Exercise:
    """A file in scripts/exercises, whose README describes the fields."""

    def __init__(self, chapter: str) -> None:
        header, self.task = read(DEFINITIONS / f"{chapter}.txt").split("\n\n", 1)
        pairs = [line.split(": ", 1) for line in header.splitlines()]
        self.fields = dict(pairs)
        self.rules = dict(value.split(": ", 1) for key, value in pairs if key == "test")
        columns = [[value for key, value in pairs if key == field] for field in ("correct", "mistake", "breaks")]
        self.mistakes = [Mistake(correct, wrong, breaks.split()) for correct, wrong, breaks in zip(*columns)]
        self.chapter = chapter
        self.file = Path(self.fields["file"])
        self.work = WORK / chapter / self.file.name
        self.source = read(ROOT / self.file)

    def split(self) -> tuple[str, str, str]:
        """Returns the text before the function's body, the body, and the text after it."""
        # Rustfmt indents the closing brace like the signature.
        signature = re.escape(self.fields["function"])
        found = list(re.finditer(rf"^( *)(?={signature}).*?\{{\n(.*?)^\1\}}$", self.source, re.M | re.S))
        if len(found) != 1:
            raise NotJudged(f"{self.file} must contain `{self.fields['function']}` once")
        start, end = found[0].span(2)
        return self.source[:start], self.source[start:end], self.source[end:]

    def with_empty_body(self) -> str:
        before, _, after = self.split()
        lines = [f"// {line}".rstrip() for line in self.task.splitlines()]
        lines.append(f'todo!("exercise {self.chapter}")')
        indent = " " * (after.index("}") + 4)
        return before + "".join(f"{indent}{line}\n" for line in lines) + after

    def with_mistake(self, mistake: Mistake) -> str:
        before, body, after = self.split()
        if body.count(mistake.correct) != 1:
            raise NotJudged(f"the function in {self.file} must contain `{mistake.correct}` once")
        return before + body.replace(mistake.correct, mistake.wrong) + after


def read(path: Path) -> str:
    return path.read_text(encoding="utf-8")


def say(text: str) -> None:
    print(text, flush=True)


def shown(path: Path) -> str:
    return shlex.quote(os.path.relpath(path))


# The scratch copy


def lock_scratch() -> None:
    """Reserves the scratch copy until this process exits."""
    SCRATCH.mkdir(parents=True, exist_ok=True)
    lock = os.open(SCRATCH / "lock", os.O_CREAT | os.O_WRONLY, 0o644)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        say("Waiting for another exercise command to finish.")
        fcntl.flock(lock, fcntl.LOCK_EX)


def source_files(root: Path) -> set[Path]:
    files = set()
    for top in COPIED:
        for directory, children, names in os.walk(root / top):
            children[:] = [child for child in children if child not in GENERATED]
            files |= {Path(directory, name) for name in names}
    return {path.relative_to(root) for path in files if path.is_file()}


def update_scratch(replaced: dict[Path, str]) -> None:
    """Makes the scratch copy equal to the checkout, except for the replaced files."""
    contents = {path: (ROOT / path).read_bytes() for path in source_files(ROOT) | {Path("Cargo.lock"), Path("README.md")}}
    contents[Path("Cargo.toml")] = (ROOT / "Cargo.toml").read_bytes().replace(b"\nmembers = [", b'\nmembers = ["features",', 1)
    contents[Path("features/Cargo.toml")] = FEATURES_MANIFEST.encode()
    contents[Path("features/src/main.rs")] = b"fn main() {}\n"
    contents.update({path: text.encode() for path, text in replaced.items()})

    for path in source_files(SCRATCH) - contents.keys():
        (SCRATCH / path).unlink()

    # Cargo recompiles a file after every write, so only changed files are written.
    for path, content in contents.items():
        copy = SCRATCH / path
        if not copy.exists() or copy.read_bytes() != content:
            copy.parent.mkdir(parents=True, exist_ok=True)
            copy.write_bytes(content)


def run(command: list[str], directory: Path, seconds: int | None = None, stderr: int | None = subprocess.STDOUT) -> tuple[int, str]:
    """Returns the exit code and the output. A timeout or an interrupt also ends the command's children."""
    # Proptest gets a fixed seed, so that the same code gets the same verdict.
    settings = {"CARGO_INCREMENTAL": "1", "BEACH_SWEEP": "full", "RUST_BACKTRACE": "0", "PROPTEST_RNG_SEED": "1", "PROPTEST_DISABLE_FAILURE_PERSISTENCE": "1"}
    # Linux shares the processors equally among sessions, so a new session would lose a low priority.
    with subprocess.Popen(command, cwd=directory, env={**os.environ, **settings}, stdout=subprocess.PIPE, stderr=stderr, preexec_fn=os.setpgrp) as child:
        try:
            output, _ = child.communicate(timeout=seconds)
        except BaseException:
            os.killpg(child.pid, signal.SIGKILL)
            raise
    return child.returncode, output.decode(errors="replace")


def cargo(*arguments: str) -> Path:
    """Builds one program in the scratch copy, and returns its path."""
    code, output = run(["cargo", *arguments, "--package=features", "--target-dir=target", "--message-format=json"], SCRATCH, stderr=None)
    messages = [json.loads(line) for line in output.split("\n") if line.startswith("{")]

    # Warnings are omitted, because an unfinished function causes many of them.
    if code != 0:
        diagnostics = [message["message"] for message in messages if message["reason"] == "compiler-message"]
        errors = [diagnostic["rendered"] for diagnostic in diagnostics if diagnostic["level"] == "error"]
        raise NotJudged("the build failed\n\n" + "".join(errors))
    [program] = [message["executable"] for message in messages if message.get("executable")]
    return Path(program)


def build_simulator(exercise: Exercise, text: str) -> Path:
    update_scratch({exercise.file: text})
    return cargo("build", "--package=beach-sim", "--bin=beach-sim")


def build_tests(exercise: Exercise, text: str) -> Path:
    """Builds the unit tests of the exercise's package. The scratch copy must be up to date."""
    package = exercise.fields["package"]
    copy = SCRATCH / exercise.file
    content, times = copy.read_bytes(), copy.stat()
    try:
        copy.write_bytes(text.encode())
        # Optimizing the package would take longer than its few tests run.
        return cargo("test", "--no-run", "--lib", f"--package={package}", f"--config=profile.dev.package.{package}.opt-level=0")
    finally:
        # Only the test program contains the text. The old time keeps the library and its users up to date.
        copy.write_bytes(content)
        os.utime(copy, ns=(times.st_atime_ns, times.st_mtime_ns))


# The judges


def simulate(exercise: Exercise, simulator: Path, artifacts: Path) -> Failure | None:
    for seed in exercise.fields["seeds"].split():
        options = ["run", "--seed", seed, "--minutes", exercise.fields["minutes"]]
        code, output = run([str(simulator), *options, "--json", "--shrink-seconds=0", f"--artifacts={artifacts}"], SCRATCH, SEED_SECONDS, stderr=None)
        if code == 0:
            say(f"ok    seed {seed}")
            continue

        failures = json.loads(output)["failures"] if output else []
        if not failures:
            raise NotJudged(f"the simulator exited with code {code} at seed {seed}, but named no rule")
        rule, what = failures[0]["violation"]["rule"], failures[0]["violation"]["what"]
        lines = [f"Broken rule: {rule}", textwrap.indent(what.strip(), "  "), f"Seed: {seed}", f"Trace: {shown(simulator)} {' '.join(options)} --trace"]

        # A run that never ends has no page.
        page = None
        if failures[0]["page"]:
            page = Path(failures[0]["page"])
            lines.append(f"Replay page: {page.as_uri()}")
        return Failure(rule, "\n".join(lines), page)
    return None


def run_tests(exercise: Exercise, program: Path) -> Failure | None:
    _, listing = run([str(program), "--list"], SCRATCH, TEST_SECONDS)
    for name, rule in exercise.rules.items():
        paths = re.findall(rf"^(\S+::{name}): test$", listing, re.M)
        if len(paths) != 1:
            raise NotJudged(f"{exercise.fields['package']} must have one test with the name {name}")

        code, output = run([str(program), "--exact", paths[0], "--include-ignored"], SCRATCH, TEST_SECONDS)
        if code == 0 and "test result: ok. 1 passed" in output:
            say(f"ok    {rule}")
            continue

        # The first panic is the cause. A property test then prints many more, with long inputs.
        panic = re.search(r"panicked at .*?(?=\n\n|\nnote: run with|\Z)", output, re.S)
        details = (panic[0] if panic else output).splitlines()[:MAX_DETAIL_LINES]
        return Failure(name, "\n".join([f"Broken rule: {rule}", *(f"  {line[:300]}" for line in details), f"Test: {paths[0]}"]))
    return None


def judge(exercise: Exercise, text: str, artifacts: Path, simulated: bool) -> Failure | None:
    """Judges `text` in place of the exercise's source file, and returns the first broken rule."""
    try:
        # The simulator is first, because its failures have a replay page.
        if not simulated:
            update_scratch({})
        elif failure := simulate(exercise, build_simulator(exercise, text), artifacts):
            return failure

        if exercise.rules:
            return run_tests(exercise, build_tests(exercise, text))
        return None
    except subprocess.TimeoutExpired as timeout:
        raise NotJudged(f"`{' '.join(timeout.cmd[1:3])}` still ran after {timeout.timeout:.0f} s; look for an endless loop") from None


# The commands


def start(exercise: Exercise) -> int:
    stub = exercise.with_empty_body()
    exercise.work.parent.mkdir(parents=True, exist_ok=True)
    (WORK / ".gitignore").write_text("*\n")
    try:
        with exercise.work.open("x", encoding="utf-8") as file:
            file.write(stub)
        line = exercise.split()[0].count("\n") + 1
        say(f"Write the function at {shown(exercise.work)}:{line}")
    except FileExistsError:
        say(f"{shown(exercise.work)} already exists, and is unchanged. To begin again, remove it first.")

    # A complete body makes the compiler cache the functions that a solution calls.
    say("Building the judge. You can edit the file in the meantime.")
    lock_scratch()
    if "seeds" in exercise.fields:
        build_simulator(exercise, exercise.source)
    else:
        update_scratch({})
    if exercise.rules:
        build_tests(exercise, exercise.source)
    say(f"When you are ready, run: python3 {shown(Path(__file__))} check {exercise.chapter}")
    return 0


def check(exercise: Exercise) -> int:
    if not exercise.work.exists():
        raise NotJudged(f"{shown(exercise.work)} is missing; run: python3 {shown(Path(__file__))} start {exercise.chapter}")

    # Messages name the learner's file, which has the same lines as its scratch copy.
    def with_work_path(message: str) -> str:
        return message.replace(str(exercise.file), shown(exercise.work))

    lock_scratch()
    try:
        failure = judge(exercise, read(exercise.work), exercise.work.parent, simulated="seeds" in exercise.fields)
    except NotJudged as error:
        raise NotJudged(with_work_path(str(error))) from None

    if failure:
        say(f"{with_work_path(failure.report)}\nExercise {exercise.chapter} failed.")
        return 1
    say(f"Exercise {exercise.chapter} passed. Compare your function with ours in {shown(ROOT / exercise.file)}.")
    return 0


def find_defect(exercise: Exercise, text: str, expected: list[str]) -> str | None:
    """Describes a wrong verdict. The failure's report must contain one of `expected`. If there is none, the text must pass."""
    artifacts = SCRATCH / "artifacts"
    shutil.rmtree(artifacts, ignore_errors=True)

    # A unit test must reject its mistake alone, even if a seed also happens to find it.
    simulated = "seeds" in exercise.fields and exercise.rules.keys().isdisjoint(expected)
    try:
        failure = judge(exercise, text, artifacts, simulated)
    except NotJudged as error:
        return f"not judged: {error}"

    if failure is None:
        return "the judge accepted it" if expected else None
    say(failure.report)
    if not expected:
        return "the judge refused it"
    if not any(reason in failure.report for reason in expected):
        return f"it broke {failure.name}, instead of {' or '.join(expected)}"
    if simulated and failure.page is None:
        return "the simulator wrote no replay page"
    return None


def verify(exercises: list[Exercise]) -> int:
    lock_scratch()
    passed = failed = 0
    for exercise in exercises:
        cases: list[tuple[str, str, list[str]]] = [
            ("the empty body fails", exercise.with_empty_body(), [f"not yet implemented: exercise {exercise.chapter}"]),
            *((f"mistake {number} fails", exercise.with_mistake(mistake), mistake.breaks) for number, mistake in enumerate(exercise.mistakes, 1)),
            ("our code passes", exercise.source, []),
        ]
        for claim, text, expected in cases:
            before = cpu_seconds()
            if defect := find_defect(exercise, text, expected):
                failed += 1
                say(f"chapter {exercise.chapter}: FAILED to show that {claim}: {defect}")
            else:
                passed += 1
                say(f"chapter {exercise.chapter}: {claim} ({cpu_seconds() - before:.0f} CPU seconds)")
    say(f"{passed} passed, {failed} failed")
    return 1 if failed else 0


def cpu_seconds() -> float:
    times = os.times()
    return times.user + times.system + times.children_user + times.children_system


def main() -> int:
    chapters = sorted(path.stem for path in DEFINITIONS.glob("*.txt"))
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("command", choices=["start", "check", "verify"])
    parser.add_argument("chapter", nargs="*", default=[])
    arguments = parser.parse_args()
    if not set(arguments.chapter) <= set(chapters):
        parser.error(f"the chapters are {', '.join(chapters)}")
    if arguments.command != "verify" and len(arguments.chapter) != 1:
        parser.error(f"{arguments.command} needs one chapter")

    # These signals must end the children too, as Ctrl-C does.
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)

    try:
        if not shutil.which("cargo"):
            raise NotJudged("cargo is missing; install Rust from https://rustup.rs")
        exercises = [Exercise(chapter) for chapter in arguments.chapter or chapters]
        if arguments.command == "verify":
            return verify(exercises)
        return start(exercises[0]) if arguments.command == "start" else check(exercises[0])
    except (NotJudged, OSError, UnicodeError) as error:
        print(f"exercise.py: {error}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return 130


if __name__ == "__main__":
    sys.exit(main())
