# Two commands do everything on a machine that has only Go and make:
#   make run    builds bin/lictor and starts an encrypted -dev agent
#   make test   runs the tests, in a few minutes
# make test-all has the checks that take longer, or need other programs. docs/development.md says what runs when.

GO      ?= go
VERSION ?= $(shell git describe --tags --always --dirty 2>/dev/null || echo unknown)
DATE    ?= $(shell git log -1 --format=%cI 2>/dev/null)
LDFLAGS  = -X lictor/version.Revision=$(VERSION) -X lictor/version.BuildDate=$(DATE)
# The version of a commit with a tag such as v0.1.0 is that of the tag. Others are development
# versions, unless RELEASE says otherwise: make dist RELEASE=0.1.0
RELEASE ?= $(shell git describe --tags --exact-match --match 'v[0-9]*' 2>/dev/null | sed 's/^v//')
ifneq ($(RELEASE),)
LDFLAGS += -X lictor/version.Version=$(RELEASE) -X lictor/version.Prerelease=
endif
# A count of inputs and not a time: up to Go 1.26 the end of a time can fail a target
# for nothing (golang.org/issue/75804).
FUZZTIME ?= 100000x

# The program, its tests, the linters and older releases are built with the same settings, so that Go compiles each library
# once for all of them. Only the race detector needs cgo, and with it a C compiler.
RACE := CGO_ENABLED=1
override CGO_ENABLED := 0
override GOFLAGS := $(strip -trimpath $(filter-out -trimpath,$(or $(GOFLAGS),$(shell $(GO) env GOFLAGS))))
export CGO_ENABLED GOFLAGS

.PHONY: all run build release dist lint test test-all test-programs test-bare test-long test-consul test-nomad test-patroni test-backup \
        test-upgrade test-guides test-network test-network-short test-scale test-scale-short test-waves test-fips test-fips-short test-dist \
        test-image test-ansible test-health test-histories good-day race flaky screenshots short bench chaos simulate simulate-short soak fuzz fuzz-short cross clean

all: build

# The compiler is silent while it works.
PATIENCE = @test -e bin/lictor || echo "Building bin/lictor. A first build takes a few minutes, and prints nothing meanwhile."

build:
	$(PATIENCE)
	$(GO) build -ldflags '$(LDFLAGS)' -o bin/lictor .

# release is build without symbols: the binary whose size docs/benchmarks.md gives.
# With FIPS=1 it has Go's frozen cryptographic module, and FIPS 140-3 mode is on by default.
FIPS_MODULE ?= v1.0.0
ifeq ($(FIPS),1)
release dist: export GOFIPS140 = $(FIPS_MODULE)
else ifneq ($(filter-out 0,$(FIPS)),)
$(error FIPS must be 1 or 0)
endif

release:
	$(PATIENCE)
	$(GO) build -ldflags '-s -w $(LDFLAGS)' -o bin/lictor .

# dist writes archives, Linux packages and container images to dist/. The program that makes them
# is a module of its own, so that its dependencies are not Lictor's.
PLATFORMS ?= linux/amd64 linux/arm64 darwin/amd64 darwin/arm64 freebsd/amd64 freebsd/arm64 windows/amd64 windows/arm64
# The packages name somebody to write to: by default the committer of the last commit.
MAINTAINER ?= $(shell git log -1 --format='%cn <%ce>' 2>/dev/null)
export MAINTAINER
PACKAGING = $(GO) run -C packaging . -ldflags '-s -w $(LDFLAGS)' -maintainer "$$MAINTAINER"
# The fingerprint of a key of gpg, which then signs SHA256SUMS and the packages. gpg asks for the passphrase itself.
# Only the command line sets it: in the environment of a build server, this name often holds a private key.
SIGNING_KEY =

dist: release
	rm -rf dist
	$(PACKAGING) -signing-key '$(SIGNING_KEY)' $(PLATFORMS)

# Which servers the Ansible role restarts, and which packages it refuses. It needs root, dpkg, gpg, ansible-core and python3-apt.
test-ansible: build
	packaging/test-ansible.sh bin/lictor

