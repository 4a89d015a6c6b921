"""Writes a key, replaces its value conditionally, and watches this change."""

import sys

from etcd3gw.client import Etcd3Client


def main(endpoint: str) -> None:
    host, port = endpoint.rsplit(":", 1)
    db = Etcd3Client(host=host, port=int(port), api_path="/v3/")

    db.put("tide", "high")
    value, entry = db.get("tide", metadata=True)[0]
    print("tide is", value.decode())

    if db.replace("tide", "high", "low"):
        print("replaced")

    revision = int(entry["mod_revision"])
    event = db.watch_once("tide", timeout=10, start_revision=revision + 1)
    print("changed to", event["kv"]["value"].decode())


if __name__ == "__main__":
    main(sys.argv[1])
