#!/usr/bin/env python3
"""Measures transactions on random keys beside blind puts, with data ten times the cache and a cold page cache.

    python3 scripts/bench/cold_txns.py [BEACHD]        default: target/release/beachd

One node with `--cache 16MiB` gets 640,000 keys with random values of 256 bytes. The two kinds of writes then alternate, with 256 in
flight. Each transaction compares its key and puts it. The tables are dropped from the page cache before each round, and every 100 ms
during it. The result is the median of the ratios, and the exit code is 1 if it is below 0.5.
"""

import os
import random
import socket
import statistics
import struct
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from lib.launch import Launcher
from lib.script import TARGET, help_if_asked

KEYS = 640_000
VALUE_BYTES = 256
IN_FLIGHT = 256
ROUNDS = 7
ROUND_WRITES = 40_000
WRITE, TXN = 6, 18
NO_CRC = 1
BUSY = 32


def sliced(data: bytes) -> bytes:
    """A length as a varint, and the bytes."""
    length, prefix = len(data), b""
    while length >= 0x80:
        prefix, length = prefix + bytes([length & 0x7F | 0x80]), length >> 7
    return prefix + bytes([length]) + data


def frame(opcode: int, request_id: int, ops: list[bytes]) -> bytes:
    """A request whose body is a batch (proto-spec/client.md)."""
    body = struct.pack(">BBHIQQ", 1, 0, 0, len(ops), 0, 0) + b"".join(ops)
    return struct.pack(">IBBHQII", 24 + len(body), 1, opcode, NO_CRC, request_id, 60_000, 0) + body


def put(key: bytes) -> bytes:
    return b"\x01" + sliced(key) + sliced(random.randbytes(VALUE_BYTES))


def blind(request_id: int, key: bytes) -> bytes:
    return frame(WRITE, request_id, [put(key)])


def transaction(request_id: int, key: bytes) -> bytes:
    """If the version of the key is greater than 0, put it."""
    txn = b"\x01\x02\x04" + sliced(key) + b"\x00\x00" + b"\x01" + put(key) + b"\x00"
    return frame(TXN, request_id, [b"\x04" + sliced(txn)])


def key_of(number: int) -> bytes:
    return b"key%08d" % number


def drop_tables(data: Path) -> None:
    for table in data.rglob("*.sst"):
        try:
            with table.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        except FileNotFoundError:
            pass  # A compaction has removed it.


def send_all(server: socket.socket, frames: list[bytes], in_flight: int, data: Path) -> float:
    """Returns the successful requests per second. A frame's index is its request id, and one that gets BUSY is sent again."""
    drop_tables(data)
    began = dropped_at = time.monotonic()
    sent, answered, received = 0, 0, b""
    while answered < len(frames):
        until = min(answered + in_flight, len(frames))
        server.sendall(b"".join(frames[sent:until]))
        sent = until
        more = server.recv(1 << 20)
        if not more:
            sys.exit("beachd closed the connection")
        received, at = received + more, 0
        while len(received) - at >= 24:
            length, request_id, status = struct.unpack_from(">I4xQI", received, at)
            if len(received) - at < length:
                break
            if status == BUSY:
                time.sleep(0.01)
                server.sendall(frames[request_id])
            elif status:
                sys.exit(f"beachd refused a write: {received[at + 32 : at + length]!r}")
            else:
                answered += 1
            at += length
        received = received[at:]
        if time.monotonic() - dropped_at > 0.1:
            drop_tables(data)
            dropped_at = time.monotonic()
    return len(frames) / (time.monotonic() - began)


def measure(server: socket.socket, data: Path) -> float:
    load = [frame(WRITE, n, [put(key_of(n * 1000 + i)) for i in range(1000)]) for n in range(KEYS // 1000)]
    send_all(server, load, 4, data)

    def rate(write: Callable[[int, bytes], bytes]) -> float:
        frames = [write(n, key_of(random.randrange(KEYS))) for n in range(ROUND_WRITES)]
        return send_all(server, frames, IN_FLIGHT, data)

    ratios: list[float] = []
    for number in range(ROUNDS):
        order = [blind, transaction] if number % 2 else [transaction, blind]
        rates = {write: rate(write) for write in order}
        ratios.append(rates[transaction] / rates[blind])
        print(f"round {number + 1}: {rates[blind]:.0f} puts/s, {rates[transaction]:.0f} transactions/s", flush=True)
    median = statistics.median(ratios)
    print(f"transactions reach {median:.2f} of the rate of blind puts ({min(ratios):.2f} to {max(ratios):.2f})")
    return median


def main() -> int:
    help_if_asked(__doc__)
    beachd = sys.argv[1] if len(sys.argv) > 1 else str(TARGET / "release/beachd")
    random.seed(1)
    TARGET.mkdir(exist_ok=True)
    # Not in /tmp, which may be in memory.
    with tempfile.TemporaryDirectory(dir=TARGET) as work, Launcher(Path(work)) as launcher:
        address = launcher.start_beachd("beachd", beachd, "--cache=16MiB", "--memtable-size=8MiB")
        with socket.create_connection(address, timeout=90) as server:
            server.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            return int(measure(server, Path(work)) < 0.5)


if __name__ == "__main__":
    sys.exit(main())
