package upshift

import (
	"bytes"
	"fmt"
	"sync"
	"testing"
	"time"

	"lictor/test/harness"
)

// capture counts what agents send each other, and looks for marker in it.
type capture struct {
	mu    sync.Mutex // guards the fields below
	since time.Time  // earlier packets do not count
	flows map[flow]seen
}

// startCapture reads the packets between the agents of a cluster until t is done. If that cannot be done
// here, it returns the reason.
func startCapture(t testing.TB, c *harness.Cluster) (k *capture, why string) {
	t.Helper()
	k = &capture{flows: map[flow]seen{}}
	return k, harness.ReadPackets(t, c, k.add)
}

func (k *capture) add(p *harness.Packet) {
	f := flowOf(p)
	if f.kind == "" {
		return
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if p.Sent.Before(k.since) {
		return
	}
	s := k.flows[f]
	s.packets++
	if i := bytes.Index(p.Payload, []byte(marker)); i >= 0 {
		s.clear++
		s.sample = fmt.Sprintf("%q", p.Payload[max(0, i-40):min(len(p.Payload), i+40)])
	}
	k.flows[f] = s
}

// flowOf returns the flow that a packet belongs to. Its kind is "" if there is none.
func flowOf(p *harness.Packet) flow {
	if pool := p.Gossip(); pool != "" {
		return flow{p.From.Addr().String(), pool}
	}
	switch { // who has dialled decides whether it is TLS
	case p.To.Port() == 8300:
		return flow{p.From.Addr().String(), "RPC"}
	case p.From.Port() == 8300:
		return flow{p.To.Addr().String(), "RPC"}
	}
	return flow{}
}

// reset forgets all packets that were sent until now, also those that have not been read yet.
func (k *capture) reset() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.since = time.Now()
	clear(k.flows)
}

// of is what was seen of one kind of traffic of an agent.
func (k *capture) of(a *harness.Agent, kind string) seen {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.flows[flow{a.IP, kind}]
}
