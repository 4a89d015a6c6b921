"""Takes commands from the pages of the manual, and remembers which blocks of commands were taken."""

import re
import sys
import textwrap
from typing import NamedTuple, TypeVar

from .script import ROOT

T = TypeVar("T")
# A heading, or a block that may be indented within a list.
PART = re.compile(r"^#+ (?P<heading>[^\n]+)$|^(?P<indent> *)```(?P<language>\w*)\n(?P<code>.*?)^(?P=indent)```$", re.MULTILINE | re.DOTALL)


class Block(NamedTuple):
    page: str
    heading: str
    code: str


class Section:
    """The text from one heading to the next."""

    def __init__(self, page: str, heading: str) -> None:
        self.page, self.heading = page, heading
        self.prose = ""
        self.blocks: list[Block] = []
        self.taken: set[Block] = set()

    def block(self, words: str = "") -> str:
        """The only block that contains these words."""
        block = self.only([block for block in self.blocks if words in block.code], f"blocks with `{words}`")
        self.taken.add(block)
        return block.code

    def inline(self, beginning: str, row: str = "") -> str:
        """The only command within the sentences that has this beginning. With `row`, only that row of a table counts."""
        lines = [line for line in self.prose.splitlines() if not row or line.startswith(f"| {row} |")]
        commands: set[str] = {code for code in re.findall(r"`([^`]+)`", " ".join(lines)) if code.startswith(beginning)}
        return self.only(sorted(commands), f"commands that begin with `{beginning}`")

    def only(self, found: list[T], what: str) -> T:
        if len(found) != 1:
            sys.exit(f"FAILED: the section \"{self.heading}\" of docs/{self.page} has {len(found)} {what}, and the test expects one")
        return found[0]


class Page:
    def __init__(self, name: str) -> None:
        self.name = name
        self.sections: dict[str, Section] = {}
        text = (ROOT / "docs" / name).read_text()
        section, end = Section(name, ""), 0
        for part in PART.finditer(text):
            section.prose += text[end:part.start()]
            end = part.end()
            if part["heading"]:
                section = self.sections[part["heading"]] = Section(name, part["heading"])
            elif part["language"] in ["", "sh"]:
                section.blocks.append(Block(name, section.heading, textwrap.dedent(part["code"])))
        section.prose += text[end:]

    def __getitem__(self, heading: str) -> Section:
        if heading not in self.sections:
            sys.exit(f"FAILED: docs/{self.name} has no section \"{heading}\"")
        return self.sections[heading]

    def blocks_not_taken(self) -> list[Block]:
        return [block for section in self.sections.values() for block in section.blocks if block not in section.taken]


def replace(command: str, placeholders: dict[str, str]) -> str:
    """Puts in the values that the manual leaves to the reader."""
    for placeholder, value in placeholders.items():
        if placeholder not in command:
            sys.exit(f"FAILED: the command lacks `{placeholder}`: {command}")
        command = command.replace(placeholder, value)
    return command
