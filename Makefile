# Two commands do everything on a machine that has only Go and make:
#   make run    builds bin/lictor and starts an encrypted -dev agent
#   make test   runs the tests, in a few minutes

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

.PHONY: all run build release dist test-dist test test-long test-consul test-nomad test-backup test-upgrade test-guides test-fips race flaky screenshots short bench chaos soak lint fuzz cross clean

all: build

# The compiler is silent while it works.
PATIENCE = @test -e bin/lictor || echo "Building bin/lictor. A first build takes a few minutes, and prints nothing meanwhile."

build:
	$(PATIENCE)
	CGO_ENABLED=0 $(GO) build -trimpath -ldflags '$(LDFLAGS)' -o bin/lictor .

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
	CGO_ENABLED=0 $(GO) build -trimpath -ldflags '-s -w $(LDFLAGS)' -o bin/lictor .

# dist writes archives, Linux packages and container images to dist/. The program that makes them
# is a module of its own, so that its dependencies are not Lictor's.
PLATFORMS ?= linux/amd64 linux/arm64 darwin/amd64 darwin/arm64 freebsd/amd64 freebsd/arm64 windows/amd64 windows/arm64
# The packages name somebody to write to: by default the committer of the last commit.
MAINTAINER ?= $(shell git log -1 --format='%cn <%ce>' 2>/dev/null)
export MAINTAINER

dist: release
	rm -rf dist
	$(GO) run -C packaging . -ldflags '-s -w $(LDFLAGS)' -maintainer "$$MAINTAINER" $(PLATFORMS)

