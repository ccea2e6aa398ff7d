name: ci

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  gate:
    runs-on: ubuntu-latest
    timeout-minutes: 30 # the first run has no build cache
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the history tells new code from old
      - uses: actions/setup-go@v5
        with:
          go-version-file: go.mod
      - uses: actions/setup-node@v4 # for the linter of JavaScript
        with:
          node-version: 26
      - run: .ci/run
