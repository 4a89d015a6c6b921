"""The procedures of docs/archives.md. The archiver has its own machine, and `rclone serve s3` stands in for S3."""

import functools
import json
import random
import re
import secrets
import shutil
import signal
import socket
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime, timezone

from ..manual import replace
from ..secure_cluster import ENVIRONMENT, LAUNCHER, NETWORK, RUN, SETUP, Cluster, Machine, check, exports_of, wait_for
from .load import Load
from .recovery import finish_restore
from .steps import ARCHIVES, DATA_DIR, RECOVERY, SECURITY, add_backup_user, advised, restart

SERVICE, MONITORING, S3 = ARCHIVES["Run it as a service"], ARCHIVES["Know that it works"], ARCHIVES["Copy it to S3"]
UNIT = "beachd-archive"
ARCHIVE = "/var/lib/beachd-archive"
DROP_INS = f"/etc/systemd/system/{UNIT}.service.d"
BUCKET = RUN / "s3/bucket"
S3_ADDRESS = (f"{NETWORK}.254", 9000)


@functools.cache
def archiver_machine(cluster: Cluster) -> Machine:
    """Steps 1 and 2 of the service."""
    machine = Machine("archiver", 50, "NEW")
    machine.must(SERVICE.inline("touch") + "\n" + re.sub(r"^tar .*\n", "", SETUP.block("useradd")))
    add_backup_user(cluster)
    # The CA may have changed since the user was added.
    cluster.admin.must("beachctl cert certs --client backup --renew")
    cluster.admin.copy_to(machine, "certs/ca.pem", "certs/backup.pem", "certs/backup.key")
    machine.must(RECOVERY["Nightly backups"].block("install -D").strip() + " certs/ca.pem")
    return machine


@contextmanager
def archive_service(cluster: Cluster) -> Iterator[Machine]:
    """Runs the service with a new archive, which the nodes expect."""
    machine = archiver_machine(cluster)
    settings = {node: node.config.read_text() for node in cluster.nodes}
    machine.must(SERVICE.block())
    for node in cluster.nodes:
        node.config.write_text(settings[node] + MONITORING.inline("expect-archive") + "\n")
        node.must(MONITORING.inline("systemctl reload"))
    wait_until_archived(cluster)
    yield machine

    # The archive keeps its hidden id, so the next archiver replaces the reports of this one.
    machine.must(f"systemctl stop {UNIT}; rm -r {ARCHIVE}/* {DROP_INS} /run/{UNIT}.service.log")
    for node in cluster.nodes:
        node.config.write_text(settings[node])
        node.must(MONITORING.inline("systemctl reload"))


def archived_index(cluster: Cluster) -> int:
    return int(cluster.leader().status().get("archive", {}).get("index") or 0)


def wait_until_archived(cluster: Cluster) -> int:
    """Writes a key, and waits until the leader knows that the archive has it. Returns its revision."""
    reply = json.loads(cluster.admin.must("beachctl --json put beach archived"))
    wait_for("the archive to have the last write", lambda: archived_index(cluster) >= int(reply["index"]), limit_s=45)
    return int(reply["last_seq"])


def wait_for_line(machine: Machine, words: str) -> None:
    wait_for(f"the archiver to log `{words}`", lambda: words in (machine.root / f"run/{UNIT}.service.log").read_text(), limit_s=30)


def exported_keys(machine: Machine, source: str) -> set[str]:
    return {json.loads(line)["key"] for line in machine.must(f"beachd export --from {source} app/ 2> /dev/null").splitlines()}


@contextmanager
def s3_server() -> Iterator[None]:
    """Serves an empty bucket. It listens on the bridge of the script's own network."""
    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(S3_ADDRESS) == 0

    BUCKET.mkdir(parents=True)
    flags = ["--config", "/dev/null", "--cache-dir", str(RUN / "s3-cache"), "--auth-key", "drill,drill-secret", "--addr", "%s:%d" % S3_ADDRESS]
    LAUNCHER.start("s3", "rclone", "serve", "s3", *flags, BUCKET.parent)
    LAUNCHER.wait_until_ready("s3", listens, limit_s=30)
    yield
    LAUNCHER.stop("s3")
    shutil.rmtree(BUCKET)


