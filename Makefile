# Stele's targets. `make` alone lists them.
GO      ?= go
SEEDS   ?= 150
MINUTES ?= 3

# Installed linters are used if present; otherwise the pinned versions are built.
installed      = $(shell command -v $(1) 2>/dev/null)
GOLANGCI_LINT ?= $(or $(call installed,golangci-lint),$(GO) run github.com/golangci/golangci-lint/v2/cmd/golangci-lint@v2.16.0)
ACTIONLINT    ?= $(or $(call installed,actionlint),$(GO) run github.com/rhysd/actionlint/cmd/actionlint@v1.7.12)

IMAGE         ?= localhost/stele:dev
# Testcontainers modules take the tag for a version of Confluent Platform, and reject one that is not a number.
COMPAT_IMAGE  ?= localhost/stele-compat:8.0.0
IMAGE_BUILDER ?= $(or $(call installed,docker),$(call installed,podman),buildah)

# Outside a git repository the description is empty.
DESCRIBED = $(shell git describe --tags --match 'v[0-9]*' --always --dirty --abbrev=8 2>/dev/null)
LDFLAGS   = -s -w -X github.com/stelelog/stele/internal/cli.described=$(DESCRIBED)

# All targets except race share one set of compiled packages. Vet runs once, in lint.
export CGO_ENABLED := 0
# Without -trimpath, the build cache serves only the checkout that has filled it. No target keeps debug information in a
# binary, and leaving that out from the start makes linking faster. The tests' own builds inherit both flags.
BUILD_FLAGS := -trimpath -gcflags=all=-dwarf=false
export GOFLAGS := $(filter-out $(BUILD_FLAGS),$(shell $(GO) env GOFLAGS)) $(BUILD_FLAGS)
# Every suite checks the invariants of package invariant. A later -tags replaces this one, so it must repeat the tag.
CACHED_TEST := $(GO) test -vet=off -tags invariants
# Go's test cache does not know what a child process depends on, so a suite that starts one must not use the cache.
TEST := $(CACHED_TEST) -count=1

# The first use replaces this definition with its result, so that go list runs once, and only if a target needs it.
ALL_PACKAGES = $(eval ALL_PACKAGES := $(shell $(GO) list -find ./...))$(ALL_PACKAGES)
# $(call packages,pattern) and $(call packages_except,pattern) list packages by their import path.
packages        = $(shell printf '%s\n' $(ALL_PACKAGES) | grep -E '$(1)')
packages_except = $(shell printf '%s\n' $(ALL_PACKAGES) | grep -Ev '$(1)')
# The operations whose tests run whole clusters, with a backup or a standby, for many minutes of virtual time.
LONG_OPERATIONS := internal/admin/(backup|mirror|registry|restore)
# The packages of make e2e. All others belong to make test.
E2E := /stele/(test|bench|consumer|$(LONG_OPERATIONS))(/|$$)
# The packages of make e2e that need only CPU time. The others wait for servers in real time.
E2E_VIRTUAL := /stele/(test/(sim|lint|mutants|e2e/(costs|isolation|expectations))|$(LONG_OPERATIONS))(/|$$)

# $(call compile,flags,packages) compiles the tests of packages. go test would do that beside the tests that already run.
compile = $(GO) list -tags invariants $(1) -test -export $(2) >/dev/null

# $(call shards,soak-race,3) is soak-race-1 soak-race-2 soak-race-3. Their recipe gets the number as $*.
shards = $(addprefix $(1)-,$(shell seq $(2)))
# $(call shard,2,3,a b c d e) is b e: the share of the second of three shards.
shard  = $(shell printf '%s\n' $(3) | awk 'NR % $(2) == $(1) % $(2)')

# Suites that gain little from the race detector: the server is a separate, uninstrumented process, or the simulator
# has one goroutine. test/e2e/settings is very slow with it. `make soak` includes them.
NO_RACE := /test/(e2e/(costs|docs|doctor|expectations|node|replication|settings)|compat/golden|lint|sim|sim/control)$$
# The packages that CI runs under the race detector: those whose goroutines share the most state.
RACE_IN_CI   := /(consumer|coordinator|replication/replica|server/.*)$$
RACE_IN_REST  = $(call packages_except,$(NO_RACE)|$(RACE_IN_CI))
RACE_IN_SOAK  = $(filter-out %/test/lint %/e2e/costs,$(call packages,$(NO_RACE)|/test/sim/(cluster|storage)$$))

