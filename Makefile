# Stele's targets. `make` alone lists them.
GO      ?= go
SEEDS   ?= 150
MINUTES ?= 3

# Installed linters are used if present; otherwise the pinned versions are built.
installed      = $(shell command -v $(1) 2>/dev/null)
GOLANGCI_LINT ?= $(or $(call installed,golangci-lint),$(GO) run github.com/golangci/golangci-lint/v2/cmd/golangci-lint@v2.12.2)
ACTIONLINT    ?= $(or $(call installed,actionlint),$(GO) run github.com/rhysd/actionlint/cmd/actionlint@v1.7.12)

IMAGE         ?= localhost/stele:dev
# Testcontainers modules take the tag for a version of Confluent Platform, and reject one that is not a number.
COMPAT_IMAGE  ?= localhost/stele-compat:8.0.0
IMAGE_BUILDER ?= $(or $(call installed,docker),$(call installed,podman),buildah)

# Outside a git repository the commit is empty.
LDFLAGS = -s -w -X github.com/stelelog/stele/internal/cli.commit=$(shell git rev-parse --short=8 HEAD 2>/dev/null)

# All targets except race share one set of compiled packages. Vet runs once, in lint.
export CGO_ENABLED := 0
# Without -trimpath, the build cache serves only the checkout that has filled it. The tests' own builds inherit it too.
export GOFLAGS := $(filter-out -trimpath,$(shell $(GO) env GOFLAGS)) -trimpath
# Every suite checks the invariants of package invariant. A later -tags replaces this one, so it must repeat the tag.
CACHED_TEST := $(GO) test -vet=off -tags invariants
# Go's test cache does not know what a child process depends on, so a suite that starts one must not use the cache.
TEST := $(CACHED_TEST) -count=1

# $(call packages,pattern) and $(call packages_except,pattern) list packages by their import path.
packages        = $$($(GO) list ./... | grep -E '$(1)')
packages_except = $$($(GO) list ./... | grep -Ev '$(1)')
# The packages of make e2e. All others belong to make test.
E2E := /stele/(test|bench|consumer)(/|$$)

# Suites that gain little from the race detector: the server is a separate, uninstrumented process, or the simulator
# has one goroutine. test/e2e/settings is very slow with it. `make soak` includes them all.
NO_RACE ?= /test/(e2e/(docs|doctor|node|replication|settings)|compat/golden|lint|sim|sim/control)$$
# Seeds per simulator under the race detector; empty for the defaults of the tests.
RACE_SEEDS ?= 1

# The packages that CI runs under the race detector: those whose goroutines share the most state.
RACE_IN_CI := /(consumer|coordinator|replication/replica|server/.*)$$

# SUITE-ci is the part of a suite that CI runs, and SUITE-rest is all else. These variables select the tests of each part.
SLOW_TESTS         = ^($(shell grep '^Test' test/slow-tests.txt | paste -sd '|' -))$$
TESTS_OF_ci        = -skip=$(SLOW_TESTS)
TESTS_OF_rest      = -run=$(SLOW_TESTS)
SELECT_TESTS       = GOFLAGS='$(GOFLAGS) $(TESTS_OF_$(PART))'
RACE_PACKAGES_ci   = | grep -E '$(RACE_IN_CI)'
RACE_PACKAGES_rest = | grep -Ev '$(RACE_IN_CI)'

SIMULATORS := sim-cluster sim-mirror sim-control sim-consumer sim-storage sim-txn sim-group sim-doctor

.DEFAULT_GOAL := help
.PHONY: help build cross release image run quick test race lint vulncheck interop differential sim $(SIMULATORS) chaos
.PHONY: mutants soak browser packaging kubernetes bench bench-docs fuzz site clean
.PHONY: migration upgrade registry image-context image-compat
.PHONY: check check-rest check-all e2e applications notifications kafka-tests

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
		goreleaser release --clean --snapshot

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
	$(CACHED_TEST) $(call packages_except,$(E2E))

