//go:build linux && mixes

package mixes

import (
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/miekg/dns"

	"lictor/test/harness"
)

func readCached(r *run, n int) callers {
	c := r.connect(r.client)
	return lookup{
		followed: true,
		valueAt:  address,
		store:    func(version int) { r.storeServices("cached-", n, version) },
		ask: func(caller int) (string, error) {
			route := []string{"catalog", "health"}[caller/2%2]
			var value string
			read := func() (err error) {
				value, _, err = c.readValue(fmt.Sprintf("/v1/%s/service/cached-%d?cached", route, caller))
				return err
			}
			err := read()
			if route == "health" && errors.Is(err, errRefused) { // only a streamed entry is dropped when a server refuses it for its load
				err = r.retry(read)
			}
			return value, err
		},
	}.callers(r, n)
}

func resolveServices(r *run, n int) callers {
	return lookup{
		followed: true,
		valueAt:  address,
		store:    func(version int) { r.storeServices("named-", n, version) },
		ask: func(caller int) (string, error) {
			return r.resolve(fmt.Sprintf("named-%d.service.consul.", caller), dns.TypeA)
		},
	}.callers(r, n)
}

// resolveMissing asks for services that never exist, half over DNS and half with ?cached.
func resolveMissing(r *run, n int) callers {
	c := r.connect(r.client)
	return lookup{
		valueAt: func(int, int) string { return "" },
		ask: func(caller int) (string, error) {
			if caller%2 == 0 {
				return r.resolve(fmt.Sprintf("missing-%d.service.consul.", caller), dns.TypeA)
			}
			value, _, err := c.readValue(fmt.Sprintf("/v1/health/service/missing-%d?cached", caller))
			return value, err
		},
	}.callers(r, n)
}

func resolveQueries(r *run, n int) callers {
	create := func(i int) {
		name := fmt.Sprint("queried-", i)
		r.write(http.MethodPost, "/v1/query", harness.Keys{"Name": name, "Service": harness.Keys{"Service": name}})
	}
	return lookup{
		valueAt: address,
		store: func(version int) {
			r.storeServices("queried-", n, version)
			if version == 1 {
				inParallel(n, create)
			}
		},
		ask: func(caller int) (string, error) {
			return r.resolve(fmt.Sprintf("queried-%d.query.consul.", caller), dns.TypeA)
		},
	}.callers(r, n)
}

// resolveAddresses gives each caller an address to look up. With each version, the address passes to the next node.
func resolveAddresses(r *run, n int) callers {
	ip := func(caller int) string { return fmt.Sprintf("192.168.%d.%d", caller/256, caller%256) }
	node := func(caller, version int) string { return fmt.Sprint("reverse-", (caller+version)%n) }
	return lookup{
		valueAt: func(caller, version int) string { return node(caller, version) + ".node.dc1.consul." },
		store:   func(version int) { inParallel(n, func(i int) { r.storeNode(node(i, version), ip(i)) }) },
		ask: func(caller int) (string, error) {
			name, err := dns.ReverseAddr(ip(caller))
			if err != nil {
				return "", err
			}
			return r.resolve(name, dns.TypePTR)
		},
	}.callers(r, n)
}

// lookup is a read that the client agent may answer from a cache.
type lookup struct {
	// followed is set if the cache must learn of a change without being asked, and must answer throughout a fault.
	followed bool
	valueAt  func(caller, version int) string
	store    func(version int)
	ask      func(caller int) (string, error)
}

// callers returns callers that ask at the start, after each change, and while the server is frozen.
func (l lookup) callers(r *run, n int) callers {
	t := newTally(n)
	seen := make([]int, n) // the version that each caller has
	attempt := r.retry
	if l.followed {
		attempt = func(request func() error) error { return request() }
	}
	// await asks until the answer is current. An answer that is still old after the deadline is wrong.
	await := func(caller int, deadline time.Time) error {
		for {
			var value string
			var asked time.Time
			err := attempt(func() (err error) { asked = time.Now(); value, err = l.ask(caller); return err })
			if err != nil {
				return err
			}
			version, err := r.versionOf(value, caller, l.valueAt)
			switch {
			case err != nil:
				return err
			case version == int(r.version.Load()):
				seen[caller] = version
				return nil
			case version < seen[caller]:
				return fmt.Errorf("%w: caller %d went back from version %d to %d", errWrong, caller, seen[caller], version)
			case asked.After(deadline) || !r.sleep(250*time.Millisecond):
				return fmt.Errorf("%w: caller %d got %s, which was replaced %s before", errWrong, caller, value,
					asked.Sub(r.changedAt).Round(time.Second))
			}
			seen[caller] = version
		}
	}
	mustBeCurrent := func() { t.each(func(caller int) error { return await(caller, r.changedAt) }) }
	catchUp := func() {
		t.each(func(caller int) error {
			// Asking would refresh the entry, so every second caller stays silent until the fault.
			if l.followed && caller%2 == 1 && !r.faulted.Load() {
				return nil
			}
			return await(caller, r.changedAt.Add(patience))
		})
	}
	finish := func() { t.each(func(caller int) error { return await(caller, r.changedAt.Add(patience)) }) }
	return callers{tally: t, store: l.store, start: mustBeCurrent, catchUp: catchUp, whileFrozen: mustBeCurrent, finish: finish}
}
