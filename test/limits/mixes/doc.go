// Package mixes puts mixes of loads on small machines, and compares this build with the previous release and with Consul.
//
// Each mix gets a new server and a new client agent, with default timers. They see a container's memory limit, which is not enforced: the
// test measures their anonymous resident memory instead. The limit on open files is real. The callers use the client agent from 120 other
// hosts. table_test.go lists the loads and the mixes, and the seed picks their sizes. run_test.go has the steps of a run.
//
// A caller is served only if all its answers are right: a watch returns the new value after a change, a cached answer catches up and never
// goes back, and a body arrives whole. Before a mix's fault, any error or refusal leaves the caller unserved. From the fault on, callers
// retry, except those of cached services and of the recursor. This build must
//
//   - stay within the memory,
//   - serve all writes and session renewals, and keep a lock with its child,
//   - never answer these valid requests with 400,
//   - serve what the previous release serves within the machine's memory and files, and what Consul serves within half of them.
//
// The other two programs run only if this build leaves a caller unserved, and only until they outgrow their share of the machine.
//
//	make test-mixes                               all mixes, with a new seed
//	make test-mixes SEED=17 RUN=frozen-server     one mix again
//	make test-mixes ARGS=-compare                 always runs all three programs to the end
//	make test-mixes PREVIOUS=c49219dd             compares with another commit
//	make test-mixes AGAINST=c49219dd              tests another commit in place of this build
//
// The test needs Linux with user namespaces and iproute2, but no root. It leaves out access control, encrypted RPC, and failover between
// servers. Consul 1.7.3 has no request_limits, so it restarts without them.
package mixes
