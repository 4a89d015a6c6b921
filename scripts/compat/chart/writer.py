"""A client that writes new keys through the Service, and the check of each of its writes."""

import time
from typing import NamedTuple

from .world import check, repeat, run

# A connection per write also tests DNS, the Service's endpoints, and the certificates all the time.
LOOP = r"""
export BEACHCTL_ENDPOINTS=beachdb.default.svc.cluster.local:7400
export BEACHCTL_TLS_CA=login/ca.crt BEACHCTL_TLS_CERT=login/tls.crt BEACHCTL_TLS_KEY=login/tls.key
for number in $(seq 50000); do
  while [ -e pause ]; do touch paused; sleep 0.1; done
  beachctl --timeout 10s put "app/w/$number" "value-$number" > /dev/null 2>> errors
  echo "$number $? $(date +%s.%N)" >> writes
  sleep 0.1
done
"""
ACKNOWLEDGED, NOT_WRITTEN, UNKNOWN = 0, 3, 4  # beachctl's exit codes
LONGEST_PAUSE_S = 15


class Write(NamedTuple):
    number: int
    code: int
    ended: float


class Writer:
    """It keeps its first certificate, so a replaced CA would stop it."""

    def __init__(self) -> None:
        self.checked = 0
        self.rewound: set[int] = set()  # These writes came after the backup that was restored.
        run("""mkdir login; touch writes
            for file in ca.crt tls.crt tls.key; do
              kubectl get secret beachdb-client-app -o "go-template={{index .data \\"$file\\" | base64decode}}" > "login/$file"
            done""")
        run(f"cat > writer.sh <<'END'{LOOP}END\nsetsid bash writer.sh < /dev/null > /dev/null 2>&1 &")

    def pause(self) -> list[Write]:
        repeat("touch pause; test -e paused")
        return [Write(int(number), int(code), float(ended)) for number, code, ended in map(str.split, run("cat writes").splitlines())]

    def resume(self) -> None:
        run("rm pause; sleep 0.3; rm paused")

    def verify(self, allows_outage: bool) -> str:
        """Checks all writes since the start on each member, and summarizes those since the last call."""
        count = int(run("wc -l < writes"))
        repeat(f"tail -n +{count + 1} writes | tail -n 10 | grep -c '^[0-9]* 0 ' | grep -x 10")
        writes = self.pause()
        for pod in run("kubectl get pods -l app.kubernetes.io/instance=beachdb,app.kubernetes.io/component=member -o name").split():
            self.compare(pod, writes)
        self.resume()

        recent, self.checked = writes[self.checked:], len(writes)
        times = [write.ended for write in recent if write.code == ACKNOWLEDGED]
        longest = max(later - earlier for earlier, later in zip([recent[0].ended, *times], times))
        check(allows_outage or longest < LONGEST_PAUSE_S, f"no write succeeded for {longest:.1f} s: {run('tail errors')}")
        return f"{len(times)} of {len(recent)} writes were acknowledged, with pauses of at most {longest:.1f} s"

    def compare(self, pod: str, writes: list[Write]) -> None:
        time.sleep(0.5)  # A follower learns of the last commit with the next heartbeat.
        lines = run(f"kubectl exec {pod} -- beachctl --endpoints localhost:7400 --timeout 30s scan --stale --prefix app/w/").splitlines()
        stored = dict(line.split() for line in lines)
        for write in writes:
            value, written = stored.pop(f"app/w/{write.number}", None), f"value-{write.number}"
            allowed: dict[int, list[str | None]] = {ACKNOWLEDGED: [written], NOT_WRITTEN: [None], UNKNOWN: [written, None]}
            check(write.code in allowed, f"{write} was refused")
            outcome = NOT_WRITTEN if write.number in self.rewound else write.code
            check(value in allowed[outcome], f"{pod} has the value {value} for {write}")
        check(not stored, f"{pod} has keys that nobody wrote: {stored}")