def describe_bucket(cluster: Cluster, machine: Machine) -> None:
    """Steps 1 and 2 of the recipe. Only the admin's machine keeps the password."""
    if not (cluster.admin.home / "vault.password").exists():
        cluster.admin.must(S3.inline("(umask 077; openssl rand"))
    cluster.admin.copy_to(machine, "vault.password")
    if not (machine.root / "usr/local/bin/rclone").exists():
        shutil.copy(str(shutil.which("rclone")), machine.root / "usr/local/bin")
    bucket = {"https://s3.example.com": "http://%s:%d" % S3_ADDRESS, "KEY_ID": "drill", "SECRET": "drill-secret", "BUCKET": BUCKET.name}
    block = replace(S3.block("[vault]"), bucket)
    machine.must(block + "rm vault.password")
    machine.exports = exports_of(block)


def start_uploads(cluster: Cluster, machine: Machine) -> None:
    describe_bucket(cluster, machine)
    machine.must(S3.block("upload.conf"))
    wait_until_archived(cluster)


def by_hand(cluster: Cluster) -> None:
    """The archiver without a service, the recovery of a prefix, and the ways to read a single backup."""
    admin, backups = cluster.admin, RECOVERY["Backups"]
    LAUNCHER.start("archiver-by-hand", *admin.command("exec " + ARCHIVES["Archives"].block()), env=ENVIRONMENT)
    before = wait_until_archived(cluster)
    advice = cluster.remedy("a dead archiver could go unnoticed").text
    check(MONITORING.inline("expect-archive") in advice, f"doctor does not advise the setting: {advice}")

    # Only the archive still has the keys, because the history is trimmed.
    admin.must("beachctl delete-range app/ app0")
    admin.must(f"beachctl history trim {wait_until_archived(cluster)}")
    admin.must_fail(f"beachctl export app/ --snapshot {before}", "SNAPSHOT_TOO_OLD")
    LAUNCHER.stop("archiver-by-hand", signal.SIGTERM)
    check(not exported_keys(admin, "archive"), "the archive lacks the delete")
    admin.must(replace(ARCHIVES["Recover one prefix"].block(), {"'10m ago'": str(before)}))

    to_pipe, restore = backups.inline("beachctl backup -"), backups.inline("beachd restore --from -") + " --no-start --data-dir piped"
    admin.must(f"{to_pipe} {backups.inline('--no-history')} > small.backup")
    check(exported_keys(admin, "small.backup") == cluster.keys, "the export of a backup has other keys than the cluster")
    summary, uid = admin.must(f"{to_pipe} | {backups.inline('beachd verify -')}"), cluster.leader().status()["cluster_uid"]
    check(uid in summary and re.search(r"\d{4}-\d\d-\d\d", summary) is not None, f"verify lacks the uid or the time: {summary}")
    damaged = bytearray((admin.home / "small.backup").read_bytes())
    damaged[-100] ^= 1
    (admin.home / "damaged.backup").write_bytes(damaged)
    admin.must_fail(f"cat damaged.backup | {restore}", "checksum")
    check(not any(file.is_file() for file in (admin.home / "piped").rglob("*")), "a failed restore has left files")
    admin.must(f"{to_pipe} | {restore}; rm -r piped archive small.backup damaged.backup")


