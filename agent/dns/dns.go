// Package dns answers DNS queries about the nodes and services of the catalog, over UDP
// and TCP. Names, record types and flags are those of Consul.
//
// The server is authoritative for the names below a domain ("consul." by default) and
// below an optional second one, and for the reverse zones. It forwards other questions to
// upstream servers, called recursors, and refuses them if no recursor is configured. It
// reads the catalog through a Source: the agent's own state on a server agent, calls to
// the servers on a client agent.
//
// # Speed
//
// The records of a node or service that was asked for are cached in wire format until the
// Source reports a change. The cache has a budget of memory, and names that do not exist never
// evict names that do.
//
// On a client agent, each query asks a server whether the cached service has changed, unless
// use_cache is set. So the answer is as fresh as one without a cache.
//
// A query that can be answered without waiting is answered by the goroutine that read it. Queries that have to wait for
// servers or recursors get goroutines of their own, as many as fit into a budget of memory (waiting.go).
//
// So a query may be answered in two attempts. In the first, any step that would have to wait returns errWouldBlock. The second attempt
// starts again from the beginning, in a new goroutine, and may wait.
//
// # Protection against abuse
//
// Anyone who can reach the port may send queries. The number of connections, the lengths of names and messages, and all waiting
// times are limited; see limit.go.
//
// The source address of a UDP packet can be forged, to send large answers to a victim. So a public network may receive only three times
// the bytes that it sent. Bytes beyond that count against a per-second budget of the network, and against a budget that all networks
// share. Once a budget is spent, answers are empty and have the TC flag, which makes an honest client repeat its question over TCP. The
// budgets do not apply to the addresses of the site (site.go), or to a client that has returned a DNS cookie (RFC 7873).
//
// Answers are not signed with DNSSEC.
//
// # Differences from Consul
//
// docs/reference/differences.md says where the answers differ.
//
// These oddities are kept for compatibility: the address record of an .addr name is in
// the additional section if another type was asked for; a negative answer for the reverse
// zones has the SOA record of the domain; a question about a node for a type that nodes
// never have gets NODATA even if there is no such node; and an answer with only some of the
// instances has no TC flag without enable_truncate.
package dns

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/miekg/dns"

	"lictor/internal/flight"
	"lictor/internal/limit"
	"lictor/internal/limit/connlimit"
	"lictor/internal/memory"
)

// Config describes a Server. Source, Datacenter, Node, Domain and Settings are required.
type Config struct {
	Source       Source
	Datacenter   string // of this agent
	Node         string // of this agent
	Domain       string // "consul", with or without the final dot
	AltDomain    string
	TranslateWAN bool // translate_wan_addrs
	// Listening has the addresses that the server will listen on. A recursor with one of
	// them is ignored.
	Listening []netip.AddrPort
	// IsMember reports whether an agent of the cluster has the address. It must not block.
	IsMember func(netip.Addr) bool
	Conns    *connlimit.Conns // the agent's count of connections, which includes the sockets to recursors
	// Rights returns a number that changes with the permissions of the token that Source reads with, or 0 if the cache may be used whatever
	// they are. If the token is not valid, the error satisfies wire.RefusedByACLs.
	Rights     func(context.Context) (uint64, error)
	CacheBytes int // 0: the cache's share of the agent's memory
	Limits     limit.Reporter
	Log        hclog.Logger
	Settings   Settings
}

// Settings are the options that Reload can change: dns_config and the recursors. Package config fills the fields by their
// tags, and checks the values. The zero values are not the defaults.
type Settings struct {
	AllowStale         bool                     `key:"dns_config.allow_stale"`
	MaxStale           time.Duration            `key:"dns_config.max_stale"` // maximum age of a stale read
	NodeTTL            time.Duration            `key:"dns_config.node_ttl"`
	ServiceTTL         map[string]time.Duration // by service name in lower case; "web*" matches a prefix, "*" matches all
	EnableTruncate     bool                     `key:"dns_config.enable_truncate"` // set the TC flag if instances were left out
	OnlyPassing        bool                     `key:"dns_config.only_passing"`
	DisableCompression bool                     `key:"dns_config.disable_compression"`
	UDPAnswerLimit     int                      `key:"dns_config.udp_answer_limit"` // maximum number of answers over UDP without EDNS
	ARecordLimit       int                      `key:"dns_config.a_record_limit"`   // address records in one answer; 0: no limit
	NodeMetaTXT        bool                     `key:"dns_config.enable_additional_node_meta_txt"`
	SOA                SOA                      `key:"dns_config.soa"`
	UseCache           bool                     `key:"dns_config.use_cache"`
	CacheMaxAge        time.Duration            `key:"dns_config.cache_max_age"` // 0: no limit
	Recursors          []netip.AddrPort         // in the order in which they are asked
	RandomRecursor     bool                     // recursor_strategy is "random"
	RecursorTimeout    time.Duration            `key:"dns_config.recursor_timeout"` // for each recursor
}

// SOA has the timers of the SOA record, in seconds.
type SOA struct {
	Refresh, Retry, Expire, MinTTL uint32
}