# test-dist checks that a second make dist gives the same bytes. Then it installs, upgrades and
# removes the packages in a copy of this machine's root. It needs root, on Debian or Ubuntu.
test-dist: HERE = linux/$(shell $(GO) env GOARCH)
test-dist:
	$(GO) vet -C packaging .
	$(MAKE) --no-print-directory dist PLATFORMS=$(HERE)
	mv dist/SHA256SUMS bin/SHA256SUMS
	$(MAKE) --no-print-directory dist PLATFORMS=$(HERE)
	cmp bin/SHA256SUMS dist/SHA256SUMS
	packaging/test-packages.sh dist/*.deb dist/*.rpm dist/*.oci.tar

run: build
	./bin/lictor agent -dev

# PKG is what make test, make race and make flaky test: make race PKG=./gossip
PKG ?= ./...

# All tests start the program that is built once, before them. Most of them wait half of the time,
# so more packages are tested at once than there are processors, and those that take longest start
# first. The vet checks of go test are left to lint. The seeds of the fuzz targets run as tests.
# A test program with the race detector sleeps before it ends, by default for a second.
LONGEST = ./test ./test/upshift ./test/chaos ./test/api ./test/api/module ./test/dns
ALL      = $(if $(filter ./...,$(PKG)),$(LONGEST)) $(PKG)
TESTS    = $(GO) test -json -vet=off -timeout 30m -p $$(($$(getconf _NPROCESSORS_ONLN) + 1))
PROGRESS = GORACE=atexit_sleep_ms=20 GO='$(GO)' sh test/run.sh

# SHARING has packages whose tests share memory between goroutines, and which are cheap to build and
# run with the race detector: make test does that for them.
SHARING = connlimit|loglimit|rpc

test:
	@echo "Building the program and its tests. A first build takes a few minutes."
	@$(MAKE) --no-print-directory build
	@LICTOR_TEST_BIN=$(CURDIR)/bin $(PROGRESS) $(if $(filter ./...,$(PKG)),sh -c '\
		$(TESTS) -race $$($(GO) list ./... | grep -E "/($(SHARING))$$"); shared=$$?; \
		$(TESTS) -short $(LONGEST) $$($(GO) list ./... | grep -vE "/($(SHARING))$$") && exit $$shared',$(TESTS) $(PKG))

# The tests that make test leaves out for their length (see harness.Long). make race has them, too.
LONG = TestAccessControlInARunningCluster|TestExchange|TestLongLivedCluster|TestClientModule

test-long: build
	@LICTOR_TEST_BIN=$(CURDIR)/bin $(PROGRESS) $(TESTS) ./test ./test/api/module -run '^($(LONG))$$'

# The tests with the real Consul, which make test skips unless the variable is set:
# LICTOR_TEST_CONSUL=/path/to/consul make test-consul
test-consul:
	@test -n "$$LICTOR_TEST_CONSUL" || { echo "Say where Consul is: LICTOR_TEST_CONSUL=/path/to/consul make test-consul"; exit 1; }
	@$(MAKE) --no-print-directory test PKG=./test/consul/...

# Nomad runs a job with a workload identity, in namespaces of its own (Linux): LICTOR_TEST_NOMAD=/path/to/nomad make test-nomad
test-nomad: build
	@test -n "$$LICTOR_TEST_NOMAD" || { echo "Say where Nomad is: LICTOR_TEST_NOMAD=/path/to/nomad make test-nomad"; exit 1; }
	@LICTOR_TEST_BIN=$(CURDIR)/bin $(PROGRESS) $(TESTS) ./test/api -run '^TestNomad$$'

# Backups in a real server with the protocol of S3, and in folders: LICTOR_TEST_SEAWEEDFS=/path/to/weed make test-backup
test-backup: build
	@test -n "$$LICTOR_TEST_SEAWEEDFS" || { echo "Say where SeaweedFS is: LICTOR_TEST_SEAWEEDFS=/path/to/weed make test-backup"; exit 1; }
	@LICTOR_TEST_BIN=$(CURDIR)/bin $(PROGRESS) $(TESTS) ./test -run '^TestBackupIn'

# An upgrade from an older commit, agent by agent. It builds that commit, so it needs the history.
OLD ?= 8190aae

bin/old/$(OLD)/lictor:
	rm -rf bin/old/$(OLD) && mkdir -p bin/old/$(OLD)/src
	git archive $(OLD) | tar -x -C bin/old/$(OLD)/src
	CGO_ENABLED=0 $(GO) build -C bin/old/$(OLD)/src -trimpath -buildvcs=false -o ../lictor .
	rm -rf bin/old/$(OLD)/src

test-upgrade: build bin/old/$(OLD)/lictor
	@LICTOR_TEST_BIN=$(CURDIR)/bin LICTOR_TEST_OLD=$(CURDIR)/bin/old/$(OLD)/lictor $(PROGRESS) $(TESTS) ./test -run '^(TestUpgradeWithAccessControl|TestLongLivedCluster)$$'

# The commands of the guides for operators, as they stand there. Most of the time goes to waiting.
test-guides: build
	@LICTOR_TEST_BIN=$(CURDIR)/bin $(PROGRESS) $(TESTS) ./test -run '^TestOperatorGuides$$' -guides

# The same tests where Go refuses each algorithm that FIPS 140-3 does not approve, in them and in all agents that they start.
# A test that needs such an algorithm skips itself, and says which. They have the frozen module of a release:
# the toolchain's own takes its entropy from the clock, and panics in tests whose clock stands still.
test-fips: export GOFIPS140 = $(FIPS_MODULE)
test-fips: build
	@LICTOR_TEST_BIN=$(CURDIR)/bin $(PROGRESS) $(TESTS) -exec 'env GODEBUG=fips140=only' $(ALL)

# The same tests with the race detector, in them and in all agents that they start.
race:
	$(GO) build -race -ldflags '-s -w' -o bin/race/lictor .
	@LICTOR_TEST_BIN=$(CURDIR)/bin/race $(PROGRESS) $(TESTS) -race $(ALL)

# The same tests N times, while something else takes one processor and keeps the disk busy. At the
# end it lists the slowest tests, and how often each one failed.
N ?= 20

flaky: build
	@LICTOR_TEST_BIN=$(CURDIR)/bin $(PROGRESS) -busy $(N) $(TESTS) -count 1 -ldflags '-s -w' $(ALL)

short:
	$(GO) test ./agent/... ./command/... ./gossip/... ./rpc/... ./tlsutil/...

bench:
	$(GO) run ./test/bench
	$(GO) test -run '^$$' -bench Packet -benchtime 200x -count 3 ./gossip

# Pictures of all web pages, wide and on a phone: with failures, a lost server, 200 clients and two
# datacenters. Some are for docs/pictures. It needs Chromium.
screenshots:
	mkdir -p bin/screenshots
	$(GO) test -count 1 -timeout 30m ./test/pages -run '^TestScreenshots$$' -screenshots $(CURDIR)/bin/screenshots

# A long run of the fault tests; make test has a short one of them. TURNS is how often a
# cluster goes from plaintext to strict, or back, while its agents are killed.
FAULTS ?= 200
TURNS ?= 20

chaos:
	$(GO) test -race -timeout 4h -v ./test/chaos -faults $(FAULTS)
	$(GO) test -race -timeout 1h -v ./test/upshift -run '^TestSecureRandomKills$$' -turns $(TURNS)

# Many reloads of everything that can be reloaded, 50 changes of the gossip key while servers die, the guide's upshifts with a wait at
# each step until it is called safe, the memory of agents after very many different DNS
# names and under large requests and snapshots, and how soon agents that start together
# see each other: 80 real ones, and a thousand over a simulated network. make test and
# make bench run small parts of it.
RELOADS ?= 200
NAMES ?= 10000000

soak:
	$(GO) test -race -timeout 15m -v ./test/upshift -run '^TestClimbByReload$$' -patient
	$(GO) test -race -timeout 1h -v ./test -run '^TestReloads$$' -reloads $(RELOADS)
	$(GO) test -race -timeout 1h -v ./test -run '^TestRotateKeysUnderFire$$' -rotations 50
	$(GO) run ./test/bench soak $(NAMES)
	$(GO) test -timeout 15m -v ./test -run '^(TestMemoryOfRequests|TestHostileSnapshots)$$' -queries 1500 -state 750 -honest 300
	$(GO) test -count 5 -timeout 15m -v ./test -run '^TestAgentsStartTogether$$' -together 80
	$(GO) test -count 20 -timeout 15m -v ./gossip -run '^TestManyMembersStartTogether$$' -within 20s
	$(GO) test -timeout 2h -v ./gossip -run '^TestManyMembersStartTogether$$' -crowd 1000 -within 2s

lint:
	@unformatted=$$(gofmt -l $$(git ls-files -co --exclude-standard '*.go')); \
	 if [ -n "$$unformatted" ]; then echo "not gofmt-ed:"; echo "$$unformatted"; exit 1; fi
	$(GO) vet ./...
	$(GO) tool staticcheck ./...

# Every fuzz target of every package, one after the other.
fuzz:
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
	  echo "build $$os/amd64"; GOOS=$$os GOARCH=amd64 CGO_ENABLED=0 $(GO) build -o /dev/null . || exit 1; \
	  GOOS=$$os GOARCH=amd64 CGO_ENABLED=0 $(GO) vet ./agent/... ./command/... ./gossip/... ./rpc/... ./tlsutil/... || exit 1; \
	done

clean:
	rm -rf bin dist