# SUITE-ci is the part of a suite that CI runs, and SUITE-rest is all else. These variables select the tests of each part.
SLOW_TESTS    = ^($(shell grep '^Test' test/slow-tests.txt | paste -sd '|' -))$$
TESTS_OF_ci   = -skip=$(SLOW_TESTS)
TESTS_OF_rest = -run=$(SLOW_TESTS)
SELECT_TESTS  = GOFLAGS='$(GOFLAGS) $(TESTS_OF_$(PART))'

# The simulators that sim-cluster and sim-mirror leave.
OTHER_SIMULATORS := sim-control sim-consumer sim-storage sim-txn sim-group sim-doctor

# The parts of check, check-rest and soak. Each part is a target, takes at most 30 minutes on two cores, and is a job in
# .github/workflows. test/lint compares these lists with the workflows.
#
# In make check, the parts in CHECK_MEANWHILE run beside those in CHECK_SHARED, which only have generous timeouts. Every
# other part runs with nothing beside it.
CHECK_SHARED    := test race-ci browser interop-ci
CHECK_MEANWHILE := e2e-virtual lint
CHECK_ALONE     := e2e-real applications-ci chaos-ci

PRODUCTION_PARTS := production-routine production-nodes production-recovery production-standby production-cuts

RACE_REST  := $(call shards,race-rest,3)
REST_PARTS := applications-rest notifications kafka-tests differential-rest interop-rest chaos-rest $(RACE_REST) \
	operations operation-pairs sim-cluster sim-mirror sim-others model mutants-rest cross $(PRODUCTION_PARTS)

SOAK_RACE        := $(call shards,soak-race,5)
SOAK_SIM_CLUSTER := $(call shards,soak-sim-cluster,8)
SOAK_SIM_DOCTOR  := $(call shards,soak-sim-doctor,2)
SOAK_MUTANTS     := $(call shards,soak-mutants,12)
SOAK_CHAOS       := $(call shards,soak-chaos,3)
# The shards of these parts all run the same command, which draws new faults or mutants each time.
SOAK_RESTORES       := $(call shards,soak-applications-restores,2)
SOAK_PROMOTIONS     := $(call shards,soak-applications-promotions,2)
SOAK_QUIET          := $(call shards,soak-applications-quiet,3)
SOAK_FIRE           := $(call shards,soak-chaos-applications,2)
SOAK_SATURATED      := $(call shards,soak-chaos-saturated,3)
SOAK_SAMPLE_CONTROL := $(call shards,soak-sample-control,3)
SOAK_SAMPLE_STORAGE := $(call shards,soak-sample-storage,2)
SOAK_SIMULATORS     := $(addprefix soak-,$(filter-out sim-doctor,$(OTHER_SIMULATORS)))
SOAK_BENCHMARKS     := $(addprefix soak-bench-,balancer mirror watch)
SOAK_PARTS := $(SOAK_RACE) $(SOAK_SIM_CLUSTER) $(SOAK_SIM_DOCTOR) $(SOAK_SIMULATORS) soak-replication soak-handlers \
	soak-month soak-sweep $(SOAK_BENCHMARKS) $(SOAK_MUTANTS) $(SOAK_SAMPLE_CONTROL) $(SOAK_SAMPLE_STORAGE) fuzz \
	soak-sample-operator soak-sim-mirror \
	differential migration $(SOAK_RESTORES) soak-applications-switchovers $(SOAK_PROMOTIONS) $(SOAK_QUIET) \
	$(SOAK_CHAOS) soak-chaos-loops $(SOAK_FIRE) $(SOAK_SATURATED)

.DEFAULT_GOAL := help
.PHONY: help build cross release image run quick test race lint vulncheck interop differential sim $(OTHER_SIMULATORS) chaos
.PHONY: mutants soak browser packaging years kubernetes bench bench-docs fuzz site clean
.PHONY: operations migration upgrade registry image-context image-compat
.PHONY: check check-rest check-all parts e2e applications production
.PHONY: $(CHECK_SHARED) $(CHECK_MEANWHILE) $(CHECK_ALONE) $(REST_PARTS) $(SOAK_PARTS)

help: ## list the targets
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "  make %-13s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

build: ## build the static binary into bin/stele
	$(GO) build -trimpath -ldflags '$(LDFLAGS)' -o bin/stele ./cmd/stele

