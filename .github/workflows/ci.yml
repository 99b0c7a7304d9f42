# Provides a Debian 12 environment and runs .ci/run, which defines all checks.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      # Keep in sync with `rust-version` in Cargo.toml.
      image: rust:1.95-bookworm
      # The deployment tests create namespaces and start their own Docker and Kubernetes.
      options: --privileged --init
      # Their storage drivers cannot use the container's own overlay file system.
      volumes: [/tmp]
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-node@v4
        with:
          node-version: 22
      # .ci/tools installs the test runner and the reference servers from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Prepare the toolchain
        run: |
          rustup component add clippy rustfmt
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run