# test-dist checks that a second make dist gives the same bytes, and verifies a signed release. Then it installs, upgrades and
# removes the packages in a copy of this machine's root, and runs the images. It needs root, on Debian or Ubuntu.
test-dist: HERE = linux/$(shell $(GO) env GOARCH)
test-dist:
	$(GO) vet -C packaging .
	$(GO) test -C packaging .
	$(MAKE) --no-print-directory dist PLATFORMS=$(HERE)
	mv dist/SHA256SUMS bin/SHA256SUMS
	$(MAKE) --no-print-directory dist PLATFORMS=$(HERE)
	cmp bin/SHA256SUMS dist/SHA256SUMS
	packaging/test-signatures.sh $(HERE) $(PACKAGING)
	packaging/test-packages.sh dist/lictor_*.deb dist/lictor_*.rpm dist/lictor_*.oci.tar
	packaging/test-consul-package.sh dist "$$LICTOR_TEST_CONSUL"
	$(MAKE) --no-print-directory test-image

# Runs the images that make dist has written. It needs root and runc.
test-image:
	LICTOR_TEST_IMAGE=$$(echo $(CURDIR)/dist/lictor-consul_*_linux_$$($(GO) env GOARCH).oci.tar) \
	  $(GO) test -tags image -vet=off -count 1 -timeout 30m ./test/image -run '$(RUN)'

run: build
	./bin/lictor agent -dev

# PKG is what make test, make race and make flaky test: make race PKG=./gossip
# With PKG, make test has the long tests too, and RUN selects some: make test PKG=./test/upgrade RUN=TestExchange
PKG ?= ./...
RUN ?= .

# All tests start the program that is built once, before them. Most of them wait half of the time,
# so more packages are tested at once than there are processors, and those that take longest start
# first. The vet checks of go test are left to lint. The seeds of the fuzz targets run as tests.
# Go's cache of results is off, because it does not see the programs that a test starts.
# A test program with the race detector sleeps before it ends, by default for a second.
LONGEST = ./test/encryption/identity ./test/encryption/upshift ./test/access ./test/encryption ./test/operations ./test/hostile \
          ./test/upgrade ./test/chaos ./test/api ./test/api/module ./test/api/dns
ALL      = $(if $(filter ./...,$(PKG)),$(LONGEST)) $(PKG)
TESTS    = $(GO) test -json -vet=off -count 1 -timeout 30m -p $$(($$(getconf _NPROCESSORS_ONLN) + 1))
# The packages of whole agents run few tests at once, because they run side by side (harness.ShareMachine). ALONE is for a single one.
ALONE    = -parallel 4
PROGRESS = GORACE=atexit_sleep_ms=20 GO='$(GO)' sh test/run.sh

test:
	@echo "Building the program and its tests. A first build takes a few minutes."
	@$(MAKE) --no-print-directory build
ifeq ($(filter ./...,$(PKG)),)
	@LICTOR_TEST_BIN=$(CURDIR)/bin $(PROGRESS) $(TESTS) -run '$(RUN)' $(PKG)
else
	@echo "The tests run without the race detector, which needs a C compiler. make race runs them with it."
	@LICTOR_TEST_BIN=$(CURDIR)/bin $(PROGRESS) $(TESTS) -short $(ALL)
endif

# Everything that is checked before a release, and not for each change. STAGES chooses some: make test-all STAGES="race cross"
STAGES ?= test-programs test-bare test-long simulate-short test-consul test-nomad test-upgrade test-backup test-guides test-network-short \
          test-health test-scale-short test-histories cross test-dist race test-fips-short fuzz-short

test-all: export MAKE := $(MAKE)
test-all:
	@sh test/all.sh $(STAGES)

test-programs:
	@sh test/programs.sh

test-bare:
	@bash test/bare.sh $(MAKE) --no-print-directory test

# All tests in their full forms, with those that make test leaves out for their length (see harness.Long).
test-long: build
	@LICTOR_TEST_BIN=$(CURDIR)/bin $(PROGRESS) $(TESTS) $(ALL)

# Other programs come from conda-forge, unless their variable names one: LICTOR_TEST_CONSUL=/path/to/consul make test-consul
# This release of Consul has the license MPL-2.0.
CONSUL    = bin/programs/consul-1.7.3
NOMAD     = bin/programs/nomad-1.11.3
SEAWEEDFS = bin/programs/seaweedfs-4.18

bin/programs/%:
	@command -v micromamba >/dev/null || { echo "Install micromamba to get $*, or name your own copy: see docs/development.md"; exit 1; }
	micromamba create -y -q -p $(CURDIR)/$@ -c conda-forge $(subst -,=,$*) || { rm -rf $@; exit 1; }

test-consul test-dist test-image: export LICTOR_TEST_CONSUL := $(or $(LICTOR_TEST_CONSUL),$(CURDIR)/$(CONSUL)/bin/consul)
test-consul test-dist test-image: $(if $(LICTOR_TEST_CONSUL),,$(CONSUL))