e2e: ## the consumer package, the guides, clusters of real processes and a few seeds of each simulator; needs Go alone
	$(TEST) -timeout 20m -p 4 $(call packages,$(E2E))

check: ## what CI runs, the same for every commit; needs root, and .ci/run installs the rest
	test/check.sh test e2e race-ci browser interop-ci applications-ci chaos-ci --meanwhile lint

check-rest: ## all checks that CI leaves out; each of its targets also runs alone
	test/check.sh applications-rest notifications kafka-tests differential-rest interop-rest chaos-rest race-rest \
		--meanwhile sim mutants-rest cross

check-all: check check-rest ## every check, except the long runs of soak and the packaging of a release

# The checks use fixed seeds, so that a failure points to the commit. make soak tries new ones.
race-ci interop-ci applications-ci chaos-ci:
	$(MAKE) $(@:-ci=) PART=ci CHAOS_SEED=1
race-rest interop-rest applications-rest chaos-rest:
	$(MAKE) $(@:-rest=) PART=rest CHAOS_SEED=1
differential-rest:
	$(MAKE) differential SEED=1
# make test is the baseline of the mutants.
mutants-rest:
	$(MAKE) mutants MUTANT_FLAGS='-turn 0 -baseline=false'

race: ## the in-process tests under the race detector; needs a C compiler
	CGO_ENABLED=1 SEEDS=$(RACE_SEEDS) $(TEST) -race -timeout 30m -exec '$(CURDIR)/test/race-exec.sh' -parallel 4 \
		$$($(GO) list ./... | grep -Ev '$(NO_RACE)' $(RACE_PACKAGES_$(PART)))

