package proof

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/encryption"
	"lictor/agent/members"
	"lictor/gossip"
	"lictor/internal/text/plural"
	rpcprobe "lictor/rpc/probe"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Pool is the part of a gossip pool that Run needs. *gossip.Pool implements it.
type Pool interface {
	Members() []gossip.Member
	// Probe finds out what a member's gossip port accepts.
	Probe(ctx context.Context, m gossip.Member) gossip.ProbeResult
}

// Config configures Run.
type Config struct {
	Node, Datacenter string
	Key              string // fingerprint of the LAN pool's primary key; "" if it has none
	LAN              Pool
	WAN              Pool // nil if the agent is not in a WAN pool
	// Areas returns the members of the agent's network areas. It may be nil. Their gossip uses the port of
	// RPC, so only that is probed.
	Areas  func() []gossip.Member
	TLS    *tlsutil.Configurator
	Source netip.Addr // the address to connect from; zero for any
	// HTTPPort and HTTPSPort are the ports of this agent's API. Run tries them on every
	// member of the LAN pool. Zero or less means not to try.
	HTTPPort, HTTPSPort int
	// APIPorts has the API ports that members of the LAN pool announce, by member name.
	// Run tries them as well, and finds out what they speak. Members that announced
	// nothing are missing from the map.
	APIPorts map[string][]int
	// Apart lists the peers that this agent cannot gossip with at the moment, and why.
	// Run cannot probe members that this agent does not see, and this agent may be the
	// one with the wrong settings. If there are any peers here, the result is never strict.
	Apart []string
	// Says returns a member's own report of its encryption. The member must have presented its certificate to the agent that
	// received the report. There are several reports if it is not clear which one is the member's. Reports that come with an error
	// are only used for their inventory (the list of keys, certificates and listeners). If Says is nil, no member is strict.
	Says func(context.Context, gossip.Member) ([]wire.EncryptionReport, error)
	// Probe probes a TCP port. Nil means rpcprobe.Run.
	Probe func(context.Context, rpcprobe.Config) rpcprobe.Result
}

// ErrBusy is returned if a verification is already running. An agent runs one at a time,
// to limit the load on itself and on the members.
var ErrBusy = errors.New("a verification is already running: wait for it to finish")

// connectTimeout limits one connection.
const connectTimeout = 3 * time.Second

// Pools selects the gossip pools whose members are probed.
type Pools int

// The values of Pools.
const (
	AllPools Pools = iota
	LANOnly
)

// PoolsFor returns the pools that a flag or a field named "LAN only" selects.
func PoolsFor(lanOnly bool) Pools {
	if lanOnly {
		return LANOnly
	}
	return AllPools
}

// Run probes all live members of the LAN pool and, unless pools is LANOnly, of the WAN
// pool and of network areas. It returns an error only if ctx ends first.
func Run(ctx context.Context, cfg Config, pools Pools) (*Report, error) {
	if cfg.Probe == nil {
		cfg.Probe = rpcprobe.Run
	}
	var jobs []*job
	add := func(kind gossip.Kind, pool Pool) {
		for _, gm := range pool.Members() {
			if gm.Status != serf.StatusLeft {
				jobs = append(jobs, &job{pool: pool, member: gm, m: memberOf(gm, kind)})
			}
		}
	}
	add(gossip.LAN, cfg.LAN)
	if cfg.WAN != nil && pools == AllPools {
		add(gossip.WAN, cfg.WAN)
	}
	if cfg.Areas != nil && pools == AllPools {
		probed := map[string]bool{}
		for _, j := range jobs {
			probed[j.m.Node()] = true
		}
		for _, gm := range cfg.Areas() {
			m := memberOf(gm, gossip.Area)
			if gm.Status != serf.StatusLeft && !probed[m.Node()] {
				jobs = append(jobs, &job{member: gm, m: m})
				probed[m.Node()] = true
			}
		}
	}
	cfg.probeAll(ctx, jobs)
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	r := &Report{Node: cfg.Node, Datacenter: cfg.Datacenter, Key: cfg.Key, Members: make([]Member, 0, len(jobs))}
	for _, j := range jobs {
		r.Members = append(r.Members, j.m)
	}
	slices.SortFunc(r.Members, func(a, b Member) int {
		return cmp.Or(strings.Compare(a.Pool, b.Pool), cmp.Compare(serversFirst(a), serversFirst(b)), strings.Compare(a.Name, b.Name))
	})
	r.conclude(cfg, pools)
	return r, nil
}

func serversFirst(m Member) int {
	if m.Server {
		return 0
	}
	return 1
}

func memberOf(gm gossip.Member, kind gossip.Kind) Member {
	tags := members.ParseTags(gm.Tags)
	return Member{
		Name: gm.Name, Datacenter: tags.Datacenter, Pool: kind.String(), Status: gm.Status.String(),
		Address: net.JoinHostPort(gm.Addr.String(), strconv.Itoa(int(gm.Port))), Server: tags.Role == members.RoleServer,
	}
}