# The tests with the real Consul, which make test skips unless the variable is set.
test-consul:
	@$(MAKE) --no-print-directory test PKG=./test/consul/...
	@LICTOR_TEST_BIN=$(CURDIR)/bin $(PROGRESS) $(TESTS) $(ALONE) ./test/upgrade -run '^TestTakeoverIsNoLeave$$'

# Nomad runs a job with a workload identity, in namespaces of its own (Linux).
test-nomad: export LICTOR_TEST_NOMAD := $(or $(LICTOR_TEST_NOMAD),$(CURDIR)/$(NOMAD)/bin/nomad)
test-nomad: build $(if $(LICTOR_TEST_NOMAD),,$(NOMAD))
	@LICTOR_TEST_BIN=$(CURDIR)/bin $(PROGRESS) $(TESTS) ./test/api -run '^TestNomad$$'

# Backups in a real server with the protocol of S3, and in folders.
test-backup: export LICTOR_TEST_SEAWEEDFS := $(or $(LICTOR_TEST_SEAWEEDFS),$(CURDIR)/$(SEAWEEDFS)/bin/weed)
test-backup: build $(if $(LICTOR_TEST_SEAWEEDFS),,$(SEAWEEDFS))
	@LICTOR_TEST_BIN=$(CURDIR)/bin $(PROGRESS) $(TESTS) $(ALONE) ./test/operations -run '^TestBackupIn'

# For each of the older commits: an upgrade from it, agent by agent, and a check that nothing is gone which programs may use.
# It builds these commits, so it needs the history.
OLD ?= 8190aae 7cecea04 74cbb9f8

# Without the build tag hashicorpmetrics, the metrics of Raft 1.7.3 would not reach these releases.
bin/old/%/lictor: test/upgrade/source.sh
	rm -rf $(@D) && mkdir -p $(@D)/src
	GO='$(GO)' sh test/upgrade/source.sh $* $(@D)/src
	$(GO) build -C $(@D)/src -tags hashicorpmetrics -buildvcs=false -o ../lictor .
	rm -rf $(@D)/src

test-upgrade: build $(OLD:%=bin/old/%/lictor)
	@for commit in $(OLD); do \
	  echo "From $$commit:"; \
	  LICTOR_TEST_BIN=$(CURDIR)/bin LICTOR_TEST_OLD=$(CURDIR)/bin/old/$$commit/lictor LICTOR_TEST_OLD_COMMIT=$$commit $(PROGRESS) \
	    $(TESTS) ./test/upgrade ./test/encryption/identity ./test/upgrade/promise \
	    -run '^(TestUpgradeWithAccessControl|TestEncryptionWithMixedVersions|TestUpgradeIsNoLeave|TestUpgradeToRoster|TestLongLivedCluster|TestNothingIsGone)$$' || exit 1; \
	done

# Patroni keeps its primary while all agents are upgraded from the last of OLD, and while the leader dies DEATHS times. It takes
# some minutes, and skips itself without Debian's packages patroni, python3-consul and postgresql.
DEATHS ?= 20

test-patroni: build bin/old/$(lastword $(OLD))/lictor
	LICTOR_TEST_BIN=$(CURDIR)/bin LICTOR_TEST_OLD=$(CURDIR)/bin/old/$(lastword $(OLD))/lictor \
	  $(GO) test -count 1 -timeout 1h -v ./test/upgrade -run '^TestPatroni$$' -deaths $(DEATHS)

# The commands of the guides for operators, as they stand there. Most of the time goes to waiting.
test-guides: build
	@LICTOR_TEST_BIN=$(CURDIR)/bin $(PROGRESS) $(TESTS) ./test/operations -run '^TestOperatorGuides$$' -guides

# Random histories of whole agents, with evictions, rotations and restarts. Each has a seed of its own, from SEED upwards.
HISTORIES ?= 300
EVENTS ?= 12

test-histories: build
	@LICTOR_TEST_BIN=$(CURDIR)/bin $(PROGRESS) $(TESTS) $(ALONE) -timeout 0 ./test/encryption/histories -run '^TestHistories$$' \
	  -histories $(HISTORIES) -events $(EVENTS) -seed $(SEED)

# Clusters with default timers on a virtual network, while servers die and packets are lost. It needs Linux with user namespaces,
# iproute2 and nftables. The tag keeps these tests out of make test and make race. RUN selects some: RUN=Faults/leader-killed
NETWORK = -tags network -count 1 ./test/chaos/network

