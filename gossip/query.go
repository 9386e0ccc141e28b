package gossip

import (
	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"
)

// Query sends a query to all members, or to those that params selects. params may be nil. The caller reads the response
// until it is finished. All queries must go through this method, because its lock prevents a data race with a change of
// tags: see localAddress.
func (p *Pool) Query(name string, payload []byte, params *serf.QueryParam) (*serf.QueryResponse, error) {
	p.local.mu.RLock()
	r, err := p.serf().Query(name, payload, params)
	p.local.mu.RUnlock()
	if err == nil {
		p.sendBroadcastsNow()
	}
	return r, err
}

// Limits of sendBroadcastsNow. With more recipients, too many answers would arrive at the same moment, and some would
// be lost.
const (
	maxDirectRecipients = 256
	maxDirectBytes      = 1024 // bytes
)

// sendBroadcastsNow sends this node's queued broadcasts directly to up to maxDirectRecipients members. Gossip also carries them
// to all members, but needs several intervals of 200 ms for that.
func (p *Pool) sendBroadcastsNow() {
	others := p.otherLiveMembers()
	broadcasts := p.memberlistConfig.Delegate.GetBroadcasts(0, maxDirectBytes)
	for _, m := range others[:min(len(others), maxDirectRecipients)] {
		to := memberlist.Address{Addr: addrPort(&m).String(), Name: m.Name}
		for _, msg := range broadcasts {
			if err := p.serf().Memberlist().SendToAddress(to, msg); err != nil {
				p.log.Debug("could not send a message at once", "member", to.Name, "error", err)
			}
		}
	}
}
