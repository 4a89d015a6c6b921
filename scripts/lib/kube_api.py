"""A client of kube-apiserver."""

import functools
import http.client
import json
import ssl
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

NETWORK_ERRORS = (OSError, http.client.HTTPException)  # A refused request also raises one of these.


class Api:
    """Logs in with a token, or with a file that holds a certificate and its key."""

    def __init__(self, url: str, ca: Path, token: str = "", identity: Path | None = None) -> None:
        self.url, self.ca, self.identity = url, ca, identity
        self.headers = {"Authorization": f"Bearer {token}"} if token else {}

    @functools.cached_property
    def tls(self) -> ssl.SSLContext:
        """The first request reads the files, because kube-apiserver may create them."""
        context = ssl.create_default_context(cafile=self.ca)
        if self.identity:
            context.load_cert_chain(self.identity)
        return context

    def send(self, method: str, path: str, body: Any = None) -> Any:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        data = None if body is None else json.dumps(body).encode()
        headers = {**self.headers, "Content-Type": kind}
        request = urllib.request.Request(self.url + path, data, headers, method=method)
        return urllib.request.urlopen(request, timeout=60, context=self.tls)

    def call(self, method: str, path: str, body: Any = None) -> Any:
        with self.send(method, path, body) as response:
            return json.load(response)

    def status_of(self, method: str, path: str, body: Any = None) -> int:
        try:
            with self.send(method, path, body) as response:
                return int(response.status)
        except urllib.error.HTTPError as error:
            return error.code


def revision_of(item: Any) -> int:
    """The resource version of an object or a list is a revision of the store."""
    return int(item["metadata"]["resourceVersion"])
