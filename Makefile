# Two commands matter on a fresh machine: make demo, make test.
# CONTRIBUTING.md says which of the others to run when.
GO ?= go
BIN := bin/cluster
SEEDS ?= 500
START ?= 1
DURATION ?= 2h
WHOLE_FOR ?= 5m
SIM_FOR ?= 0
FUZZTIME ?= 30s
PLATFORMS ?= linux/amd64 linux/arm64 darwin/amd64 darwin/arm64
VERSION := $(shell sed -n 's/^const Version = "\(.*\)"$$/\1/p' server/version.go)
# Without .git, git would find the commit of a repository around this directory.
COMMIT = $(shell test -e .git && git describe --always --dirty --abbrev=12 --exclude='*' 2>/dev/null)
STAMP = -X $(shell $(GO) list -m)/server.linkedCommit=$(COMMIT)
RANDOM_START := $(shell date +%s)000
GOVULNCHECK := golang.org/x/vuln/cmd/govulncheck@v1.11.0

# All targets use these build flags, and so do the go commands that tests start. So each package is
# compiled once, and with -trimpath also only once for all clones. Symbols, debug information and
# Pebble's C version of zstd would slow down each build and link. To use a debugger, run go directly.
export CGO_ENABLED = 0
export GOFLAGS := -trimpath -gcflags=all=-dwarf=false -ldflags=-s $(shell $(GO) env GOFLAGS)

# TIER has the flags of go test that select a tier; see internal/test/testenv. The gate has none.
TIER = -short
# Many tests wait for timeouts, so more of them run at once than there are processors.
GOTEST = $(GO) test $(RUN_FLAGS) -vet=off -timeout $(TIMEOUT) -p $(PACKAGES_AT_ONCE) -parallel $(TESTS_AT_ONCE)
RUN_FLAGS = -count=1
IN_BENCH = cd bench && GOWORK="$(CURDIR)/.ci/bench.work"
TIMEOUT = 30m
PACKAGES_AT_ONCE = 4
TESTS_AT_ONCE = 4
# The seed of all random tests. nightly and soak use a new one for each run.
export CHAINMAIL_SEED ?= 1
export RAPID_SEED = $(CHAINMAIL_SEED)

# These packages start first, so that none of them runs alone at the end.
SLOWEST := ./integration/inprocess ./integration/internal/whole ./integration/internal/simtest
# These test only tools, or hardly anything with -short. make test saves their builds, and the gate runs them.
SLOW_TO_BUILD := ./examples ./integration/internal/stored/... ./integration/internal/whole ./internal/test/waits
# These run the go command. go test cannot tell whether its results have changed, and beside the other packages
# it would compile what go test is compiling too.
RUN_GO := . ./integration
# These packages have no goroutines, no clock and no I/O.
PURE := ./ring ./coordinator/membership ./engine/core ./engine/protocol ./internal/actors/dedup ./internal/actors/due \
	./internal/actors/kinds ./internal/actors/codec ./engine/wire ./internal/detector
# These packages start the goroutines of members. The tests that start whole members, a coordinator or
# a store are left to later tiers. With the race detector, virtual time is ten times slower, and Pebble
# and pgx would be compiled again.
CONCURRENT := ./engine ./transport ./internal/actors/calls ./internal/syncx ./internal/watchdog
MEMBERS := ./integration/inprocess ./actor ./client ./workflow ./topic

.DEFAULT_GOAL := help

help: ## list the targets
	@grep -E '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/'

build: ## build bin/cluster
	@echo "Building $(BIN). The first build takes a minute or two."
	@$(GO) list -deps ./cmd/cluster >/dev/null 2>&1 || true # downloads quietly; the build reports errors
	$(GO) build -ldflags='-w $(STAMP)' -o $(BIN) ./cmd/cluster

demo: build ## members join, leave and die under load, while workflows run; ends with a verdict
	$(BIN) demo

dist: ## the files of a release in dist/: an archive for each of PLATFORMS, the chart, and checksums
	rm -rf dist
	$(GO) run ./internal/tools/dist -version $(VERSION) -ldflags '-s $(STAMP)' $(PLATFORMS)

# The tiers.

# The compiler, tests and linters keep little and allocate much. Fewer collections save a sixth of their time.
build check test ci integration: export GOGC = 300
# check and test reuse the results of unchanged packages.
check test: RUN_FLAGS =

check: vet ## after each edit: format, vet, the pure packages, a few simulator seeds
	$(GOTEST) -short $(PURE) ./integration/internal/simtest