cross: ## compile all packages for Linux and macOS, amd64 and arm64
	@# The result is discarded, and optimizing it would take most of the time.
	for platform in linux/amd64 linux/arm64 darwin/amd64 darwin/arm64; do \
		GOOS=$${platform%/*} GOARCH=$${platform#*/} $(GO) build -gcflags='-N -l' ./... || exit 1; \
	done

release: ## archives, deb and rpm packages and their checksums in bin/release; needs goreleaser
	@# GoReleaser ignores the commit and its date in a repository without a remote.
	GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0=remote.origin.url GIT_CONFIG_VALUE_0=https://github.com/stelelog/stele \
		LAST_RELEASE=$$(awk '/^## [0-9]/ { print $$2; exit }' CHANGELOG.md) goreleaser release --clean --snapshot

image-context:
	rm -rf bin/image
	GOOS= GOARCH= $(GO) run ./deploy/assets bin/image
	GOOS=linux $(GO) build -trimpath -ldflags '$(LDFLAGS)' -o bin/image/stele ./cmd/stele

BUILD_IMAGE = BUILDAH_FORMAT=docker $(IMAGE_BUILDER) build --platform linux/$$($(GO) env GOARCH)

image: image-context ## the container image localhost/stele:dev; needs Docker, Podman or Buildah; GOARCH=arm64 for another architecture
	$(BUILD_IMAGE) --tag $(IMAGE) --file deploy/container/Dockerfile bin/image

image-compat: image-context ## the image with Kafka's scripts, for Testcontainers; SHELLS=host pulls no base image
	mkdir bin/image/shells
	$(if $(filter host,$(SHELLS)),cp /bin/bash-static /bin/busybox bin/image/shells)
	$(BUILD_IMAGE) --tag $(COMPAT_IMAGE) --build-arg SHELLS=$(or $(SHELLS),debian) \
		--file deploy/container/compat.Dockerfile bin/image

run: build ## start a node on 127.0.0.1:9092 with its data in ./stele-data
	./bin/stele serve

quick: ## the tests that the uncommitted changes affect; SINCE=commit for the changes since then
	test/quick.sh $(SINCE)

test: ## the unit, golden and property tests of the broker and the command line; needs Go alone
	@# Many tests wait for a node. The default, one test per core, would leave a small machine idle meanwhile.
	$(CACHED_TEST) -parallel 8 $(call packages_except,$(E2E))

operations: ## each operation of package admin with a broker killed or lagging at every request in turn; make test and make e2e run a sample
	SWEEP=all $(TEST) -timeout 25m ./internal/admin/...

operation-pairs: ## every ordered pair of the recovery operations, on a primary with a standby; make test runs one
	SWEEP=all $(TEST) -timeout 25m -parallel 6 ./internal/cli -run '^TestEachRecoveryOperation'

e2e: e2e-virtual e2e-real ## the consumer package, the guides, the long operations, clusters of real processes and a few seeds of each simulator; needs Go alone

e2e-virtual:
	$(TEST) -timeout 30m $(call packages,$(E2E_VIRTUAL))
e2e-real: PACKAGES = $(filter-out $(call packages,$(E2E_VIRTUAL)),$(call packages,$(E2E)))
e2e-real:
	@$(call compile,,$(PACKAGES))
	$(TEST) -timeout 20m -p 4 $(filter-out %/e2e/docs,$(PACKAGES))
	@# The runbooks start about 50 nodes at once. A package that runs its nodes in one process would get a few percent of a core.
	$(TEST) -timeout 20m $(filter %/e2e/docs,$(PACKAGES))

check: ## what CI runs, the same for every commit; needs root, and .ci/run installs the rest
	test/check.sh $(CHECK_SHARED) --meanwhile $(CHECK_MEANWHILE) --then $(CHECK_ALONE)

check-rest: ## all checks that CI leaves out, one part after the other
	test/check.sh $(REST_PARTS)

check-all: ## every check, except the long runs of soak and the packaging of a release
	test/check.sh $(CHECK_SHARED) --meanwhile $(CHECK_MEANWHILE) --then $(CHECK_ALONE) $(REST_PARTS)

parts: ## list the parts of check, check-rest and soak; each is a target of at most 30 minutes
	@echo check: $(CHECK_SHARED) $(CHECK_MEANWHILE) $(CHECK_ALONE)
	@echo check-rest: $(REST_PARTS)
	@echo soak: $(SOAK_PARTS)

# The checks use fixed seeds, so that a failure points to the commit. make soak tries new ones.
interop-ci applications-ci chaos-ci:
	$(MAKE) $(@:-ci=) PART=ci CHAOS_SEED=1
