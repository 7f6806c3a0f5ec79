# The checks, the nightly run, the benchmarks and the recordings. The Makefile includes this file.
#
# A rule called TARGET.NAME is run by `make TARGET NAME=NAME`, and is listed by `make TARGET`.

NAMED := $(shell grep -Eo '^(check|bench|record)\.[a-z0-9-]+' tools/targets.mk | sort -u)
.PHONY: check bench record $(NAMED)
check: ## run a long or privileged test: make check NAME=lab
bench: ## run a benchmark: make bench NAME=etcd
record: ## record docs from a real cluster: make record NAME=tour
check bench record:
	@if [ -n '$(filter $(NAMED),$@.$(NAME))' ]; then exec $(MAKE) --no-print-directory '$@.$(NAME)'; fi; \
	echo 'make $@: $(if $(NAME),"$(NAME)" is not a known NAME,NAME is missing). Choose one of these:' >&2; \
	awk -F ':.*## ' '/^$@\.[a-z0-9-]+:.*## / { sub(/^$@\./, ""); printf "  %-14s %s\n", $$1, $$2 }' tools/targets.mk >&2; \
	exit 2

# $(call RUN_ALL,TARGETS,ARGUMENTS) makes each target, even after a failure, and prints a summary.
RUN_ALL = summary= failed=; \
	for target in $(1); do \
		echo "=== make $$target"; began=$$(date +%s) result=ok; \
		$(MAKE) --no-print-directory $(2) $$target || result=FAILED failed="$$failed $$target"; \
		summary="$$summary $$result $$(($$(date +%s) - began)) $$target"; \
	done; \
	echo; printf '%-6s %6s s  %s\n' $$summary; \
	if [ -n "$$failed" ]; then echo "These targets failed:$$failed" >&2; exit 1; fi

# make nightly

# .ci/run runs these checks in full, which test/lint verifies. Every other check is a part of the
# nightly run, so a new check needs no entry here.
CI_CHECKS := tour
PARTS     := $(filter-out $(CI_CHECKS:%=check.%),$(filter check.%,$(NAMED))) chaos fuzz sim sim-registers

# Debian lacks these programs, or has versions that are too old.
CONDA_DIR      := $(CURDIR)/bin/.conda
CONDA_PACKAGES := docker-compose=5 etcd garage=2.2 kubernetes-client=1.34 kubernetes-helm=4.2 kubernetes-server=1.34 \
	minio-server rclone seaweedfs=4.18

# With CI set, a test fails instead of being skipped when a tool or a permission is missing.
# Another Python on the PATH would not see the modules that nightly-tools installs.
.PHONY: nightly nightly-parts nightly-tools
nightly: ## run the long checks that CI omits; PARTS selects some
	@export CI=true PYTHON="$${PYTHON:-/usr/bin/python3}" PATH='$(CONDA_DIR)/bin':"$$PATH"; \
	$(call RUN_ALL,$(PARTS))
nightly-parts:
	@echo $(PARTS)
nightly-tools:
	.ci/install btrfs-progs debian-archive-keyring e2fsprogs fscrypt git mmdebstrap openssl php-cli php-redis \
		python3-django-redis skopeo tcl umoci xfsprogs
	@command -v micromamba >/dev/null || { \
		echo "Install micromamba, or put these programs on the PATH: $(CONDA_PACKAGES)" >&2; exit 1; }
	micromamba create -y -q -p '$(CONDA_DIR)' -c conda-forge $(CONDA_PACKAGES)

# make check

REDIS_SOURCE ?= bin/.redis-source
bin/.redis-source:
	git clone --quiet --depth 1 --branch 7.0.15 https://github.com/redis/redis $@

GOVULNCHECK := golang.org/x/vuln/cmd/govulncheck@v1.11.0

check.race: ## all unit tests, and the end-to-end tests in virtual time, with the race detector
	$(RACETEST) $(TESTFLAGS) $(WATCHED)
	cd test/e2e && $(RACETEST) -short $(TESTFLAGS)
check.macos: ## go vet accepts the packages of the binary for macOS, which releases include
	GOOS=darwin GOARCH=arm64 $(GO) vet $$(GOOS=darwin $(GO) list -deps ./cmd/starling | grep '^$(MODULE)/')