def archiver_faults(cluster: Cluster) -> None:
    machine, verify = archiver_machine(cluster), MONITORING.block()
    machine.must(f"mkdir -p {ARCHIVE}; mount -t tmpfs -o size=32m archive {ARCHIVE}")

    def check_whole() -> None:
        wait_until_archived(cluster)
        check("gap" not in machine.must(verify), "the archive has a gap")
        check(exported_keys(machine, ARCHIVE) == cluster.keys, "the archive has other keys than the cluster")

    with archive_service(cluster):
        # If the base already has the first write, the archive has no piece yet. A restarted archiver would then take a second base.
        wait_until_archived(cluster)

        # The members keep their log for a killed archiver, even across a compaction.
        machine.kill(UNIT)
        machine.wait_for_end(UNIT)
        cluster.write()
        cluster.admin.must("beachctl compact --all-nodes")
        unit = advised(cluster.remedy("the archive is late"), r"journalctl -u [\w-]+").split()[-1]
        check("late" in cluster.admin.attempt("beachctl status").stdout, "status does not report the late archive")
        machine.must(f"systemctl start {unit}")
        check_whole()

        # On a full disk, the archiver reports no progress.
        machine.must_fail(f"cat /dev/zero > {ARCHIVE}/filler", "No space left")
        index = json.loads(cluster.admin.must("beachctl --json put beach unstored"))["index"]
        cluster.write()
        wait_for_line(machine, "No space left")
        check(archived_index(cluster) < index, "the archiver reports an entry that it could not store")
        machine.must(f"rm {ARCHIVE}/filler")
        check_whole()

        leader = cluster.leader()
        leader.crash()
        cluster.write()
        check_whole()
        leader.must("systemctl start beachd")

        # The archiver is paused, so that it cannot take a new base before the checks.
        wait_until_archived(cluster)
        pid = f'"$(cat /run/{UNIT}.service.pid)"'
        machine.must(f"kill -STOP {pid}; pieces=({ARCHIVE}/*/*.piece); rm \"${{pieces[-2]}}\"")
        machine.must_fail(verify, "no intact piece has the entries")
        machine.must_fail(f"beachd restore --no-start --from {ARCHIVE} --data-dir refused", "is missing after the last state")
        machine.must(f"kill -CONT {pid}")
        wait_for_line(machine, "is missing; taking a new base")
        cluster.write()
        wait_until_archived(cluster)
        wait_for("the new base", lambda: len(machine.must(f"ls {ARCHIVE}/*/*.backup").split()) == 2, limit_s=30)
        check(exported_keys(machine, ARCHIVE) == cluster.keys, "the new chain has other keys than the cluster")
    machine.must(f"umount {ARCHIVE}")


def dead_archiver_after_restarts(cluster: Cluster) -> None:
    with archive_service(cluster) as machine:
        machine.kill(UNIT)
        cluster.write()
        for node in cluster.nodes:
            restart(cluster, node)
        cluster.admin.must("beachctl compact --all-nodes")
        cluster.remedy("the archive is late")

        def alert_holds() -> bool:
            metrics = dict(re.findall(r"^(beachd_\w+) (\S+)$", cluster.leader().must("curl -s 127.0.0.1:7402/metrics"), re.MULTILINE))
            return metrics["beachd_leader"] == metrics["beachd_archive_expected"] == "1" and float(metrics["beachd_archive_lag_seconds"]) > 30

        wait_for("the condition of BeachdArchiveLate", alert_holds, limit_s=60)
        machine.must(f"systemctl start {UNIT}")
        wait_until_archived(cluster)
        check("gap" not in machine.must(MONITORING.block()), "the restarts have caused a gap")


