name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

# One job for each part that `make parts` lists; test/lint compares the two. A part takes at most 30 minutes, and the rest
# of a job's timeout is for the installation and an empty build cache.
jobs:
  unprivileged:
    strategy:
      fail-fast: false
      matrix:
        part: [
          test, race-ci, e2e-virtual, lint, e2e-real, race-rest-1, race-rest-2, race-rest-3, sim-cluster, sim-mirror,
          sim-others, operations, operation-pairs, mutants-rest, cross, vulncheck
          ]
    timeout-minutes: 40
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-go@924ae3a1cded613372ab5595356fb5720e22ba16 # v6.5.0
        with:
          go-version: 1.27.x
          check-latest: true
      - run: make ${{ matrix.part }}

  system:
    strategy:
      fail-fast: false
      matrix:
        part: [
          browser, interop-ci, applications-ci, chaos-ci, applications-rest, notifications, kafka-tests,
          differential-rest, interop-rest, chaos-rest, production-routine, production-recovery,
          production-nodes, production-standby, production-cuts, model
          ]
    timeout-minutes: 45
    runs-on: ubuntu-latest
    container:
      image: golang:1.27-bookworm
      options: --privileged --init # the chaos tests create mounts and network namespaces
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: ./.github/actions/runtimes
      - run: .ci/run ${{ matrix.part }}
