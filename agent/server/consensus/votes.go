package consensus

import (
	"cmp"
	"net"
	"time"

	"github.com/hashicorp/raft"
)

// This file corrects three ways in which an election can stall: dead pooled connections, a candidate that never forgets
// its leader, and a voter that does not know the candidate.
//
// Followers do not talk to each other, so the pooled connections between them date from an earlier election. The peer
// may have restarted since, or a firewall may have dropped the connection. Raft asks for a vote only once, and each
// dead connection would cost a whole election timeout. So a vote request is repeated on a new connection. That is safe,
// because a server gives the same answer to both requests.

// voteRetryAfter is how long a vote request waits for its response before it is repeated.
const voteRetryAfter = 250 * time.Millisecond

// newUnpooled returns a transport that opens a connection for each message, and accepts none.
func newUnpooled(tc raft.NetworkTransportConfig, s *streams) *raft.NetworkTransport {
	tc.Stream, tc.MaxPool = dialOnly{s, make(chan struct{})}, 0
	return raft.NewNetworkTransportWithConfig(&tc)
}

// dialOnly is a stream layer that only dials. The layer that it wraps closes the connections.
type dialOnly struct {
	*streams
	closed chan struct{}
}

// Dial implements raft.StreamLayer. The connection is not marked as pooled, so closeDialedBefore leaves it open: the
// response of one voter must not abort the request to another.
func (d dialOnly) Dial(addr raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	conn, err := d.connect(addr, timeout)
	if err != nil {
		return nil, err
	}
	return d.outbound(conn, time.Time{})
}

// Accept implements net.Listener.
func (d dialOnly) Accept() (net.Conn, error) {
	<-d.closed
	return nil, net.ErrClosed
}

// Close implements net.Listener. The transport calls it once.
func (d dialOnly) Close() error {
	close(d.closed)
	return nil
}

// askForVote calls ask with the pooled transport. If that call fails or is slow, it also calls ask with the unpooled
// transport. resp gets the first successful response.
func askForVote[Response any](n *Node, resp *Response, ask func(*raft.NetworkTransport, *Response) error) error {
	type result struct {
		resp Response
		err  error
		via  *raft.NetworkTransport
	}
	results := make(chan result, 2)
	try := func(trans *raft.NetworkTransport) {
		r := result{via: trans}
		r.err = ask(trans, &r.resp)
		results <- r
	}
	begun := time.Now()
	n.tasks.Go(func() { try(n.trans) })
	var r result
	pendingCalls := 1 // the unpooled call below
	select {
	case r = <-results:
		if r.err == nil {
			*resp = r.resp
			return nil
		}
	case <-time.After(voteRetryAfter):
		pendingCalls++ // the pooled call may still succeed
	}
	n.tasks.Go(func() { try(n.unpooled) })
	for range pendingCalls {
		r = <-results
		if r.err == nil {
			break
		}
	}
	if r.err == nil && r.via == n.unpooled {
		// The pooled connection was dead. Other old connections may be dead too, and a new leader would send its entries on
		// them.
		n.streams.closeDialedBefore(begun)
	}
	*resp = r.resp
	return r.err
}

// forgetSilentLeader is called before Raft gets a pre-vote request. It handles a server that became a candidate through
// TimeoutNow, and lost that term to another server. Raft notes the winner as its leader, but remains a candidate. Only
// a follower ever forgets its leader, so this candidate would refuse all pre-votes long after the leader has gone.
// If that leader has not been heard recently, forgetSilentLeader makes Raft a follower that knows no leader.
func (n *Node) forgetSilentLeader() error {
	term := n.raft.CurrentTerm()
	leader, _ := n.raft.LeaderWithID()
	if n.raft.State() != raft.Candidate || leader == "" || n.recentLeaderContact() != nil {
		return nil
	}
	return n.deliver(noLeaderHeartbeat(term))
}

// admitCandidate lets Raft consider a candidate whose log is more up to date than this server's, but which is not a
// voter in this server's configuration. The entries that this server lacks may have made the candidate a voter, and it
// may be the only server that can win. Raft would refuse it, and no leader would ever be elected.
//
// So admitCandidate replaces the candidate's id by the id of a known voter. That is safe, because Raft uses the id only
// to look the candidate up, and stores the vote under the candidate's address.
func (n *Node) admitCandidate(candidate *raft.RPCHeader, lastTerm, lastIndex uint64) {
	s, known := n.Server(string(candidate.ID))
	isVoter := known && s.Suffrage == raft.Voter
	if isVoter || len(candidate.ID) == 0 {
		return
	}
	hasNewerLog := cmp.Or(cmp.Compare(lastTerm, n.LastTerm()), cmp.Compare(lastIndex, n.LastIndex())) > 0
	if voters, _ := n.otherVoters(); hasNewerLog && len(voters) > 0 {
		candidate.ID = []byte(voters[0].ID)
	}
}
