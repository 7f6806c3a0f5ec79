# `make help` lists the targets. This file works with GNU make 3.81 and a BSD userland.
#
# A rule with a ## comment is listed by `make help`.

GO          ?= go
PYTHON      ?= python3
MODULE      := starling
FUZZTIME    ?= 30s
SEEDS       ?= 0
LAYER       ?= nodes
NODES       ?= 100
SHOTS       ?= bin/shots
TESTFLAGS   ?=
STATICCHECK := honnef.co/go/tools/cmd/staticcheck@v0.8.2

# Starling requires Go 1.27. Pebble and the simulator depend on internals of the runtime and do not
# compile with a later release, so any other go command is told to download this one.
# The version is read outside the module, where go.mod cannot select another toolchain.
ifeq ($(filter go1.27%,$(shell cd / && $(GO) env GOVERSION)),)
export GOTOOLCHAIN := go1.27.5
endif

# The TypeScript client requires Node.js 26. .ci/install puts it here if the machine lacks it.
export PATH := $(CURDIR)/bin/.node/bin:$(PATH)

# Tests, linters and tools are built without cgo, as bin/starling is, so that they share their entries
# in the build cache. Do not add -trimpath: it would give the module test/e2e entries of its own.
export CGO_ENABLED := 0

# Some systems set NAME in the environment. Only the command line may set these variables.
NAME  :=
FULL  :=
SHORT :=

# The client is a module of its own because it has no dependencies, and some tests and tools because
# they have heavy ones. test/lint checks this list.
SUBMODULES := client test/e2e tools/monitoring/prometheus2 tools/monitoring/prometheus3 tools/release

# These build tags select the tests that `make test` does not run. test/lint checks this list.
TAGS := clients,console,dashboards,deployment,disks,dynamodb,generators,lab,measure,network,record,redis,s3,search

.PHONY: help
help:
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "make %-15s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)
	@echo
	@echo "Without a NAME, check, bench and record list the names that they accept."
	@echo "TESTFLAGS go to go test, BENCHFLAGS to a benchmark, SIMFLAGS to the simulator."

# The go command embeds the version and commit in the binary, but fails if git is installed and
# cannot read the repository. Disable embedding in that case.
BUILDVCS = $(shell git status --porcelain >/dev/null 2>&1 && echo auto || echo false)

.PHONY: build
build: ## build bin/starling, one static binary
	GOGC=400 $(GO) build -buildvcs=$(BUILDVCS) -o bin/starling ./cmd/starling

.PHONY: install
install: ## install starling in GOBIN, by default ~/go/bin
	$(GO) install -buildvcs=$(BUILDVCS) ./cmd/starling

# These packages start no goroutines, so the race detector would only slow down their tests. It
# still checks their code in the tests of the packages that import them.
SEQUENTIAL := ring store/version store/object store/bucket store/datatype/redisvalue store/datatype/register store/datatype store/merkle \
	gossip/state gossip/topology coordinator/quorum coordinator/breaker internal/backoff server/health/traffic \
	antientropy/purge server/auth/registry internal/words server/health/diagnosis test/lint \
	lab/oracle store/varint store/strictjson store/codec

PLAIN := $(addprefix $(MODULE)/,$(SEQUENTIAL))

# The packages of this module and of the client, which go.mod replaces with its directory.
PACKAGES := ./... $(MODULE)/client/...

# The packages that `make check NAME=race` tests, the slowest first.
WATCHED = $(addprefix $(MODULE)/,store coordinator antientropy server test/sim server/httpapi) \
	$(filter-out $(PLAIN),$(shell $(GO) list -e $(PACKAGES)))

# Results are never taken from the cache, because the go command does not know that a test depends
# on bin/starling, on a script or on an installed tool. `make lint` runs vet.
GOTEST  = $(GO) test -count 1 -vet=off -timeout 20m
E2ETEST = cd test/e2e && $(GOTEST)

# Nodes that run inside a test check their invariants; see internal/invariant.
ASSERT := -tags assertions

