"""Logs in over TLS, changes two keys in one transaction, and watches both changes."""

import sys
from base64 import b64encode
from itertools import islice
from pathlib import Path

from etcd3gw.client import Etcd3Client


def encode(text: str) -> str:
    return b64encode(text.encode()).decode()


def main(endpoint: str) -> None:
    host, port = endpoint.rsplit(":", 1)
    db = Etcd3Client(host=host, port=int(port), api_path="/v3/", protocol="https", ca_cert="certs/ca.pem")
    db.session.trust_env = False  # Otherwise, REQUESTS_CA_BUNDLE overrides ca_cert.

    # Exchange the password for a login, and send it with each call.
    password = Path("app.token").read_text().strip()
    login = db.post(db.get_url("/auth/authenticate"), json={"name": "app", "password": password})
    db.session.headers["Authorization"] = login["token"]

    # Take the job, unless another worker was faster.
    db.put("app/job", "waiting")
    txn = db.transaction({
        "compare": [{"key": encode("app/job"), "target": "VALUE", "result": "EQUAL", "value": encode("waiting")}],
        "success": [
            {"request_put": {"key": encode("app/job"), "value": encode("running")}},
            {"request_put": {"key": encode("app/worker"), "value": encode("anna")}},
        ],
    })
    if not txn.get("succeeded"):
        sys.exit("another worker has the job")

    # Both changes have the transaction's revision.
    events, cancel = db.watch_prefix("app/", start_revision=txn["header"]["revision"])
    for event in islice(events, 2):
        print(event["kv"]["key"].decode(), "is", event["kv"]["value"].decode())
    cancel()


if __name__ == "__main__":
    main(sys.argv[1])
