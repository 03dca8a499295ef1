name: Soak

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  soak:
    timeout-minutes: 350
    runs-on: ubuntu-latest
    container:
      image: golang:1.26-bookworm
      options: --privileged --init # the chaos tests create mounts and network namespaces
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the upgrade test builds an old commit
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run soak vulncheck
