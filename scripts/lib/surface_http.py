"""The HTTP routes of both ports, and the metrics with their labels."""

import re
import socket
import subprocess
from pathlib import Path

# The frame types and flags of HTTP/2.
DATA, HEADERS, SETTINGS = 0, 1, 4
END_STREAM, END_HEADERS = 1, 4


def request(url: str, *options: str) -> str:
    """Returns the response with its head."""
    command = ["curl", "--silent", "--include", "--noproxy", "*", "--max-time", "60", *options, url]
    return subprocess.check_output(command, text=True, errors="replace")


def call_grpc(address: str, path: str) -> bytes:
    """Sends an invalid message, and returns the encoded head of the response. curl would fail if the response precedes its last frame."""

    def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
        return len(payload).to_bytes(3, "big") + bytes([kind, flags]) + stream.to_bytes(4, "big") + payload

    fields = {":method": "POST", ":scheme": "http", ":authority": address, ":path": path, "content-type": "application/grpc"}
    head = "".join(f"\0{chr(len(name))}{name}{chr(len(value))}{value}" for name, value in fields.items()).encode()
    frames = frame(SETTINGS, 0, 0, b"") + frame(HEADERS, END_HEADERS, 1, head) + frame(DATA, END_STREAM, 1, b"\0\0\0\0\1\xff")
    host, port = address.split(":")
    with socket.create_connection((host, int(port)), timeout=60) as connection, connection.makefile("rb") as response:
        connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frames)
        while start := response.read(9):
            payload = response.read(int.from_bytes(start[:3], "big"))
            if start[3] == HEADERS:
                return payload
    raise SystemExit(f"FAILED: {path} got no response")


def list_routes(sources: Path) -> dict[str, set[str]]:
    """Reads the routing tables of a release."""
    pages = next(sources.glob("src/server/**/http/page.rs")).read_text()
    # Some releases have the table of methods in route.rs.
    files = [sources / "src/etcd/method.rs", sources / "src/etcd/route.rs"]
    etcd = "".join(file.read_text().split("#[cfg(test)]")[0] for file in files if file.exists())
    table = etcd.split("\nmethods! {")[1].split("}")[0]
    prefixes = re.findall(r'"(/v3\w*/)"', etcd)
    # The requests of `find_routes` show which port serves each of these.
    paths = set(re.findall(r'"(/\w*)"', pages + etcd))
    checks = re.findall(r'"([a-z]+_[a-z]+)"', (sources / "src/etcd/probe.rs").read_text().split("#[cfg(test)]")[0])
    paths |= {f"/{probe}/{check}" for probe in ("livez", "readyz") for check in checks}
    return {
        "http GET": paths,
        "listen GET": paths,
        "listen POST": {prefix + path for prefix in prefixes for path in re.findall(r'"(\w[^"\s]*)"', table)},
        "listen gRPC": set(re.findall(r'"(/\S+)"', table)),
    }


def is_served(method: str, address: str, path: str) -> bool:
    """A call has an invalid body, so that it does not wait."""
    if method == "GET":
        return request(f"http://{address}{path}", "--head", "--request", "GET").split()[1] == "200"  # The body of /events never ends.
    if method == "POST":
        return "Content-Type: application/json" in request(f"http://{address}{path}", "--data", "[")  # An unknown path gets plain text.
    return call_grpc(address, path) != call_grpc(address, "/no.Such/Call")


def find_routes(routes: dict[str, set[str]], addresses: dict[str, str]) -> dict[str, set[str]]:
    """Returns the routes that the node serves. `addresses` has its ports by the names of their flags."""
    found = {}
    for group, paths in routes.items():
        port, method = group.split()
        if is_served(method, addresses[port], "/v3/unknown"):
            raise SystemExit(f"FAILED: {group} cannot distinguish an unknown path from a known one")
        found[group] = {path for path in paths if is_served(method, addresses[port], path)}
    return found


def list_metrics(address: str) -> dict[str, set[str]]:
    """The type and the label names of each metric."""
    text = request(f"http://{address}/metrics")
    surface = {name: {kind} for name, kind in re.findall(r"^# TYPE (\w+) (\w+)", text, re.MULTILINE)}
    for name, labels in re.findall(r"^(\w+)\{(.*)\}", text, re.MULTILINE):
        surface[name if name in surface else name.rpartition("_")[0]].update(re.findall(r'(\w+=)"[^"]*"', labels))
    return surface