def prune_bucket(cluster: Cluster) -> None:
    """The files are empty, because the script looks only at names and times."""
    machine, own, other = archiver_machine(cluster), "a" * 16, "b" * 16
    command = re.findall(r"--after '(.*)'", S3.block("upload.conf"))[0]

    def name(uid: str, last: int, count: int = 0) -> str:
        return f"{uid}/{last:020}" + (f"-{count}.piece" if count else ".backup")

    def upload(file: str) -> str:
        return f"BEACH_PATH=files/{file} BEACH_NAME={file} {command}"

    def check_bucket(expected: list[str]) -> None:
        found = machine.must("rclone lsf --recursive --files-only vault:").split()
        check(sorted(found) == sorted(expected), f"the bucket has {found} instead of {expected}")

    # The base at 200 is the last one before the 30 days. The piece that ends at 220 begins before it.
    obsolete = {name(own, 100): 50, name(own, 150, 50): 45, name(own, 200, 50): 40}
    needed = {name(own, 200): 40, name(own, 220, 30): 39, name(own, 300): 20, name(own, 310, 10): 19}
    foreign = {name(other, 10): 90, name(other, 20): 80, f"{own}/0-notes": 90}
    newest, ages = name(own, 400), obsolete | needed | foreign
    with s3_server():
        describe_bucket(cluster, machine)
        machine.must(f"mkdir -p files/{own} files/{other}\n" + "".join(f"touch -d '{days} days ago' files/{file}\n" for file, days in ages.items()))
        machine.must(f"rclone copy files vault:; rm files/*/*; touch files/{newest}")

        # This rclone prints the whole listing, but then fails. Only the first listing has --min-age. The upload must count nevertheless.
        machine.must("mkdir failing")
        for listing in ['*--min-age*', f'"lsf --files-only --use-server-modtime vault:{own}"']:
            (machine.home / "failing/rclone").write_text(f'#!/bin/sh\n/usr/local/bin/rclone "$@"\ncase "$*" in {listing}) echo broken >&2; exit 1 ;; esac\n')
            output = machine.must(f"chmod +x failing/rclone; PATH=$PWD/failing:$PATH {upload(newest)}")
            check("cannot remove the old chains" in output, f"the script does not warn of the failed listing: {output}")
        machine.must_fail(f"PATH=$PWD/failing:$PATH beachd-archive-upload vault: --erase-before files/{newest}", "broken")
        check_bucket([*ages, newest])

        machine.must(upload(newest))
        check_bucket([*needed, *foreign, newest])

        # The newest chain stays at any age.
        machine.must(f"touch -d '70 days ago' files/{name(other, 30)}; {upload(name(other, 30))}; rm -r files failing")
        check_bucket([*needed, f"{own}/0-notes", newest, name(other, 30)])


def erase_value(cluster: Cluster) -> None:
    admin, section, value = cluster.admin, SECURITY["Erase an old value"], secrets.token_urlsafe(12).replace("-", "x")

    def has_value(machine: Machine, paths: str) -> bool:
        done = machine.attempt(f"grep -rlaF {value} {paths}")
        return done.returncode != 1  # A file may vanish during the search.

    def download(machine: Machine) -> None:
        machine.must("rm -rf archive; " + S3.block("rclone copy"))

    with s3_server(), archive_service(cluster) as machine:
        start_uploads(cluster, machine)
        admin.must(f"beachctl put secret {value}; beachctl put secret replaced")
        revision = wait_until_archived(cluster)
        download(machine)
        places = [(machine, ARCHIVE), (machine, "archive"), *((node, DATA_DIR) for node in cluster.nodes)]
        check(all(has_value(*place) for place in places), "the search does not find the value before it is erased")
        check(not any(value.encode() in file.read_bytes() for file in BUCKET.glob("*/*")), "the bucket is not encrypted")

        admin.must(replace(section.inline("beachctl history trim"), {"SEQ": str(revision)}))
        admin.must(section.inline("beachctl compact"))
        machine.must(section.block("mktemp"))
        wait_for("the new archive", lambda: machine.attempt(section.inline("beachd verify")).returncode == 0, limit_s=30)
        machine.must(section.block("--erase-before"))

        cluster.write()
        wait_until_archived(cluster)
        download(machine)
        check(not has_value(machine, "/var/lib archive"), "the archive or the bucket still has the value")
        check(exported_keys(machine, "archive") == cluster.keys, "the bucket has other keys than the cluster")
        wait_for("the end of the value on all nodes", lambda: not any(has_value(node, DATA_DIR) for node in cluster.nodes), limit_s=30)


