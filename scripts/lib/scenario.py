"""What the scenarios with real programs share: checks that end the run, and waiting."""

import contextlib
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple, TypeVar

T = TypeVar("T")


class Scenario(NamedTuple):
    logs: Path
    passing_errors: tuple[type[Exception], ...]  # A probe that raises one of these is repeated.

    def check(self, holds: bool, otherwise: str) -> None:
        if not holds:
            sys.exit(f"FAILED: {otherwise}. The logs are in {self.logs}.")

    def wait_for(self, what: str, probe: Callable[[], T | None], limit_s: float = 120) -> T:
        deadline = time.monotonic() + limit_s
        while True:
            with contextlib.suppress(*self.passing_errors):
                if result := probe():
                    return result
            self.check(time.monotonic() < deadline, f"waited {limit_s} s for {what}")
            time.sleep(0.2)
