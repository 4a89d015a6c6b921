#!/usr/bin/env bash
# world.sh: hosts with containerd for kubeadm, in user, mount, pid, cgroup, and network namespaces. Its callers set K.
#
#   world.sh up              creates the namespaces and a bridge; they end after an hour
#   world.sh host N          boots the host nN with the address 192.0.2.N, and writes /etc/init.yaml and /etc/join.yaml
#   world.sh on N COMMAND…   runs a command on this host
#   world.sh down            ends everything
#
# Root in the namespaces is the unprivileged user 300000, so the kernel refuses any change to the machine. No cgroup is created.
# There is no default route, and all images are local. The hosts' files are in memory.
set -euo pipefail
self=$(realpath "$0"); cd /
child() { local pid; for _ in $(seq 200); do pid=$(pgrep -P "$1") && break; sleep 0.1; done; echo "$pid"; }
inside() { env -i K="$K" HOME=/var/root KUBECONFIG=/etc/kubernetes/admin.conf PATH="$K/bin:/usr/sbin:/usr/bin" nsenter -t "$(cat "$K/pid")" -U -m -p -n -C -u -i "$@"; }
case $1 in
  up)
    setsid unshare --user --mount --pid --cgroup --net --uts --ipc --kill-child sleep 3600 < /dev/null > /dev/null 2>&1 &
    child $! > "$K/pid"
    for map in uid_map gid_map; do echo '0 300000 65536' > "/proc/$(cat "$K/pid")/$map"; done
    # shellcheck disable=SC2016 # the inner shell expands it
    inside sh -ec 'mount -t proc proc /proc; for d in /run /tmp /mnt; do mount -t tmpfs -o size=5g tmp $d; done
      ip link set lo up; ip link add name bridge0 up type bridge' ;;
  down) kill -KILL "$(cat "$K/pid")"; rm "$K/pid" ;;
  host) inside bash "$self" _host "$2" ;;
  on) inside bash "$self" _on "${@:2}" ;;
  _on) exec nsenter -t "$(cat "/mnt/n$2/pid")" -m -p -n -u -i "${@:3}" ;;
  _host)
    n=$2 root=/mnt/n$2; mkdir -p "$root"/{etc/cni/net.d,var/{log,lib,root}}; ln -s /run "$root/var/run"
    cp -r /etc/{alternatives,ld.so.cache} /usr/lib/os-release "$root/etc/"
    setsid unshare --mount --pid --net --uts --ipc --kill-child --mount-proc bash -c 'sleep 3600 & wait' < /dev/null > /dev/null 2>&1 &
    child $! > "$root/pid"; child "$(cat "$root/pid")" > /dev/null
    ip link add name "n$n" up master bridge0 type veth peer name eth0 netns "$(cat "$root/pid")"
    exec bash "$self" _on "$n" bash "$self" _boot "$n" ;;
  _boot)
    n=$2; hostname "n$n"; ip address add "192.0.2.$n/24" dev eth0; ip link set lo up; ip link set eth0 up
    mount --bind "/mnt/n$n/etc" /etc; mount --bind "/mnt/n$n/var" /var
    for d in /run /opt /usr/libexec; do mount -t tmpfs tmp $d; done
    # cAdvisor reads the cgroups. These mounts show them from the root of the cgroup namespace.
    for c in cpu cpuacct cpuset memory devices freezer blkio pids; do
      mount -t tmpfs tmp "/sys/fs/cgroup/$c"; mount -t cgroup -o $c cgroup "/sys/fs/cgroup/$c"; mount -o remount,bind,ro "/sys/fs/cgroup/$c"
    done
    mount --make-rshared /
    echo root:x:0:0::/var/root:/bin/sh > /etc/passwd; echo root:x:0: > /etc/group; printf '%032d\n' "$n" > /etc/machine-id
    printf '127.0.0.1 localhost\n192.0.2.%s n%s\n' "$n" "$n" > /etc/hosts; echo 'nameserver 127.0.0.1' > /etc/resolv.conf
    cat > /etc/cni/net.d/pods.conf <<END
{"cniVersion": "0.4.0", "name": "pods", "type": "ptp", "ipam": {"type": "host-local", "subnet": "198.51.100.$((n * 32))/27",
  "routes": [{"dst": "192.0.2.0/24"}, {"dst": "198.51.100.0/24"}, {"dst": "10.96.0.0/12"}]}}
END
    cat > /etc/containerd.toml <<END
version = 2
disabled_plugins = ["io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
disable_cgroup = true
disable_apparmor = true
restrict_oom_score_adj = true
cni = { bin_dir = "$K/debs/usr/lib/cni" }
END
    setsid containerd --config /etc/containerd.toml < /dev/null > /var/log/containerd.log 2>&1 &
    for _ in $(seq 300); do [ -S /run/containerd/containerd.sock ] && break; sleep 0.1; done
    for image in "$K"/images/*.tar; do ctr -n k8s.io images import --no-unpack "$image" > /dev/null; done
    node="nodeRegistration: {name: n$n, criSocket: 'unix:///run/containerd/containerd.sock', imagePullPolicy: Never, taints: [],
  ignorePreflightErrors: [SystemVerification, FileContent--proc-sys-net-ipv4-ip_forward], kubeletExtraArgs: [{name: node-ip, value: 192.0.2.$n}]}"
    token=abcdef.0123456789abcdef key=$(printf '%064d' 1)
    cat > /etc/init.yaml <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
$node
localAPIEndpoint: {advertiseAddress: 192.0.2.$n}
bootstrapTokens: [{token: $token}]
certificateKey: "$key"
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $(cat "$K/version")
controlPlaneEndpoint: 192.0.2.$n:6443
imageRepository: localhost/k8s
dns: {disabled: true}
proxy: {disabled: true}
etcd: {local: {imageRepository: localhost/k8s, imageTag: 3.5.0-0}}
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
featureGates: {KubeletInUserNamespace: true}
cgroupDriver: cgroupfs
cgroupsPerQOS: false
enforceNodeAllocatable: [none]
failSwapOn: false
makeIPTablesUtilChains: false
localStorageCapacityIsolation: false
imageGCHighThresholdPercent: 100
evictionHard: {nodefs.available: 0%}
END
    cat > /etc/join.yaml <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: JoinConfiguration
$node
discovery: {bootstrapToken: {apiServerEndpoint: "192.0.2.1:6443", token: $token, unsafeSkipCAVerification: true}}
controlPlane: {localAPIEndpoint: {advertiseAddress: 192.0.2.$n}, certificateKey: "$key"}
END
    ;;
esac