interop-rest applications-rest chaos-rest:
	$(MAKE) $(@:-rest=) PART=rest CHAOS_SEED=1
differential-rest:
	$(MAKE) differential SEED=1
# make test and make e2e are the baseline of the mutants.
mutants-rest:
	$(MAKE) mutants MUTANT_FLAGS='-turn 0 -baseline=false'
race-ci:
	$(MAKE) race RACE_PACKAGES='$(call packages,$(RACE_IN_CI))'
$(RACE_REST): race-rest-%:
	$(MAKE) race RACE_PACKAGES='$(call shard,$*,$(words $(RACE_REST)),$(RACE_IN_REST))'

RACE_PACKAGES ?= $(call packages_except,$(NO_RACE))
# Seeds per simulator under the race detector; empty for the defaults of the tests.
RACE_SEEDS ?= 1

race: ## the in-process tests under the race detector; needs a C compiler
	@CGO_ENABLED=1 $(call compile,-race,$(RACE_PACKAGES))
	CGO_ENABLED=1 SEEDS=$(RACE_SEEDS) $(TEST) -race -timeout 30m -parallel 4 $(RACE_PACKAGES)

lint: ## golangci-lint (with gofmt, vet and staticcheck) and actionlint
	$(GOLANGCI_LINT) run ./...
	$(GOLANGCI_LINT) run --build-tags failpoints ./internal/base/vfs
	cd test/compat/interop/goclients && $(GOLANGCI_LINT) run ./...
	$(ACTIONLINT) .github/workflows/*.yml

vulncheck: ## check for known vulnerabilities; needs access to the Go vulnerability database
	$(GO) run golang.org/x/vuln/cmd/govulncheck@v1.11.0 ./...

interop: ## other people's clients and Apache Kafka's own tools against a running node
	$(SELECT_TESTS) test/compat/interop/run.sh

applications: ## running applications with a node down, and through restores and failovers; judges results and pauses
	test/compat/interop/install.sh
	$(TEST) -tags interop,invariants -timeout 45m -v -run '^TestApplications' $(TESTS_OF_$(PART):%='%') ./test/e2e/docs

production: $(PRODUCTION_PARTS) ## the guides on the cluster of stele init, with applications, a backup and a standby; needs root

NODE_TESTS     := Kills|AreKilled|Upgrade|FourthBroker|RoutineOperations|Rotation|Password
RECOVERY_TESTS := Restore|Undo|Outage|Disks
ON_PRODUCTION  := $(TEST) -tags interop,invariants -timeout 30m -v ./test/e2e/production

production-routine:
	test/compat/interop/install.sh
	$(ON_PRODUCTION) -skip '$(NODE_TESTS)|$(RECOVERY_TESTS)|^TestStandby|^TestCut'
production-nodes:
	test/compat/interop/install.sh
	$(ON_PRODUCTION) -run '$(NODE_TESTS)' -skip '^TestStandby'
production-recovery:
	test/compat/interop/install.sh
	$(ON_PRODUCTION) -run '$(RECOVERY_TESTS)' -skip '$(NODE_TESTS)|^TestStandby'
production-standby:
	test/compat/interop/install.sh
	$(ON_PRODUCTION) -run '^TestStandby'
production-cuts:
	test/compat/interop/install.sh
	$(ON_PRODUCTION) -run '^TestCut'

notifications: ## staged outages, and what a real Alertmanager and a real SMTP server receive; mostly waits
	test/compat/interop/install.sh
	$(TEST) -tags interop,invariants -timeout 30m -parallel 20 -v ./test/e2e/notifications

kafka-tests: ## Apache Kafka's own integration tests against Stele; CLASSES=regexp selects some
	$(TEST) -tags interop,invariants -timeout 2h -v ./test/compat/kafkatests -classes '$(CLASSES)'

migration: ## Kafka to Stele and back, a move by mirroring, and an upgrade from an old build, under load; needs the full git history
	$(TEST) -tags interop,invariants -timeout 45m -v ./test/compat/interop/migration

upgrade: ## only the rolling upgrade from the previous release, or from STELE_PREVIOUS_COMMIT or STELE_PREVIOUS_BINARY
	$(TEST) -tags interop,invariants -v -run '^TestRollingUpgrade$$' ./test/compat/interop/migration

registry: ## the schema registry against Karapace and Apache Avro; clones Karapace from GitHub, and needs Python 3.14 and Maven
	$(TEST) -tags interop,invariants -v ./test/compat/interop/registry

browser: ## the web console in headless Chromium; SCREENSHOTS=dir saves its pages
	$(TEST) -tags browser,invariants ./test/e2e/browser

differential: ## the same requests to Apache Kafka and to a node, answers compared; SEED=n for a fixed seed
	$(if $(SEED),STELE_DIFFERENTIAL_SEED=$(SEED)) test/compat/differential/run.sh

sim: sim-cluster sim-mirror sim-others ## the simulators, in virtual time and safe with -j; SEEDS=n for more
sim-others: $(OTHER_SIMULATORS)

# $(call simulate,divisor,package,pattern) runs SEEDS/divisor seeds, rounded up.
simulate = SEEDS=$$((($(SEEDS) + $(1) - 1) / $(1))) $(TEST) -timeout 3h -v $(2) -run '$(3)'
comma := ,

sim-group:
	$(call simulate,1,./test/sim,TestGroupSim)
sim-txn:
	$(call simulate,1,./test/sim,TestTransactionSim)
sim-storage:
	$(call simulate,1,./test/sim/storage,TestStorageSim|TestPowerLoss)
sim-control:
	$(call simulate,30,./test/sim/control,ControlSim$$)
sim-cluster:
	SEEDS=$$((($(SEEDS) + 2) / 3)) REPLAYS=$$((($(SEEDS) + 29) / 30)) \
		$(GO) run ./test/sim/replay -timeout 6h -v -run TestClusterSim
sim-mirror:
	SEEDS=$$((($(SEEDS) + 2) / 3)) REPLAYS=$$(($(SEEDS) / 125)) \
		$(GO) run ./test/sim/replay -timeout 6h -v -run TestMirrorSim
sim-doctor:
	$(call simulate,6,-tags invariants$(comma)synctests ./test/sim/cluster,TestDoctorSim)
sim-consumer:
	$(call simulate,10,./test/sim/cluster,TestConsumerModel)

model: ## search every state of the Spin model of elections, fencing, the lease and the barrier; needs spin and gcc
	test/model/run.sh

chaos: ## kill -9, full disks and network partitions on real processes; needs root, iproute2, nftables; MINUTES=n for all of it
	$(SELECT_TESTS) MINUTES=$(MINUTES) test/e2e/chaos/run.sh

packaging: ## install and run the deb, the images, the compose files and the Helm chart; needs root and micromamba
	deploy/install-tools.sh
	PATH=$$(deploy/install-tools.sh --path):$$PATH $(TEST) -tags chaos,packaging,invariants -timeout 1h -v -run '^TestPackaging' ./test/e2e/chaos
	$(TEST) -tags packaging,invariants -timeout 30m -v ./test/e2e/testcontainers
	$(MAKE) years kubernetes

years: ## the part of packaging that upgrades a cluster of 0.1.0 over ssh, replaces its secrets and restores it; needs the git history
	deploy/install-tools.sh
	test/compat/interop/install.sh
	PATH=$$(deploy/install-tools.sh --path):$$PATH $(TEST) -tags interop,packaging,invariants -timeout 40m -v -run '^TestPackaging' ./test/e2e/production

kubernetes: ## the part of packaging that runs the Helm chart on a real Kubernetes node, with applications
	deploy/install-tools.sh
	@# The node has no internet, so the applications' clients are fetched first.
	test/compat/interop/python/venv.sh >/dev/null
	STELE_REFERENCE_POM=$(CURDIR)/test/compat/interop/apps/streams/pom.xml test/harness/reference/kafka.sh classpath >/dev/null
	$(TEST) -tags packaging,invariants -timeout 45m -v -exec $(CURDIR)/test/e2e/kubernetes/node/run.sh ./test/e2e/kubernetes

mutants: ## planted bugs, each of which some test or seed must catch
	$(GO) run ./test/mutants $(MUTANT_FLAGS)

soak: ## the long runs, with fresh seeds for chaos and differential, one part after the other; takes most of a day and needs root
	test/check.sh $(SOAK_PARTS)

$(SOAK_RACE): soak-race-%:
	$(MAKE) race RACE_SEEDS= RACE_PACKAGES='$(call shard,$*,$(words $(SOAK_RACE)),$(RACE_IN_SOAK))'

# Each shard continues with the seeds after those of the previous shard. SEEDS=375 makes sim-cluster run 125 seeds.
$(SOAK_SIM_CLUSTER): soak-sim-cluster-%:
	SEED=$$((($* - 1) * 125 + 1)) $(MAKE) sim-cluster SEEDS=375
$(SOAK_SIM_DOCTOR): soak-sim-doctor-%:
	SEED=$$((($* - 1) * 250 + 1)) $(MAKE) sim-doctor SEEDS=1500
soak-sim-mirror:
	$(MAKE) sim-mirror SEEDS=375
$(SOAK_SIMULATORS): soak-%:
	$(MAKE) $* SEEDS=3000

soak-replication:
	ROUNDS=20 $(TEST) -timeout 30m ./test/e2e/replication
soak-handlers:
	FAULTS=100 $(TEST) -timeout 30m -parallel 3 ./test/e2e/handlers
soak-month:
	MONTH=full $(TEST) -timeout 30m ./internal/coordinator/txn -run ForAMonth
soak-sweep:
	SWEEP=all $(TEST) -timeout 30m ./test/e2e/doctor -run AnyOneFile
$(SOAK_BENCHMARKS): soak-bench-%:
	$(GO) test -vet=off -bench . -benchtime 1x -v ./bench/$*

$(SOAK_MUTANTS): soak-mutants-%:
	$(MAKE) mutants MUTANT_FLAGS='-shard $* -shards $(words $(SOAK_MUTANTS))'
$(SOAK_SAMPLE_CONTROL):
	$(GO) run ./test/mutants -sample 100 -min 80 -packages 'partitionstate|controller|coordinator|consumer'
$(SOAK_SAMPLE_STORAGE):
	$(GO) run ./test/mutants -sample 100 -min 80 -packages 'storage/(log|tier)|replica$$|quorum'
soak-sample-operator:
	$(GO) run ./test/mutants -sample 40 -min 30 -packages 'internal/(admin|diagnosis|cli|console)'

# $(call with_applications,variable=value,pattern) runs tests of the guides that need the applications' clients.
with_applications = test/compat/interop/install.sh && \
	$(1) $(TEST) -tags interop,invariants -timeout 30m -v -run '$(2)' ./test/e2e/docs

$(SOAK_RESTORES):
	$(call with_applications,RESTORES=10,ApplicationsAreExactAfterRestores)
soak-applications-switchovers:
	$(call with_applications,SWITCHOVERS=10,ApplicationsAreExactAfterSwitchovers)
$(SOAK_PROMOTIONS):
	$(call with_applications,PROMOTIONS=10,ApplicationsAreExactAfterForcedPromotions)
$(SOAK_QUIET):
	test/compat/interop/install.sh
	QUIET_FOR=20m $(ON_PRODUCTION) -run CauseNoNotification

CHAOS_TESTS = $(shell sed -n 's/^func \(Test[A-Za-z0-9_]*\).t .*/\1/p' test/e2e/chaos/*_test.go)

