// Package agent is one node of the cluster. It builds the parts of the node, runs them, reloads them, and stops them in reverse order.
// It has no protocol code: each part is a package of its own, and gets only the settings and functions that it needs.
//
// The life of an agent:
//
//	agent.go       the Agent, which holds the parts
//	start.go       New and Start: builds all parts, and then runs them
//	reload.go      prepares, tries and applies new settings
//	reloadfiles.go reloads the operator's files
//	stop.go        Leave and Shutdown
//	lifecycle.go   runs the tasks of the parts
//	restore.go     builds a server's data directory from a snapshot, before its first start
//
// These files build a part, and connect it to the others:
//
//	accesscontrol.go   tokens
//	apis.go            the HTTP API, the web pages and the local RPC
//	calls.go           calls and streams to the servers
//	dns.go             DNS
//	encryption.go      reports about encryption
//	pools.go           the gossip pools, and retry_join
//	services.go        services and checks
//	trust.go           certificates, and joining with a token
//	*settings.go       select the settings of a part from the configuration
//
// These files concern several parts:
//
//	backend.go        what the HTTP API and the local RPC ask of the agent
//	describe.go       the start banner, "lictor info" and /v1/agent/self
//	gossipevents.go   passes gossip events to the parts
//	tags.go           the content of this agent's gossip tags
//	servers.go        hides whether the agent is a server: see serverrole.go and clientrole.go
//	dev.go            what differs with -dev
package agent

