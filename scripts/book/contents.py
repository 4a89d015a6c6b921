"""Reads the book's table of contents from the index pages, so that no second list can drift.

A table row lists a page if its first cell is a link to that page. The heading above the table
names a part of the sidebar. The pages of a nested index follow that index.
"""

import posixpath
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from . import BookError, read

INDEX = "docs/README.md"
NESTED_INDEXES = ("docs/guide/README.md", "proto-spec/README.md")
ROW = re.compile(r"\| (?P<number>\d+\. |)\[(?P<title>[^]]+)\]\((?P<link>[^)#]+\.md)\) \|")
# Other Markdown files are in the book only if a page links to them.
REQUIRED = re.compile(r"(docs/.+|proto-spec/.+|[^/]+)\.md")


class Entry(NamedTuple):
    part: str
    title: str
    path: str


def resolve(page: str, link: str) -> str:
    """The repository path that a relative link on this page names."""
    return posixpath.normpath(posixpath.join(posixpath.dirname(page), link))


def listed_in(root: Path, index: str, part: str) -> Iterator[Entry]:
    for line in read(root / index).splitlines():
        if line.startswith("## "):
            part = line.removeprefix("## ")
        elif row := ROW.match(line):
            path = resolve(index, row["link"])
            if not (root / path).is_file():
                raise BookError(f"{index} lists {path}, which does not exist")

            yield Entry(part, row["number"] + row["title"], path)
            if path in NESTED_INDEXES:
                yield from listed_in(root, path, part)


def contents(root: Path, tracked: Iterable[str]) -> list[Entry]:
    entries = [Entry("", "BeachDB", "README.md"), Entry("", "Contents", INDEX), *listed_in(root, INDEX, "")]

    listed = {entry.path for entry in entries}
    missing = [path for path in tracked if REQUIRED.fullmatch(path) and path not in listed]
    if missing:
        raise BookError(f"the book lacks {', '.join(missing)}; add a row to one of {', '.join([INDEX, *NESTED_INDEXES])}")
    return entries
