package server

import (
	"cmp"
	"math"
	"time"
)

const maxMethodName = 256

// Limits bounds the resources of peers. A zero field means its default, which stands at the
// end of the field's comment.
type Limits struct {
	HandshakeTimeout  time.Duration // from accepting a connection to its first complete request header; 5s
	RequestTimeout    time.Duration // to receive a later request, or the body of the first; 10s
	IdleTimeout       time.Duration // between requests on a connection that is one conversation; 60s
	WriteTimeout      time.Duration // to write 1 MiB of a response or frame; 10s
	DrainTimeout      time.Duration // to finish calls on a connection that Recheck refuses; 5s
	MaxConnsPerClient int           // limits.rpc_max_conns_per_client; 100, negative means no limit
	MaxConns          int           // all connections; what Config.Conns has room for
	// MaxPending bounds the connections that have not sent a request header yet. At this limit, each address may still have four
	// such connections. The default is 512.
	MaxPending int
	// The next three limits are optional, and apply in addition to Config.Calls.
	MaxStreams          int // open streams of one session; no limit
	MaxStreamsPerClient int // open streams of all sessions from one address; no limit
	// MaxTotalStreams bounds the open streams of all sessions. For peers that are servers, it replaces the two limits above; no limit.
	MaxTotalStreams int
	HeaderBytes     int // request header; 512
	BodyBytes       int // request body; 1 MiB
	// ReplyBytes is limits.max_response_size: the largest reply body. Lists of keys and the replies to writes are exempt; no limit.
	ReplyBytes int
	// TotalMemory is the size of the budget in bytes, unless Config.Memory has one; 512 MiB. PeerMemory limits the part of one
	// address in that budget, except for servers of this datacenter; no limit. Neither may change after New.
	PeerMemory, TotalMemory int64
}

func (l Limits) withDefaults() Limits {
	l.HandshakeTimeout = cmp.Or(l.HandshakeTimeout, 5*time.Second)
	l.RequestTimeout = cmp.Or(l.RequestTimeout, 10*time.Second)
	l.IdleTimeout = cmp.Or(l.IdleTimeout, time.Minute)
	l.WriteTimeout = cmp.Or(l.WriteTimeout, 10*time.Second)
	l.DrainTimeout = cmp.Or(l.DrainTimeout, 5*time.Second)
	l.MaxConnsPerClient = cmp.Or(l.MaxConnsPerClient, 100)
	l.MaxPending = cmp.Or(l.MaxPending, 512)
	l.MaxStreams = cmp.Or(l.MaxStreams, math.MaxInt)
	l.MaxStreamsPerClient = cmp.Or(l.MaxStreamsPerClient, math.MaxInt)
	l.MaxTotalStreams = cmp.Or(l.MaxTotalStreams, math.MaxInt)
	l.HeaderBytes = cmp.Or(l.HeaderBytes, 512)
	l.BodyBytes = cmp.Or(l.BodyBytes, 1<<20)
	l.TotalMemory = cmp.Or(l.TotalMemory, 512<<20)
	return l
}