# Instrument Pebble's top-level package, which has the batches and iterators that we use, but not
# its subpackages, whose byte-by-byte loops become very slow under the race detector. Disabling
# intrinsics keeps their atomic operations as calls, so that the detector still sees the
# synchronization. The race detector needs cgo, with which Pebble would compile the C implementation
# of zstd. The tag pebblegozstd selects the Go implementation, which bin/starling uses too.
PEBBLE := github.com/cockroachdb/pebble/v2
RACE   := -race $(ASSERT),pebblegozstd -toolexec "'$(CURDIR)/test/pebble-without-assertions.sh'" \
	-gcflags='$(PEBBLE)/...=-dwarf=false -race=false -d=ssa/intrinsics/off,checkptr=0' -gcflags='$(PEBBLE)=-dwarf=false -d=checkptr=0'

# By default the race detector sleeps for a second at the end of each package. It also makes garbage
# collection expensive, hence GOGC.
#
# The race detector has crashed in tests that use testing/synctest on several threads, and no fix is
# known (go.dev/issue/78156), hence -cpu 1. The detector reports accesses that are not ordered by
# synchronization, so it does not need them to run simultaneously.
#
# Code that is compiled without the detector would call allocators that are specialized by size. They
# do not tell the detector that memory is reused, so it would report races with the previous object.
RACETEST = GORACE=atexit_sleep_ms=50 GOGC=300 CGO_ENABLED=1 GOEXPERIMENT=nosizespecializedmalloc $(GOTEST) -cpu 1 $(RACE)

# Unit and end-to-end tests run concurrently, because the latter spend much of their time waiting.
# The tests with the race detector run afterwards: their clusters share one thread, and cannot form
# on a fraction of a core. Package internal/skiptest appends to the file SKIPPED_TESTS.
IS_FULL := $(filter-out 0,$(FULL))
SUITES  := $(if $(IS_FULL),test-plain compile-watched,test-unit test-e2e)
.PHONY: test test-unit test-e2e test-plain test-watched compile-watched
test: ## run the quick tests, or all tests with FULL=1
	@SKIPPED_TESTS=$$(mktemp) && export SKIPPED_TESTS && trap 'rm -f "$$SKIPPED_TESTS"' EXIT || exit; \
	$(MAKE) --no-print-directory -k -j 2 $(SUITES); status=$$?; \
	$(if $(IS_FULL),$(MAKE) --no-print-directory test-watched || status=1;) \
	if [ -s "$$SKIPPED_TESTS" ]; then \
		echo; echo "Skipped on this machine:"; sort -u "$$SKIPPED_TESTS" | sed 's/^/  /'; \
	fi; \
	$(if $(IS_FULL),,echo "make test FULL=1 adds the slow tests, the race detector, more tests on real processes, and the modules in tools.";) \
	exit $$status

# Many tests wait most of the time, so more of them run at once than a small machine has cores, and
# the slowest packages start first. Building the binary first keeps the two suites from compiling
# the same packages at the same time.
test-unit test-e2e: export GOGC := 400
test-unit: build
	@$(GOTEST) $(ASSERT) -short -p 4 -parallel 4 $(TESTFLAGS) ./server ./test/sim ./store $(PACKAGES)

# The first command runs the clusters in virtual time. The second drives one real cluster through the
# command line, and checks the commands that the documentation mentions.
test-e2e: build
	@status=0; \
	($(E2ETEST) $(ASSERT) -short $(TESTFLAGS)) || status=1; \
	($(E2ETEST) $(ASSERT) $(TESTFLAGS) -run '^Test(Scripts|MentionedCommandsAreRun)$$') && exit $$status

# The budgets for allocations hold only without assertions. The real nodes of test/e2e keep their own
# policy of garbage collection.
test-plain:
	@status=0; \
	for module in $(filter-out client,$(SUBMODULES)); do (cd $$module && $(GOTEST) $(ASSERT) $(TESTFLAGS) ./...) || status=1; done; \
	export GOGC=400; \
	$(GOTEST) $(TESTFLAGS) -run '^TestRequestCosts$$' ./server || status=1; \
	$(GOTEST) $(ASSERT) $(TESTFLAGS) ./server ./test/sim ./store $(PACKAGES) && exit $$status

# The race detector makes tests many times slower, so `make check NAME=race` has most packages. The
# tests of package server run whole nodes, and so exercise the store and the coordinator too. The
# detector needs cgo, and with it a C compiler.
test-watched:
	@if [ -n "$$CI" ] || command -v $(firstword $(shell $(GO) env CC)) >/dev/null; then \
		$(RACETEST) -short $(TESTFLAGS) ./server ./gossip ./internal/rpc/... $(MODULE)/client; \
	else \
		echo "The race detector needs a C compiler (Debian: apt-get install gcc libc6-dev)" >>"$$SKIPPED_TESTS"; \
	fi