$(SOAK_CHAOS): soak-chaos-%:
	FIRE=5m KILLS=200 ROUNDS=30 test/e2e/chaos/run.sh \
		-run '^($(shell echo $(call shard,$*,$(words $(SOAK_CHAOS)),$(CHAOS_TESTS)) | tr ' ' '|'))$$'
# The other chaos tests have run in the shards above.
soak-chaos-loops:
	GOFLAGS='$(GOFLAGS) -run=TestKillLoop' MINUTES=20 test/e2e/chaos/run.sh
$(SOAK_FIRE):
	FIRE=15m test/e2e/chaos/run.sh -run TestApplicationsUnderFire
$(SOAK_SATURATED):
	SATURATE=20m test/e2e/chaos/run.sh -run TestSaturatedDisk

bench: ## ratios against Apache Kafka, side by side; ROWS=replicated for those of three nodes
	bench/run.sh -rows '$(ROWS)'

bench-docs: ## the published rows, which generate the figures of the docs; an hour on an idle machine; needs SLOW_VOLUME
	rm -f docs/reference/performance.json
	bench/run.sh -publish -rounds 5
	SYNC_DELAY_MS=2 bench/run.sh -publish -rounds 5 -rows '^synced.*(one node|three replicas)'

fuzz: ## every fuzz target for FUZZTIME (default 10s) each
	test/fuzz.sh

site: bin/mkdocs/installed ## the documentation site in bin/site, with a check of its links and anchors; needs Python
	bin/mkdocs/bin/mkdocs build

bin/mkdocs/installed: docs/.site/requirements.txt
	python3 -m venv --clear bin/mkdocs
	bin/mkdocs/bin/pip install --quiet --no-compile --requirement $<
	touch $@

clean: ## remove what make built
	rm -rf bin
