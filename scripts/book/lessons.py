"""Records the lessons with beach-sim, and shows each one in a frame inside its chapter."""

import base64
import hashlib
import html
import json
import re
import subprocess
from pathlib import Path
from typing import NamedTuple

from . import HERE, BookError, read, write

FIRST = "torn-log"
MARK = re.compile(r"^<!-- lesson: (\S+) -->$", re.MULTILINE)
RECORDING = re.compile(r'<script type="application/json" id="recording">(.*?)</script>', re.DOTALL)


class Lesson(NamedTuple):
    title: str
    chapter: str
    code: list[str]


def record(simulator: str, out: Path) -> dict[str, Lesson]:
    """Writes all lessons to `out`. Each lesson names the next one, and the last names the first."""
    out.mkdir(parents=True)
    lessons: dict[str, Lesson] = {}
    name = FIRST
    while name not in lessons:
        file = out / f"{name}.html"
        subprocess.run([simulator, "lesson", name, "--html", file], check=True, stdout=subprocess.DEVNULL)
        page = read(file)
        [data] = RECORDING.findall(page)
        recording = json.loads(data)

        # The chapter replaces the lesson's own links. This also removes the copies of the linked
        # files, which depend on the simulator's location.
        about, recording["lesson"] = recording["lesson"], None
        page = page.replace(data, json.dumps(recording).replace("<", "\\u003c"))
        page = with_element(page, "style", read(HERE / "lesson.css"))
        page = with_element(page, "script", read(HERE / "lesson.js"))
        write(file, page)

        lessons[name] = Lesson(recording["title"], about["chapter"]["path"], [source["path"] for source in about["code"]])
        name = about["next"]["name"]
    return lessons


def with_element(page: str, tag: str, text: str) -> str:
    """Adds a style or a script, and permits it in the page's content security policy."""
    digest = base64.b64encode(hashlib.sha256(text.encode()).digest()).decode()
    page = page.replace(f"{tag}-src ", f"{tag}-src 'sha256-{digest}' ", 1)
    return page.replace("</head>", f"<{tag}>{text}</{tag}>\n</head>", 1)


def embed(lessons: dict[str, Lesson], page: str, text: str) -> str:
    """Replaces the marks of a page. It must have exactly the lessons that name it as chapter."""
    expected = sorted(name for name, lesson in lessons.items() if lesson.chapter == page)
    marked = sorted(MARK.findall(text))
    if marked != expected:
        raise BookError(f"{page} needs one line `<!-- lesson: NAME -->` for each of {expected}, but has {marked}")

    top = "../" * page.count("/")

    def figure(mark: re.Match[str]) -> str:
        name = mark[1]
        title = f"Lesson: {html.escape(lessons[name].title)}"
        code = ", ".join(f"[`{path}`]({top}{path})" for path in lessons[name].code)
        return (
            f'<figure class="lesson" id="lesson-{name}">\n'
            f'<figcaption><a href="#lesson-{name}">{title}</a></figcaption>\n'
            f'<iframe src="{top}lessons/{name}.html" title="{title}"></iframe>\n\n'
            f"Code: {code}\n\n"
            "</figure>"
        )

    return MARK.sub(figure, text)
