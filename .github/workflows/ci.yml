name: ci

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  gate: # the steps of .ci/run, side by side
    strategy:
      fail-fast: false
      matrix:
        step: [lint, test, race]
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the history tells new code from old
      - uses: actions/setup-go@v7
        with:
          go-version-file: go.mod
          cache: false # it would never save what a later commit has compiled
      - uses: actions/setup-node@v7 # for the linter of JavaScript
        if: matrix.step == 'lint'
        with:
          node-version: 26
      - uses: ./.github/actions/caches
        with:
          job: gate-${{ matrix.step }}
      - run: make ci STEPS=${{ matrix.step }}