// portKind says what a TCP port of a member serves.
type portKind int

const (
	rpcPort portKind = iota
	apiPort
)

// probe probes all ports of one member at the same time. pool is nil for a member of a network area, which has no gossip port.
// It calls portsDone when it waits only for the member's own report.
func (cfg Config) probe(ctx context.Context, pool Pool, gm gossip.Member, m Member, portsDone func()) evidence {
	var found evidence
	var wg, asking sync.WaitGroup
	if pool != nil {
		wg.Go(func() {
			r := pool.Probe(ctx, gm)
			found.gossip = &r
		})
	}
	startTCPProbe := func(result **rpcprobe.Result, port int, kind portKind) {
		wg.Go(func() {
			r := cfg.Probe(ctx, rpcprobe.Config{
				Addr: net.JoinHostPort(gm.Addr.String(), strconv.Itoa(port)), TLS: cfg.TLS, Datacenter: m.Datacenter,
				LocalAddr: cfg.source(gm), HTTPS: kind == apiPort, MemberAPI: kind == apiPort, Timeout: connectTimeout,
			})
			*result = &r
		})
	}
	// The servers of this datacenter are in both pools. Check their settings and RPC port
	// only once.
	isFirstPoolOfMember := m.Pool == gossip.LAN.String() || m.Datacenter != cfg.Datacenter
	if isFirstPoolOfMember {
		found.selfReport = &selfReport{err: errors.New("it was not asked")}
		if cfg.Says != nil {
			asking.Go(func() { found.selfReport.reports, found.selfReport.err = cfg.Says(ctx, gm) })
		}
	}
	if m.Server && isFirstPoolOfMember {
		if port := members.ParseTags(gm.Tags).RPCPort; port > 0 {
			startTCPProbe(&found.rpc, int(port), rpcPort)
		} else {
			found.rpc = &rpcprobe.Result{Behind: rpcprobe.BehindNobody, Err: "it announces no RPC port"}
		}
	}
	var ports []int
	if m.Pool == gossip.LAN.String() {
		ports = cfg.apiPorts(m.Name)
	}
	api := make([]*rpcprobe.Result, len(ports))
	for i, port := range ports {
		startTCPProbe(&api[i], port, apiPort)
	}
	wg.Wait()
	portsDone()
	asking.Wait()
	for i, r := range api {
		found.apiHandshake = cmp.Or(found.apiHandshake, handshakeOf(r))
		// r.Behind says which protocol the port speaks. A port with the number of this agent's HTTPS port is always judged as HTTPS. Any
		// other port that speaks HTTPS is left out if this agent cannot judge its certificate.
		switch {
		case ports[i] == cfg.HTTPSPort, r.Behind == rpcprobe.BehindHTTPS && cfg.judgesHTTPS():
			found.https = append(found.https, r)
		case r.Behind != rpcprobe.BehindHTTPS:
			found.http = append(found.http, r)
		}
	}
	return found
}

// apiPorts returns the ports of a member that may serve its API.
func (cfg Config) apiPorts(name string) []int {
	ports := slices.DeleteFunc(append([]int{cfg.HTTPPort, cfg.HTTPSPort}, cfg.APIPorts[name]...), func(port int) bool { return port <= 0 })
	slices.Sort(ports)
	return slices.Compact(ports)
}

// judgesHTTPS returns whether this agent can judge certificates for HTTPS.
func (cfg Config) judgesHTTPS() bool {
	if cfg.HTTPSPort > 0 {
		return true
	}
	return cfg.TLS != nil && cfg.TLS.HTTPS().HasCA
}

// source returns the address to connect to the member from. It is the zero address, which
// means any, if cfg.Source is of the other address family.
func (cfg Config) source(gm gossip.Member) netip.Addr {
	destination, ok := netip.AddrFromSlice(gm.Addr)
	if !ok || cfg.Source.IsUnspecified() || cfg.Source.Unmap().Is4() != destination.Unmap().Is4() {
		return netip.Addr{}
	}
	return cfg.Source
}

// maxNamed is the maximum number of members that one sentence of the verdict names.
const maxNamed = 10