check.assertions: ## the store's tests, with Pebble's internal assertions
	$(GOTEST) $(ASSERT),invariants $(TESTFLAGS) ./store ./store/internal/...
check.lab: ## the lab on real processes: chaos, cuts, the demo and its cleanup
	$(E2ETEST) -tags lab -run '^TestLab' $(TESTFLAGS)
check.tour: ## every lesson of the tour, with its assertions
	$(E2ETEST) -tags lab -run '^TestTour' $(TESTFLAGS)
check.console: ## status, doctor, alerts and console under each fault; pictures go to SHOTS
	mkdir -p $(SHOTS)
	export CONSOLE_SHOTS=$(abspath $(SHOTS)); $(E2ETEST) -tags console -run '^TestConsole(Faults)?$$' -timeout 30m -v $(TESTFLAGS)
check.generators: ## Go and TypeScript clients generated from /openapi.yaml work; needs npm
	$(E2ETEST) -tags generators -run '^TestGeneratedClients$$' -v $(TESTFLAGS)
check.network: ## tcpdump sees no key or value of a secure cluster; needs root
	$(E2ETEST) -tags network -run '^TestNothingCanBeReadOnTheNetwork$$' -v $(TESTFLAGS)
check.power-loss: ## nodes on ext4, XFS and btrfs lose power and keep every write; needs Linux and root
	$(E2ETEST) -tags disks -exec 'unshare --mount' -run '^TestPowerLoss$$' -v $(TESTFLAGS)
check.file-systems: ## the fscrypt guide, scrubs without O_DIRECT, and a stop on a full btrfs; needs Linux and root
	$(E2ETEST) -tags disks -exec 'unshare --mount' -run '^TestFileSystem' -v $(TESTFLAGS)
check.quota: ## a flood into a bucket with a quota fails no other request on small disks; needs Linux and root
	$(E2ETEST) -tags disks -exec 'unshare --mount' -run '^TestFlood(OnSmallDisks|OfRenewals)$$' -v $(TESTFLAGS)
check.redis-suite: $(REDIS_SOURCE) ## Redis's own tests; needs tclsh, and downloads Redis 7.0 unless REDIS_SOURCE is set
	$(E2ETEST) -tags redis -run '^TestRedisSuite$$' -timeout 1h -v $(TESTFLAGS) -redis-source $(abspath $(REDIS_SOURCE))
check.redis-faults: ## INCR, Express, PHP and Django while nodes are stopped, killed and paused
	$(E2ETEST) -tags redis -run '^TestRedis(Incr|Apps|PlannedStopsRepeatNothing)$$' -v $(TESTFLAGS)
check.client-faults: install-clients ## every client edits carts and counters for two minutes while nodes are killed
	$(E2ETEST) -tags clients -run '^TestEditsCountOnceWhileNodesAreKilled$$' -v $(TESTFLAGS)
check.redis-libraries: ## lock, rate-limit and cache libraries, and scripts compared with a real Redis
	$(E2ETEST) -tags redis -run '^TestRedis(Differential|Libraries)$$' -v $(TESTFLAGS)
check.redis-locks: ## lock and rate-limit libraries while nodes are killed, paused and partitioned
	$(E2ETEST) -tags redis -run '^TestRedisLocksDuringFaults$$' -v $(TESTFLAGS)
check.dynamodb: ## AWS's SDKs and CLI, Vault, OpenTofu and ElectroDB, and counts under faults; needs npm and micromamba
	$(E2ETEST) -tags dynamodb -run '^TestDynamoDB(Applications|Vault|CountsOnceDuringFaults)$$' -v $(TESTFLAGS)
check.object-stores: ## backups on real S3 servers; needs minio, weed, garage and rclone
	$(GOTEST) ./server/backup -tags s3 -run '^TestRealServers$$' -timeout 20m -v $(TESTFLAGS)
check.month: ## nothing grows in a simulated month, idle or busy; takes two hours
	@$(SEARCH) -month idle
	@$(SEARCH) -month busy
check.full-size: ## feeds with a million keys and a day's outage, and a map with 100 restarts
	$(GOTEST) ./test/sim -run '^Test(Feed|MapGrows)' -timeout 1h -v -full-size $(TESTFLAGS)
check.quiet-week: ## no node reports a fault in a simulated week of ordinary load
	$(GOTEST) ./test/sim -run '^TestNormalOperationReportsNoFaults$$' -timeout 0 -v -ordinary 168h $(TESTFLAGS)
