package dns

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/miekg/dns"

	"lictor/rpc/wire"
)

// The agent may be the only resolver of its machine, so the servers must not take other reverse lookups down with them.
func TestReverseLookupWithoutTheCatalog(t *testing.T) {
	t.Parallel()
	const name, record = "7.0.3.10.in-addr.arpa.", "7.0.3.10.in-addr.arpa. PTR files.example."
	for fault, apply := range map[string]func(*catalog){
		"no servers":           func(c *catalog) { c.fail = wire.ErrNoServers },
		"an unknown token":     func(c *catalog) { c.fail = wire.ErrACLNotFound },
		"a broken connection":  func(c *catalog) { c.fail = errors.New("EOF") },
		"servers that hang":    func(c *catalog) { c.stall = make(chan struct{}) },
		"servers of Consul":    func(c *catalog) { c.fail, c.consulServers = wire.ErrNoServers, true },
		"a server that is cut": func(c *catalog) { c.fail, c.server, c.rights = wire.ErrNoServers, true, "" },
	} {
		runSimulated(t, fault, func(t *testing.T) {
			c := newCatalog(false)
			apply(c)
			s := newServer(t, c)
			if m := handled(t, s, question(name, dns.TypePTR), outsider); m.Rcode != dns.RcodeServerFailure {
				t.Errorf("without a recursor: %v", m)
			}
			useRecursor(s, func(_ context.Context, m *dns.Msg) (*dns.Msg, error) {
				time.Sleep(defaults().RecursorTimeout - time.Millisecond)
				return replying(dns.RcodeSuccess, record)("udp", m), nil
			})
			begun := time.Now()
			m := handled(t, s, question(name, dns.TypePTR), outsider)
			const resolverTimeout = 5 * time.Second
			if !slices.Equal(texts(m.Answer), []string{record}) || time.Since(begun) >= resolverTimeout {
				t.Errorf("after %s: %v", time.Since(begun), m)
			}
		})
	}
}
