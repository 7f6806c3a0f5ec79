# Runs each stage of .ci/run as a job of its own.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      stages: ${{ steps.list.outputs.stages }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - id: list
        shell: bash
        run: .ci/run --list | jq -Rr '"stages=\(split(" "))"' >>"$GITHUB_OUTPUT"

  stage:
    name: ${{ matrix.stage }}
    needs: list
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        stage: ${{ fromJSON(needs.list.outputs.stages) }}
    steps:
      # The upgrade test builds an earlier commit, which it cannot fetch without credentials.
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      # The stages run as root, whose caches the action does not save.
      - uses: actions/setup-go@v7
        with:
          go-version: '1.27'
          cache: false
      - uses: actions/setup-node@v7
        with:
          node-version: '26'
      # Root installs the packages, and creates the network namespaces of some tests.
      - run: sudo env "PATH=$PATH" .ci/run "$STAGE"
        env:
          STAGE: ${{ matrix.stage }}

  vulnerabilities:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      # govulncheck also checks the standard library, so it needs the latest patch release.
      - uses: actions/setup-go@v7
        with:
          go-version: '1.27'
          check-latest: true
      - run: make check NAME=vulnerabilities
