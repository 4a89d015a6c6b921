#!/usr/bin/env bash
# image.sh: loads the image of a release, and stores, stops, and reads again in a container. ../test.sh calls it. It needs no engine.
set -euo pipefail
. "$(dirname "$0")/../../lib/launch.sh"
. "$(dirname "$0")/../names.sh"
help_if_asked "$@"
if [ $$ != 1 ]; then exec unshare --kill-child --pid --mount-proc --net bash "$0"; fi
ip link set lo up
MOST_BYTES=28000000
file=${DIST:-$ROOT/target/dist}/$IMAGE
make_work_dir "${TMPDIR:-/tmp}"

store() { buildah --root "$WORK_DIR/store" --runroot "$WORK_DIR/run" --storage-driver vfs "$@"; }
inside() { store run --isolation chroot "$container" -- "$@"; }
start_node() {
  launch "$WORK_DIR/log" inside "${entrypoint[@]}" --insecure
  node=$!
  wait_for "the health check" inside "${health_check[@]}"
}
stop_node() { # with SIGTERM for the node itself, as from an engine
  kill "$(pgrep --exact beachd)"
  reap $node || fail_with_logs "beachd ended with $?"
}

# With the containerd store, `docker run beachdb:VERSION` finds the image only under its full name.
name=$(tar -xOf "$file" index.json | jq -r '.manifests[0].annotations["io.containerd.image.name"]')
[ "$name" = "docker.io/library/beachdb:$VERSION" ] || fail_with_logs "the image's name for containerd is $name"

for pair in "$IMAGE $IMAGE_TAG" "$ETCD_IMAGE $ETCD_IMAGE_TAG"; do
  read -r archive tag <<< "$pair"
  tags=$(tar -xOf "${file%/*}/$archive" manifest.json | jq -r '.[0].RepoTags | join(" ")')
  [ "$tags" = "$tag ${tag%:*}:v$VERSION" ] || fail_with_logs "$archive has the tags $tags"
done
names=$(tar -xOf "${file%/*}/$ETCD_IMAGE" index.json | jq -r '[.manifests[].annotations["io.containerd.image.name"]] | join(" ")')
[ "$names" = "$tags" ] || fail_with_logs "the names of etcd's replacement for containerd are $names"

# Read as Docker's format, the archive must have the health check.
config=$(store inspect --type image "$(store pull --quiet "docker-archive:$file")" | jq .Docker.config)
jq -e '.User == "7400:7400" and .Healthcheck.Test[0] == "CMD"' <<< "$config" > /dev/null || fail_with_logs "wrong settings: $config"
mapfile -t entrypoint < <(jq -r '.Entrypoint[]' <<< "$config")
mapfile -t health_check < <(jq -r '.Healthcheck.Test[1:][]' <<< "$config")
store rmi --all > /dev/null

container=$(store from --quiet "oci-archive:$file")
files=$(store mount "$container")
tar -tf "$files/licenses.tar.gz" LICENSE licenses/INDEX > /dev/null || fail_with_logs "the image has no licenses"
bytes=$(du -sb "$files" | cut -f1)
[ "$bytes" -lt $MOST_BYTES ] || fail_with_logs "the image has $bytes bytes, more than $MOST_BYTES"

start_node
inside beachctl --endpoints localhost:7400 --timeout 30s put a b # a name, which the static program looks up
stop_node
start_node
[ "$(inside beachctl --timeout 30s get a)" = b ] || fail_with_logs "the key is missing"
stop_node
if inside "${health_check[@]}" 2> /dev/null; then fail_with_logs "a stopped node counts as healthy"; fi
say "the image has $bytes bytes, and its node has kept a key"