lint: ## golangci-lint (with gofmt, vet and staticcheck) and actionlint
	$(GOLANGCI_LINT) run ./...
	$(GOLANGCI_LINT) run --build-tags failpoints ./internal/base/vfs
	cd test/compat/interop/goclients && $(GOLANGCI_LINT) run ./...
	$(ACTIONLINT) .github/workflows/*.yml

vulncheck: ## check for known vulnerabilities; needs access to the Go vulnerability database
	$(GO) run golang.org/x/vuln/cmd/govulncheck@v1.11.0 ./...

interop: ## other people's clients and Apache Kafka's own tools against a running node
	$(SELECT_TESTS) test/compat/interop/run.sh

applications: ## running applications through the routine guides and with a node down; judges results and pauses
	test/compat/interop/install.sh
	$(TEST) -tags interop,invariants -timeout 45m -v -run '^TestApplications' $(TESTS_OF_$(PART):%='%') ./test/e2e/docs

notifications: ## staged outages, and what a real Alertmanager and a real SMTP server receive; mostly waits
	test/compat/interop/install.sh
	$(TEST) -tags interop,invariants -timeout 30m -parallel 20 -v ./test/e2e/notifications

kafka-tests: ## Apache Kafka's own integration tests against Stele; CLASSES=regexp selects some
	$(TEST) -tags interop,invariants -timeout 2h -v ./test/compat/kafkatests -classes '$(CLASSES)'

migration: ## Kafka to Stele and back, a move by mirroring, and an upgrade from an old build, under load; needs the full git history
	$(TEST) -tags interop,invariants -timeout 45m -v ./test/compat/interop/migration

upgrade: ## only the rolling upgrade from the previous release, or from STELE_PREVIOUS_COMMIT or STELE_PREVIOUS_BINARY
	$(TEST) -tags interop,invariants -v -run '^TestRollingUpgrade$$' ./test/compat/interop/migration

registry: ## the schema registry Karapace on a node; clones it from GitHub, and needs Python 3.12 to 3.14
	$(TEST) -tags interop,invariants -v ./test/compat/interop/registry

browser: ## the web console in headless Chromium; SCREENSHOTS=dir saves its pages
	$(TEST) -tags browser,invariants ./test/e2e/browser

differential: ## the same requests to Apache Kafka and to a node, answers compared; SEED=n for a fixed seed
	$(if $(SEED),STELE_DIFFERENTIAL_SEED=$(SEED)) test/compat/differential/run.sh

sim: $(SIMULATORS) ## the simulators, in virtual time and safe with -j; SEEDS=n for more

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
	SEEDS=$$((($(SEEDS) + 49) / 50)) REPLAYS=$$(($(SEEDS) / 1000)) \
		$(GO) run ./test/sim/replay -timeout 6h -v -run TestMirrorSim
sim-doctor:
	$(call simulate,6,-tags invariants$(comma)synctests ./test/sim/cluster,TestDoctorSim)
sim-consumer:
	$(call simulate,10,./test/sim/cluster,TestConsumerModel)

chaos: ## kill -9, full disks and network partitions on real processes; needs root, iproute2, nftables; MINUTES=n for all of it
	$(SELECT_TESTS) MINUTES=$(MINUTES) test/e2e/chaos/run.sh

packaging: ## install and run the deb, the images, the compose files and the Helm chart; needs root and micromamba
	deploy/install-tools.sh
	PATH=$$(deploy/install-tools.sh --path):$$PATH $(TEST) -tags chaos,packaging,invariants -timeout 1h -v -run '^TestPackaging' ./test/e2e/chaos
	$(TEST) -tags packaging,invariants -timeout 30m -v ./test/e2e/testcontainers
	$(MAKE) kubernetes

kubernetes: ## the part of packaging that runs the Helm chart on a real Kubernetes node, with applications
	deploy/install-tools.sh
	@# The node has no internet, so the applications' clients are fetched first.
	test/compat/interop/python/venv.sh >/dev/null
	STELE_REFERENCE_POM=$(CURDIR)/test/compat/interop/apps/streams/pom.xml test/harness/reference/kafka.sh classpath >/dev/null
	$(TEST) -tags packaging,invariants -timeout 45m -v -exec $(CURDIR)/test/e2e/kubernetes/node/run.sh ./test/e2e/kubernetes

mutants: ## planted bugs, each of which some test or seed must catch
	$(GO) run ./test/mutants $(MUTANT_FLAGS)

soak: ## the long runs, with fresh seeds for chaos and differential; takes hours and needs root
	$(MAKE) cross
	$(MAKE) race NO_RACE=/test/lint RACE_SEEDS=
	$(MAKE) sim SEEDS=3000
	ROUNDS=20 $(TEST) -timeout 1h ./test/e2e/replication
	FAULTS=100 $(TEST) -timeout 1h -parallel 3 ./test/e2e/handlers
	MONTH=full $(TEST) -timeout 1h ./internal/coordinator/txn -run ForAMonth
	SWEEP=all $(TEST) -timeout 1h ./test/e2e/doctor -run AnyOneFile
	$(GO) test -vet=off -bench . -benchtime 1x -v ./bench/balancer
	$(GO) test -vet=off -bench . -benchtime 1x -v ./bench/mirror
	$(GO) test -vet=off -bench . -benchtime 1x -v ./bench/watch
	$(MAKE) browser interop applications notifications kafka-tests differential migration
	RESTORES=20 $(TEST) -tags interop,invariants -timeout 2h -run ApplicationsAreExactAfterRestores ./test/e2e/docs
	SWITCHOVERS=10 PROMOTIONS=20 $(TEST) -tags interop,invariants -timeout 2h -run 'AreExactAfter(Switchovers|Forced)' ./test/e2e/docs
	QUIET_FOR=1h $(TEST) -tags interop,invariants -timeout 2h -run CauseNoNotification ./test/e2e/docs
	FIRE=5m $(MAKE) chaos MINUTES=45
	FIRE=30m test/e2e/chaos/run.sh -run TestApplicationsUnderFire
	SATURATE=1h test/e2e/chaos/run.sh -run TestSaturatedDisk
	$(MAKE) mutants
	$(MAKE) mutants MUTANT_FLAGS='-sample 300 -min 80 -packages "partitionstate|controller|coordinator|consumer"'
	$(MAKE) mutants MUTANT_FLAGS='-sample 200 -min 80 -packages "storage/(log|tier)|replica$$$$|quorum"'
	$(MAKE) fuzz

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
