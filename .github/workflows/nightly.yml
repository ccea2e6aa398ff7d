name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  nightly:
    uses: ./.github/workflows/tier.yml
    with:
      tier: nightly
      jobs: '["packages", "integration", "realtime", "race", "vulnerabilities sim whole fuzz"]'