def restore_from(cluster: Cluster, source: str, flags: str = "") -> None:
    """Restores three nodes from a directory on node 1."""
    section, first = RECOVERY["Restore three nodes"], cluster.nodes[0]
    first.must(replace(section.block("beachd verify"), {"monday.backup": source}))
    for node in cluster.nodes:
        # A new disk has nothing to move aside, but the last step removes such a directory.
        node.must(section.block("systemctl stop") if any(node.data.iterdir()) else "mkdir /var/lib/beachd.old.none")
    first.must(replace(section.block("beachd restore"), {"monday.backup": f"{source} {flags}"}))
    finish_restore(cluster, cluster.nodes)


def lose_site(cluster: Cluster) -> None:
    """The nodes and the archiver die at once under load. The cluster returns from S3, from the archiver's folder, and at an earlier time."""
    admin, first = cluster.admin, cluster.nodes[0]
    as_leaver = "beachctl --user leaver --token-file leaver.token ping"
    with s3_server(), archive_service(cluster) as machine:
        start_uploads(cluster, machine)
        admin.must(f"beachctl user add leaver > leaver.token; {as_leaver}")
        cluster.write()
        time.sleep(2)  # The leader records the time of a write about a second later.
        earlier = datetime.now(timezone.utc).isoformat(timespec="milliseconds")
        admin.must("beachctl user delete leaver")

        # The writes that the archiver has reported must survive. The loss happens at any moment between two pieces.
        load = Load(cluster)
        reported = load.wait_for_writes(1_000)
        wait_for("a report of these writes", lambda: archived_index(cluster) >= load.acknowledged[reported - 1].log_index, limit_s=30)
        time.sleep(random.random())
        machine.kill(UNIT)
        for node in cluster.nodes:
            node.kill("beachd")
        load.stop()
        machine.wait_for_end(UNIT)
        for node in cluster.nodes:
            node.wait_for_end("beachd")
            shutil.rmtree(node.data)
            node.data.mkdir()

        describe_bucket(cluster, first)
        first.must(S3.block("rclone copy"))
        restore_from(cluster, "archive")
        in_bucket = load.surviving_writes()
        cluster.check_health()
        cluster.keys.remove(f"app/write-{cluster.writes}")

        shutil.copytree(machine.root / ARCHIVE.lstrip("/"), first.home / "folder")
        restore_from(cluster, "folder")
        in_folder, newest = load.surviving_writes(), cluster.revision()
        check(reported <= in_bucket <= in_folder, f"{reported} writes were reported, but the bucket has {in_bucket}, and the folder {in_folder}")
        print(f"at {load.rate():.0f} writes a second, the folder lost {load.loss(in_folder)}, and S3 {load.loss(in_bucket)};", end=" ")

        restore_from(cluster, "folder", f"--at {earlier}")
        check(not admin.must("beachctl keys load/").split(), "--at has restored later keys")
        check(cluster.revision() > newest, "a revision repeats")
        admin.must_fail(as_leaver, "AUTH_FAILED")
        first.must("rm -r archive folder /etc/beachd/rclone.conf")

        # The archiver follows the restored cluster, and the operator must then choose a uid.
        machine.must(f"systemctl start {UNIT}")
        wait_until_archived(cluster)
        machine.must_fail(f"beachd restore --no-start --from {ARCHIVE} --data-dir refused", "several cluster uids")
        old, = set(machine.must(f"ls {ARCHIVE}").split()) - {cluster.leader().status()["cluster_uid"]}
        machine.must(replace(SECURITY["Erase an old value"].inline("rclone "), {"UID": old}))
        machine.must("rm -rf archive; " + S3.block("rclone copy"))
        check(exported_keys(machine, "archive") == cluster.keys, "the bucket lacks the restored cluster")
