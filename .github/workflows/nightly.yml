# Runs each part of `make nightly` as a job of its own, because a job may last only six hours.
name: Nightly

on:
  schedule:
    - cron: '17 2 * * *'
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: nightly

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - id: list
        shell: bash
        run: make -s nightly-parts | jq -Rr '"parts=\(split(" "))"' >>"$GITHUB_OUTPUT"

  part:
    name: ${{ matrix.part }}
    needs: list
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    strategy:
      fail-fast: false
      max-parallel: 8 # The other runners remain free for pull requests.
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
    steps:
      # The upgrade test builds an earlier commit, which it cannot fetch without credentials.
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      # The parts run as root, whose caches the action does not save. govulncheck also checks the
      # standard library, so it needs the latest patch release.
      - uses: actions/setup-go@v7
        with:
          go-version: '1.27'
          check-latest: true
          cache: false
      - uses: actions/setup-node@v7
        with:
          node-version: '26'
      - name: Install micromamba
        run: |
          "$CONDA/bin/conda" create -y -q -p "$RUNNER_TEMP/mamba" --override-channels -c conda-forge micromamba
          sudo ln -s "$RUNNER_TEMP/mamba/bin/micromamba" /usr/local/bin/
      - run: sudo env "PATH=$PATH" make nightly-tools
      - run: sudo env "PATH=$PATH" make nightly PARTS="$PART"
        env:
          PART: ${{ matrix.part }}
