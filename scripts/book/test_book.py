"""Shows that each check of the book can fail, and that links are rewritten only outside of code."""

import unittest
from pathlib import Path
from tempfile import TemporaryDirectory

from . import BookError, links, read, write
from .contents import INDEX, Entry, contents
from .lessons import Lesson, embed
from .pages import Pages


class BookTest(unittest.TestCase):
    def tree(self, files: dict[str, str]) -> Path:
        directory = TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        for path, text in files.items():
            write(Path(directory.name, path), text)
        return Path(directory.name)

    def prepare(self, readme: str) -> Path:
        files = {"README.md": readme, ".ci/run": "```\n[a](b)\n"}
        out = self.tree({})
        Pages(self.tree(files), list(files), [Entry("", "Start", "README.md")], out).write(lambda _, text: text)
        return out

    def test_links_that_work_pass(self) -> None:
        page = '<a id="x" href="#x"></a> <a href="../b.html#y"></a> <a href="https://host.invalid"></a> <img src="data:,">'
        self.assertEqual(links.problems(self.tree({"sub/a.html": page, "b.html": '<p id="y">'})), [])

    def test_links_that_are_broken_fail(self) -> None:
        for element, address, problem in [
            ("a href", "c.html", "no such file"),
            ("a href", "sub/", "no such file"),
            ("a href", "/a.html", "no such file"),
            ("iframe src", "c.html", "no such file"),
            ("a href", "#y", "no such anchor"),
            ("a href", "sub/b.html#x", "no such anchor"),
            ("img src", "https://host.invalid/a.png", "loads from the network"),
            ("link href", "//host.invalid/a.css", "loads from the network"),
        ]:
            site = self.tree({"a.html": f'<{element}="{address}" id="x">', "sub/b.html": '<p id="y">'})
            self.assertEqual(links.problems(site), [f"a.html: {address}: {problem}"])

    def test_links_in_styles_are_checked(self) -> None:
        site = self.tree({"a.css": '@import "//host.invalid"; p { background: url(a.png); }'})
        self.assertEqual(links.problems(site), ["a.css: //host.invalid: loads from the network", "a.css: a.png: no such file"])

    def test_contents_must_list_every_page(self) -> None:
        files = {
            INDEX: "## Part\n| [Formats](../proto-spec/README.md) | |",
            "proto-spec/README.md": "| 1. [A](a.md) | Unlike [B](b.md) |",
            "proto-spec/a.md": "",
        }
        self.assertEqual(contents(self.tree(files), files)[-1], Entry("Part", "1. A", "proto-spec/a.md"))

        files["proto-spec/b.md"] = ""
        with self.assertRaisesRegex(BookError, "lacks proto-spec/b.md;"):
            contents(self.tree(files), files)

    def test_pages_include_linked_files_and_keep_code(self) -> None:
        code = "`[a](b)`\n```\n` [c](d)\n```\n"
        out = self.prepare(code + "[`run`](.ci/run) [top](README.md#top)")
        self.assertEqual(read(out / "index.md"), code + "[`run`](source/dot-ci/run.md) [top](index.md#top)")
        self.assertIn("````text\n```\n[a](b)\n````", read(out / "source/dot-ci/run.md"))

    def test_pages_link_only_into_the_repository(self) -> None:
        for link in ("missing.rs", ".."):
            with self.assertRaisesRegex(BookError, "not in the repository"):
                self.prepare(f"[a]({link})")

    def test_lessons_appear_once_in_their_chapter(self) -> None:
        lessons = {"read": Lesson("A read", "guide/a.md", [])}
        mark = "<!-- lesson: read -->\n"
        self.assertIn('<iframe src="../lessons/read.html"', embed(lessons, "guide/a.md", mark))

        for page, text in [("guide/a.md", ""), ("guide/a.md", mark * 2), ("guide/b.md", mark)]:
            with self.assertRaisesRegex(BookError, "needs one line"):
                embed(lessons, page, text)