# With one processor each, members in virtual time need a third less time, because their goroutines wake no
# threads. The race detector and the later tiers use all processors.
test: LEFT_OUT = $(RUN_GO) $(if $(filter -short,$(TIER)),$(SLOW_TO_BUILD))
test: ## before each commit: the short tests of the product, and one cluster of real processes
	$(GOTEST) $(TIER) -cpu 1 $$($(GO) list $(SLOWEST) ./... | grep -vxF "$$($(GO) list $(LEFT_OUT))")
	$(GOTEST) $(TIER) -count=1 $(RUN_GO)
	cd server/tracing && $(GOTEST) $(TIER) ./...

ci: ## the gate, which .ci/run calls: lint, make test with the slower tests, the race detector
	@MAKE="$(MAKE)" .ci/steps gate $(STEPS)

integration: ## clusters of real processes that change and fail under load; names each scenario
	@.ci/scenarios $(GOTEST) -tags integration ./integration

nightly: ## an hour: larger tests, other programs, random seeds; STEPS and SEED repeat a part
soak: ## weekly, for many hours: planted bugs, mutants, the model, and all tests at their largest
nightly soak:
	@CHAINMAIL_SEED=$(or $(SEED),$(RANDOM_START)) DURATION=$(DURATION) MAKE="$(MAKE)" .ci/steps $@ $(STEPS)

# Parts of the tiers.

test-gate:
	@mkdir -p bin && rm -f bin/cpu.log
	$(MAKE) test TIER= RUN_FLAGS="-count=1 -exec \"'$(CURDIR)/.ci/timed'\""
	$(IN_BENCH) $(GOTEST) ./...
	@printf 'user\tsystem\telapsed\tseconds of the slowest packages\n' && sort -rn bin/cpu.log | sed -n 1,20p

format: # make nightly installs another version of Go in bin
	@unformatted=$$(gofmt -l .ci $(filter-out bin/,$(wildcard */ *.go))); test -z "$$unformatted" || { echo "run gofmt -w" $$unformatted; exit 1; }

vet: format ## format, and vet the modules that the gate tests
	$(GO) vet ./...
	$(IN_BENCH) $(GO) vet ./...
	cd server/tracing && $(GO) vet ./...

lint: format ## vet, staticcheck and other checks on the code of every module that has changed since the last release
	! grep -rn --include=\*.go --exclude-dir=bin --exclude-dir=testenv --exclude-dir=bench --exclude-dir=tickets --exclude-dir=chat "synctest.Test(" . # use testenv.VirtualTime
	.ci/lint

vet-macos: ## vet for darwin/arm64, which compiles everything again
	GOOS=darwin GOARCH=arm64 $(GO) vet ./...

vulnerabilities: ## govulncheck, where its database can be reached
	GO="$(GO)" .ci/vulnerabilities $(GOVULNCHECK)

race race-members race-all: export GORACE = suppressions=$(CURDIR)/.ci/races
# The race detector needs cgo, and compiles everything again in any case.
race race-members race-all: export CGO_ENABLED = 1
race race-members race-all: export GOFLAGS := -tags=pebblegozstd $(GOFLAGS)
race: ## the short tests of the concurrent packages, with the race detector
	$(GOTEST) -race -short $(CONCURRENT)

race-members: TIMEOUT = 60m
race-members: ## the short tests of packages that start whole members, with the race detector
	$(GOTEST) -race -short $(MEMBERS)

race-all: TIER =
race-all: ## the gate's tests with the race detector, without real processes and the pure packages
	$(GOTEST) -race $(TIER) $(filter-out $(shell $(GO) list $(PURE)),$(shell $(GO) list ./... | grep -v -e /integration -e /tickets -e /chat)) ./integration/inprocess
	$(GOTEST) -race -run 'TestSim$$' ./integration/internal/simtest -seeds 30

packages integration-all realtime: TIER = -tags nightly
packages: TIMEOUT = 60m
integration-all: TIMEOUT = 85m
packages: ## the larger tests without real processes, with PostgreSQL, Python and a browser
	$(GOTEST) $(TIER) $(SLOWEST) ./integration/internal/stored $$($(GO) list ./... | grep -v /integration)
	$(IN_BENCH) $(GOTEST) $(TIER) ./...

integration-all: ## all tests of the production binary; some are skipped without root or without .ci/install nightly
	$(GOTEST) $(TIER) -skip '^TestInstallation$$' ./integration

