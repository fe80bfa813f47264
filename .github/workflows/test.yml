name: Test

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "23 2 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: test-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  CARGO_INCREMENTAL: 0

jobs:
  linux:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: rust:1.95-bookworm
      # The tests create namespaces and mounts, and need a PID 1 that reaps orphans.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          # The compatibility tests build the SDKs of earlier releases.
          fetch-depth: 0
      - uses: ./.github/actions/debian
      - run: .ci/run
        timeout-minutes: 30
      - name: Full run
        # Nightly, on request, and for a release.
        if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch' || github.ref_type == 'tag'
        run: cargo xtask test

  dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: cargo install --locked cargo-deny@0.19.0
      - run: cargo deny --locked check

  macos:
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: rustup toolchain install 1.95 --profile minimal && rustup default 1.95
      - run: cargo build --locked --package dtask-bin --package dtask
      # Most other tests read /proc.
      - run: cargo test --locked --package dtask-core
      - run: 'cargo test --locked --package dtask-client --lib platform::'
      - name: Run a task
        timeout-minutes: 2
        run: |
          target/debug/dtask dev --dir "$RUNNER_TEMP/data" &
          trap 'kill $!' EXIT
          until target/debug/dtask cluster status; do sleep 1; done
          target/debug/dtask submit --wait -- echo hello
