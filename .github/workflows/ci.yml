# Runs the checks of .ci/run for every change. For a version tag, or on request, it also builds and tests the files of a release.
# The tests need root, for namespaces and loop devices.
name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # .ci/run installs Debian's packages, and the image has the compiler of Cargo.toml.
    container: &debian
      image: rust:1.95-bookworm
      options: --privileged --init
    steps:
      - &checkout
        uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the upgrade tests need earlier commits
          persist-credentials: false
      - &trust
        run: git config --global --add safe.directory '*' # the checkout belongs to the runner's user
      - run: rustup component add clippy rustfmt
      - run: bash .ci/run

  release:
    if: github.ref_type == 'tag' || github.event_name == 'workflow_dispatch'
    needs: check
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container: *debian
    steps:
      - *checkout
      - *trust
      - run: apt-get update && apt-get install -y --no-install-recommends buildah debootstrap iproute2 jq procps systemd-container
      - run: bash scripts/release.sh
      - run: bash scripts/release/test.sh
      - uses: actions/upload-artifact@v4
        with:
          name: beachdb
          path: target/dist
          if-no-files-found: error
