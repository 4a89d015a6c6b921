#!/usr/bin/env bash
# package.sh: installs, upgrades, and removes the Debian package of a release, in empty Debian systems. ../test.sh calls it.
# shellcheck disable=SC2016 # the machine's shell expands the commands
set -euo pipefail
. "$(dirname "$0")/machine.sh"
help_if_asked "$@"
INSTALL="apt-get install -y ./$PACKAGE"
MAIN_PID='systemctl show --value --property MainPID beachd'

new_machine "without systemd, two commands lead to a put"
start_without_systemd
must "$INSTALL"
must 'beachd > log 2>&1 &'
wait_for_port
must 'beachctl --timeout 30s put a b'
must 'apt-get purge -y beachdb'

new_machine "with systemd, one command leads to a put"
boot
must "$INSTALL"
must 'beachctl put a b'
expect '*throughput [1-9]*errors 0:*' 'beach-loadgen --duration 3s --no-probe || true' # a busy machine makes the figures INVALID
expect '' 'dpkg --verify beachdb'
expect '' 'systemd-analyze verify --man=no /usr/lib/systemd/system/beachd*'
expect beachdb "stat -c %U /proc/\$($MAIN_PID)"
expect disabled 'systemctl is-enabled beachd-backup.timer || true'
expect disabled 'systemctl is-enabled beachd-archive || true'

say "a reload applies the config file, and refuses a mistake"
must 'echo "max-connections = 77" >> /etc/beachd.toml && systemctl reload beachd'
wait_for "the reload" run 'journalctl --unit beachd | grep "max-connections.*77"'
must 'echo "mistake = 1" >> /etc/beachd.toml'
must_fail 'systemctl reload beachd'
must 'sed -i /^mistake/d /etc/beachd.toml'

say "an upgrade restarts the node, and keeps its settings"
before=$(run "$MAIN_PID")
must "dpkg --install $PACKAGE && [ \$($MAIN_PID) != $before ] && grep 77 /etc/beachd.toml"
wait_for_port
expect b 'beachctl --timeout 30s get a'

say "a node without its data forms no cluster"
must 'systemctl stop beachd && mv /var/lib/beachd disk && systemctl start beachd'
expect_no_cluster
must "dpkg --install $PACKAGE"
expect_no_cluster
must 'systemctl stop beachd && rm -r /var/lib/beachd && mv disk /var/lib/beachd'

say "the node starts after a reboot"
boot
wait_for_port
expect b 'beachctl --timeout 30s get a'

say "a purge keeps the data"
must 'apt-get purge -y beachdb'
must_fail 'systemctl is-active beachd || ls /etc/beachd.toml || ls /etc/systemd/system/*.wants/beachd*'
must "$INSTALL && systemctl enable --now beachd"
wait_for_port
expect b 'beachctl --timeout 30s get a'

new_machine "an empty mount point keeps the package from starting a node"
boot
must "mkdir /var/lib/beachd && $INSTALL"
expect '' 'ls /var/lib/beachd'
must_fail 'systemctl is-active beachd || systemctl is-enabled beachd'

new_machine "a node with a config file joins a cluster of three"
boot
members=1=127.0.0.1:7411,2=127.0.0.1:7401,3=127.0.0.1:7431
must "echo 'node-id = 2' > /etc/beachd.toml && $INSTALL"
for node in 1 3; do
  must "beachd --node-id $node --data-dir $node --listen 127.0.0.1:74${node}0 --peer-listen 127.0.0.1:74${node}1 --http off --initial-cluster $members &> $node.log &"
done
must "printf '%s\n' BEACHD_JOIN=false BEACHD_INITIAL_CLUSTER=$members > /run/beachd-first-start && systemctl enable --now beachd"
wait_for_port
must 'beachctl --timeout 30s put a b'
must 'rm /run/beachd-first-start && systemctl restart beachd'
wait_for_port
expect b 'beachctl --timeout 30s get a'
expect 3 'beachctl member list | grep -c voter'
