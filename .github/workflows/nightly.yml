name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  nightly:
    runs-on: ubuntu-latest
    timeout-minutes: 330
    # The programs come from Debian, and some tests mount disks and create network namespaces.
    container:
      image: golang:1.27-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the upgrade tests build an older commit
      - uses: mamba-org/setup-micromamba@v2 # for Kubernetes and SeaweedFS
      - run: make nightly
        env: # the checkout belongs to another user than the container's
          GIT_CONFIG_COUNT: 1
          GIT_CONFIG_KEY_0: safe.directory
          GIT_CONFIG_VALUE_0: "*"
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs
          path: |
            bin/nightly
            **/testdata/fuzz