test-network-short: RUN = ^TestFaults$$/^(leader-killed|leader-vanishes|clients-without-leader)$$/^acl$$
test-network test-network-short: build
	@LICTOR_TEST_BIN=$(CURDIR)/bin $(PROGRESS) $(TESTS) $(NETWORK) -run '$(RUN)' -skip '^TestHealth$$'

# On the same network: lictor health, the front page and the alerts name each fault, and are content with each working setup. It also
# needs promtool and strace, and ends with a table of the times. RUN selects some rows: RUN=faults/disk, RUN=setups
test-health: build
	LICTOR_TEST_BIN=$(CURDIR)/bin $(GO) test -vet=off -timeout 1h -v -parallel 8 $(NETWORK) -run '^TestHealth$$/$(RUN)'

# Three servers with thousands of client agents, which share one process and have simulated gossip (Linux). It prints what each change
# of the whole cluster costs. AGENTS="500 5000" compares two sizes, and RUN selects some rows: RUN=token/gossip-key
AGENTS ?= 5000

test-scale: build
	LICTOR_TEST_BIN=$(CURDIR)/bin $(GO) test -tags scale -vet=off -count 1 -timeout 0 -v ./test/scale -run '^TestScale$$/./$(RUN)' \
	  -agents '$(AGENTS)' $(ARGS)

test-scale-short:
	@$(MAKE) --no-print-directory test-scale AGENTS=100 RUN='token/(status|gossip-key|vanish)'

# Real gossip on a simulated network and clock. It prints how long each kind of change keeps gossip busy. MEMBERS=200,600 compares two sizes.
MEMBERS ?= 200

test-scale: $(if $(filter .,$(RUN)),test-waves)

test-waves:
	$(GO) test -tags scale -vet=off -count 1 -timeout 0 -v ./gossip -run '^TestWaves$$' -members '$(MEMBERS)'

# Counts the elections in three clusters in which no server fails: on a busy machine, with 20 % packet loss, and with 100 ms delay.
# RUN selects some of them: RUN='loss|delay'
DURATION ?= 30m

good-day: build
	LICTOR_TEST_BIN=$(CURDIR)/bin $(GO) test -timeout 0 -v $(NETWORK) -run '^TestGoodDay$$/($(RUN))' -good-day $(DURATION)

# The same tests where Go refuses each algorithm that FIPS 140-3 does not approve, in them and in all agents that they start.
# A test that needs such an algorithm skips itself, and says which. They have the frozen module of a release:
# the toolchain's own takes its entropy from the clock, and panics in tests whose clock stands still.
test-fips test-fips-short: export GOFIPS140 = $(FIPS_MODULE)
test-fips: build
	@LICTOR_TEST_BIN=$(CURDIR)/bin $(PROGRESS) $(TESTS) -exec 'env GODEBUG=fips140=only' $(ALL)

# The part of make test-fips for make test-all: the packages that encrypt, and make keys and certificates. It needs neither the program nor
# gotestsum, which Go would compile again for the frozen module.
test-fips-short:
	$(GO) test -vet=off -short -exec 'env GODEBUG=fips140=only' ./tlsutil ./gossip ./agent/identity/authority ./agent/identity/roster

# The same tests with the race detector, in them and in all agents that they start. It tests one package at a time: with the detector, the
# agents of several packages overload the machine, and their handshakes time out.
race:
	$(RACE) $(GO) build -race -ldflags '-s -w' -o bin/race/lictor .
	@$(RACE) LICTOR_TEST_BIN=$(CURDIR)/bin/race $(PROGRESS) $(TESTS) -race -p 1 -exec $(CURDIR)/test/race.sh $(ALL)

# The same tests N times, while something else takes one processor and keeps the disk busy. At the
# end it lists the slowest tests, and how often each one failed.
N ?= 20

flaky: build
	@LICTOR_TEST_BIN=$(CURDIR)/bin $(PROGRESS) -busy $(N) $(TESTS) -ldflags '-s -w' $(ALL)

short:
	$(GO) test ./agent/... ./command/... ./gossip/... ./rpc/... ./tlsutil/...

# With LICTOR_BENCH_PEER=/path/to/consul, it prints one table that compares the two programs.
bench:
ifdef LICTOR_BENCH_PEER
	@$(GO) run ./test/bench peer
else
	$(GO) run ./test/bench
	$(GO) test -run '^$$' -bench Packet -benchtime 200x -count 3 ./gossip
endif

