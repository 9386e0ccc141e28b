# Makes the packages of a release, and tests them. The Makefile includes this file, so paths begin at the top of the repository.

.PHONY: release dist test-ansible test-dist test-reproducible test-image

# release makes the binary whose size docs/benchmarks.md gives.
# With FIPS=1 it has Go's frozen cryptographic module, and FIPS 140-3 mode is on by default.
FIPS_MODULE ?= v1.0.0
ifeq ($(FIPS),1)
release dist: export GOFIPS140 = $(FIPS_MODULE)
else ifneq ($(filter-out 0,$(FIPS)),)
$(error FIPS must be 1 or 0)
endif

## release: builds bin/lictor without symbols; FIPS=1 builds it for FIPS 140-3
release:
	$(PATIENCE)
	$(GO) build -ldflags '-s -w $(LDFLAGS)' -o bin/lictor .

# The program that makes the packages is a module of its own, so that its dependencies are not Lictor's.
PLATFORMS ?= linux/amd64 linux/arm64 darwin/amd64 darwin/arm64 freebsd/amd64 freebsd/arm64 windows/amd64 windows/arm64
# The packages name somebody to write to: by default the committer of the last commit.
MAINTAINER ?= $(shell git log -1 --format='%cn <%ce>' 2>/dev/null)
export MAINTAINER
PACKAGING = $(GO) run -C packaging . -ldflags '-s -w $(LDFLAGS)' -maintainer "$$MAINTAINER"
# The fingerprint of a key of gpg, which then signs SHA256SUMS and the packages. gpg asks for the passphrase itself.
# It needs GPG_TTY=$(tty) for that, or without a terminal "pinentry-mode loopback" and "passphrase-file FILE" in gpg.conf. Use an RSA
# key, which all versions of rpm verify. "gpg --armor --export FINGERPRINT >lictor.asc" writes the public key.
# Only the command line sets it: in the environment of a build server, this name often holds a private key.
SIGNING_KEY =

## dist: writes archives, Linux packages and container images to dist/
dist: release
	rm -rf dist
	$(PACKAGING) -signing-key '$(SIGNING_KEY)' $(PLATFORMS)

## test-ansible: tests which servers the Ansible role restarts, and which packages it refuses
# It needs root, dpkg, gpg, ansible-core and python3-apt.
test-ansible: build
	packaging/test-ansible.sh bin/lictor

HERE = linux/$(shell $(GO) env GOARCH)

## test-dist: builds the packages, installs and removes them, and runs the images
# It installs, upgrades and removes the packages in a copy of this machine's root. It needs root, on Debian or Ubuntu.
test-dist:
	$(MAKE) --no-print-directory dist PLATFORMS=$(HERE)
	packaging/test-packages.sh dist/lictor_*.deb dist/lictor_*.rpm dist/lictor_*.oci.tar
	packaging/test-consul-package.sh dist "$$LICTOR_TEST_CONSUL"
	$(MAKE) --no-print-directory test-image

## test-reproducible: checks that a second make dist gives the same bytes, and verifies a signed release
test-reproducible:
	$(MAKE) --no-print-directory dist PLATFORMS=$(HERE)
	mv dist/SHA256SUMS bin/SHA256SUMS
	$(MAKE) --no-print-directory dist PLATFORMS=$(HERE)
	cmp bin/SHA256SUMS dist/SHA256SUMS
	packaging/test-signatures.sh $(HERE) $(PACKAGING)

## test-image: runs the images that make dist has written
# It needs root and runc.
test-image:
	LICTOR_TEST_IMAGE=$$(echo $(CURDIR)/dist/lictor-consul_*_linux_$$($(GO) env GOARCH).oci.tar) \
	  $(VERBOSE_TESTS) -tags image -vet=off -count 1 -timeout 30m ./test/image -run '$(RUN)'
