name: soak

on:
  schedule:
    - cron: "17 4 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  soak:
    uses: ./.github/workflows/tier.yml
    with:
      tier: soak
      jobs: >-
        ["planted mutants", "model", "macos installation hundred", "packages", "integration", "realtime", "race",
        "upgrades sim", "whole rest", "fuzz"]
