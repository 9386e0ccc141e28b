package route

import (
	"context"
	"time"

	"lictor/internal/sleep"
	"lictor/rpc/client"
)

// This file decides what happens to the calls on a silent connection: one that is still open, but on which nothing arrives
// after a ping (see client/slowserver.go). The router searches for a server that answers. To move a call means to interrupt it,
// so that the router sends it again over another connection.
//
//   - Repeatable and unsent calls move as soon as another connection works, and new calls follow them. If no connection works, they
//     lose nothing by waiting.
//   - A write without an ID cannot move once it is sent, because it may have run. The router can only abandon it, which fails the
//     call. It does that at once if the server has been replaced as the leader, or if gossip has dropped the server. Otherwise it
//     waits for abandonAfter.

const (
	// abandonAfter is how long a ping may go unanswered, while another connection works, before the router abandons the silent
	// connection. In that time TCP sends a lost packet seven times (see socket.RetransmitSteadily), so a lossy network seldom fails a write.
	abandonAfter = 2250 * time.Millisecond
	// searchPause is the time between two searches while calls wait on a silent connection.
	searchPause = 100 * time.Millisecond
)

// poolRouter has the methods of a Router that only its pool calls.
type poolRouter struct{ *Router }

func (r poolRouter) ServerAppeared() <-chan struct{} { return r.serverAppeared.Next() }

func (r poolRouter) Demote(t client.Target) { r.demote(t.Datacenter, t) }

// FailOver moves or abandons the calls of a silent connection. It returns when the server answers, or the connection ends.
func (r poolRouter) FailOver(silence client.Silence) {
	for {
		pause := searchPause
		switch {
		case !silence.HasCalls(): // no call needs another server
		case r.switchToWorkingServer(silence.Context(), silence.Server()):
			someCallsStay := silence.MoveSafeCalls()
			if someCallsStay && silence.Duration() >= abandonAfter {
				silence.Abandon()
			}
		default:
			pause += sleep.Jitter(r.pool.Spread(), 0, 1)
		}
		if !sleep.For(silence.Context(), pause) {
			return
		}
	}
}

// switchToWorkingServer looks for a server that answers in the datacenter of silentServer, and reports whether it has found one.
// The router then prefers that server for later calls, and records the leader that the server names. The silent server is asked
// last, over a new connection, because a firewall may have dropped only the old connection.
func (r *Router) switchToWorkingServer(ctx context.Context, silentServer client.Target) bool {
	dc := silentServer.Datacenter
	servers := append(r.serversExcept(dc, silentServer), silentServer)
	// By the end of this time, each connection that was tried has answered, or is silent and will be replaced in the next search.
	ctx, cancel := context.WithTimeout(ctx, r.pool.DialPatience()+time.Duration(len(servers))*r.searchStagger())
	defer cancel()
	t, leader, err := race(ctx, servers, r.searchStagger(), r.queryLeader)
	if err != nil {
		return false
	}
	r.demote(dc, silentServer)
	r.prefer(dc, t)
	r.SetLeaderAddr(dc, leader)
	return true
}

// searchStagger returns how long the search for a working server waits before it also asks the next server.
func (r *Router) searchStagger() time.Duration { return r.pool.DialPatience() / 5 }

// ReturnTo is called when a silent connection answers after all. Calls come back to it, unless they have found another server,
// or it is retired.
func (r poolRouter) ReturnTo(t client.Target) {
	if servers := r.Servers(t.Datacenter); len(servers) > 0 && !r.pool.IsConnected(servers[0]) && r.pool.IsConnected(t) {
		r.prefer(t.Datacenter, t)
	}
	r.serverAppeared.Raise()
}
