#!/usr/bin/env bash
# image.sh: makes the image of scripts/deploy/Dockerfile, as an OCI archive. scripts/release.sh calls it, and sets SOURCE_DATE_EPOCH.
#
#   bash scripts/release/image.sh TREE FILE         TREE is the result of tree.sh
#   bash scripts/release/image.sh TREE FILE etcd    the image that replaces etcd's
#
# It needs no container engine, no base image, and no network.
set -euo pipefail
. "$(dirname "$0")/../lib/launch.sh"
. "$(dirname "$0")/names.sh"
. "$(dirname "$0")/architecture.sh"
help_if_asked "$@"
case $#:${3:-} in
  2:) stage=release tag=$IMAGE_TAG full_name=docker.io/library/$IMAGE_TAG ;;
  3:etcd) stage=etcd tag=$ETCD_IMAGE_TAG full_name=$ETCD_IMAGE_TAG ;;
  *) usage ;;
esac
out=$(realpath -m "$2")
v_tag=${tag%:*}:v$VERSION # etcd's operator puts a `v` before the version
make_work_dir "${TMPDIR:-/tmp}"
install -D -t "$WORK_DIR/context/target/release" "$1"/bin/{beachd,beachctl}
ln -s beachd "$WORK_DIR/context/target/release/etcd"
reproducible_tar -C "$1/share/doc/beachdb" LICENSE licenses | gzip -9n > "$WORK_DIR/context/licenses.tar.gz"
cd "$WORK_DIR"

store() { buildah --root "$WORK_DIR/store" --runroot "$WORK_DIR/run" --storage-driver vfs "$@"; }
platform=()
if is_cross_build; then platform=(--platform "linux/$ARCHITECTURE"); fi
store build "${platform[@]}" --quiet --isolation chroot --format docker --timestamp "$SOURCE_DATE_EPOCH" --identity-label=false \
  --target "$stage" --tag beachdb --file "$ROOT/scripts/deploy/Dockerfile" context > /dev/null
store push --quiet beachdb "oci:layout:$tag"
health_check=$(store inspect --type image beachdb | jq -e .Docker.config.Healthcheck)
store rmi --all > /dev/null # without root, rm could not remove the files of the image's user
cd layout

blob() { jq -r "$2.digest | \"blobs/\" + sub(\":\"; \"/\")" "$1"; } # FILE DESCRIPTOR: prints the path of the blob
edit() { # FILE JQ_ARGUMENT…
  jq -c "${@:2}" "$1" > edited
  mv edited "$1"
}
rehash() { # FILE DESCRIPTOR: renames a blob that was edited, and updates its descriptor
  local old sum
  old=$(blob "$1" "$2")
  sum=$(sha256 "$old")
  edit "$1" "$2 += {digest: \"sha256:$sum\", size: $(stat -c %s "$old")}"
  mv "$old" "blobs/sha256/$sum"
}

# The OCI format has no health check, so buildah has dropped it. Docker's field is added again; other engines ignore unknown fields.
manifest=$(blob index.json '.manifests[0]')
# The comments in the history name intermediate images, whose ids differ in each build.
edit "$(blob "$manifest" .config)" ".config.Healthcheck = $health_check | del(.history[].comment)"
rehash "$manifest" .config
# Without containerd, `docker load` reads this file instead of index.json.
blob "$manifest" '.layers[]' | jq -Rnc --arg config "$(blob "$manifest" .config)" --arg tag "$tag" --arg v_tag "$v_tag" \
  '[{Config: $config, RepoTags: [$tag, $v_tag], Layers: [inputs]}]' > manifest.json
rehash index.json '.manifests[0]'
# containerd stores this name as it is, but `docker run` expands a short name before it searches.
edit index.json ".manifests[0].annotations[\"io.containerd.image.name\"] = \"$full_name\""
# Here, each tag needs an entry of its own. The first image keeps one entry, because `oci-archive:FILE` refuses to choose between several.
if [ "$stage" = etcd ]; then
  edit index.json ".manifests += [.manifests[0] | .annotations[] = \"$v_tag\"]"
fi

reproducible_tar --mode=u=rwX,go=rX -- * > "$out"
