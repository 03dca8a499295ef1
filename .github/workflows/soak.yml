name: Soak

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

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
          soak-race-1, soak-race-2, soak-race-3, soak-race-4, soak-race-5, soak-sim-cluster-1, soak-sim-cluster-2,
          soak-sim-cluster-3, soak-sim-cluster-4, soak-sim-cluster-5, soak-sim-cluster-6, soak-sim-cluster-7,
          soak-sim-cluster-8, soak-sim-doctor-1, soak-sim-doctor-2, soak-sim-mirror, soak-sim-control,
          soak-sim-consumer, soak-sim-storage, soak-sim-txn, soak-sim-group, soak-replication, soak-handlers,
          soak-month, soak-sweep, soak-bench-balancer, soak-bench-mirror, soak-bench-watch, soak-mutants-1,
          soak-mutants-2, soak-mutants-3, soak-mutants-4, soak-mutants-5, soak-mutants-6, soak-mutants-7,
          soak-mutants-8, soak-mutants-9, soak-mutants-10, soak-mutants-11, soak-mutants-12, soak-sample-control-1,
          soak-sample-control-2, soak-sample-control-3, soak-sample-storage-1, soak-sample-storage-2,
          soak-sample-operator, fuzz, vulncheck]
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
          differential, migration, soak-applications-restores-1, soak-applications-restores-2,
          soak-applications-switchovers, soak-applications-promotions-1, soak-applications-promotions-2,
          soak-applications-quiet-1, soak-applications-quiet-2, soak-applications-quiet-3, soak-chaos-1, soak-chaos-2,
          soak-chaos-3, soak-chaos-loops, soak-chaos-applications-1, soak-chaos-applications-2, soak-chaos-saturated-1,
          soak-chaos-saturated-2, soak-chaos-saturated-3
          ]
    timeout-minutes: 45
    runs-on: ubuntu-latest
    container:
      image: golang:1.27-bookworm
      options: --privileged --init # the chaos tests create mounts and network namespaces
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          fetch-depth: 0 # the upgrade test builds an old commit
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: ./.github/actions/runtimes
      - run: .ci/run ${{ matrix.part }}
