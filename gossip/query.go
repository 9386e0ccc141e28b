package gossip

import (
	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"
)

// Query asks all members, or those that params selects. params may be nil. The caller reads the
// response until it is finished. No query may start in another way, because Serf reads this node's address.
func (p *Pool) Query(name string, payload []byte, params *serf.QueryParam) (*serf.QueryResponse, error) {
	p.local.mu.RLock()
	r, err := p.serf().Query(name, payload, params)
	p.local.mu.RUnlock()
	if err == nil {
		p.sendNow()
	}
	return r, err
}

// Limits of sendNow. More members would answer at the same moment, and some answers would be lost.
const (
	maxSentTo  = 256
	maxSentNow = 1024 // bytes
)

// sendNow sends the news that this node has for others to up to maxSentTo of them at once. Gossip also takes
// it to everybody, but that needs several intervals of 200 ms.
func (p *Pool) sendNow() {
	others := p.others()
	news := p.delegates.Delegate.GetBroadcasts(0, maxSentNow)
	for _, m := range others[:min(len(others), maxSentTo)] {
		to := memberlist.Address{Addr: addrPort(&m).String(), Name: m.Name}
		for _, msg := range news {
			if err := p.serf().Memberlist().SendToAddress(to, msg); err != nil {
				p.log.Debug("could not send a message at once", "member", to.Name, "error", err)
			}
		}
	}
}
