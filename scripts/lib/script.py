"""What all Python scripts share: their help, and their checks of the machine."""

import shutil
import sys
from pathlib import Path
from typing import NoReturn

ROOT = Path(__file__).resolve().parents[2]
TARGET = ROOT / "target"


def help_if_asked(text: str, is_usage_error: bool = False) -> None:
    """Prints the help and exits: with 0 after -h or --help, and otherwise with 2 for a usage error."""
    is_asked = bool({"-h", "--help"} & set(sys.argv))
    if is_asked or is_usage_error:
        print(text)
        sys.exit(0 if is_asked else 2)


def cannot_run(reason: str) -> NoReturn:
    print(f"{Path(sys.argv[0]).name}: {reason}; see --help", file=sys.stderr)
    sys.exit(3)


def need(*programs: str | Path) -> None:
    for program in programs:
        if not shutil.which(program):
            cannot_run(f"{program} is missing")
