"""Renders the chart with Helm, against a stand-in for Kubernetes that only answers `lookup`."""

import copy
import json
import subprocess
import threading
from collections.abc import Sequence
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import urlsplit

from lib.containers import DEPLOY, Json, read_yaml
from lib.launch import Launcher

# The kinds that Helm must find, by the path of their API.
KINDS = {
    "/api/v1": ["ConfigMap", "PersistentVolumeClaim", "Pod", "Secret", "Service"],
    "/apis/apps/v1": ["Deployment", "StatefulSet"],
    "/apis/batch/v1": ["CronJob", "Job"],
    "/apis/cert-manager.io/v1": ["Certificate", "Issuer"],
    "/apis/monitoring.coreos.com/v1": ["PodMonitor"],
    "/apis/policy/v1": ["PodDisruptionBudget"],
}


def answer(path: str, existing: Sequence[Json]) -> Json | None:
    groups = [{"name": api.split("/")[2], "versions": [{"groupVersion": api.removeprefix("/apis/"), "version": "v1"}]} for api in list(KINDS)[1:]]
    documents: dict[str, Json] = {
        "/version": {"major": "1", "minor": "34", "gitVersion": "v1.34.0"},
        "/api": {"kind": "APIVersions", "versions": ["v1"]},
        "/apis": {"kind": "APIGroupList", "groups": groups},
    }
    for api, kinds in KINDS.items():
        version = api.split("/", 2)[2]
        resources = [{"name": f"{kind.lower()}s", "kind": kind, "namespaced": True, "verbs": ["get", "list"]} for kind in kinds]
        documents[api] = {"kind": "APIResourceList", "groupVersion": version, "resources": resources}
        for kind in kinds:
            collection, items = f"{api}/namespaces/default/{kind.lower()}s", [it for it in existing if it["kind"] == kind]
            documents[collection] = {"apiVersion": version, "kind": f"{kind}List", "items": items}
            documents.update({f"{collection}/{it['metadata']['name']}": it for it in items})
    return documents.get(path)


class Helm:
    def __init__(self, launcher: Launcher) -> None:
        self.launcher = launcher
        self.release, self.chart = "beachdb", DEPLOY
        self.existing: list[Json] = []
        helm = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                document = answer(urlsplit(self.path).path, helm.existing)
                self.send_response(200 if document else 404)
                self.send_header("Content-Type", "application/json")
                self.end_headers()
                self.wfile.write(json.dumps(document or {"kind": "Status", "apiVersion": "v1", "reason": "NotFound", "code": 404}).encode())

            def log_message(self, format: str, *args: object) -> None:
                pass

        server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.address = f"http://127.0.0.1:{server.server_port}"

    def of(self, release: str, chart: Path = DEPLOY) -> "Helm":
        """Renders another release or chart against the same stand-in."""
        other = copy.copy(self)
        other.release, other.chart = release, chart
        return other

    def attempt(self, *words: str | Path) -> subprocess.CompletedProcess[str]:
        # The user's own cluster and settings stay out of reach.
        variables = [f"HOME={self.launcher.logs}", "KUBECONFIG=/dev/null", f"HELM_KUBEAPISERVER={self.address}", "HELM_NAMESPACE=default"]
        return subprocess.run(["env", *variables, "helm", *words], capture_output=True, text=True, timeout=60)

    def template(self, values: str | Path, existing: Sequence[Json] | None, is_upgrade: bool) -> subprocess.CompletedProcess[str]:
        """The values are a file, or the text for --set. With `None` for the existing objects, Helm has no cluster."""
        self.existing[:] = existing or []
        flags = [] if existing is None else ["--dry-run=server", "--disable-openapi-validation", "--take-ownership"]
        flags += ["--values" if isinstance(values, Path) else "--set", str(values), f"--is-upgrade={is_upgrade}"]
        return self.attempt("template", self.release, self.chart, *flags)

    def render(self, values: str | Path = "", existing: Sequence[Json] | None = (), is_upgrade: bool = False, is_rollback: bool = False) -> dict[str, Json]:
        """Returns the objects by KIND/NAME. A rollback to this revision has its own hooks."""
        done = self.template(values, existing, is_upgrade)
        self.launcher.check(done.returncode == 0, f"Helm refuses `{values}`: {done.stderr}")
        objects = {}
        for it in read_yaml(done.stdout):
            hook = it["metadata"].get("annotations", {}).get("helm.sh/hook")
            if hook is None or (hook == "pre-rollback") == is_rollback:
                objects[f"{it['kind']}/{it['metadata']['name']}"] = it
        return objects

    def refuses(self, reason: str, values: str = "", existing: Sequence[Json] | None = (), is_upgrade: bool = False) -> None:
        done = self.template(values, existing, is_upgrade)
        self.launcher.check(done.returncode != 0 and reason in done.stderr, f"Helm does not refuse `{values}` with `{reason}`: {done.stderr}")
