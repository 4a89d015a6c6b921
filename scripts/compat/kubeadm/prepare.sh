#!/usr/bin/env bash
# prepare.sh: unpacks Kubernetes, Helm, CoreDNS, containerd, and etcd into the directory $K, and writes their images. ../kubeadm.sh and
# ../chart-kubelets.py call it.
set -euo pipefail
. "$(dirname "$0")/../../lib/script.sh"
mkdir -p "$K"/{bin,images}
cd "$K"

rm -rf conda # micromamba refuses the remains of an interrupted installation
micromamba create -q -y -p "$K/conda" -c conda-forge kubernetes-{server,node,client}=1.34 kubernetes-helm=4 coredns
bash "$ROOT/scripts/lib/debian-unpack.sh" bookworm 'containerd runc containernetworking-plugins' debs
bash "$ROOT/scripts/lib/debian-unpack.sh" trixie 'etcd-server etcd-client' debs
ln -sf "$K"/conda/bin/{kube{adm,let,ctl,-proxy},helm,coredns} "$K"/debs/usr/bin/* "$K/debs/usr/sbin/runc" bin/

cc -static -x c -o pause - <<'END'
#include <signal.h>
#include <unistd.h>
int main(void) { signal(SIGTERM, _exit); for (;;) pause(); }
END
image() { python3 "${SCRIPT%/*}/image.py" "images/${1##*/}.tar" "$@"; } # PROGRAM TAG…
version=$(bin/kubeadm version -o short)
version=${version%%[-+]*}
list=$(unshare --net bin/kubeadm config images list --kubernetes-version "$version" --image-repository localhost/k8s)
image ./pause "$(grep /pause: <<< "$list")" localhost/pause:1
image debs/usr/bin/etcd localhost/k8s/etcd:3.5.0-0
for name in kube-{apiserver,controller-manager,scheduler}; do image "conda/bin/$name" "localhost/k8s/$name:$version"; done

# This file marks the directory as complete.
echo "$version" > version
