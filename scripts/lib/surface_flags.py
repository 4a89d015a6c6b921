"""The command lines: each subcommand, alias, flag, possible value, and environment variable that `--help` lists."""

import re
import subprocess
from pathlib import Path

PROGRAMS = "beachd beachctl beach-loadgen beach-bench beach-sim beach-crash manifest_dump sst_dump wal_dump".split()


def options_in(text: str) -> set[str]:
    """A value has the form `--flag=value`, and a variable the form `--flag=$NAME`."""
    names = set()
    for short, flag, rest in re.findall(r"^(?:  (-\w), |      )(--[\w-]+)(.*(?:\n+ {10}.*)*)", text, re.MULTILINE):
        names |= {flag, short or flag}
        names |= {f"{flag}=${name}" for name in re.findall(r"\[env: (\w+)", rest)}
        names |= {f"{flag}={value}" for value in re.findall(r"^ +- ([\w-]+)(?::|$)", rest, re.MULTILINE)}
        names |= {f"{flag}={value}" for value in listed("possible values", rest)}
        names |= set(listed("alias(?:es)?", rest))
    return names


def listed(label: str, text: str) -> list[str]:
    return [word for words in re.findall(rf"\[{label}: (.*?)\]", text) for word in words.split(", ")]


def subcommands_in(text: str) -> dict[str, list[str]]:
    """The aliases of each subcommand. The first page of beachctl has other headings than `Commands:`."""
    lists = text.split("\nOptions:")[0].split("\nUsage:")[-1]
    rows = re.findall(r"^  ([a-z][\w-]*)  +(.*)", lists, re.MULTILINE)
    return {name: listed("alias(?:es)?", about) for name, about in rows if name != "help"}


def etcd_flags_in(text: str) -> set[str]:
    """The flags that `beachd etcd` accepts. A translated flag has a second entry, so that it cannot become an ignored one."""
    translated = re.findall(r"^  (--[\w-]+)", text.split("\nTranslated:")[1].split("\n\n")[0], re.MULTILINE)
    # A line that ends with a colon is the heading, or a reason.
    ignored = re.sub(r".*:\n", "", text.split("\nIgnored")[1].split("\n\n")[0]).split()
    different = re.findall(r"^  (--[\w-]+)", text.partition("\nAccepted,")[2].split("\n\n")[0], re.MULTILINE)
    return {*translated, *different, *(f"{flag}=translated" for flag in translated), *(f"--{name}" for name in ignored)}


def help_of(programs: Path, command: list[str]) -> str:
    """The help without wrapped lines. `COLUMNS` counts only if none of the three streams is a terminal."""
    words = [str(programs / command[0]), *command[1:], "--help"]
    return subprocess.run(words, env={"NO_COLOR": "1", "COLUMNS": "10000"}, input="", capture_output=True, check=True, text=True).stdout


def list_flags(programs: Path) -> dict[str, set[str]]:
    surface = {}
    commands = [[program] for program in PROGRAMS]
    while commands:
        command = commands.pop()
        text = help_of(programs, command)
        if command == ["beachd", "etcd"]:
            surface["beachd etcd"] = etcd_flags_in(text)
            continue
        subcommands = subcommands_in(text)
        surface[" ".join(command)] = options_in(text).union(subcommands, *subcommands.values())
        commands += [[*command, name] for name in subcommands]
    return surface
