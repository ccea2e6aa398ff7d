# Two commands matter on a fresh machine: make demo, make test.
GO ?= go
BIN := bin/cluster
SEEDS ?= 500
START ?= 1
DURATION ?= 2h
SOAK_START ?= $(shell date +%s)000
FUZZTIME ?= 30s
LONG := TestDemo\b|TestOverload|TestDiskHangs|TestFailoverTimes
# These tests let many virtual minutes pass, or have only one goroutine. CI runs them only without the race detector.
LONG_WITH_RACE := TestReminderInVirtualTime\b|TestLogAndEventsTellTheStory\b|TestIdle\b|TestRemovedWhenDown\b|TestIdleEndsBodies\b|TestWatchAllEnds\b|TestJoinWhileFounderIsAway/^10m|TestRestoredKeysAreWhole\b|TestWindowIsFull\b|TestHistory\b|TestAPI\b
DIFFERENCES ?= 2
STATICCHECK := honnef.co/go/tools/cmd/staticcheck@v0.8.2
GOVULNCHECK := golang.org/x/vuln/cmd/govulncheck@v1.11.0

.DEFAULT_GOAL := help

help: ## list the targets
	@grep -E '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | sort

module: export OLD = $(shell $(GO) list -m)
module: export NEW = $(MODULE)
module: ## make module MODULE=example.com/you/chainmail: changes go.mod and all imports here, so that others can go get what you push
	@test -n "$$NEW" || { echo "usage: make module MODULE=example.com/you/chainmail"; exit 2; }
	find . '(' -name '*.go' -o -name '*.md' ')' -exec perl -pi -e 's{[ "]\K\Q$$ENV{OLD}\E(?=/[a-z]|[@=]|"$$)}{$$ENV{NEW}}g' {} +
	find . -name go.mod -exec perl -pi -e 's{\s\K\Q$$ENV{OLD}\E(?=[/\s])}{$$ENV{NEW}}g' {} +
	gofmt -w . # the imports may have another order now

build: ## build bin/cluster
	$(GO) build -trimpath -o $(BIN) ./cmd/cluster

demo: build ## members join, leave and die under load; ends with a verdict
	$(BIN) demo

test: ## vet and the tests, about 4 minutes on 2 cores
	$(GO) vet ./...
	$(GO) test -short -p 3 ./... # three at once: much of the time is waiting
	$(GO) test -run 'TestNothingWalks$$' ./engine/core # alone: it measures processor time
	cd bench && $(GO) test ./...
	cd tracing && $(GO) test ./...

race: export GORACE = suppressions=$(CURDIR)/.ci/races
race: ## the tests with the race detector, without those of whole processes; SKIP leaves more out
	$(GO) test -race -short -p 3 -timeout 40m -skip 'Largest|FullKey|ReplaceCert|Churn|TestFailover$$$(if $(SKIP),|$(SKIP))' $$($(GO) list ./... | grep -v -e /integration -e /simtest) # those move much data, or make many connections with TLS, at a tenth of the speed
	$(GO) test -race -timeout 30m -run 'TestSim$$' ./engine/simtest -seeds 30
	$(GO) test ./coordinator -count=1 -run 'TestVirtualClose$$'

lint: ## staticcheck and govulncheck where they can be had, golangci-lint where it is installed
	test -z "$$(gofmt -l .)"
	! grep -rn --include=\*.go --exclude-dir=virtualtime --exclude-dir=bench "synctest.Test(" . # use virtualtime.Test
	if $(GO) run $(STATICCHECK) -version; then $(GO) run $(STATICCHECK) ./...; else echo "staticcheck cannot be fetched here: left out"; fi
	cd bench && $(GO) vet ./...
	cd tracing && $(GO) vet ./...
	GO="$(GO)" .ci/vulnerabilities $(GOVULNCHECK)
	if command -v golangci-lint >/dev/null; then golangci-lint run; fi

integration: ## whole clusters of the production binary, two at once because much of the time is waiting; SKIP leaves tests out
	$(GO) test -count=1 -timeout 40m -run '^Test[A-O]' -skip '$(SKIP)' ./integration & first=$$!; \
		$(GO) test -count=1 -timeout 40m -run '^Test[^A-O]' -skip '$(SKIP)' ./integration; second=$$?; \
		wait $$first && exit $$second

SIMTEST := $(CURDIR)/bin/simtest

