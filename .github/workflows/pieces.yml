# Runs each piece of make test-all on a machine of its own. docs/development/testing.md describes them.
name: Pieces

on:
  schedule:
    - cron: "43 1 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  piece:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        piece:
          - test-release
          - piece-histories
          - piece-faults
          - piece-programs
          - piece-builds
          - piece-race-packages
          - piece-race-encryption
          - piece-race-clusters
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the upgrade tests build the last release
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version-file: go.mod
          cache: false # the tests run as root, which has caches of its own
      - uses: mamba-org/setup-micromamba@v2
      - name: Install the programs that the tests need
        run: |
          sudo test/programs.sh -install
          sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
          sudo git config --system --add safe.directory "$PWD"
      - run: sudo env "PATH=$PATH" make ${{ matrix.piece }}
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: ${{ matrix.piece }}
          path: bin/test-all/
