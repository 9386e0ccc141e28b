# The everyday targets. make run and make test need only Go and make. make help lists these and the included targets, from the
# comments that begin with ##. The makefiles must work with GNU make 3.81, which macOS has.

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

# The program, its tests, the linters and older releases are built with the same settings, so that Go compiles each library
# once for all of them. Only the race detector needs cgo, and with it a C compiler.
RACE := CGO_ENABLED=1
override CGO_ENABLED := 0
override GOFLAGS := $(strip -trimpath $(filter-out -trimpath,$(or $(GOFLAGS),$(shell $(GO) env GOFLAGS))))
export CGO_ENABLED GOFLAGS
# The compiler and the linker need less CPU if they collect garbage less often. Tests and their agents keep Go's default.
FAST_TOOLS = -toolexec 'env GOGC=400'

.PHONY: all build run test test-agents race lint vulnerabilities docs clean help

all: build

# The compiler is silent while it works.
PATIENCE = @test -e bin/lictor || echo "Building bin/lictor. A first build takes a few minutes, and prints nothing meanwhile."

## build: builds bin/lictor; make and make all do the same
build:
	$(PATIENCE)
	$(GO) build $(FAST_TOOLS) -ldflags '$(LDFLAGS)' -o bin/lictor .

## run: builds bin/lictor, and starts an encrypted -dev agent
run: build
	./bin/lictor agent -dev

# PKG is what make test, make race and make flaky test: make race PKG=./gossip
# With PKG, make test has the long tests too, and RUN selects some: make test PKG=./test/upgrade RUN=TestExchange
PKG ?= ./...
RUN ?= .

# The tests in test/ start the program that is built once, before them. Most of them wait half of the time,
# so more packages are tested at once than there are processors, and those that take longest start
# first. The vet checks of go test are left to lint. The seeds of the fuzz targets run as tests.
# TESTS does not use Go's cache of results, which does not see all programs that a test starts.
# A test program with the race detector sleeps before it ends, by default for a second.
LONGEST = ./test/encryption ./test/encryption/identity ./test/encryption/upshift ./test/access ./test/operations ./test/hostile \
          ./test/encryption/histories ./test/advice ./test/upgrade ./test/chaos ./test/api ./test/api/module ./test/api/dns
ALL      = $(if $(filter ./...,$(PKG)),$(LONGEST)) $(PKG)
CACHED_TESTS = $(GO) test $(FAST_TOOLS) -json -vet=off -timeout 30m -p $$(($$(getconf _NPROCESSORS_ONLN) + 1))
TESTS    = $(CACHED_TESTS) -count 1
PROGRESS = GORACE=atexit_sleep_ms=20 GO='$(GO)' sh test/run.sh
# go test -v for a stage of test-all, which learns from test/run.sh which tests have run.
VERBOSE_TESTS = $(PROGRESS) -v $(GO) test -json

# $(call packages_without,PATTERNS,PATTERNS) lists the packages of the first patterns that the second do not match.
list_packages    = $(patsubst lictor%,.%,$(shell $(GO) list $1))
packages_without = $(filter-out $(call list_packages,$2),$(call list_packages,$1))

# One test with whole agents for each subject, and the packages that have them.
STORIES = ^(TestClusterFromNothing|TestClientLibrary|TestThreeServersThroughAClient|TestTakeOverAClusterOfConsul|TestNetworkAreas|TestSecureAgentIsAhead|TestCutOffLeaderGivesWay|TestAgentsUseTokens|TestKeySearchRespectsACLs|TestAdviceForDataDir|TestStolenCertificates)$$
STORY_PACKAGES = ./test/encryption/identity ./test/api ./test/api/dns ./test/upgrade ./test/operations ./test/encryption/upshift \
                 ./test/chaos ./test/access ./test/api/pages ./test/advice ./test/hostile
# Each test of these packages is long, or needs Consul or the last release. With -short, linking them would only cost time.
WITHOUT_SHORT_TESTS = ./test/api/module ./test/upgrade/promise ./test/harness/load ./test/consul/curves ./test/consul/routes