check.vulnerabilities: ## govulncheck finds no reachable vulnerability in any module; needs the network
	@status=0; \
	for module in . $(SUBMODULES); do \
		echo "govulncheck in $$module"; (cd $$module && $(GO) run $(GOVULNCHECK) ./...) || status=1; \
	done; exit $$status

# The option -o keeps each benchmark from making these prerequisites again.
BENCH_TOOLS := build bin/bench install-clients install-redis-peers
check.benchmarks: $(BENCH_TOOLS) ## the short form of every benchmark works; needs Linux, etcd, Redis, Python and Node.js
	@$(call RUN_ALL,$(filter bench.%,$(NAMED)),SHORT=1 $(BENCH_TOOLS:%=-o %))
	bin/bench converge -short -million

# These checks are scenarios of tools/check. BENCHFLAGS=-help lists the flags of each.
check.mirror: ## a mirror behind nginx through a kill, a join, a leave and restarts; needs nginx
check.linearizable: ## 20 histories under faults and membership changes, checked by porcupine
check.bank: ## the total of a bank is right in every read, under faults and membership changes
check.membership: ## carts and locks stay writable if a node or zone fails during a join, replacement or leave
check.backup-faults: ## backups while nodes and the S3 server are killed; needs SeaweedFS
check.backup-bank: ## 20 backups of a bank, taken under faults and membership changes, restore to its total
check.memory: ## nodes with a memory limit of 256 MiB survive an overload, a join and a backup; needs root
check.soak: install-clients ## an hour of a shop on six secure nodes in three zones; needs Python and Node.js
check.quiet-day: ## two hours of ordinary load and maintenance: no alert may fire
check.disaster: ## a lost cluster is recovered by the commands of the backup guide; needs Linux and SeaweedFS
check.large-partition: ## 200,000 keys under one partition key are repaired, moved and restored in 256 MiB; needs Linux
check.sites: ## three secure sites edit the same carts and counters while one is destroyed and replaced
CHECK_SCENARIOS := mirror linearizable bank membership backup-faults backup-bank memory soak quiet-day disaster \
	large-partition sites
$(CHECK_SCENARIOS:%=check.%): build bin/check
	bin/check $(@:check.%=%) $(BENCHFLAGS)

# A shallow clone fetches just the commit of the previous release.
.PHONY: previous-commit
previous-commit:
	git cat-file -e $(PREVIOUS) || git fetch --depth 1 origin $(PREVIOUS)

# test/e2e/previous_test.go runs the programs in these files, and compares their APIs with today's.
# The Go recipes become a module of their own, so that they use today's client.
.PHONY: previous-source
previous-source: previous-commit
	rm -rf bin/.previous && mkdir -p bin/.previous
	git archive $(PREVIOUS) README.md client docs server/httpapi/openapi.yaml | tar -xf - -C bin/.previous
	cd bin/.previous/client/recipes && $(GO) mod init recipes && \
		$(GO) mod edit -require starling/client@v0.0.0 -replace starling/client=../../../../client

.PHONY: previous-release
previous-release: bin/previous/$(PREVIOUS)
bin/previous/$(PREVIOUS): | previous-commit
	rm -rf $(@D) && mkdir -p $(@D)/.source
	git archive $(PREVIOUS) | tar -xf - -C $(@D)/.source
	GOGC=400 $(GO) build -C $(@D)/.source -buildvcs=false -o ../starling ./cmd/starling
	rm -rf $(@D)/.source && touch $@

# mmdebstrap mounts /proc and /sys in the target directory. A separate mount namespace keeps a later
# rm from reaching them.
bin/.debian:
	rm -rf $@.new && mkdir -p bin
	unshare --mount mmdebstrap --variant=minbase --include=systemd,dbus,logrotate,rpm --format=directory bookworm $@.new
	mv $@.new $@

