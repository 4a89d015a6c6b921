"""Runs commands as the image of scripts/deploy/Dockerfile would, without an engine. It needs the namespaces of `launch.isolate`.

A container has a host's network, a read-only root with the two programs and the libraries, the image's variables, and its mounts.
"""

import os
import re
import shlex
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import yaml  # type: ignore[import]

from .hosts import BridgedHost
from .script import ROOT, TARGET

BIN = Path(os.environ.get("BIN", TARGET / "release")).resolve()
DEPLOY = ROOT / "scripts/deploy"
IMAGE_VARIABLES = re.findall(r"^ENV (.*)", (DEPLOY / "Dockerfile").read_text(), re.MULTILINE)[0].split()

Json = dict[str, Any]


class Mount(NamedTuple):
    source: Path
    target: str
    is_read_only: bool = False


def read_yaml(text: str) -> list[Json]:
    return [document for document in yaml.load_all(text, yaml.CSafeLoader) if document]


def in_container(host: BridgedHost, command: Sequence[str], variables: Mapping[str, str], mounts: Sequence[Mount]) -> list[str]:
    """Returns the command line that runs `command` in a new container."""
    root = tempfile.mkdtemp(dir=host.root)
    system = [Mount(Path(path), path) for path in ["/dev", "/lib", "/lib64", "/proc"] if Path(path).exists()]
    image = [Mount(BIN / name, f"/bin/{name}") for name in ["beachd", "beachctl"]]

    steps = [["mount", "-n", "--bind", root, root]]
    for source, target, is_read_only in [*system, *image, Mount(host.root / "etc", "/etc"), *mounts]:
        point = Path(root + target)
        point.parent.mkdir(parents=True, exist_ok=True)
        if source.is_dir():
            point.mkdir()
        else:
            point.touch()
        steps.append(["mount", "-n", "--rbind", "-o", "ro" if is_read_only else "rw", str(source), str(point)])
    steps.append(["mount", "-n", "-o", "remount,bind,ro", root])

    environment = ["PATH=/bin:/usr/bin", *IMAGE_VARIABLES, *(f"{name}={value}" for name, value in variables.items())]
    steps.append(["exec", "env", "-i", *environment, "unshare", "--root", root, *command])
    return [*host.enter, "unshare", "--mount", "sh", "-ec", "\n".join(map(shlex.join, steps))]
