name: caches
description: Keeps the caches of Go and the linter from one run of a job to the next.
inputs:
  job:
    description: names the cache, because each job compiles with other flags
    required: true
runs:
  using: composite
  steps:
    - id: go
      shell: bash
      run: |
        echo "build=$(go env GOCACHE)" >>"$GITHUB_OUTPUT"
        echo "modules=$(go env GOMODCACHE)" >>"$GITHUB_OUTPUT"
    # A cache is never overwritten. So each commit saves its own, and starts from the newest one.
    - uses: actions/cache@v6
      with:
        path: |
          ${{ steps.go.outputs.build }}
          ${{ steps.go.outputs.modules }}
          ~/.cache/staticcheck
        key: go-${{ inputs.job }}-${{ hashFiles('**/go.sum') }}-${{ github.sha }}
        restore-keys: go-${{ inputs.job }}-${{ hashFiles('**/go.sum') }}-
