//go:build linux && site

// Package site runs a small site with real programs, takes it through the work and the faults of an ordinary week, and lets the programs
// judge the result. Each host is a network namespace with a private address:
//
//	s1, s2, s3    servers with docs/examples/server.hcl, and no other setting
//	docker        a client agent, and containers on a bridge: HAProxy, and 30 instances of the service web
//	app           a client agent, 30 more instances, unbound, nginx, and the holders of two locks
//	monitor       Prometheus, which calls the agents over HTTPS with a saved copy of the CA
//	workstation   the users of HAProxy, unbound and nginx, and curl with a saved copy of the CA
//
// The hosts have the addresses and folders of the manual, so the agents read the files of docs/examples unchanged. addClientSettings lists
// what the clients add for their programs. The programs run the examples of the manual, and the test fails if it leaves one out. The
// instances and the users are goroutines of the test, with their sockets in the namespace of their host.
//
// steps_test.go has the steps. After each change, all programs must come to use exactly the live instances, and lictor health must agree.
// At no time may a request fail, a lock move, or a program drop a live instance or go back to a dead one. The only exceptions are those
// in the step's row. A busy machine is no excuse, so run the test on a quiet one.
//
// A second site runs Consul beside the first, as a control: a failure that both have is probably not Lictor's. The programs must recover
// there, too, but what they notice during a step with an outage is only logged.
//
//	make test-site                       both sites
//	make test-site RUN=lictor/reload     one step of one site
//
// The test needs no root. It fails if user namespaces or one of the programs are missing.
package site

import (
	"fmt"
	"os"
	"testing"

	"lictor/test/harness"
	"lictor/test/harness/isolated"
)

func TestMain(m *testing.M) {
	if isolated.Inside() {
		harness.Parallel(len(products))
		os.Exit(harness.Main(m))
	}
	if err := isolated.Rerun(); err != nil {
		fmt.Fprintln(os.Stderr, "the tests in their namespaces:", err)
		os.Exit(1)
	}
}

func TestSite(t *testing.T) {
	for _, p := range products {
		t.Run(p.name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, p)
			s.run(t, opening)
			for _, step := range steps {
				if step.needsLictor && p.isControl {
					continue
				}
				t.Run(step.name, func(t *testing.T) { s.run(t, step) })
				if s.abandoned {
					t.Fatalf("the site has not recovered from %s, so the remaining steps cannot run", step.name)
				}
			}
		})
	}
}