# Pictures of all web pages, wide and on a phone: with failures, a lost server, 200 clients and two
# datacenters. Some are for docs/pictures. It needs Chromium.
screenshots:
	mkdir -p bin/screenshots
	$(GO) test -count 1 -timeout 30m ./test/api/pages -run '^TestScreenshots$$' -screenshots $(CURDIR)/bin/screenshots

# A long run of the fault tests; make test-long has a short one of them. TURNS is how often a
# cluster goes from plaintext to strict, or back, while its agents are killed.
FAULTS ?= 200
TURNS ?= 20
SEED ?= 1

chaos:
	$(RACE) $(GO) test -race -timeout 4h -v ./test/chaos -faults $(FAULTS) -seed $(SEED)
	$(RACE) $(GO) test -race -timeout 1h -v ./test/encryption/upshift -run '^TestSecureRandomKills$$' -turns $(TURNS)

# Servers on a simulated clock, network and disk, on all processors. Each run has a hundred faults and a seed of its own,
# from SEED upwards. make test has two runs. Then SEEDS runs of each kind of pause and stall are compared with a cluster that only waits.
simulate: FAULTS = 100000
simulate: SEEDS = 20
simulate-short: FAULTS = 1000
simulate-short: SEEDS = 5
simulate simulate-short:
	$(GO) test -count 1 -timeout 0 -v ./test/chaos/simulation -run '^(TestSimulation|TestNoWorseThanWaiting)$$' \
	  -faults $(FAULTS) -seeds $(SEEDS) -seed $(SEED)

# Many reloads of everything that can be reloaded, 50 changes of the gossip key while servers die, the guide's upshifts with a wait at
# each step until it is called safe, the memory of agents after very many different DNS
# names and under large requests and snapshots, and how soon agents that start together
# see each other: 80 real ones, and a thousand over a simulated network. make test-long and
# make bench run small parts of it.
RELOADS ?= 200
NAMES ?= 10000000

soak:
	$(RACE) $(GO) test -race -timeout 15m -v ./test/encryption/upshift -run '^TestClimbByReload$$' -patient
	$(RACE) $(GO) test -race -timeout 1h -v ./test/encryption -run '^TestReloads$$' -reloads $(RELOADS)
	$(RACE) $(GO) test -race -timeout 1h -v ./test/encryption/identity -run '^TestRotateKeysUnderFire$$' -rotations 50
	$(GO) run ./test/bench soak $(NAMES)
	$(GO) test -timeout 15m -v ./test/hostile -run '^(TestMemoryOfRequests|TestHostileSnapshots)$$' -queries 1500 -state 750 -honest 300
	$(GO) test -count 5 -timeout 15m -v ./test/operations -run '^TestAgentsStartTogether$$' -together 80
	$(GO) test -count 20 -timeout 15m -v ./gossip -run '^TestManyMembersStartTogether$$' -within 20s
	$(GO) test -timeout 2h -v ./gossip -run '^TestManyMembersStartTogether$$' -starting 1000 -within 2s

lint:
	@unformatted=$$(gofmt -l *.go $(filter-out bin/ dist/,$(filter %/,$(wildcard */)))) || exit; \
	 if [ -n "$$unformatted" ]; then echo "not gofmt-ed:"; echo "$$unformatted"; exit 1; fi
	$(GO) vet -tags network,scale,image ./...
	$(GO) tool staticcheck -tags network,scale,image ./...

# Every fuzz target of every package, one after the other.
fuzz-short: FUZZTIME = 5000x
fuzz fuzz-short:
	@$(GO) list -f '{{.Dir}}{{range .TestGoFiles}} {{.}}{{end}}{{range .XTestGoFiles}} {{.}}{{end}}' ./... | \
	while read -r dir files; do \
	  for f in $$files; do \
	    for target in $$(sed -n 's/^func \(Fuzz[A-Za-z0-9_]*\)(.*/\1/p' "$$dir/$$f"); do \
	      (cd "$$dir" && $(GO) test -run '^$$' -fuzz "^$$target\$$" -fuzztime $(FUZZTIME) -fuzzminimizetime 100x .) || exit 1; \
	    done; \
	  done; \
	done

cross:
	@for os in linux darwin freebsd windows; do \
	  echo "build $$os/amd64"; GOOS=$$os GOARCH=amd64 $(GO) build -o /dev/null . || exit 1; \
	  GOOS=$$os GOARCH=amd64 $(GO) vet ./agent/... ./command/... ./gossip/... ./rpc/... ./tlsutil/... || exit 1; \
	done

clean:
	rm -rf bin dist
