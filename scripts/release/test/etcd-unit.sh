#!/usr/bin/env bash
# etcd-unit.sh: runs beachd under the unchanged unit of Debian's package etcd-server. ../test.sh calls it.
set -euo pipefail
. "$(dirname "$0")/machine.sh"
help_if_asked "$@"

new_machine "Debian's unit of etcd starts BeachDB"
bash "$ROOT/scripts/lib/debian-unpack.sh" "$SUITE" etcd-server "$WORK_DIR/etcd"
find "$WORK_DIR/etcd" -name etcd.service -exec cp {} "$MACHINE/etc/systemd/system/" ';'
boot
must "tar -xf $ARCHIVE -C /usr/local --strip-components=1 && ln -s /usr/local/bin/beachd /usr/bin/etcd"
must 'useradd --system etcd && install -d -o etcd /var/lib/etcd && echo 127.0.0.1 localhost >> /etc/hosts'
expect notify 'systemctl show --value --property Type etcd'

# With this type, a start returns only after READY=1.
must 'systemctl start etcd && beachctl --endpoints localhost:2379 put a b'
must 'systemctl restart etcd'
expect b 'beachctl --endpoints localhost:2379 get a'
