"""Checks a finished site: each link and anchor exists, and no page loads from the network.

Links to other sites are permitted, but never requested. As a program, it takes the site's path.
"""

import re
import sys
from html.parser import HTMLParser
from pathlib import Path
from typing import NamedTuple, Optional
from urllib.parse import unquote, urlsplit

from . import read
from .contents import resolve

CSS_URL = re.compile(r"""(?:url\(\s*["']?|@import\s+["'])([^"')]+)""")


class Reference(NamedTuple):
    address: str
    is_loaded: bool  # the browser requests it without a click


class Document(HTMLParser):
    """The anchors and the references of one file."""

    def __init__(self, file: Path) -> None:
        super().__init__()
        self.anchors: set[str] = set()
        self.references: list[Reference] = []
        if file.suffix == ".html":
            self.feed(read(file))
        elif file.suffix == ".css":
            self.references = [Reference(address, is_loaded=True) for address in CSS_URL.findall(read(file))]

    def handle_starttag(self, tag: str, attrs: list[tuple[str, Optional[str]]]) -> None:
        for name, value in attrs:
            if value and name == "id":
                self.anchors.add(value)
            elif value and name in ("href", "src"):
                self.references.append(Reference(value, is_loaded=tag != "a"))


def problem(documents: dict[str, Document], page: str, reference: Reference) -> Optional[str]:
    url = urlsplit(reference.address)
    if url.scheme == "data":
        return None
    if url.netloc:
        return "loads from the network" if reference.is_loaded else None

    # Without a server, a folder has no index page, and an absolute path leaves the site.
    target = resolve(page, unquote(url.path)) if url.path else page
    if target not in documents:
        return "no such file"
    if url.fragment and unquote(url.fragment) not in documents[target].anchors:
        return "no such anchor"
    return None


def problems(site: Path) -> list[str]:
    documents = {file.relative_to(site).as_posix(): Document(file) for file in sorted(site.rglob("*")) if file.is_file()}
    return [
        f"{page}: {reference.address}: {found}"
        for page, document in documents.items()
        for reference in document.references
        if (found := problem(documents, page, reference))
    ]


if __name__ == "__main__":
    sys.exit("\n".join(problems(Path(sys.argv[1]))) or 0)
