"""Runs the containers of rendered pods in namespaces, with their variables, Secrets, and volume claims."""

import base64
import re
import subprocess
from pathlib import Path

from lib.containers import Json, Mount, in_container
from lib.hosts import BridgedHost, attempt, create_bridge
from lib.launch import Launcher

NETWORK = "192.0.2"
MEMBERS = [1, 2, 3]
JOBS = 4  # the host of all Jobs, and of the archiver
SHELL_IMAGE = "beachdb-with-shell"  # It adds these programs to BeachDB's image.
SHELL_PROGRAMS = ["/bin/sh", "/bin/install"]


class Pods:
    def __init__(self, launcher: Launcher) -> None:
        self.launcher = launcher
        self.objects: dict[str, Json] = {}
        create_bridge(launcher, NETWORK)
        self.hosts = {number: BridgedHost(launcher, f"host{number}", f"{NETWORK}.{number}", ["etc"]) for number in [*MEMBERS, JOBS]}

    def apply(self, objects: dict[str, Json]) -> None:
        """The members get the names that Kubernetes would give them."""
        self.objects = objects
        service = objects["StatefulSet/beachdb"]["spec"]["serviceName"]
        names = "".join(f"{NETWORK}.{number} beachdb-{number}.{service}.default.svc.cluster.local\n" for number in MEMBERS)
        for host in self.hosts.values():
            (host.root / "etc/hosts").write_text(f"127.0.0.1 localhost\n{NETWORK}.1 beachdb\n{names}")

    def claim(self, name: str) -> Path:
        directory = self.launcher.logs / "claims" / name
        (directory / "lost+found").mkdir(parents=True, exist_ok=True)
        return directory

    def secret(self, name: str) -> Path:
        directory = self.launcher.logs / "secrets" / name
        directory.mkdir(parents=True, exist_ok=True)
        for key, value in self.objects[f"Secret/{name}"]["data"].items():
            # Another member may be reading the file.
            new = directory / f".{key}"
            new.write_bytes(base64.b64decode(value))
            new.replace(directory / key)
        return directory

    def command_line(self, number: int, name: str, pod: Json, container: Json, command: list[str]) -> list[str]:
        fields = {"metadata.name": name, "metadata.labels['apps.kubernetes.io/pod-index']": str(number)}
        variables: dict[str, str] = {}

        def expand(text: str) -> str:
            """Kubernetes replaces $(NAME) with a variable, and $$ with $."""
            return re.sub(r"\$\$|\$\((\w+)\)", lambda found: variables[found[1]] if found[1] else "$", text)

        for source in container.get("envFrom", []):
            variables.update({file.name: file.read_text() for file in self.secret(source["secretRef"]["name"]).iterdir()})
        for variable in container.get("env", []):
            if "value" in variable:
                variables[variable["name"]] = expand(variable["value"])
            elif reference := variable["valueFrom"].get("secretKeyRef"):
                variables[variable["name"]] = (self.secret(reference["name"]) / reference["key"]).read_text()
            elif reference := variable["valueFrom"].get("configMapKeyRef"):
                variables[variable["name"]] = self.objects[f"ConfigMap/{reference['name']}"]["data"][reference["key"]]
            else:
                variables[variable["name"]] = fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]

        # The StatefulSet adds a member's volume.
        volumes = {"data": self.claim(f"data-{name}")} if number in MEMBERS else {}
        for volume in pod["volumes"]:
            if "secret" in volume:
                volumes[volume["name"]] = self.secret(volume["secret"]["secretName"])
            else:
                volumes[volume["name"]] = self.claim(volume["persistentVolumeClaim"]["claimName"])
        mounts = [Mount(volumes[it["name"]], it["mountPath"], it.get("readOnly", False)) for it in container["volumeMounts"]]
        if container["image"] == SHELL_IMAGE:
            mounts += [Mount(Path(program), program) for program in SHELL_PROGRAMS]
        return in_container(self.hosts[number], [expand(word) for word in command], variables, mounts)

    def member(self) -> tuple[Json, Json]:
        """The pod and its container."""
        pod = self.objects["StatefulSet/beachdb"]["spec"]["template"]["spec"]
        return pod, pod["containers"][0]

    def start(self, number: int) -> None:
        pod, container = self.member()
        self.launcher.start(f"beachdb-{number}", *self.command_line(number, f"beachdb-{number}", pod, container, container["command"]))

    def exec(self, number: int, *command: str) -> subprocess.CompletedProcess[str]:
        return attempt(*self.command_line(number, f"beachdb-{number}", *self.member(), list(command)))

    def in_archiver(self, *command: str) -> list[str]:
        """The command line for a command in the archiver's container. The default is the container's own command."""
        pod = self.objects["Deployment/beachdb-archiver"]["spec"]["template"]["spec"]
        container = pod["containers"][0]
        return self.command_line(JOBS, "archiver", pod, container, list(command) or container["command"])

    def passes(self, number: int, probe: str) -> bool:
        _, container = self.member()
        request = container[probe]["httpGet"]
        port = next(port["containerPort"] for port in container["ports"] if port["name"] == request["port"])
        return attempt("curl", "--fail", "--noproxy", "*", "--max-time", "5", f"http://{NETWORK}.{number}:{port}{request['path']}").returncode == 0

    def run_job(self, job: Json, name: str = "job") -> subprocess.CompletedProcess[str]:
        """Returns the result of the first container that fails, or else of the last one."""
        pod = job["spec"]["template"]["spec"]
        for container in pod.get("initContainers", []) + pod["containers"]:
            done = attempt(*self.command_line(JOBS, name, pod, container, container["command"]))
            if done.returncode != 0:
                break
        return done
