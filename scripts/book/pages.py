"""Prepares the pages for mdBook in a scratch directory.

The book cannot link to a hosted repository. Each linked file or folder that is not in the table of
contents therefore becomes a page under "Source files".
"""

import posixpath
import re
import shutil
from collections.abc import Callable
from itertools import groupby
from pathlib import Path
from urllib.parse import urlsplit

from . import BookError, read, write
from .contents import Entry, resolve

PICTURES = (".gif", ".jpg", ".png", ".svg", ".webp")
LANGUAGES = {".go": "go", ".js": "js", ".json": "json", ".lua": "lua", ".py": "python", ".rs": "rust", ".sh": "sh", ".toml": "toml", ".yaml": "yaml"}
# The first alternative consumes code blocks and code spans, so that their text stays unchanged.
CODE_OR_LINK = re.compile(r'(?P<ticks>`+)(?!`).*?(?<!`)(?P=ticks)(?!`)|(?P<opening>\]\(|<img src=")(?P<link>[^)"\s]+)', re.DOTALL)


class Pages:
    """Writes the pages of `entries` to `out`, together with everything that their links reach."""

    def __init__(self, root: Path, tracked: list[str], entries: list[Entry], out: Path) -> None:
        self._root = root
        self._tracked = tracked
        self._entries = entries
        self._out = out
        self._listed = {entry.path for entry in entries}
        self._reached = [entry.path for entry in entries]

    def write(self, expand: Callable[[str, str], str]) -> None:
        """`expand` gets the path and the text of each page, and may add to the text."""
        # The list grows while the links are rewritten.
        for path in self._reached:
            file = self._out / self._place(path)
            if path.endswith(PICTURES):
                file.parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(self._root / path, file)
            elif path.endswith(".md"):
                write(file, self._rewrite_links(path, expand(path, read(self._root / path))))
            elif (self._root / path).is_dir():
                write(file, self._folder_listing(path))
            else:
                write(file, self._file_listing(path))
        self._write_summary()

    def _place(self, path: str) -> str:
        """The path of a repository file among mdBook's sources."""
        if path.endswith(PICTURES):
            return path
        if path in self._listed:
            return re.sub(r"(^|/)README\.md$", r"\1index.md", path)

        # Web hosts omit names that begin with a dot.
        return f"source/{path.removesuffix('.md')}.md".replace("/.", "/dot-")

    def _rewrite_links(self, page: str, text: str) -> str:
        def rewrite(match: re.Match[str]) -> str:
            return match[0] if match["ticks"] else match["opening"] + self._follow(page, match["link"])

        return CODE_OR_LINK.sub(rewrite, text)

    def _follow(self, page: str, link: str) -> str:
        """Adds the link's target to the book, and returns the link to its place there."""
        url = urlsplit(link)
        if url.scheme or not url.path:
            return link

        target = resolve(page, url.path)
        if target.startswith(("..", "/")) or not (self._root / target).exists():
            raise BookError(f"{page} links to {link}, which is not in the repository")
        if (self._root / target / "README.md").exists():
            target = posixpath.normpath(f"{target}/README.md")
        if target not in self._reached:
            self._reached.append(target)

        relative = posixpath.relpath(self._place(target), resolve(self._place(page), "."))
        return f"{relative}#{url.fragment}" if url.fragment else relative

    def _file_listing(self, path: str) -> str:
        text = read(self._root / path).removesuffix("\n")
        fence = "```"
        while fence in text:
            fence += "`"
        return f"# `{path}`\n\n{fence}{LANGUAGES.get(Path(path).suffix, 'text')}\n{text}\n{fence}\n"

    def _folder_listing(self, path: str) -> str:
        """Names the files without links. Otherwise, one link could add all the code to the book."""
        names = [file.removeprefix(f"{path}/") for file in self._tracked if file.startswith(f"{path}/")]
        return f"# `{path}/`\n\nIn a checkout, this folder has these files:\n\n" + "".join(f"- `{name}`\n" for name in names)

    def _write_summary(self) -> None:
        lines = ["# Summary"]
        for part, entries in groupby(self._entries, key=lambda entry: entry.part):
            if part:
                lines.append(f"\n# {part}\n")
            lines += [f"- [{entry.title}]({self._place(entry.path)})" for entry in entries]

        sources = sorted(path for path in self._reached if path not in self._listed and not path.endswith(PICTURES))
        lines.append("- [Source files](source/index.md)")
        lines += [f"  - [`{path}`]({self._place(path)})" for path in sources]
        write(self._out / "SUMMARY.md", "\n".join(lines) + "\n")

        links = "".join(f"- [`{path}`](../{self._place(path)})\n" for path in sources)
        write(self._out / "source/index.md", f"# Source files\n\nThe book links to these files of the repository.\n\n{links}")
