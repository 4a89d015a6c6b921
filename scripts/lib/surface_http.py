"""The HTTP routes of both ports, and the metrics with their labels."""

import re
import subprocess
from pathlib import Path


def request(url: str, *options: str, body: bytes = b"") -> str:
    """Returns the response with its head."""
    command = ["curl", "--silent", "--include", "--noproxy", "*", "--max-time", "60", *options, url]
    return subprocess.check_output(command, input=body).decode(errors="replace")


def list_routes(sources: Path) -> dict[str, set[str]]:
    """Reads the routing tables of a release."""
    pages = (sources / "src/server/http/page.rs").read_text()
    etcd = (sources / "src/etcd/route.rs").read_text().split("#[cfg(test)]")[0]
    table = etcd.split("\nmethods! {")[1].split("}")[0]
    prefixes = re.findall(r'"(/v3\w*/)"', etcd)
    return {
        "http GET": set(re.findall(r'"(/\w*)" =>', pages)),
        "listen GET": set(re.findall(r'"(/\w+)" =>', etcd)),
        "listen POST": {prefix + path for prefix in prefixes for path in re.findall(r'"(\w[^"\s]*)"', table)},
        "listen gRPC": set(re.findall(r'"(/\S+)"', table)),
    }


def is_served(method: str, url: str) -> bool:
    """A call has an invalid body, so that it does not wait."""
    if method == "GET":
        return request(url).split()[1] == "200"
    if method == "POST":
        return request(url, "--data", "[").split()[1] in ("200", "400")
    options = ["--http2-prior-knowledge", "--header", "Content-Type: application/grpc", "--data-binary", "@-"]
    return "grpc-status: 12" not in request(url, *options, body=b"\0\0\0\0\1\xff")  # 12 is UNIMPLEMENTED.


def find_routes(routes: dict[str, set[str]], addresses: dict[str, str]) -> dict[str, set[str]]:
    """Returns the routes that the node serves. `addresses` has its ports by the names of their flags."""
    found = {}
    for group, paths in routes.items():
        port, method = group.split()
        found[group] = {path for path in paths if is_served(method, f"http://{addresses[port]}{path}")}
    return found


def list_metrics(address: str) -> dict[str, set[str]]:
    """The type and the label names of each metric."""
    text = request(f"http://{address}/metrics")
    surface = {name: {kind} for name, kind in re.findall(r"^# TYPE (\w+) (\w+)", text, re.MULTILINE)}
    for name, labels in re.findall(r"^(\w+)\{(.*)\}", text, re.MULTILINE):
        surface[name if name in surface else name.rpartition("_")[0]].update(re.findall(r'(\w+=)"[^"]*"', labels))
    return surface
