# Starling. `make help` lists the targets. Works with GNU make 3.81 and a BSD
# userland. Variables: FUZZTIME, SEED, SEEDS, LAYER, CANARY and SIMFLAGS (of make sim), TESTFLAGS (more flags of go test),
# BENCHFLAGS (flags of a measurement), SHOTS (of make console-shots), NODES (of make sim-large and sim-gossip),
# VERSION and PLATFORMS (of make release).

GO          ?= go
MODULE      := starling
FUZZTIME    ?= 30s
SEEDS       ?= 0
LAYER       ?= nodes
NODES       ?= 100
SHOTS       ?= bin/shots
TESTFLAGS   ?=
STATICCHECK := honnef.co/go/tools/cmd/staticcheck@v0.8.2
SCRIPTS     := deploy/local/*.sh deploy/packages/*.sh test/deploy/testdata/*.sh findings/*.sh .ci/run

.PHONY: help
help: ## list the targets
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "  make %-17s %s\n", $$1, $$2 }' Makefile

# The go command notes version and commit in the binary, but gives up where git
# is there and cannot read the repository.
.PHONY: build
build: ## bin/starling, one static binary
	CGO_ENABLED=0 $(GO) build -trimpath -buildvcs=$(shell git status --porcelain >/dev/null 2>&1 && echo auto || echo false) -o bin/starling ./cmd/starling

# These start no goroutine, so the race detector would only slow their tests down. It still
# watches their code in the tests of the packages that use them.
SEQUENTIAL := ring store/version store/object store/bucket store/datatype/crdt store/datatype/register store/datatype store/merkle \
	gossip/state gossip/topology coordinator/quorum coordinator/breaker internal/backoff server/health/traffic \
	antientropy/purge server/auth/registry internal/words server/health/diagnosis test/lint \
	tools/check/oracle

# The end-to-end tests mostly drive bin/starling, which the race detector does not see. Their
# stories in virtual time take many times as long with it: make race-stories runs those.
PLAIN := $(addprefix $(MODULE)/,test/e2e $(SEQUENTIAL))

# All others, the slowest first.
WATCHED = $(addprefix $(MODULE)/,server store test/sim server/httpapi coordinator) \
	$(filter-out $(PLAIN),$(shell $(GO) list -e ./...))

# make lint runs vet.
GOTEST = $(GO) test -vet=off -timeout 20m

# The race detector watches the package of Pebble that has the batches and iterators we use, but
# not those beneath it, whose byte-by-byte loops it makes very slow. With intrinsics off their
# atomic operations remain calls, so that it still sees what they synchronize.
PEBBLE := github.com/cockroachdb/pebble/v2
RACE   := -race -gcflags='$(PEBBLE)/...=-race=false -d=ssa/intrinsics/off' -gcflags=$(PEBBLE)=

# The race detector needs cgo, and with it a C compiler.
.PHONY: test
test: ## the whole test suite, with the race detector where there is a C compiler
	@if command -v $(firstword $(shell $(GO) env CC)) >/dev/null; then \
		$(MAKE) race; \
	else \
		echo "no C compiler: testing without the race detector"; \
		$(GOTEST) $(TESTFLAGS) $(PLAIN) $(WATCHED); \
	fi

# By default the race detector sleeps for a second at the end of each package.
GORACE_TEST = GORACE=atexit_sleep_ms=50 CGO_ENABLED=1 $(GOTEST) $(RACE)

# Both halves run at once, because the end-to-end tests wait much of the time.
.PHONY: race test-plain test-watched race-stories
race: ## the test suite with the race detector; fails where it cannot run
	@$(MAKE) -k -j 2 test-plain test-watched
test-plain:
	$(GOTEST) -p 1 $(TESTFLAGS) $(PLAIN)
test-watched:
	$(GORACE_TEST) $(TESTFLAGS) $(WATCHED)
race-stories: ## the end-to-end stories in virtual time, with the race detector
	$(GORACE_TEST) -short $(TESTFLAGS) ./test/e2e

.PHONY: lint
lint: ## gofmt, go vet, staticcheck, and shellcheck where it is installed
	@unformatted=$$(gofmt -l .); if [ -n "$$unformatted" ]; then echo "gofmt -w these:"; echo "$$unformatted"; exit 1; fi
	$(GO) vet -tags deployment ./...
	$(GO) run $(STATICCHECK) -tags deployment ./...
	@if command -v shellcheck >/dev/null; then echo "shellcheck $(SCRIPTS)"; shellcheck $(SCRIPTS); else echo "shellcheck is not installed: skipped"; fi

.PHONY: fuzz
fuzz: ## every fuzz target in turn, each for FUZZTIME (30s)
	@grep -rE '^func Fuzz[A-Za-z0-9_]*\(' --include='*_test.go' . \
		| sed -E 's|^(.*)/[^/]*:func (Fuzz[A-Za-z0-9_]*).*|\1 \2|' | sort -u \
		| while read -r package target; do \
			echo "fuzzing $$target in $$package for $(FUZZTIME)"; \
			CGO_ENABLED=0 $(GO) test "$$package" -run '^$$' -fuzz "^$$target\$$" -fuzztime $(FUZZTIME) || exit 1; \
		done

# docs/simulation.md says more; SIMFLAGS=-help lists the flags.
SEARCH = $(GO) run ./test/sim/search $(SIMFLAGS)
.PHONY: sim sim-registers sim-month
sim: ## search 5,000 seeds of the cores and 100 of whole nodes, and hunt the canaries; SEED=7 or SEED=FILE replays one
	@$(SEARCH) -seed '$(SEED)' -seeds $(SEEDS) -layer $(LAYER) -canary '$(CANARY)'
sim-registers: ## 200 seeds of linearizable buckets, checked by porcupine, and their canaries
	@$(GO) run ./test/sim/search -registers 200 $(SIMFLAGS)
sim-month: ## a simulated month of an idle cluster and one of a busy one: nothing may grow; over an hour
	@$(SEARCH) -month idle
	@$(SEARCH) -month busy

.PHONY: chaos
chaos: build ## starling lab chaos with CHAOSFLAGS; with CANARY=NAME, on a build with that mistake planted
	$(if $(CANARY),$(SEARCH) -canary '$(CANARY)' -product bin/starling-with-canaries)
	$(if $(CANARY),CANARY='$(CANARY)' bin/starling-with-canaries,bin/starling) lab chaos $(CHAOSFLAGS)

LABTEST = $(GOTEST) ./test/e2e -count 1 -lab
.PHONY: test-lab test-tour tour-page
test-lab: ## the lab on real processes: a short chaos, cuts, the demo's buttons, and that nothing is left behind
	$(LABTEST) -run '^TestLab' $(TESTFLAGS)
test-tour: ## play every lesson of the tour, and check what it claims
	$(LABTEST) -run '^TestTour' $(TESTFLAGS)
tour-page: ## record docs/tour.md and its pictures anew; needs Chromium
	CONSOLE_SHOTS=$(abspath docs/tour) $(LABTEST) -run '^TestRecordTheTour$$' -v

# On one thread, so that idle threads that spin do not count as CPU time of the nodes.
.PHONY: sim-large sim-gossip bench-ring
sim-large: ## NODES (100) whole nodes in virtual time: what one costs when idle, and when members change
	$(GO) test ./test/sim -run '^TestLargeCluster$$' -count 1 -cpu 1 -timeout 0 -v -large $(NODES) $(TESTFLAGS)
sim-gossip: ## gossip alone among NODES (100, up to 1000): how soon all know of a join, a death, a lost zone
	$(GO) test ./gossip -run '^TestLargeCluster$$' -count 1 -cpu 1 -timeout 0 -v -large $(NODES) $(TESTFLAGS)
bench-ring: ## rings of 100, 300 and 1,000 members: balance, movement, and the time to place them
	$(GO) test ./ring -run '^$$' -bench Large -benchtime 5x -cpu 1 $(TESTFLAGS)

.PHONY: quiet-week
quiet-week: ## a week of ordinary load and maintenance in virtual time: no node may find a fault
	$(GO) test ./test/sim -run '^TestAnOrdinaryTimeIsSilent$$' -count 1 -timeout 0 -v -ordinary 168h

.PHONY: test-network
test-network: ## five secure nodes in network namespaces: tcpdump must see no key or value; needs root
	$(GO) test ./test/e2e -run '^TestNothingCanBeReadOnTheNetwork$$' -count 1 -v -network

.PHONY: test-prometheus3
test-prometheus3: ## the rules and panels in the engine of Prometheus 3, with both kinds of histograms
	cd tools/monitoring/prometheus3 && $(GO) test ./...

.PHONY: redis-suite redis-faults
redis-suite: ## Redis's own tests against three nodes; REDIS_SOURCE is the unpacked source of Redis 7.0
	$(GO) test ./test/e2e -run '^TestRedisSuite$$' -count 1 -timeout 1h -v $(TESTFLAGS) \
		-redis-source $(abspath $(or $(REDIS_SOURCE),$(error set REDIS_SOURCE to the unpacked source of Redis 7.0)))
redis-faults: ## INCR, and Express, PHP and Django behind HAProxy, while nodes are killed and paused
	$(GO) test ./test/e2e -run '^TestRedis(Incr|Apps)$$' -count 1 -v $(TESTFLAGS) -redis-faults

# Measurements of local clusters. BENCHFLAGS are flags of the scenario: make bench-grow
# BENCHFLAGS=-help lists them.
MEASUREMENTS := bench bench-versus bench-layers bench-scale bench-redis bench-tls bench-etcd bench-linearizable bench-faults bench-grow bench-import bench-list bench-converge bench-scrub bench-backup bench-backup-faults bench-memory soak quiet-day
.PHONY: $(MEASUREMENTS)
bench: ## measure against a bare net/http echo server on this machine; CPU time of a request, latency at fixed rates
bench-versus: ## this tree and another commit in turns: BENCHFLAGS='-with COMMIT' (HEAD)
bench-layers: ## CPU time and allocations of a put and a get, layer by layer
bench-scale: ## from 10 thousand to 5 million keys, 1 to 1,024 connections, 16 B to 1 MiB; needs 25 GB of disk
bench-redis: ## redis-benchmark, HTTP of a commit (BENCHFLAGS='-with COMMIT') and the stores alone, in turns
bench-tls: ## a cluster with TLS on all paths and a token on each request, and a plain one, in turns
bench-etcd: ## a linearizable bucket, strict quorums and etcd, in turns (needs etcd)
bench-linearizable: ## 20 histories under faults and changes of the members, checked by porcupine; 100 clients create one name
bench-faults: ## make each fault of one node of five, at a third of what they can do; print what clients saw
bench-memory: ## five minutes of overload in control groups of 256 MiB, with a join and a backup; needs root
soak: ## an hour of mixed load while nodes come and go, then delete everything; print what it took
quiet-day: ## two hours of ordinary load, restarts, joins and leaves under Prometheus: no alert may fire
bench-grow: ## join, leave, replace and remove nodes under load; check every read and every acknowledged write
bench-import: ## import 200,000 lines, and put them one a request, in turns; print the ratio
bench-list: ## page through 100,000 keys of which nine in ten were deleted; print what a page costs
bench-converge: ## change keys while one of five nodes is away; print how all become equal, and at what cost
bench-scrub: ## scrub 1 GB on each of three nodes under full load; print the time and the throughput that clients keep
bench-backup: ## back a million keys up under load, in full and incrementally; restore into another shape and compare
bench-backup-faults: ## kill the node that runs a backup, an owner, and the S3 server; flip bits (needs weed of SeaweedFS)
$(MEASUREMENTS): build
	CGO_ENABLED=0 $(GO) build -o bin/bench ./tools/bench
	bin/bench $(patsubst bench,compare,$(@:bench-%=%)) $(BENCHFLAGS)

.PHONY: cluster
cluster: build ## build, start five local nodes, show a put and a get at each level
	deploy/local/cluster.sh up
	deploy/local/tour.sh
	@echo
	@echo "The console: $$(deploy/local/cluster.sh endpoints | sed -n 1p)/"
	@echo "For bin/starling: export STARLING_ENDPOINT=$$(deploy/local/cluster.sh endpoints | paste -sd , -)"
	@echo "The cluster runs on. Stop it with deploy/local/cluster.sh down, remove its data with deploy/local/cluster.sh wipe."

# The catalogue is read from a real node; all else is rendered from it.
.PHONY: monitoring
monitoring: ## render the rules, the dashboards, docs/metrics.md and the list of runbooks anew
	$(GO) test ./server -run TestCatalogueIsWhatANodeExposes -update
	$(GO) test ./tools/monitoring -run TestFilesAreRendered -update

.PHONY: console-shots console-picture
console-shots: ## make each fault; check status, doctor, alerts and the console, and photograph that into SHOTS (bin/shots)
	mkdir -p $(SHOTS)
	CONSOLE_SHOTS=$(abspath $(SHOTS)) $(GO) test ./test/e2e -run '^TestConsole(Faults)?$$' -count 1 -timeout 30m -v $(TESTFLAGS)
console-picture: ## take docs/console.png, the README's picture, anew
	CONSOLE_SHOTS=$(abspath docs) $(GO) test ./test/e2e -run '^TestConsolePicture$$' -count 1 -v

# "Releases" in CONTRIBUTING.md says what the next targets need.
RELEASE = release -version '$(VERSION)' -platforms '$(PLATFORMS)'
.PHONY: release test-reproducible
release: ## dist/: binaries, packages, image, chart, bills of materials, checksums; PLATFORMS=linux/amd64 builds fewer
	CGO_ENABLED=0 $(GO) build -C tools/release -trimpath -buildvcs=false -o ../../bin/release .
	rm -rf dist
	bin/$(RELEASE)
test-reproducible: release ## release the commit again, in another directory and with an empty build cache, and compare
	again=$$(mktemp -d) && trap 'rm -rf "$$again"' EXIT && umask 077 && git clone -q . "$$again/tree" && cd "$$again/tree" && \
		TZ=Asia/Tokyo GOCACHE="$$again/cache" '$(CURDIR)'/bin/$(RELEASE) && diff '$(CURDIR)/dist/SHA256SUMS' dist/SHA256SUMS

# The release that this one must serve beside. A shallow clone fetches just that commit.
PREVIOUS := 8c3a1ea4ad47b04cb25ed52ad7b1e78a3c62fc73
.PHONY: previous-commit
previous-commit:
	git cat-file -e $(PREVIOUS) || git fetch --depth 1 origin $(PREVIOUS)
bin/previous/$(PREVIOUS): | previous-commit
	rm -rf $(@D) && mkdir -p $(@D)/.source
	git archive $(PREVIOUS) | tar -xf - -C $(@D)/.source
	CGO_ENABLED=0 $(GO) build -C $(@D)/.source -trimpath -buildvcs=false -o ../starling ./cmd/starling
	rm -rf $(@D)/.source && touch $@

# mmdebstrap mounts /proc and /sys in there. In a namespace of its own, no rm can meet them.
bin/.debian:
	rm -rf $@.new && mkdir -p bin
	unshare --mount mmdebstrap --variant=minbase --include=systemd,dbus,logrotate,rpm --format=directory bookworm $@.new
	mv $@.new $@

# What the API server needs to judge the chart's ServiceMonitor, PrometheusRule and Certificate.
MODULE_DIR = $$(cd / && $(GO) mod download -json $(1) | sed -n 's/.*"Dir": "\(.*\)",/\1/p')
bin/crds:
	rm -rf $@.new && mkdir -p $@.new
	dir=$(call MODULE_DIR,github.com/prometheus-operator/prometheus-operator@v0.85.0)/example/prometheus-operator-crd && \
		cp "$$dir"/*_servicemonitors.yaml "$$dir"/*_prometheusrules.yaml $@.new
	cp "$(call MODULE_DIR,github.com/cert-manager/cert-manager@v1.21.3)"/deploy/crds/*_certificates.yaml $@.new
	mv $@.new $@

DEPLOYMENT = $(GO) test ./test/deploy -tags deployment -count 1 -timeout 30m -v
ISOLATED   = $(DEPLOYMENT) -exec 'unshare --net --pid --mount-proc --kill-child'
.PHONY: test-upgrade test-packages test-image test-chart test-dashboards
test-upgrade: build bin/previous/$(PREVIOUS) ## roll five loaded nodes behind HAProxy from the previous release to this one, and back
	$(DEPLOYMENT) -run '^TestUpgrade' $(TESTFLAGS)
test-packages test-image test-chart: PLATFORMS = linux/$(shell $(GO) env GOARCH)
test-packages: release bin/.debian ## install, upgrade and remove the packages on three clean Debians under systemd; needs root
	$(ISOLATED) -run '^TestPackages' $(TESTFLAGS)
test-image: release ## run the image as deploy/compose says, unprivileged and read-only; needs root
	$(ISOLATED) -run '^TestImage' $(TESTFLAGS)
test-chart: release bin/crds ## install, upgrade, scale and drain the chart under a real control plane, under load; needs root
	$(ISOLATED) -run '^TestChart' $(TESTFLAGS)

test-dashboards: ## hold the dashboards against the schema that Grafana publishes; needs npm
	mkdir -p bin/.grafana && cp tools/monitoring/testdata/grafana.ts bin/.grafana
	cd bin/.grafana && npm install --prefix . --silent --ignore-scripts @grafana/schema@13.2.3 ts-json-schema-generator@2.4.0 && \
		npx ts-json-schema-generator --path grafana.ts --type Schemas --no-type-check --out schema.json
	$(GO) test ./tools/monitoring -run '^TestGrafanaSchema$$' -count 1 -v -grafana-schema $(abspath bin/.grafana/schema.json)

.PHONY: cover
cover: ## test coverage per function, coverage.out for go tool cover
	$(GO) test -timeout 20m -coverpkg=./... -coverprofile=coverage.out $(TESTFLAGS) ./...
	$(GO) tool cover -func=coverage.out | tail -n 1

.PHONY: clean
clean: ## remove what the other targets built; the local cluster's data stays
	rm -rf bin dist coverage.out
