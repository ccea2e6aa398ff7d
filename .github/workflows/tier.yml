# Runs steps of make nightly or make soak, side by side.
name: tier

on:
  workflow_call:
    inputs:
      tier:
        type: string
        required: true
      jobs:
        description: a JSON list, with the names of one job's steps in each element
        type: string
        required: true

permissions:
  contents: read

jobs:
  steps:
    strategy:
      fail-fast: false
      matrix:
        steps: ${{ fromJSON(inputs.jobs) }}
    runs-on: ubuntu-latest
    timeout-minutes: ${{ inputs.tier == 'soak' && 350 || 60 }}
    # The programs come from Debian, and some tests mount disks and create network namespaces.
    container:
      image: golang:1.27-bookworm
      options: --privileged --init
    env: # the checkout belongs to another user than the container's
      GIT_CONFIG_COUNT: 1
      GIT_CONFIG_KEY_0: safe.directory
      GIT_CONFIG_VALUE_0: "*"
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the upgrade tests build older commits
      - uses: mamba-org/setup-micromamba@v3 # for Kubernetes, SeaweedFS and Go 1.26
      - uses: ./.github/actions/caches
        with:
          job: ${{ inputs.tier }}-${{ matrix.steps }}
      - run: make ${{ inputs.tier }} STEPS='${{ matrix.steps }}'
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: logs of ${{ matrix.steps }}
          path: |
            bin/${{ inputs.tier }}
            **/testdata/fuzz