compile-watched:
	@$(MAKE) --no-print-directory test-watched TESTFLAGS='-run none' >/dev/null

# The tests use the packages as a user would, installed from dist/clients into fresh environments.
# The Python environment takes httptools, mypy and pip from the installation of PYTHON.
.PHONY: test-clients install-clients
test-clients: install-clients previous-source ## test the Python, TypeScript and Go clients and the recipes
	$(E2ETEST) -tags clients -run '^TestClients' $(TESTFLAGS)
install-clients: release-clients
	rm -rf $(CLIENTS)/venv $(CLIENTS)/app
	$(PYTHON) -m venv --system-site-packages --without-pip $(CLIENTS)/venv
	$(CLIENTS)/venv/bin/python -m pip install --quiet --no-index dist/clients/*.whl
	mkdir $(CLIENTS)/app && echo '{"type": "module"}' >$(CLIENTS)/app/package.json
	cd $(CLIENTS)/app && $(NPM) install --offline '$(CURDIR)'/dist/clients/*.tgz

# The tag "seeded" is left out: its one file compiles only with the patched runtime of `make sim`.
# The linters use the tag "assertions" so that the tests can reuse the packages that they compile.
# With the default GOGC, staticcheck spends about a third of its time on garbage collection. The
# compiler and vet also run faster with a larger heap.
LINTERS  := bin/.lint
ALL_TAGS := $(ASSERT),$(TAGS)
ANALYZE   = $(GO) vet $(1) && $(GO) run $(STATICCHECK) $(1)
.PHONY: lint
lint: export GOGC := 400
lint: $(LINTERS)/npm-installed $(LINTERS)/python-installed ## run the linters and type checkers of every language
	@unformatted=$$(find . \( -name node_modules -o -name '.?*' \) -prune -o -name '*.go' -exec gofmt -l {} +); \
	if [ -n "$$unformatted" ]; then echo "gofmt -w these:"; echo "$$unformatted"; exit 1; fi
	$(GO) test -count=1 -run '^TestWidth' ./test/lint
	@for module in . $(SUBMODULES); do \
		echo "go vet and staticcheck in $$module"; \
		(cd $$module && $(call ANALYZE,$(ALL_TAGS) ./...)) || exit 1; \
	done
	$(call ANALYZE,./internal/invariant)
	tools/lint/run.sh

# The linters are installed outside the source tree, in the versions that tools/lint pins.
$(LINTERS)/npm-installed: tools/lint/package.json tools/lint/package-lock.json
	mkdir -p $(LINTERS) && cp $^ $(LINTERS)
	cd $(LINTERS) && $(NPM) ci --prefer-offline --ignore-scripts
	touch $@
$(LINTERS)/python-installed: tools/lint/requirements.txt
	rm -rf $(LINTERS)/python
	if command -v micromamba >/dev/null; then \
		micromamba create -y -q -p '$(CURDIR)/$(LINTERS)/python' -c conda-forge -f $<; \
	else \
		$(PYTHON) -m venv $(LINTERS)/python && $(LINTERS)/python/bin/pip install --quiet -r $<; \
	fi
	touch $@

.PHONY: cluster
cluster: build ## start five local nodes and check that they work
	@deploy/local/cluster.sh up
	@deploy/local/tour.sh

# See docs/design/simulation.md. SIMFLAGS=-help lists the flags.
SEARCH = $(GO) run ./test/sim/search $(SIMFLAGS)
.PHONY: sim sim-registers
sim: ## search simulated clusters for bugs; SEED=7 replays one run
	@$(SEARCH) -seed '$(SEED)' -seeds $(SEEDS) -layer $(LAYER) -mutant '$(MUTANT)'
sim-registers: ## search simulated linearizable buckets for bugs
	@$(GO) run ./test/sim/search -registers 200 $(SIMFLAGS)

# With MUTANT=NAME, the nodes are built with that injected bug.
.PHONY: chaos
chaos: build ## inject random faults into real nodes; takes CHAOSFLAGS
	$(if $(MUTANT),$(SEARCH) -mutant '$(MUTANT)' -product bin/starling-with-mutants)
	$(if $(MUTANT),MUTANT='$(MUTANT)' bin/starling-with-mutants,bin/starling) lab chaos $(CHAOSFLAGS)

# By default the fuzzer minimizes each new input for up to a minute, and tries no others meanwhile.
.PHONY: fuzz
fuzz: ## run every fuzz target for FUZZTIME (30s)
	@grep -rE '^func Fuzz[A-Za-z0-9_]*\(' --include='*_test.go' --exclude-dir=node_modules . \
		| sed -E 's|^(.*)/[^/]*:func (Fuzz[A-Za-z0-9_]*).*|\1 \2|' | sort -u \
		| while read -r package target; do \
			echo "fuzzing $$target in $$package for $(FUZZTIME)"; \
			output=$$($(GO) test -C "$$package" -run '^$$' -fuzz "^$$target\$$" \
				-fuzztime $(FUZZTIME) -fuzzminimizetime 20x 2>&1) \
				|| { echo "$$output"; exit 1; }; \
			echo "$$output" | grep 'execs:' | tail -n 1; \
		done

COVER = -coverpkg=$(MODULE)/... $(TESTFLAGS)
.PHONY: cover
cover: ## measure test coverage, and write coverage.out
	mkdir -p bin
	$(GOTEST) $(COVER) -coverprofile=coverage.out $(PACKAGES)
	$(E2ETEST) $(COVER) -coverprofile=../../bin/e2e-coverage.out
	sed 1d bin/e2e-coverage.out >>coverage.out
	$(GO) tool cover -func=coverage.out | tail -n 1

# The metrics catalogue is read from a real node, and the other files are generated from it.
.PHONY: monitoring
monitoring: ## generate the alert rules, dashboards and metrics reference
	$(GO) test ./server -run TestCatalogueIsWhatANodeExposes -update
	$(GO) test ./tools/monitoring -run TestFilesAreRendered -update

# docs/contributing/releases.md lists what a release and its checks need. VERSION sets the version.
RELEASE = release -version '$(VERSION)' -platforms '$(PLATFORMS)'
.PHONY: release
release: ## build dist/; PLATFORMS=linux/amd64 builds for one platform
	$(GO) build -C tools/release -buildvcs=false -o ../../bin/release .
	rm -rf dist
	bin/$(RELEASE)

# The packages are built in a copy, so that no node_modules ends up inside the Go client's module.
# With --engine-strict, npm fails if Node.js is older than the package requires.
CLIENTS := bin/.clients
NPM     := npm --engine-strict --loglevel=error --no-audit --no-fund --no-update-notifier
.PHONY: release-clients wheel npm-package
release-clients: wheel npm-package ## build the wheel and the npm tarball in dist/clients

# Each library can be built without the tools of the other.
wheel:
	@$(PYTHON) -c 'import flit_core' 2>/dev/null || { \
		echo "$(PYTHON) cannot import flit_core. Install flit-core (Debian: apt-get install flit)," >&2; \
		echo "or choose another Python: make $(MAKECMDGOALS) PYTHON=/usr/bin/python3" >&2; exit 1; }
	rm -rf $(CLIENTS)/python dist/clients/*.whl && mkdir -p $(CLIENTS) dist/clients
	cp -R client/python $(CLIENTS) && cp LICENSE $(CLIENTS)/python
	cd $(CLIENTS)/python && $(PYTHON) -m flit_core.wheel --outdir '$(CURDIR)/dist/clients'
npm-package:
	rm -rf $(CLIENTS)/typescript dist/clients/*.tgz && mkdir -p $(CLIENTS) dist/clients
	cp -R client/typescript $(CLIENTS) && cp LICENSE $(CLIENTS)/typescript
	cd $(CLIENTS)/typescript && $(NPM) ci --prefer-offline --ignore-scripts && $(NPM) pack --pack-destination '$(CURDIR)/dist/clients'

.PHONY: tidy
tidy: ## run go mod tidy in all modules
	for module in . $(SUBMODULES); do $(GO) mod tidy -C $$module || exit 1; done

.PHONY: clean
clean: ## remove what was built, but not the local cluster's data
	rm -rf bin dist coverage.out

# The previous release, which must interoperate with this one.
PREVIOUS := 7a4ae05032dcf840fc5211f1ddba19a68da7051a

# This file holds the checks, the nightly run, the benchmarks and the recordings.
include tools/targets.mk