## test: tests the program's packages, and each subject once with whole agents; or all of one package: PKG=./gossip RUN=TestJoin
test:
	@echo "Building the program and its tests. A first build takes a few minutes."
	@$(MAKE) --no-print-directory build
ifeq ($(filter ./...,$(PKG)),)
	@LICTOR_TEST_BIN=$(CURDIR)/bin $(PROGRESS) $(TESTS) -run '$(RUN)' $(PKG)
else
	@echo "The tests run without the race detector, which needs a C compiler. make race runs them with it."
	@$(PROGRESS) $(CACHED_TESTS) -short $(call packages_without,./...,./test/...)
	@LICTOR_TEST_BIN=$(CURDIR)/bin $(PROGRESS) $(TESTS) -short -run '$(STORIES)' $(STORY_PACKAGES)
endif

## test-agents: runs the other tests with whole agents, except the long ones
test-agents: build
	@LICTOR_TEST_BIN=$(CURDIR)/bin $(PROGRESS) $(TESTS) -short -skip '$(STORIES)' \
	  $(filter-out $(WITHOUT_SHORT_TESTS),$(LONGEST) $(call list_packages,./test/...))

## race: runs all tests with the race detector, or those of PKG
# The detector is in the tests, and in all agents that they start. It tests one package at a time: with the detector, the
# agents of several packages overload the machine, and their handshakes time out. On a busy machine, test/advice alone takes half an hour.
race:
	$(RACE) $(GO) build $(FAST_TOOLS) -race -ldflags '-s -w' -o bin/race/lictor .
	@$(RACE) LICTOR_TEST_BIN=$(CURDIR)/bin/race $(PROGRESS) $(TESTS) -race -p 1 -timeout 90m $(ALL)

SOURCE_FOLDERS = $(filter-out bin/ dist/,$(filter %/,$(wildcard */)))

TAGS = lint,network,scale,image,site,month,mixes

## lint: runs gofmt, go vet and staticcheck, and checks the manual, the imports, the makefiles and the licenses
# The tests with the tag lint read only source files. The folder packaging is a module of its own.
lint: export GOGC = 400
lint:
	@unformatted=$$(gofmt -l *.go $(SOURCE_FOLDERS)) || exit; \
	 if [ -n "$$unformatted" ]; then echo "not gofmt-ed:"; echo "$$unformatted"; exit 1; fi
	$(GO) vet -tags $(TAGS) ./...
	$(GO) vet -C packaging .
	$(GO) tool staticcheck -tags $(TAGS) ./...
	staticcheck=$$($(GO) tool -n staticcheck) && cd packaging && "$$staticcheck" .
	$(GO) test -tags lint -vet=off -count 1 ./docs ./test
	$(GO) test -C packaging -vet=off -count 1 .
	$(GO) test -tags lint -vet=off -count 1 ./test/advice -run '^(TestAdviceIsListed|TestAdvisedCommandsExist|TestAdvisedSettingsExist|TestTidyingUpSparesJoinTokens)$$'

## vulnerabilities: asks Go's vulnerability database about the code that the program calls
vulnerabilities:
	$(GO) tool -modfile=test/tools.mod govulncheck .

MANUAL_PACKAGES = $(sort $(dir $(shell grep -rl --include='*_test.go' '^func TestManual' $(SOURCE_FOLDERS:%/=./%))))

## docs: writes the generated tables of the manual, and wraps its pages
# Two packages may write the same page, so one runs at a time. test/harness/manual says how a test makes a table.
docs:
	LICTOR_WRITE_DOCS=1 $(GO) test -vet=off -count 1 -p 1 -run '^TestManual' $(MANUAL_PACKAGES)
	$(GO) test -tags lint -vet=off -count 1 ./docs -run '^TestWidth$$' -wrap

## clean: removes bin/ and dist/
clean:
	rm -rf bin dist

## help: prints this list
help:
	@awk 'FNR == 1 { print (NR > 1 ? "\n" : "") FILENAME ":" } \
	  /^## / { target = $$2; sub(/:/, "", target); sub(/^## [^ ]* /, ""); printf "  %-20s%s\n", target, $$0 }' $(MAKEFILE_LIST)

include test/tests.mk
include test/pieces.mk
include packaging/release.mk
