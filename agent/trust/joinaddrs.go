package trust

import (
	"context"
	"net"
	"slices"
	"strconv"

	"github.com/hashicorp/go-hclog"
)

// A member without retry_join finds its cluster through the addresses in its membership file. This file keeps them current, because
// the servers may all be replaced between two restarts.

// maxJoinAddrs is how many servers an agent remembers for its next start.
const maxJoinAddrs = 8

// joinAddrs returns the gossip addresses of the other live servers.
func (rec *Reconciler) joinAddrs() []string {
	var addrs []string
	for _, s := range rec.servers() {
		if s.Alive() && s.Name != rec.cfg.Settings().Self.Node {
			addrs = append(addrs, net.JoinHostPort(s.Member.Addr.String(), strconv.Itoa(int(s.Port))))
		}
	}
	slices.Sort(addrs) // so that each call picks the same ones
	return addrs[:min(len(addrs), maxJoinAddrs)]
}

// joinAddrsDuty stores the live servers when one of them is new. The loss of a server changes nothing: after an outage, any server may
// be the first to return.
func (rec *Reconciler) joinAddrsDuty() *duty {
	check := func() *need {
		cfg := rec.cfg.Settings()
		if !cfg.Enrolled {
			return nil
		}
		stored := cfg.Self.JoinAddrs()
		isNew := func(addr string) bool { return !slices.Contains(stored, addr) }
		if hasCreatedCluster := len(stored) == 0; hasCreatedCluster || !slices.ContainsFunc(rec.joinAddrs(), isNew) {
			return nil
		}
		return &need{backoff: insistent}
	}
	return &duty{
		check:      check,
		attempt:    func(context.Context) error { return rec.cfg.Settings().Self.StoreJoinAddrs(rec.joinAddrs()) },
		logFailure: rec.logAt(hclog.Warn, "could not store the addresses of the servers, will try again"),
	}
}