// Server answers queries on any number of listeners. It is safe for concurrent use.
type Server struct {
	cfg      Config
	log      *limitedLog
	zones    []zone // sorted by the length of the name, longest first
	now      func() time.Time
	limits   *limits
	cookies  *cookies
	site     site
	waiting  waitingRoom
	counters counters
	cache    *cache
	lookups  flight.Group[lookup, result]
	// recursions lets clients that ask the same question share one question to the recursors. This also ends loops: a forwarded
	// question that returns to this server through other resolvers waits for its own answer until it times out.
	recursions flight.Group[string, *dns.Msg]
	// scanUntil is when Catalog.AddressOwners is tried again after a server did not know it, in Unix nanoseconds.
	scanUntil atomic.Int64

	reloading sync.Mutex // held while settings is replaced
	settings  atomic.Pointer[generation]
}

// generation is one version of the settings, with the values computed from them. It is immutable. A query keeps the generation with
// which it began, and uses only records of that generation.
type generation struct {
	Settings
	token     *token
	nodeTTL   uint32
	recursors []*resolver // excludes recursors that point to this server itself
}

// zone is a domain that this server answers for.
type zone struct {
	name  string // lower case, with the final dot
	index int    // 0 for Config.Domain, 1 for AltDomain; selects the records in data.sets
}

// New returns a Server, or an error if cfg is invalid. It starts no goroutines.
func New(cfg Config) (*Server, error) {
	if cfg.Source == nil {
		return nil, errors.New("dns: no source")
	}
	if cfg.Log == nil {
		cfg.Log = hclog.NewNullLogger()
	}
	cfg.Conns = cmp.Or(cfg.Conns, connlimit.NewConns(connlimit.NoLimit, nil))
	s := &Server{
		cfg: cfg, log: newLimitedLog(cfg.Log), now: time.Now, limits: newLimits(), cookies: newCookies(),
		site:     site{isMember: cfg.IsMember, interfaceAddrs: net.InterfaceAddrs},
		counters: counters{domain: timer{key: keyDomain}, ptr: timer{key: keyPTR}},
	}
	// DNS has a budget of its own, so that a flood of packets, which needs no token, cannot hold up requests to the API.
	s.waiting = waitingRoom{budget: int(memory.ForRequests() / 2), turnsAt: s.turnsAt, refused: s.reportFull, queues: map[destination]*queue{}}
	for i, d := range []string{cfg.Domain, cfg.AltDomain} {
		if d == "" && i > 0 {
			continue
		}
		name := strings.ToLower(dns.Fqdn(d))
		if _, ok := dns.IsDomainName(name); !ok || name == "." {
			return nil, fmt.Errorf("dns: %.100q is not a domain name", d)
		}
		if !slices.ContainsFunc(s.zones, func(z zone) bool { return z.name == name }) {
			s.zones = append(s.zones, zone{name, i})
		}
	}
	slices.SortStableFunc(s.zones, func(a, b zone) int { return len(b.name) - len(a.name) })
	s.cache = s.newCache()
	s.Reload(cfg.Settings)
	return s, nil
}

// Reload uses settings for all later queries. The cache keeps its data, unless use_cache changes.
func (s *Server) Reload(settings Settings) {
	s.reloading.Lock()
	defer s.reloading.Unlock()
	old := s.settings.Load()
	if old != nil && reflect.DeepEqual(old.Settings, settings) {
		return
	}
	g := &generation{Settings: settings, token: &token{}, nodeTTL: ttlSeconds(settings.NodeTTL)}
	if old != nil {
		g.token = old.token
	}
	for _, r := range settings.Recursors {
		if listensOn(s.cfg.Listening, r) {
			s.log.Warn("ignoring a recursor that is this agent itself, remove it from recursors", "recursor", r)
			continue
		}
		g.recursors = append(g.recursors, &resolver{addr: r, send: exchangeWith})
	}
	s.settings.Store(g)
	if old != nil && old.UseCache != g.UseCache {
		s.cache.entries.Clear() // with use_cache every entry needs a blocking query, and without it none may have one
	}
}

// ttlSeconds converts a duration to a TTL. It rounds down.
func ttlSeconds(d time.Duration) uint32 { return uint32(max(d, 0) / time.Second) }

// nameInZone parses a domain name in lower case. ok is false if it is in none of our zones. For an invalid name in one of our zones, ok
// is true and n.form is formNone.
func (s *Server) nameInZone(domainName string) (z zone, n name, ok bool) {
	for _, z := range s.zones {
		if rest, ok := trimZone(domainName, z.name); ok {
			if labels, valid := splitLabels(rest); valid {
				n = parseName(labels)
			}
			return z, n, true
		}
	}
	return z, n, false
}

// mainZone returns the zone of Config.Domain. Answers for the reverse zones use its names
// and its SOA record.
func (s *Server) mainZone() zone {
	i := slices.IndexFunc(s.zones, func(z zone) bool { return z.index == 0 })
	return s.zones[i]
}

// ttlOf returns the TTL of a service, whose name is in lower case: the TTL of the
// exact name, else that of the longest matching prefix, else 0.
func (s *Settings) ttlOf(service string) uint32 {
	ttl, found := s.ServiceTTL[service]
	for n := len(service); !found && n >= 0 && len(s.ServiceTTL) > 0; n-- {
		ttl, found = s.ServiceTTL[service[:n]+"*"]
	}
	return ttlSeconds(ttl)
}