simtest: # as a program its last line is that of the simulator
	$(GO) test -c -o $(SIMTEST) ./engine/simtest

sim: simtest ## the simulator: make sim SEEDS=500 START=1
	cd engine/simtest && $(SIMTEST) -test.v -test.run 'TestSim$$' -seeds $(SEEDS) -start $(START)

WHOLETEST := $(CURDIR)/bin/wholetest
WHOLE_FOR ?= 5m

wholetest:
	$(GO) test -c -o $(WHOLETEST) ./integration/whole

whole: wholetest ## whole members, work and faults drawn from seeds: make whole SEEDS=500 START=1 WHOLE_FOR=5m
	cd integration/whole && $(WHOLETEST) -test.timeout 0 -test.run 'TestWhole$$' -seeds $(SEEDS) -start $(START) -for $(WHOLE_FOR)

planted: simtest ## the simulator against every planted bug, up to 2,000 seeds each; writes docs/planted.md
	cd engine/simtest && $(SIMTEST) -test.v -test.run 'TestPlanted$$|TestPlantedElsewhere$$' -planted 2000 -tabulate

planted-known: simtest ## the same, with the seeds of docs/planted.md first
	cd engine/simtest && $(SIMTEST) -test.v -test.run 'TestPlanted$$|TestPlantedElsewhere$$|TestSearchFinds$$' -planted 2000 -known

model: ## the rules for one key, searched by spin: what must hold, and the variants that must fail
	$(GO) test ./engine/model -count=1 -timeout 60m -v -run 'TestModel$$' -must $(MODEL)

search: ## a few members of the real core, one key, one change: all runs that differ in up to DIFFERENCES places, for DURATION
	$(GO) test ./engine/simtest -count=1 -timeout 0 -v -run 'TestSearch$$' -differences $(DIFFERENCES) -search $(DURATION)

fuzz: ## every fuzz target for FUZZTIME
	set -e; for p in $$($(GO) list ./...); do \
		for f in $$($(GO) test -list '^Fuzz' $$p | grep '^Fuzz' || true); do \
			$(GO) test -run '^$$' -fuzz "^$$f\$$" -fuzztime $(FUZZTIME) $$p; done; done

bench: ## numbers, each beside something measured in the same run
	$(GO) test -run '^$$' -bench . -benchtime 1s ./ring ./engine/... ./transport .
	cd bench && $(GO) run .

cover: ## coverage by package
	$(GO) test -short -cover ./...

soak: simtest wholetest ## simulator, from a seed that was not run before, whole members, and search for DURATION each, then the rest
	cd integration/whole && $(WHOLETEST) -test.timeout 0 -test.run 'TestWhole$$' -seeds 1000000000 -start $(SOAK_START) -for $(DURATION)
	cd integration/whole && $(WHOLETEST) -test.timeout 0 -test.run 'TestWhole$$' -seeds 3 -start $(SOAK_START) -rest 48h
	$(MAKE) planted-known
	cd engine/simtest && $(SIMTEST) -test.v -test.run 'TestSim$$' -seeds 1000000000 -start $(SOAK_START) -for $(DURATION) -parts 2
	cd engine/simtest && $(SIMTEST) -test.v -test.run 'TestSearch$$' -differences $(DIFFERENCES) -search $(DURATION) -parts 2
	$(MAKE) model
	$(GO) test ./engine/model -count=1 -timeout 0 -v -run 'TestModel$$' -must -soak
	$(GO) test -count=1 -timeout 0 ./engine/simtest -upgrades 500
	$(GO) test -count=1 -timeout 0 ./coordinator
	CHAINMAIL_SOAK=1 $(GO) test -count=1 -timeout 0 ./chainmailtest
	$(MAKE) race
	$(GO) test -race -count=1 -timeout 0 -skip 'Largest' ./chainmailtest
	CHAINMAIL_SOAK=1 $(GO) test -count=3 -timeout 0 ./integration

ci: ## what .ci/run runs, about 50 minutes on 2 slow cores; make soak runs what it leaves out
	$(MAKE) lint
	$(MAKE) test
	$(MAKE) race SKIP='$(LONG_WITH_RACE)'
	$(MAKE) integration SKIP='$(LONG)'
	$(MAKE) whole
	$(MAKE) model MODEL=-short
	$(MAKE) sim SEEDS=500

.PHONY: simtest wholetest whole help build demo test race lint integration sim planted planted-known model search fuzz bench cover soak ci
