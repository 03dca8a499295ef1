name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  unprivileged:
    strategy:
      fail-fast: false
      matrix:
        target: [lint, test, e2e, race, cross, vulncheck]
    timeout-minutes: 20
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: 1.26.x
          check-latest: true
      - run: make ${{ matrix.target }}

  system:
    strategy:
      fail-fast: false
      matrix:
        targets: [sim mutants-rest browser, interop differential-rest, chaos-ci chaos-rest, applications notifications, kafka-tests]
    timeout-minutes: 35
    runs-on: ubuntu-latest
    container:
      image: golang:1.26-bookworm
      options: --privileged --init # the chaos tests create mounts and network namespaces
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run ${{ matrix.targets }}