realtime: TESTS_AT_ONCE = 1
realtime: ## the tests that assert elapsed real time, one at a time; needs an idle machine
	.ci/realtime $(GOTEST) $(TIER)

installation: ## README's ways to install: from an archive, from a git URL, and as a dependency
	$(GOTEST) -tags nightly -v -run '^TestInstallation$$' ./integration

hundred: ## 50 members grow to 100, shrink, and lose a zone, in virtual time; needs 12 GB of memory
	$(GOTEST) -v -timeout 40m -run TestDoubleHalveAndLoseZone ./integration/inprocess -members 50

SIMTEST := $(CURDIR)/bin/simtest

simtest: # as a program its last line is that of the simulator
	$(GO) test -c -o $(SIMTEST) ./integration/internal/simtest

sim: simtest ## the simulator: make sim SEEDS=500 START=1
	cd integration/internal/simtest && $(SIMTEST) -test.v -test.run 'TestSim$$' -seeds $(SEEDS) -start $(START) -for $(SIM_FOR)

sim-upgrades: ## the simulator with the cores of each release beside today's
	$(GO) test -tags soak -count=1 -timeout 0 ./integration/internal/simtest -upgrades 500

WHOLETEST := $(CURDIR)/bin/wholetest

wholetest:
	$(GO) test -c -o $(WHOLETEST) ./integration/internal/whole

whole: wholetest ## whole members, work and faults drawn from seeds: make whole SEEDS=500 START=1 WHOLE_FOR=5m
	cd integration/internal/whole && $(WHOLETEST) -test.timeout 0 -test.run 'TestWhole$$' -seeds $(SEEDS) -start $(START) -for $(WHOLE_FOR) $(WHOLE)

mutants: ## forces each condition of the protocol, and runs seeds and tests against it: make mutants MUTANTS='-only admit'
	$(GO) run ./integration/internal/mutants $(MUTANTS)

planted: ## the planted bugs, each with a search from seed 1; writes integration/planted.md
	$(GO) run ./integration/internal/mutants -planted -all $(MUTANTS)

planted-known: ## the same, with the seeds of integration/planted.md first
	$(GO) run ./integration/internal/mutants -planted $(MUTANTS)

model: ## the rules for one key, searched by spin: what must hold, and the variants that must fail
	CI=true $(GO) test -tags nightly ./integration/model -count=1 -timeout 60m -v -run 'TestModel$$' $(MODEL)

model-all: model ## the same, and then the largest searches
	CI=true $(GO) test -tags soak ./integration/model -count=1 -timeout 0 -v -run 'TestModel$$' -soak

# Go's fuzzer sometimes reports the end of -fuzztime as a failure, with a bare "context deadline exceeded".
# What a target reports always begins with a file and a line.
fuzz: ## every fuzz target for FUZZTIME
	@failed=0; for found in $$(grep -ro --include='*_test.go' --exclude-dir=bin '^func Fuzz[A-Za-z0-9_]*' . | sed 's/func //'); do \
		echo "$$found"; \
		out=$$($(GO) test -vet=off -run '^$$' -fuzz "^$${found#*:}\$$" -fuzztime $(FUZZTIME) -fuzzminimizetime 20x "$$(dirname "$${found%:*}")" 2>&1) || \
			echo "$$out" | grep -qx '    context deadline exceeded' || failed=1; \
		echo "$$out"; \
	done; exit $$failed

# Beyond the tiers.

bench: ## numbers, each beside something measured in the same run
	$(GO) test -tags nightly -run '^$$' -bench . -benchtime 1s ./ring ./engine/... ./internal/actors/... ./transport ./integration/inprocess
	cd bench && $(GO) run .

cover: ## statement coverage of the gate, including the processes that it starts
	.ci/cover $(GOTEST)

reference: ## writes the generated pages in docs/reference, config.hcl.example and the chart's version; adds to the promised names
	$(GOTEST) -run '^(TestReferenceOf.*|TestPromised.*|TestExampleIsComplete)$$' . ./server ./internal/api ./server/internal/config -update

module: TAG = v$(VERSION)
module: ## make module MODULE=git.example.com/you/chainmail: changes the import path, so that others can go get what you push
	@$(GO) run ./internal/tools/rename -path '$(MODULE)' -tag '$(TAG)'

.PHONY: help build demo dist check test test-gate ci nightly format vet lint vulnerabilities race race-members race-all \
	packages integration integration-all realtime sim-upgrades model-all \
	installation vet-macos hundred simtest sim wholetest whole mutants planted planted-known model fuzz soak bench cover reference module
