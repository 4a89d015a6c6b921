# This directory is also the Helm chart, so that the chart can read alerts.yaml and grafana.json. docs/kubernetes.md is its manual.
apiVersion: v2
name: beachdb
description: A Raft-replicated key-value database that shows its work
type: application
# Both versions are that of Cargo.toml, and a test checks that.
version: 0.7.0-dev
appVersion: 0.7.0-dev
# Node numbers begin at 1, and come from the pods' ordinals.
kubeVersion: ">=1.31.0-0"
