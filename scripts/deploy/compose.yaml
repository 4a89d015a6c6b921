# Three nodes, one volume each; clients reach them on 7410, 7420, 7430 of this machine.
#
#   docker compose -f scripts/deploy/compose.yaml up --build
#   docker compose -f scripts/deploy/compose.yaml exec beach1 beachctl --endpoints beach1:7400,beach2:7400,beach3:7400 status
#   beachctl --endpoints 127.0.0.1:7420 member list
#
# The nodes advertise their published ports, so every command works from this machine at each of them. The live pages are on
# 7412, 7422, and 7432. A client in the compose network cannot follow these addresses, so give it all three names, as above.
#
# If the data matters, form the cluster with `init`, as in docs/cluster.md. Replace each --initial-cluster below with
# --join and the node's own address, such as --advertise-peer=beach1:7401. After the first start, run:
#
#   docker compose -f scripts/deploy/compose.yaml exec beach1 beachctl init 1=beach1:7401 2=beach2:7401 3=beach3:7401
#
# The list saves this step for a trial. However, it forms a new cluster whenever the volumes are empty, and `doctor`
# then warns. A cluster that has already formed can switch to --join without `init`.
x-beachd: &beachd
  image: beachdb
  pull_policy: never # beach1 builds it, for all of them
  restart: unless-stopped # also after a reboot of the host
  # The network of this file is open to whoever reaches it. With certificates: BEACHD_TLS_CERT and so on, see `beachd --help`.
  environment: { BEACHD_INSECURE: "true" }
  stop_grace_period: 30s

services:
  beach1:
    <<: *beachd
    build: { context: ../.., dockerfile: scripts/deploy/Dockerfile }
    command: [--node-id=1, --cluster-id=compose, --advertise=127.0.0.1:7410, "--initial-cluster=1=beach1:7401,2=beach2:7401,3=beach3:7401"]
    ports: ["127.0.0.1:7410:7400", "127.0.0.1:7412:7402"]
    volumes: ["beach1:/data"]
  beach2:
    <<: *beachd
    command: [--node-id=2, --cluster-id=compose, --advertise=127.0.0.1:7420, "--initial-cluster=1=beach1:7401,2=beach2:7401,3=beach3:7401"]
    ports: ["127.0.0.1:7420:7400", "127.0.0.1:7422:7402"]
    volumes: ["beach2:/data"]
  beach3:
    <<: *beachd
    command: [--node-id=3, --cluster-id=compose, --advertise=127.0.0.1:7430, "--initial-cluster=1=beach1:7401,2=beach2:7401,3=beach3:7401"]
    ports: ["127.0.0.1:7430:7400", "127.0.0.1:7432:7402"]
    volumes: ["beach3:/data"]

volumes: { beach1: {}, beach2: {}, beach3: {} }
