#!/usr/bin/env python3
"""chart-kubelets.py: follows docs/kubernetes.md with Helm, real kubelets, and the release's image. Run scripts/release.sh first.

    sudo python3 scripts/compat/chart-kubelets.py

The script runs every block of commands on that page. It also deletes all pods at once, drains hosts, removes the majority, and makes the mistakes that
the chart must refuse. Meanwhile, a client writes through the Service. After each step, every member must have each acknowledged write, and no refused one.

The three hosts are namespaces without a route out (kubeadm/world.sh). Their kubelets create no cgroups, so memory limits have no effect. The script needs
root, cgroups of version 1, Git's history, micromamba, nftables, openssl, and about 8 GB of memory. It takes about 25 minutes, and installs nothing.

Variables: DIST (target/dist), and K (/srv/beachdb-kubeadm), a directory for the downloads that all users can read.
"""
import os
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from chart import procedures, world
from chart.writer import Writer
from lib.script import ROOT, TARGET, cannot_run, help_if_asked, need

# The steps, and whether each may interrupt the writes.
STEPS: list[tuple[Callable[[Writer], None], bool]] = [
    (procedures.delete_all_pods, True),
    (procedures.drain, False),
    (procedures.outlast_lost_majority, True),
    (procedures.upgrade, False),
    (procedures.survive_bad_upgrade, False),
    (procedures.renew, False),
    (procedures.grow_and_shrink, False),
    (procedures.lose_volume, False),
    (procedures.reinstall, True),
    (procedures.back_up_and_restore, True),
    (procedures.lose_restored_volume, False),
    (procedures.keep_archive, False),
]
STARTED = time.monotonic()


def report(text: str) -> None:
    print(f"{time.monotonic() - STARTED:5.0f} s  {text}", flush=True)


def follow_page(version: str) -> None:
    procedures.upgrade_old_chart(version)
    report("upgrade_old_chart")
    procedures.correct_refused_install()
    report("correct_refused_install")
    world.erase_released_volumes()
    procedures.install(version)
    report("install")
    writer = Writer()
    for step, allows_outage in STEPS:
        world.erase_released_volumes()
        step(writer)
        report(f"{step.__name__}: {writer.verify(allows_outage)}")

    writer.pause()
    for last_step in [procedures.lose_all_volumes, procedures.use_own_secrets_and_tokens]:
        world.erase_released_volumes()
        last_step()
        report(last_step.__name__)
    world.check(not procedures.PAGE.blocks_not_taken(), f"these commands have not run: {procedures.PAGE.blocks_not_taken()}")


def main() -> None:
    help_if_asked(__doc__, len(sys.argv) > 1)
    need("cc", "git", "ip", "micromamba", "nft", "openssl", "pgrep")
    if os.geteuid() != 0 or not Path("/sys/fs/cgroup/memory").is_dir():
        cannot_run("root and cgroups of version 1 are required")
    names = subprocess.check_output(["bash", "-c", 'ROOT=$0; . "$0/scripts/release/names.sh"; echo "$VERSION $IMAGE $ARCHIVE"', ROOT], text=True)
    version, image, archive = names.split()
    dist = Path(os.environ.get("DIST", TARGET / "dist"))
    if not (dist / image).exists():
        cannot_run("the release is not built")

    os.umask(0o022)
    world.prepare(dist / image, dist / archive)
    world.world("up")
    try:
        world.start()
        follow_page(version)
    finally:
        world.world("down")
    report("all steps passed")


if __name__ == "__main__":
    main()