// conclude sets Strict and the verdict from the checks of the members.
func (r *Report) conclude(cfg Config, pools Pools) {
	live, notStrictNodes, unproven, otherDatacenters := map[string]bool{}, map[string]bool{}, map[string]bool{}, map[string]bool{}
	var withUnknownPorts []string
	for _, m := range r.Members {
		if m.Datacenter != cfg.Datacenter {
			otherDatacenters[m.Datacenter] = true
		}
		if m.Status != serf.StatusAlive.String() {
			continue
		}
		if _, reportedPorts := cfg.APIPorts[m.Name]; !reportedPorts && m.Pool == gossip.LAN.String() {
			withUnknownPorts = append(withUnknownPorts, m.Name)
		}
		live[m.Node()] = true
		if m.Unproven() {
			unproven[m.Node()] = true
		} else if !m.Strict {
			notStrictNodes[m.Node()] = true
		}
	}
	maps.DeleteFunc(unproven, func(node string, _ bool) bool { return notStrictNodes[node] })
	r.Strict = len(live) > 0 && len(notStrictNodes) == 0 && len(unproven) == 0 && len(cfg.Apart) == 0
	say := func(format string, args ...any) { r.Verdict = append(r.Verdict, fmt.Sprintf(format, args...)) }
	for _, why := range cfg.Apart[:min(len(cfg.Apart), maxNamed)] {
		say("Not strict: this agent cannot gossip with another one: %s", why)
	}
	switch {
	case r.Strict:
		say("Strict: %s plaintext, other keys and callers without a certificate, in the traffic between agents.",
			plural.Pick(len(live), "the only live member that was tested refuses",
				"all "+plural.Count(len(live), "live member")+" that were tested refuse"))
		if len(live) == 1 {
			say("This covers only this agent, which sees no other live member. If there should be others, lictor members shows why they are missing.")
		}
	case len(notStrictNodes) > 0 || len(live) == 0:
		say("Not strict: %d of %s: %s.", len(notStrictNodes), plural.Count(len(live), "live member"), nameList(slices.Sorted(maps.Keys(notStrictNodes))))
	}
	if len(unproven) > 0 {
		say("Not proven: %d of %s passed all probes, but %s settings are strict: %s.",
			len(unproven), plural.Count(len(live), "live member"),
			plural.Pick(len(unproven), "has not confirmed that its", "have not confirmed that their"),
			nameList(slices.Sorted(maps.Keys(unproven))))
	}
	r.Verdict = append(r.Verdict, r.Limits()...)
	if len(otherDatacenters) > 0 {
		say("Only the servers in %s were tested, not the clients. To test those, run the command on an agent there.",
			nameList(slices.Sorted(maps.Keys(otherDatacenters))))
	}
	switch {
	case pools == LANOnly:
		say("The WAN pool was not tested, because only the LAN pool was requested.")
	case cfg.WAN == nil && len(otherDatacenters) == 0:
		say("The WAN pool was not tested, because this agent is not in it. If there are several datacenters, run the command on a server too.")
	}
	if cfg.Key == "" {
		say("This agent has no gossip key, so it cannot test gossip. To see the next step: lictor encryption status")
	}
	if len(withUnknownPorts) > 0 {
		slices.Sort(withUnknownPorts)
		say("These members did not report their API ports, so only the ports that this agent uses were tried: %s.", nameList(withUnknownPorts))
	}
	if !cfg.judgesHTTPS() {
		say("HTTPS was not tested, because this agent has no CA for it.")
	}
}

// Limits returns the sentences of the verdict that no summary may leave out: which ports take plaintext from the network or prove
// no identity, and which members were not tested.
func (r *Report) Limits() (limits []string) {
	open, plainAPI := encryption.OpenPorts{}, false
	var absent, unverifiable []string
	for _, m := range r.Members {
		if slices.ContainsFunc(m.Checks, func(c Check) bool { return c.Saw == autoEncrypt }) {
			unverifiable = append(unverifiable, m.Name)
		}
		if m.Status != serf.StatusAlive.String() {
			absent = append(absent, fmt.Sprintf("%s (%s, %s)", m.Name, m.Pool, m.Status))
		}
		for _, kind := range m.openListeners() {
			open.Add(kind, m.Name)
			plainAPI = plainAPI || kind == "http"
		}
	}
	if len(open) > 0 {
		limits = append(limits, open.String())
	}
	if plainAPI {
		limits = append(limits, "To serve HTTPS and close plain HTTP to other machines, run on a server: lictor secure "+encryption.CloseHTTP)
	}
	limits = append(limits, encryption.AutoEncryptLimit(unverifiable)...)
	if len(absent) > 0 {
		limits = append(limits, "Not reachable, so not tested: "+nameList(absent)+".")
	}
	return limits
}

// openListeners returns the kinds of listeners that other machines can reach, as the member has stated them.
func (m *Member) openListeners() (kinds []string) {
	if m.Inventory == nil {
		return nil
	}
	for _, l := range m.Inventory.Listeners {
		if !l.Local && !slices.Contains(kinds, l.Kind) {
			kinds = append(kinds, l.Kind)
		}
	}
	return kinds
}

// Node returns a name that is the same for a member in all pools: "<node>.<datacenter>".
func (m Member) Node() string {
	if m.Pool == gossip.LAN.String() {
		return m.Name + "." + m.Datacenter
	}
	return m.Name
}

func nameList(names []string) string {
	if n := len(names) - maxNamed; n > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:maxNamed], ", "), n)
	}
	return strings.Join(names, ", ")
}
