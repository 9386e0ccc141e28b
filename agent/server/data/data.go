// Package data has the RPC methods for the data that a cluster stores for its users: nodes, services and checks, keys,
// transactions, sessions, prepared queries and coordinates. It also serves the streams over which client agents follow
// services.
//
// A file with methods lists them at the top, in rows: the name, the right that the token needs, the validation of the
// request, and the handler (see package call). The rights are defined in the files rights_*.go.
package data

import (
	"cmp"
	"context"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/server/access"
	"lictor/agent/server/call"
	"lictor/gossip"
	"lictor/internal/limit"
	"lictor/internal/limit/connlimit"
	"lictor/internal/memory"
	"lictor/internal/refresh"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/subscribe"
	"lictor/rpc/wire"
)

// Duties is the part of the leader's duties that the RPC methods need. The methods call it only while this server is the leader.
type Duties interface {
	// ResetSession starts the TTL of a new session.
	ResetSession(id string, ttl time.Duration)
	// RenewSession restarts the TTL of a session. It returns false if the session is being ended.
	RenewSession(id string, ttl time.Duration) bool
	ClearSession(id string)
	UpdateCoordinate(req *wire.CoordinateUpdateRequest)
}

// Pool is a gossip pool that has servers of other datacenters.
type Pool struct {
	Area string // the ID of the network area, or WANArea
	*gossip.Pool
}

// WANArea is the ID under which the WAN pool is listed with the network areas.
const WANArea = "wan"

// Config configures API. All fields are required, except those that have a default.
type Config struct {
	call.Server
	Duties Duties
	Access *access.ACLSystem
	// Remote returns the pools that have servers of other datacenters.
	Remote func() []Pool

	SessionTTLMin time.Duration // session_ttl_min; the default is 10s
	MaxResponse   int           // limits.max_response_size; the default is wire.DefaultResponseLimit
	// NoStreaming turns off the streams over which client agents follow services.
	NoStreaming bool
	// OpenCalls counts those streams together with the agent's other calls. The default is no limit.
	OpenCalls *connlimit.Calls
	// OnLimit learns of each stream that is refused. It may be nil.
	OnLimit limit.Reporter
	// Subscribe opens a stream to a server of the datacenter that the request names. attempt selects the server that is tried first.
	Subscribe func(ctx context.Context, attempt int, r *subscribe.Request) (*subscribe.Stream, error)
	// FailoverNext is how long a prepared query waits for one datacenter before it also asks the next. The default is
	// 1s. FailoverTotal is the timeout for all datacenters together; the default is 7s.
	FailoverNext, FailoverTotal time.Duration
	// BackupProblem tells Health.Failing whether configured backups are not being made. The function may be nil.
	BackupProblem func() *wire.BackupTrouble
}

// API answers the methods of this package. It is safe for concurrent use.
type API struct {
	cfg       Config
	log       hclog.Logger
	calls     *call.Methods
	encoded   *refresh.Cache[string, encodedAnswer]
	nameLocks lockTable
}

// New returns the API, and adds its methods to calls. It starts no goroutines.
func New(cfg Config, calls *call.Methods) *API {
	cfg.SessionTTLMin = cmp.Or(cfg.SessionTTLMin, sessionTTLMin)
	cfg.MaxResponse = cmp.Or(cfg.MaxResponse, wire.DefaultResponseLimit)
	cfg.FailoverNext = cmp.Or(cfg.FailoverNext, time.Second)
	cfg.FailoverTotal = cmp.Or(cfg.FailoverTotal, 7*time.Second)
	encoded := refresh.New[string, encodedAnswer](refresh.Config{Bytes: memory.EncodedAnswers.Bytes()})
	e := &API{cfg: cfg, log: cfg.Log, calls: calls, encoded: encoded}
	for _, methods := range [][]call.Method{
		e.catalogMethods(), e.dumpMethods(), e.healthMethods(), e.kvsMethods(), e.sessionMethods(),
		e.preparedQueryMethods(), e.txnMethods(), e.coordinateMethods(), e.needsMethods(),
	} {
		for _, m := range methods {
			// All have the same limit, so any name that a write has stored also fits into a request that reads or deletes it.
			calls.Add(m.WithBody(rpcserver.AnyBody))
		}
	}
	return e
}