# The CRDs that the API server needs to validate the chart's ServiceMonitor, PrometheusRule and
# Certificate.
MODULE_DIR = $$(cd / && $(GO) mod download -json $(1) | sed -n 's/.*"Dir": "\(.*\)",/\1/p')
bin/crds:
	rm -rf $@.new && mkdir -p $@.new
	dir=$(call MODULE_DIR,github.com/prometheus-operator/prometheus-operator@v0.96.0)/example/prometheus-operator-crd && \
		cp "$$dir"/*_servicemonitors.yaml "$$dir"/*_prometheusrules.yaml $@.new
	cp "$(call MODULE_DIR,github.com/cert-manager/cert-manager@v1.22.0)"/deploy/crds/*_certificates.yaml $@.new
	mv $@.new $@

DEPLOYMENT = $(GOTEST) ./test/deploy -tags deployment -timeout 30m -v
ISOLATED   = $(DEPLOYMENT) -exec 'unshare --net --pid --mount-proc --kill-child'
check.upgrade: build previous-release ## a rolling upgrade from the previous release and back, under load
	$(DEPLOYMENT) -run '^TestUpgrade' $(TESTFLAGS)
check.packages check.image check.chart: PLATFORMS = linux/$(shell $(GO) env GOARCH)
check.packages: release bin/.debian ## the packages on three clean Debians under systemd; needs root
	$(ISOLATED) -run '^TestPackages' $(TESTFLAGS)
check.image: release ## the image as the container guide and deploy/compose run it, unprivileged; needs root
	$(ISOLATED) -run '^TestImage' $(TESTFLAGS)
check.chart: release bin/crds ## the chart under a real control plane, under load; needs root
	$(ISOLATED) -run '^TestChart' $(TESTFLAGS)
check.dashboards: ## the dashboards fit the schema that Grafana publishes; needs npm
	mkdir -p bin/.grafana && cp tools/monitoring/testdata/grafana.ts bin/.grafana
	cd bin/.grafana && npm install --prefix . --silent --ignore-scripts @grafana/schema@13.2.3 ts-json-schema-generator@2.10.0 && \
		npx ts-json-schema-generator --path grafana.ts --type Schemas --no-type-check --out schema.json
	$(GOTEST) ./tools/monitoring -tags dashboards -run '^TestGrafanaSchema$$' -v -grafana-schema $(abspath bin/.grafana/schema.json)
check.reproducible: release ## a second release, built from scratch, has the same checksums
	again=$$(mktemp -d) && trap 'rm -rf "$$again"' EXIT && umask 077 && git clone -q . "$$again/tree" && cd "$$again/tree" && \
		TZ=Asia/Tokyo GOCACHE="$$again/cache" '$(CURDIR)'/bin/$(RELEASE) && diff '$(CURDIR)/dist/SHA256SUMS' dist/SHA256SUMS

# make bench

# With SHORT=1, each benchmark takes seconds and does not judge speed.
IS_SHORT := $(filter-out 0,$(SHORT))

# These are scenarios of tools/bench. BENCHFLAGS=-help lists the flags of each.
bench.overview: ## throughput, latency, memory and disk writes of the common requests; needs Linux and redis-benchmark
bench.versus: ## this tree against another commit: BENCHFLAGS='-with COMMIT'; needs redis-benchmark
bench.scale: ## up to 1,024 connections, and values of up to 1 MiB
bench.maps: ## patches of maps against plain puts of the same size
bench.indexes: ## building, maintaining and querying indexes on a million documents; needs 10 GB of disk
bench.changes: ## the cost of a change feed's journal and reader, and the delay of its events
bench.links: ## two and three linked sites 80 ms apart: latency, lag, traffic, and carts edited during a cut
bench.zones: ## three zones 80 ms apart: the round trips, bytes and hedges of each kind of request
bench.tls: ## a secure cluster against an insecure one
bench.etcd: ## a linearizable bucket against strict quorums and etcd; needs etcd
bench.busy-key: ## increments of one linearizable key through all nodes, against many keys and the redis mode
bench.transactions: ## transfers and sales, against single increments and etcd; needs etcd
bench.dynamodb: bin/.dynalite ## signed gets, puts, updates and queries, against the own API and Dynalite; needs npm
bench.failover: ## the longest wait of linearizable writes and transactions while one node in five is frozen
bench.faults: ## what clients see during each fault of one node in five
bench.carts: ## the share of writable carts and the 99.9th percentile while nodes fail
bench.tail-latency: install-clients ## the 99.9th percentile of each client while a node hangs; needs Python, Node.js and root
bench.client-cost: install-redis-peers ## the rate and CPU time of each library, beside redis-py and ioredis; needs both languages
bench.grow: ## nodes join, leave, are replaced and removed under a checked load
bench.converge: ## the time and cost of repair after a node was down
bench.scrub: ## the duration of a scrub under full load, and its cost to clients
bench.steady: ## the CPU time, writes and latency of 200 requests a second to a million keys, with their housekeeping
bench.bulk: ## import, read, update, export, back up, join, restart, restore and delete a million keys
bench.backup: ## full and incremental backups of a million keys, and a restore
bench.backup-waits: ## the longest wait of a request during backups of a million keys, also with a node frozen

# These are Go tests. The large clusters run on one thread, so that idle threads that spin do not
# count as CPU time of the nodes.
MEASURE = $(GOTEST) -tags measure -timeout 0 -v
GO_BENCHMARKS := bench.functions bench.large-cluster bench.large-gossip bench.ring bench.ring-balance bench.storage

# The short form skips BenchmarkLarge, which bench.ring runs.
bench.functions: ## the Benchmark functions of all packages; TESTFLAGS='-bench Merge' selects some
	$(GOTEST) -p 1 -run '^$$' -bench . $(if $(IS_SHORT),-benchtime 1x -short -skip '^BenchmarkLarge$$') $(TESTFLAGS) \
		$$(grep -rl '^func Benchmark' --include='*_test.go' ./*/ | sed 's|/[^/]*$$||' | sort -u)