import (
	"errors"
	"io"
	"iter"
	"net/netip"
	"sync/atomic"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl/guard"
	"lictor/agent/config"
	"lictor/agent/dns"
	"lictor/agent/encryption"
	"lictor/agent/encryption/changes"
	"lictor/agent/encryption/proof"
	"lictor/agent/encryption/status"
	"lictor/agent/httpapi"
	"lictor/agent/httpapi/sockets"
	"lictor/agent/httpapi/views"
	"lictor/agent/localrpc"
	"lictor/agent/members"
	"lictor/agent/members/announce"
	"lictor/agent/members/areas"
	"lictor/agent/members/calleraddr"
	"lictor/agent/members/join"
	"lictor/agent/members/userevents"
	"lictor/agent/server"
	"lictor/agent/services/registry"
	"lictor/agent/services/watches"
	"lictor/agent/telemetry"
	"lictor/agent/telemetry/audit"
	"lictor/agent/telemetry/checkup"
	"lictor/agent/telemetry/logs"
	"lictor/agent/trust"
	"lictor/agent/trust/datadir"
	"lictor/agent/trust/roster"
	"lictor/gossip"
	"lictor/internal/limit/connlimit"
	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/subscribe"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// ErrStartAgain is wrapped by the ExitError of an agent that needs a restart. The caller must call Shutdown, and then
// create and start a new agent.
var ErrStartAgain = server.ErrStartAgain

// Options are the options of New that are not in the configuration.
type Options struct {
	// Output receives the log, in addition to the log file and syslog. It must not block: see
	// logs.Options.
	Output io.Writer
	// Program is the name by which the program was called, for the log, its file and syslog.
	Program string
	// Load reads the configuration again for a reload. If it is nil, the agent cannot be
	// reloaded.
	Load func() (*config.Config, error)
	// Waits is called if Start has to wait for the servers. The log then says why. It may be
	// nil.
	Waits func()
	// Previous is the agent that has stopped with ErrStartAgain, or nil.
	Previous *Agent
	// Unproven is what Enroll has passed to trust.EnrollOptions.Undecided, or nil.
	Unproven []*roster.Statement
	// AdjustLAN changes the settings of the LAN pool before it is opened. It is nil, except in tests that simulate gossip.
	AdjustLAN func(*gossip.Config)
}

// Agent is one running agent. Its methods may be called from any goroutine once Start has
// returned.
type Agent struct {
	cfg       atomic.Pointer[config.Config]
	load      func() (*config.Config, error)
	onWait    func()               // see Options.Waits
	adjustLAN func(*gossip.Config) // see Options.AdjustLAN
	unproven  []*roster.Statement  // see Options.Unproven
	asConsul  bool                 // the program was called as consul
	earlier   devMemory
	lifecycle lifecycle
	memory    *rpc.Budget // for the requests of all callers

	// Who the agent is.
	dataDir     *datadir.Dir
	nodeID      string
	tls         *tlsutil.Configurator
	trust       *trust.Reconciler
	autoEncrypt *trust.AutoEncrypt // has the certificate of an agent with auto_encrypt.tls
	adoptionKey trust.AdoptionKey  // identifies the private key for which a client agent will request its first certificate
	dev         *trust.Dev         // nil without Node.DevHTTPS. Only with Node.DevKeys is it used for more than HTTPS
	access      *guard.Guard

	// Gossip.
	lan       *gossip.Pool
	wan       *gossip.Pool // nil on clients and if federation is off
	areas     *areas.Set   // nil on clients
	joiner    *join.Joiner
	announcer *announce.Announcer
	events    *userevents.Ring
	directory *members.Directory
	cluster   func() wire.ClusterIdentity // returns the identity of this agent's cluster

	// Calls to the servers.
	conns     *rpcclient.Pool
	router    *rpcroute.Router
	writer    *rpcroute.Writer    // a client agent calls the router through it
	callsFrom *calleraddr.Tracker // the source addresses of this agent's calls
	streams   *subscribe.Client   // streams of service changes from servers
	views     *views.Set          // nil on servers, and without use_streaming_backend

	// These fields hide whether the agent is a server: see servers.go.
	servers servers
	reports roleReports
	role    role

	// What the agent serves.
	openConns *connlimit.Conns // the accepted connections of HTTP, HTTPS, RPC and DNS, gossip streams of non-members, and sockets to recursors
	openCalls *connlimit.Calls // the calls that share those connections
	listeners *sockets.Set
	api       *httpapi.API
	localRPC  *localrpc.Server
	dns       *dns.Server // nil if there is no listener for DNS
	registry  *registry.Registry
	watches   *watches.Set

	// What the agent reports.
	log      *logs.Log
	audit    *audit.Log // nil if it is off
	metrics  *telemetry.Sinks
	checkup  *checkup.Checkup
	examiner *checkup.Examiner

	shownConfig atomic.Pointer[encodedConfig] // see debugConfig

	// The encryption of the cluster.
	gatherer *encryption.Gatherer // collects the encryption reports of the other agents
	status   *status.Reader
	verifier *proof.Verifier
	proofs   proof.Latest    // the latest results of verifier
	trials   *changes.Trials // tries the TLS settings of a reload
}

// pools returns the pools that this agent is in, the LAN pool first.
func (a *Agent) pools() iter.Seq2[gossip.Kind, *gossip.Pool] {
	return func(yield func(gossip.Kind, *gossip.Pool) bool) {
		if yield(gossip.LAN, a.lan) && a.wan != nil {
			yield(gossip.WAN, a.wan)
		}
	}
}

// errNoWAN is returned for a WAN request if this agent is not in a WAN pool.
var errNoWAN = errors.New("this agent is not in a WAN pool: only servers are, and only where ports.serf_wan is on")

func (a *Agent) pool(kind gossip.Kind) (*gossip.Pool, error) {
	if kind == gossip.LAN {
		return a.lan, nil
	}
	if a.wan == nil {
		return nil, errNoWAN
	}
	return a.wan, nil
}

// Members returns the members of a pool. It returns nil for the WAN pool if this agent is
// not in one.
func (a *Agent) Members(kind gossip.Kind) []serf.Member {
	pool, err := a.pool(kind)
	if err != nil {
		return nil
	}
	return pool.Members()
}

// lanLookup implements members.Lookup. It reads Agent.lan on each call, so that parts such as the Raft log can be built before
// the pool is opened.
type lanLookup struct{ a *Agent }

func (l lanLookup) Members() []serf.Member                  { return l.a.lan.Members() }
func (l lanLookup) ServerMembers() []serf.Member            { return l.a.lan.ServerMembers() }
func (l lanLookup) MembersNamed(name string) []serf.Member  { return l.a.lan.MembersNamed(name) }
func (l lanLookup) MembersAt(addr netip.Addr) []serf.Member { return l.a.lan.MembersAt(addr) }
func (l lanLookup) MembersCallingFrom(addr netip.Addr) []serf.Member {
	return l.a.lan.MembersCallingFrom(addr)
}
func (l lanLookup) CountMembers(s ...serf.MemberStatus) int { return l.a.lan.CountMembers(s...) }
