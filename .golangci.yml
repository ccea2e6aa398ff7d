# Run make lint. It hides the findings about style in lines that are older than the first release.
version: "2"
linters:
  default: none
  enable: [errorlint, govet, ineffassign, misspell, staticcheck, unused]
  exclusions:
    generated: disable
issues: # an old finding must not hide a new one
  max-issues-per-linter: 0
  max-same-issues: 0
  uniq-by-line: false
