package leader

import (
	"context"
	"sync"
	"time"

	"lictor/internal/sleep"

	"github.com/hashicorp/serf/serf"
)

// This file tests a reported failure before the leader writes it to the catalog.
//
// Gossip also reports failures of healthy members: an agent that was cut off has declared them failed, and spreads that
// when it is back. A healthy member refutes the report in a moment, but marking it as failed makes its serfHealth
// check critical, which ends its sessions at once. So the leader pings the member first. If the member answers, it gets
// time to refute the report. Pings and their answers carry gossip, which can speed that up.

const (
	failureTestPings = 3 // how many pings a member gets in all, if it answers the first one
	failureTestPause = time.Second
	// pingsAtOnce limits the sockets that pings use, and the answers that arrive at one moment. A ping without an answer
	// takes a second, so this is also the number of failures that can be confirmed in a second.
	pingsAtOnce = 512
)

// failureTests has the failures that are being tested. The tests run in the background, many at the same time. The steps
// for one member are:
//
//  1. memberSync finds the member failed in gossip. It calls confirmOrStart, which starts a test and returns false.
//  2. The test ends without a refutation, and signals ready.
//  3. memberSync.checkChanged calls collect, and looks at the member again. This time, confirmOrStart returns true.
//  4. At its end, checkChanged calls forgetConfirmed.
type failureTests struct {
	contacts  Contacts      // nil if failures are not tested
	pingSlots chan struct{} // a semaphore: it has a value for each ping that waits for its answer
	ready     chan struct{} // has a value after a test has ended

	mu     sync.Mutex              // guards the fields below, and the field isConfirmed of each test
	byName map[string]*failureTest // by the name of the member
	tested []*failureTest          // the tests that have ended since the last call of collect
}

// failureTest is the test of one member's failure.
type failureTest struct {
	member      serf.Member
	cancel      context.CancelFunc
	isConfirmed bool
}

func newFailureTests(contacts Contacts) *failureTests {
	return &failureTests{
		contacts: contacts, pingSlots: make(chan struct{}, pingsAtOnce), ready: make(chan struct{}, 1), byName: map[string]*failureTest{},
	}
}

// confirmOrStart reports whether a member may be marked as failed. If it returns false, the failure is still being tested;
// confirmOrStart starts that test if there is none.
func (ft *failureTests) confirmOrStart(ctx context.Context, member serf.Member) bool {
	if ft.contacts == nil {
		return true
	}
	ft.mu.Lock()
	defer ft.mu.Unlock()
	if test, known := ft.byName[member.Name]; known {
		return test.isConfirmed
	}
	test := &failureTest{member: member}
	ctx, test.cancel = context.WithCancel(ctx)
	ft.byName[member.Name] = test
	go ft.run(ctx, test)
	return false
}

// run performs one test. If the member does not answer the first ping, the test ends at once. If the member answers, it gets
// failureTestPings pauses in which to refute the report. The further pings only carry gossip, so their answers are ignored. A
// refutation cancels ctx (see forget).
func (ft *failureTests) run(ctx context.Context, test *failureTest) {
	if ft.ping(ctx, test.member) {
		for pings := 1; sleep.For(ctx, failureTestPause) && pings < failureTestPings; pings++ {
			go ft.ping(ctx, test.member)
		}
	}
	if ctx.Err() != nil {
		return
	}
	ft.mu.Lock()
	defer ft.mu.Unlock()
	ft.tested = append(ft.tested, test)
	sleep.Wake(ft.ready)
}

// ping reports whether the member answers. It first waits until fewer than pingsAtOnce pings are running, and returns false if
// ctx ends meanwhile.
func (ft *failureTests) ping(ctx context.Context, member serf.Member) bool {
	select {
	case ft.pingSlots <- struct{}{}:
	case <-ctx.Done():
		return false
	}
	defer func() { <-ft.pingSlots }()
	return ft.contacts.Answers(member)
}

// collect returns the members whose test has ended without a refutation. Their failures count as confirmed until
// forgetConfirmed is called.
func (ft *failureTests) collect() (members []serf.Member) {
	ft.mu.Lock()
	defer ft.mu.Unlock()
	for _, test := range ft.tested {
		wasRefuted := ft.byName[test.member.Name] != test
		if !wasRefuted {
			test.isConfirmed = true
			members = append(members, test.member)
		}
	}
	ft.tested = nil
	return members
}

// forget cancels and deletes the tests of these members. Their next failure needs a new test.
func (ft *failureTests) forget(members ...serf.Member) {
	ft.mu.Lock()
	defer ft.mu.Unlock()
	for _, m := range members {
		if test, known := ft.byName[m.Name]; known {
			test.cancel()
			delete(ft.byName, m.Name)
		}
	}
}

// forgetConfirmed is like forget for the result of collect. It keeps the new test of a member that has come back and
// failed again.
func (ft *failureTests) forgetConfirmed(members []serf.Member) {
	ft.mu.Lock()
	defer ft.mu.Unlock()
	for _, m := range members {
		if test, known := ft.byName[m.Name]; known && test.isConfirmed {
			test.cancel()
			delete(ft.byName, m.Name)
		}
	}
}
