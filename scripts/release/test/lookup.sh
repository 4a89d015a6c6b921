#!/usr/bin/env bash
# lookup.sh: the static programs find names in /etc/hosts and in DNS, and load no NSS module of the system. ../test.sh calls it.
#
# Such a module brings the system's C library into the process, which crashes if the two libraries differ.
set -euo pipefail
. "$(dirname "$0")/machine.sh"
help_if_asked "$@"
LOAD='beach-loadgen --keys 10 --clients 1 --warmup 0s --duration 1s --no-probe --quiet --key-prefix k'

new_machine "the system knows one name from each source"
start_without_systemd
must "tar -xf $ARCHIVE -C /usr/local --strip-components=1"
must 'echo "hosts: files myhostname dns" > /etc/nsswitch.conf && echo "127.0.0.1 file.test" >> /etc/hosts'
must 'rm -f /etc/resolv.conf && echo "nameserver 127.0.0.1" > /etc/resolv.conf'
must 'dnsmasq --no-resolv --no-hosts --local=/#/ --host-record=dns.test,127.0.0.1'
must 'getent hosts file.test dns.test module.localhost'

say "an unknown name is an error, and so is a name that only the module knows"
for name in unknown.test module.localhost; do
  expect "*$name*exit 2" "timeout 60 beachd --insecure --listen $name:7400 || echo exit \$?"
  expect "*$name*exit 3" "beachctl --endpoints $name:7400 --timeout 2s get a || echo exit \$?"
  expect "*$name*exit 1" "$LOAD --endpoints $name:7400 || echo exit \$?"
done

say "the programs find the other names"
must 'beachd --insecure --listen dns.test:7400 --peer-listen file.test:7401 > log 2>&1 &'
wait_for_port
for name in file.test dns.test; do
  must "beachctl --endpoints $name:7400 --timeout 30s put a b"
  must "$LOAD --endpoints $name:7400"
done
