"""Builds the book. The arguments are the path of beach-sim, and the directory to write."""

import os
import shutil
import subprocess
import sys
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from . import HERE, BookError, lessons, links
from .contents import contents
from .pages import Pages


def run_mdbook(work: Path) -> Path:
    shutil.copyfile(HERE / "book.toml", work / "book.toml")
    shutil.copytree(HERE / "theme", work / "theme")

    # mdBook reads settings from the environment. It only warns about text that it drops, such as
    # an unquoted <NAME>, so a warning fails the build.
    environment = {"PATH": os.environ["PATH"], "MDBOOK_LOG": "warn"}
    result = subprocess.run(["mdbook", "build", work], env=environment, stderr=subprocess.PIPE, encoding="utf-8")
    if result.returncode != 0 or result.stderr:
        raise BookError(f"mdBook reports:\n{result.stderr}")
    return work / "book"


def build(root: Path, simulator: str, work: Path) -> Path:
    tracked = subprocess.check_output(["git", "ls-files", "-z"], cwd=root, encoding="utf-8").split("\0")
    entries = contents(root, tracked)
    recorded = lessons.record(simulator, work / "src/lessons")
    Pages(root, tracked, entries, work / "src").write(partial(lessons.embed, recorded))

    site = run_mdbook(work)
    if problems := links.problems(site):
        raise BookError("correct these links in the Markdown files:\n" + "\n".join(problems))
    return site


def main() -> None:
    root = Path.cwd()
    simulator, out = sys.argv[1], Path(sys.argv[2])

    # A failed build leaves no book, so that nothing tests or publishes a stale one.
    shutil.rmtree(out, ignore_errors=True)
    with TemporaryDirectory(prefix="book-", dir=out.parent) as work:
        try:
            build(root, simulator, Path(work)).rename(out)
        except (BookError, subprocess.CalledProcessError) as error:
            sys.exit(f"book.sh: {error}")


if __name__ == "__main__":
    main()
