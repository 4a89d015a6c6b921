"""Builds the book. scripts/book.sh runs this package from the root of the repository.

contents  reads the order of the pages from the index pages
pages     prepares the pages, and the files that they link to, for mdBook
lessons   records the lessons, and adapts them to a frame in a chapter
links     checks the finished site
build     runs these steps
"""

from pathlib import Path

HERE = Path(__file__).parent


class BookError(Exception):
    """The documentation has a mistake. The message says how to correct it."""


def read(file: Path) -> str:
    return file.read_text(encoding="utf-8")


def write(file: Path, text: str) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text, encoding="utf-8")
