package trust

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"
)

// This file tests, before a step makes TLS mandatory, whether the handshakes of this agent with the servers would succeed.

const (
	rehearsalTimeout  = 5 * time.Second
	rehearsalValidity = 5 * time.Minute // a client agent does not repeat a successful rehearsal within this time
	// maxAgentsForFullRehearsal is the number of agents up to which a client agent tries all servers.
	maxAgentsForFullRehearsal = 512
)

// rehearse calls Reconciler.rehearse, unless this is a client agent whose recent rehearsal succeeded with the same certificates and
// servers. The steps sending and strict need the same handshakes, and repeating them would be a third of the servers' load.
func (f *follower) rehearse(ctx context.Context) []string {
	rec := f.rec
	servers := rec.serverAddrs(rec.cfg.Settings().Self.Datacenter)
	slices.Sort(servers)
	certsAndServers := fmt.Sprint(rec.cfg.TLS.RPC().Material, servers)
	if rec.cfg.Server == nil && certsAndServers == f.rehearsed && time.Since(f.rehearsedAt) < rehearsalValidity {
		return nil
	}
	failures := rec.rehearse(ctx)
	if len(failures) == 0 {
		f.rehearsed, f.rehearsedAt = certsAndServers, time.Now()
	}
	return failures
}

// rehearse tries the TLS handshakes that this agent will need once it verifies the servers, and returns the errors. An unreachable
// server is not an error here, because encryption is not the cause.
// A client agent tries the servers of its datacenter, and a server tries those of all datacenters.
func (rec *Reconciler) rehearse(ctx context.Context) []string {
	ctx, cancel := context.WithTimeout(ctx, rehearsalTimeout+spreadWindow(rec.cfg.LAN.NumAlive(), handshakeCost))
	defer cancel()
	dcs := []string{rec.cfg.Settings().Self.Datacenter}
	// In a large cluster, a client tries only one server, if possible the one in use. That shows that the client will not be cut
	// off, and many other clients try each of the other servers.
	if rec.cfg.Server == nil && rec.cfg.LAN.NumAlive() > maxAgentsForFullRehearsal {
		if err := rec.cfg.Conns.RehearseFirst(ctx, rec.cfg.Router.Servers(dcs[0])); err != nil {
			return []string{err.Error()}
		}
		return nil
	}
	if rec.cfg.Server != nil {
		dcs = rec.cfg.Router.Datacenters()
	}
	var mu sync.Mutex // guards failures
	var failures []string
	var tried sync.WaitGroup
	for _, dc := range dcs {
		for _, target := range rec.cfg.Router.Servers(dc) {
			tried.Go(func() {
				if err := rec.cfg.Conns.Rehearse(ctx, target); err != nil {
					mu.Lock()
					defer mu.Unlock()
					failures = append(failures, err.Error())
				}
			})
		}
	}
	tried.Wait()
	slices.Sort(failures)
	return failures
}