bench.large-cluster: ## the cost of each of NODES (100) simulated nodes, idle and in changes
	$(MEASURE) ./test/sim -run '^TestLargeCluster$$' -cpu 1 -large $(if $(IS_SHORT),10,$(NODES)) $(TESTFLAGS)
bench.large-gossip: ## how fast gossip spreads among NODES (100, up to 1,000) nodes
	$(MEASURE) ./gossip -run '^TestLargeCluster$$' -cpu 1 -large $(if $(IS_SHORT),10,$(NODES)) $(TESTFLAGS)
bench.ring: ## balance, movement and placement time with up to 1,000 members
	$(GOTEST) ./ring -run '^$$' -bench Large -benchtime $(if $(IS_SHORT),1x,5x) -cpu 1 $(TESTFLAGS)
bench.ring-balance: ## the table of worst-case balance in ring/doc.go
	$(MEASURE) ./ring -run '^TestSweep$$' $(if $(IS_SHORT),-ring.sweep 1) $(TESTFLAGS)
bench.storage: ## the bytes that a store writes for a put and reads for a cold get, with other engine settings
	$(MEASURE) ./store -run '^TestStorageCosts$$' $(if $(IS_SHORT),-mib 4) $(TESTFLAGS)

# redis-py comes from the installation of PYTHON (Debian: python3-redis).
.PHONY: install-redis-peers
install-redis-peers: install-clients
	cd $(CLIENTS)/app && $(NPM) install --ignore-scripts ioredis@6.2.0

bin/.dynalite:
	rm -rf $@.new && mkdir -p $@.new
	cd $@.new && $(NPM) install --prefix . --ignore-scripts dynalite@4.0.0
	mv $@.new $@

.PHONY: bin/bench bin/check
bin/bench bin/check:
	$(GO) build -o $@ ./tools/$(@F)
$(filter-out $(GO_BENCHMARKS),$(filter bench.%,$(NAMED))): build bin/bench
	bin/bench $(@:bench.%=%) $(if $(IS_SHORT),-short) $(BENCHFLAGS)

# make record

record.tour: ## docs/tour.md and its pictures; needs Chromium
	export CONSOLE_SHOTS=$(abspath docs/tour); $(E2ETEST) -tags record -run '^TestRecordTheTour$$' -v
record.performance: build bin/bench ## the table and chart of docs/reference/performance.md; needs Linux and redis-benchmark
	bin/bench overview -page docs/reference/performance.md $(BENCHFLAGS)
record.release: previous-release ## the data directories and backups of PREVIOUS, which make test opens
	$(GOTEST) ./test/sim -tags record -run '^TestRecordRelease$$' -v \
		-release "$$(git rev-parse --short=8 $(PREVIOUS))" -program '$(abspath bin/previous/starling)'
record.console: ## docs/console.png, the picture in the README; needs Chromium
	export CONSOLE_SHOTS=$(abspath docs); $(E2ETEST) -tags record -run '^TestConsolePicture$$' -v
