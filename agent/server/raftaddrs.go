package server

import (
	"context"
	"errors"
	"sync"
	"time"

	"lictor/agent/members"
	"lictor/gossip"
	"lictor/rpc"
)

// raftAddrs finds the addresses at which Raft reaches the servers of this datacenter.
// Gossip knows first when a server has moved, but anybody with the gossip key can claim
// that. So raftAddrs asks the server at the new address for its ID. Until the server
// confirms it, the address in the Raft configuration stays in use.
type raftAddrs struct {
	members func() []gossip.Member
	// ask returns the node ID of the server at addr.
	ask func(ctx context.Context, addr string) (id string, err error)

	mu    sync.Mutex // guards asked
	asked map[question]movedTo
}

// question asks whether a server is at its address in gossip, or at the configured one.
type question struct {
	id         string
	configured bool
}

// movedTo is the last new address at which a server was asked for its ID.
type movedTo struct {
	addr    string
	askedAt time.Time
	ok      bool
}

// Raft's heartbeats wait for the answer. So the timeout is short, and a failed attempt is
// not repeated at once.
const (
	movedTimeout = time.Second
	movedRetry   = 5 * time.Second
)

// find returns the address of a server, or false if it is not known. configured is its
// address in the Raft configuration, or "" if it has none there.
func (r *raftAddrs) find(id, configured string) (string, bool) {
	now, taken := "", false
	for _, s := range members.Servers(r.members()) {
		if !s.Answers() {
			continue
		}
		if addr := s.RPCAddr.String(); s.ID == id {
			now = addr
		} else if addr == configured {
			taken = true // another server is there now, which must not get this server's Raft messages
		}
	}
	if now == "" || now == configured || configured == "" || r.confirmed(question{id, false}, now) {
		return now, now != ""
	}
	if taken && !r.confirmed(question{id, true}, configured) {
		return now, true
	}
	return configured, true
}

// confirmed returns whether the server at addr has the ID of the question. It believes a
// server that does not know the question, such as a Consul server, at the address in gossip.
func (r *raftAddrs) confirmed(q question, addr string) bool {
	r.mu.Lock()
	last := r.asked[q]
	known := last.addr == addr && last.ok
	// Another server may come to the configured address at any time.
	if known && !q.configured || time.Since(last.askedAt) < movedRetry {
		r.mu.Unlock()
		return known
	}
	r.asked[q] = movedTo{addr: addr, askedAt: time.Now(), ok: known}
	r.mu.Unlock()

	ctx, cancel := context.WithTimeout(context.Background(), movedTimeout)
	defer cancel()
	is, err := r.ask(ctx, addr)
	other := rpc.RemoteError("")
	ok := err == nil && is == q.id || !q.configured && errors.As(err, &other)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.asked[q] = movedTo{addr: addr, askedAt: time.Now(), ok: ok}
	return ok
}
