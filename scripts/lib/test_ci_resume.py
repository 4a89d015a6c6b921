"""Tests `.ci/run --resume` in a small repository, whose parts only record that they have run."""

import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

from .script import ROOT

PART = "#!/usr/bin/env bash\necho {name} >> target/ran\n[ ! -e target/edit ] || mv target/edit src/lib.rs\n! grep -q FAIL src/lib.rs {page}\n"
BOTH = ["netcat", "browser"]


class Resume(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        shutil.copytree(ROOT / ".ci", self.root / ".ci")
        self.write(".ci/lacks", "")
        self.write(".gitignore", "/target\n")
        self.write("scripts/lib/test-skips.sh", "")
        # `netcat` reads one page. The inputs of `browser` are not listed.
        self.write("scripts/netcat.sh", PART.format(name="netcat", page="docs/netcat.md"))
        self.write("scripts/report-pages.sh", PART.format(name="browser", page=""))
        for name in ["src/lib.rs", "docs/netcat.md", "README.md"]:
            self.write(name, "")
        subprocess.run(["git", "init", "-q"], cwd=self.root, check=True)
        self.assertEqual(self.ran("--resume"), BOTH)

    def write(self, name: str, text: str) -> None:
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_text(text)

    def ran(self, *flags: str, passes: bool = True) -> list[str]:
        self.write("target/ran", "")
        done = subprocess.run(["bash", ".ci/run", *flags, *BOTH], cwd=self.root, capture_output=True, text=True)
        self.assertEqual(done.returncode == 0, passes, done.stdout)
        ran = (self.root / "target/ran").read_text().split()
        self.assertEqual("has passed on the same inputs" in done.stdout, ran != BOTH, done.stdout)
        return ran

    def test_only_resume_skips(self) -> None:
        self.assertEqual(self.ran("--resume"), [])
        self.assertEqual(self.ran(), BOTH)

    def test_page_counts_for_its_readers_and_for_unlisted_parts(self) -> None:
        self.write("README.md", "new")
        self.assertEqual(self.ran("--resume"), ["browser"])
        self.write("docs/netcat.md", "FAIL")
        self.assertEqual(self.ran("--resume", passes=False), BOTH)
        self.assertEqual(self.ran("--resume", passes=False), ["netcat"])

    def test_sources_and_programs_count(self) -> None:
        self.write("src/new.rs", "")
        self.assertEqual(self.ran("--resume"), BOTH)
        self.write("target/release/beachd", "")
        (self.root / "target/release/beachd").chmod(0o755)
        self.assertEqual(self.ran("--resume"), BOTH)

    def test_edit_during_a_part_voids_its_result(self) -> None:
        self.write("target/edit", "new")
        self.assertEqual(self.ran(), BOTH)
        self.write("src/lib.rs", "")
        self.assertEqual(self.ran("--resume"), BOTH)

    def test_nothing_is_skipped_outside_a_repository(self) -> None:
        self.write(".git/HEAD", "")
        for _ in range(2):
            self.assertEqual(self.ran("--resume"), BOTH)
