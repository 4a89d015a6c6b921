# Runs the checks of .ci/run for every change. For a version tag, or on request, it also runs the full check, and builds and tests the files of a release.
# Every night, it also runs the full check and scripts/nightly.sh.
# The tests need root, for namespaces and loop devices.
name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  workflow_dispatch:
  schedule:
    - cron: "17 1 * * *"

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # .ci/run installs Debian's packages, and the image has the compiler of Cargo.toml.
    container: &debian
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - &checkout
        uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the upgrade tests need earlier commits
          persist-credentials: false
      - &trust
        run: git config --global --add safe.directory '*' # the checkout belongs to the runner's user
      - &micromamba
        uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: rustup component add clippy rustfmt
      - run: bash .ci/run
      - if: vars.PUBLISH_BOOK == 'true' && github.ref == 'refs/heads/main'
        uses: actions/upload-pages-artifact@v5
        with:
          path: target/book

  # A new advisory can appear without a change of the code, so no other job waits for this one.
  dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    container: *debian
    steps:
      - *checkout
      - *micromamba
      - run: bash .ci/run licenses advisories && test ! -s target/skips.log

  full:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch' || github.ref_type == 'tag'
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container: *debian
    steps:
      - *checkout
      - *trust
      - *micromamba
      - run: rustup component add rustfmt
      - run: bash .ci/run --full
      - name: Every part could run
        run: if grep -E '^SKIPPED \w+. needs ' target/skips.log; then exit 1; fi

  # A job may take six hours. The parts kubeadm and chart are missing, because they need cgroups of version 1.
  nightly:
    if: github.event_name == 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    container: *debian
    strategy:
      fail-fast: false
      matrix:
        include:
          - parts: kill power swarm soak
          - parts: fuzz socket mutants
          - parts: histories limits
            packages: nftables
          - parts: miri endurance
          - parts: coverage
          - parts: dist
          - parts: arm64
            packages: buildah gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user
          - parts: kube storage clients patroni
            packages: postgresql
    steps:
      - *checkout
      - *trust
      - *micromamba
      - run: bash .ci/run tools && apt-get install -y --no-install-recommends ${{ matrix.packages }}
      - run: bash scripts/nightly.sh --hours 2 ${{ matrix.parts }}
      - name: Every part could run
        run: if grep ^skipped target/nightly/*/*/verdict; then exit 1; fi
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: nightly ${{ matrix.parts }}
          path: target/nightly

  # This job is skipped by default, because it would fail where Pages is off. To publish the book, choose
  # "GitHub Actions" as the source of Pages, and set the repository variable PUBLISH_BOOK to true.
  pages:
    if: vars.PUBLISH_BOOK == 'true' && github.ref == 'refs/heads/main'
    needs: check
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    concurrency: pages
    permissions:
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.deploy.outputs.page_url }}
    steps:
      - id: deploy
        uses: actions/deploy-pages@v5

  # The slower tiers need Linux, so this job follows README and the tutorial.
  macos:
    runs-on: macos-15
    timeout-minutes: 60
    env:
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - *checkout
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: brew install etcd
      - run: python3 -B scripts/readme.py
      - run: /bin/bash scripts/quickstart.sh
      - run: cargo build --locked --workspace
      - name: A key survives a killed server
        run: |
          target/debug/beachd &
          curl --fail --silent --retry 60 --retry-delay 1 --retry-all-errors 127.0.0.1:7402/readyz
          target/debug/beachctl put beach sand
          kill -9 $!
          wait $! || true
          target/debug/beachd &
          curl --fail --silent --retry 60 --retry-delay 1 --retry-all-errors 127.0.0.1:7402/readyz
          test "$(target/debug/beachctl get beach)" = sand
          kill $!
          wait $!
      - run: target/debug/beach-sim run --seed 1 --minutes 0.25 --twice

  release:
    if: github.ref_type == 'tag' || github.event_name == 'workflow_dispatch'
    needs: check
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container: *debian
    steps:
      - *checkout
      - *trust
      - run: apt-get update && apt-get install -y --no-install-recommends buildah debootstrap golang-etcd-server-dev golang-go iproute2 jq openssl procps python3 systemd-container
      - run: bash scripts/release.sh
      - run: bash scripts/release/test.sh
      - uses: actions/upload-artifact@v7
        with:
          name: beachdb
          path: target/dist
          if-no-files-found: error

  release-arm64:
    if: github.ref_type == 'tag' || github.event_name == 'workflow_dispatch'
    needs: check
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container: *debian
    steps:
      - *checkout
      - *trust
      - run: >-
          apt-get update && apt-get install -y --no-install-recommends
          buildah gcc-aarch64-linux-gnu iproute2 jq libc6-dev-arm64-cross netcat-openbsd procps python3 qemu-user unicode-data xxd
      - run: rustup target add aarch64-unknown-linux-gnu
      - run: bash scripts/cross/arm64.sh
      - uses: actions/upload-artifact@v7
        with:
          name: beachdb-arm64
          path: target/dist-arm64
          if-no-files-found: error
