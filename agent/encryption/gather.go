package encryption

import (
	"context"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/serf/serf"
	"golang.org/x/time/rate"

	"lictor/agent/members"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
	"lictor/version"
)

// Pool is the part of a gossip pool that a Gatherer needs. *gossip.Pool implements it.
type Pool interface {
	members.Lookup
	NumAlive() int
	DefaultQueryParams() *serf.QueryParam
	Query(name string, payload []byte, params *serf.QueryParam) (*serf.QueryResponse, error)
}

// Config configures a Gatherer. WAN is nil on agents that are not in the WAN pool.
type Config struct {
	Node string // this agent's name
	LAN  Pool
	WAN  interface{ Members() []serf.Member }
	// Self returns this agent's own report.
	Self func() *wire.EncryptionReport
	Log  hclog.Logger
}

const (
	querySpacing  = 250 * time.Millisecond // between the start of two queries, because agents limit how often they answer
	gatherTimeout = 9 * time.Second        // for all queries of one call
)

// RowsTimeout is how long a caller of Rows should wait at least. Rows first waits for a query that has begun earlier, for example for a
// web page, and then runs its own.
const RowsTimeout = 2 * (querySpacing + gatherTimeout)

// Gatherer collects the encryption reports of all agents in the LAN pool. It also answers the queries of other agents for this
// agent's report. Its methods may be called from any goroutine.
type Gatherer struct {
	cfg            Config
	send           sendQuery
	limit          *rate.Limiter // limits how often this agent answers the queries of others
	deliveredRound atomic.Value  // string: the last round in which a server has accepted this agent's report over RPC (see selfreport.go)

	// lock is held while a query runs. It is a channel and not a mutex, so that a caller can stop waiting when its context ends.
	lock      chan struct{}
	lastAsked time.Time                // when the last query began; guarded by lock
	latest    atomic.Pointer[Gathered] // never nil; only the holder of lock changes it
	refresh   chan struct{}            // wakes Run to gather new reports
}

// New returns a Gatherer. It starts nothing.
func New(cfg Config) *Gatherer {
	if cfg.Log == nil {
		cfg.Log = hclog.NewNullLogger()
	}
	g := &Gatherer{cfg: cfg, limit: rate.NewLimiter(answerRate, answerBurst), lock: make(chan struct{}, 1), refresh: make(chan struct{}, 1)}
	g.send = g.queryLAN
	g.latest.Store(&Gathered{})
	return g
}

// Rows returns a row for each agent of the LAN pool, sorted by name, without the agents
// that have left. It waits a few seconds at most for their reports. A row of an agent
// that did not answer has only what the agent's gossip tag says.
//
// The reports are never older than the call: callers that wait at the same time share the
// next query.
func (g *Gatherer) Rows(ctx context.Context) ([]wire.EncryptionRow, error) {
	called := time.Now()
	if !g.acquire(ctx) {
		return nil, ctx.Err()
	}
	defer g.release()
	if latest := g.latest.Load(); latest.Asked.After(called) {
		return slices.Clone(latest.Rows), nil
	}
	rows := g.ask(ctx, func(*wire.EncryptionRow) bool { return true })
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	g.latest.Store(&Gathered{rows, g.lastAsked})
	return slices.Clone(rows), nil
}

// RowsOf is like Rows, but asks only the agents for which wanted is true. wanted gets what their gossip tags say.
func (g *Gatherer) RowsOf(ctx context.Context, wanted func(*wire.EncryptionRow) bool) ([]wire.EncryptionRow, error) {
	if !g.acquire(ctx) {
		return nil, ctx.Err()
	}
	defer g.release()
	rows := g.ask(ctx, wanted)
	return rows, ctx.Err()
}

// acquire takes g.lock. It returns false if ctx ends first.
func (g *Gatherer) acquire(ctx context.Context) bool {
	select {
	case g.lock <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

func (g *Gatherer) release() { <-g.lock }

// Self returns the row of this agent.
func (g *Gatherer) Self() wire.EncryptionRow {
	r := wire.EncryptionRow{Node: g.cfg.Node} // if this agent is no longer in the pool
	if m, found := g.ownMember(); found {
		r = memberRow(m, members.ParseTags(m.Tags))
	}
	ApplyReport(&r, g.cfg.Self())
	return r
}

func (g *Gatherer) ownMember() (_ serf.Member, found bool) {
	for _, m := range g.cfg.LAN.MembersNamed(g.cfg.Node) {
		if m.Name == g.cfg.Node {
			return m, true
		}
	}
	return serf.Member{}, false
}

// Broken returns the damage between this agent, with ownSettings, and each other agent, by that agent's name. It judges only by the
// gossip tags of the other agents, and leaves out tags that may lag. So it detects a premature step at once, seconds before traffic
// fails.
func (g *Gatherer) Broken(ownSettings members.Encryption) map[string]string {
	m, found := g.ownMember()
	if !found {
		return nil
	}
	listMembers := g.cfg.LAN.Members
	if members.TagsMayLag(members.RoleClient, members.PoolSize(g.cfg.LAN)) {
		listMembers = g.cfg.LAN.ServerMembers // the tags of servers never lag
	}
	tags := members.ParseTags(m.Tags)
	tags.Encryption = ownSettings
	rows := append([]wire.EncryptionRow{memberRow(m, tags)}, Announced(listMembers())...)
	g.wanTags(rows)
	// rows[0] is this agent. It is judged together with each other agent in turn.
	out, now := map[string]string{}, time.Now()
	for _, other := range rows {
		if other.Node == g.cfg.Node {
			continue
		}
		if damage := Judge([]wire.EncryptionRow{rows[0], other}, now).Damage; len(damage) > 0 {
			out[other.Node] = damage[0].Node + ": " + damage[0].Why
		}
	}
	return out
}

// ask returns the rows of the pool, with the reports of the wanted agents that answer. The caller holds g.lock.
//
// The cluster may take steps while the agents answer, and a mix of reports from different steps would show damage that does not
// exist. So if the reports were collected over some time and show damage, ask queries the agents that have answered once more.
func (g *Gatherer) ask(ctx context.Context, wanted func(*wire.EncryptionRow) bool) []wire.EncryptionRow {
	if !sleep.For(ctx, querySpacing-time.Since(g.lastAsked)) {
		return nil
	}
	g.lastAsked = time.Now()
	ctx, cancel := context.WithTimeout(ctx, gatherTimeout)
	defer cancel()
	rows := Announced(g.cfg.LAN.Members())
	// An agent without the tag does not know the query.
	mayAnswer := func(r wire.EncryptionRow) bool {
		return r.Source == wire.EncryptionFromTag && r.Status != "failed" && wanted(&r)
	}
	hasAnswered := func(r wire.EncryptionRow) bool { return r.Report != nil }
	spansTime := g.fillRows(ctx, rows, mayAnswer)
	if spansTime && len(Judge(filter(rows, hasAnswered), time.Now()).Damage) > 0 {
		g.fillRows(ctx, rows, hasAnswered)
	}
	g.wanTags(rows)
	own := sync.OnceValue(g.cfg.Self)
	for i, r := range rows {
		if r.Report != nil && r.Report.CAListHashes != nil {
			RestoreCALists(&rows[i], own())
		}
	}
	return rows
}

// fillRows puts new reports into the row of this agent and into the rows that match. spansTime is true if the reports may be from
// different moments.
func (g *Gatherer) fillRows(ctx context.Context, rows []wire.EncryptionRow, match func(wire.EncryptionRow) bool) (spansTime bool) {
	asked := map[string]*wire.EncryptionRow{}
	for i := range rows {
		switch r := &rows[i]; {
		case r.Node == g.cfg.Node:
			ApplyReport(r, g.cfg.Self())
		case match(*r):
			asked[r.Node] = r
		}
	}
	return g.collect(ctx, asked, len(rows))
}

// wanTags fills in the WAN fields of servers without a report, from the tags that they
// announce in the WAN pool.
func (g *Gatherer) wanTags(rows []wire.EncryptionRow) {
	if g.cfg.WAN == nil {
		return
	}
	byName := map[string]members.Encryption{}
	for _, m := range g.cfg.WAN.Members() {
		byName[m.Name] = members.ParseTags(m.Tags).Encryption
	}
	for i := range rows {
		r := &rows[i]
		if t := byName[r.Node+"."+r.Datacenter]; r.Report == nil {
			r.GossipWAN, r.KeyWAN, r.RefusesGossipWAN = t.Gossip.String(), t.Key, t.RefusesGossip
		}
	}
}

// Announced returns what the gossip tags of a pool's members say, sorted by name,
// without the members that have left. It asks nobody. If pool is large, the rows of client agents get TagMayLag.
func Announced(pool []serf.Member) []wire.EncryptionRow {
	rows := make([]wire.EncryptionRow, 0, len(pool))
	for _, m := range pool {
		if m.Status == serf.StatusLeft || m.Status == serf.StatusNone {
			continue
		}
		tags := members.ParseTags(m.Tags)
		r := memberRow(m, tags)
		if tags.Encryption.Known() && members.TagsMayLag(tags.Role, len(pool)) {
			markLagging(&r)
		}
		rows = append(rows, r)
	}
	slices.SortFunc(rows, func(a, b wire.EncryptionRow) int { return strings.Compare(a.Node, b.Node) })
	return rows
}

// markLagging marks a row from a tag that may lag.
func markLagging(r *wire.EncryptionRow) {
	what := "it did not respond in time"
	if r.Status == "failed" {
		what = "it is down"
	}
	r.TagMayLag, r.PlaintextGossip, r.PlaintextRPC = true, nil, nil
	r.Note = what + "; it last announced gossip " + r.Gossip + ", RPC " + r.RPC + ", which may be out of date in a pool of this size"
}

// memberRow returns the row of a member from its gossip tags alone. Its Note explains the lack of a report, until ApplyReport replaces
// it.
func memberRow(m serf.Member, tags members.Tags) wire.EncryptionRow {
	r := wire.EncryptionRow{
		Node: m.Name, ID: tags.ID, Datacenter: tags.Datacenter, Server: tags.Role == members.RoleServer, Build: version.MemberBuild(tags.Build),
		Address: net.JoinHostPort(m.Addr.String(), strconv.Itoa(int(m.Port))), Status: m.Status.String(),
	}
	t := tags.Encryption
	if !t.Known() {
		r.Source, r.Note = wire.EncryptionFromNothing, "it announces no encryption step: an older build, or a different kind of agent"
		if _, announced := m.Tags[members.EncryptionTag]; announced {
			r.Note = "the encryption step that it announces cannot be read: a newer build?"
		}
		if m.Status == serf.StatusFailed {
			r.Note = "it is down, and announced no encryption step"
		}
		return r
	}
	r.Source, r.Note = wire.EncryptionFromTag, "it did not respond in time; this is what it last announced"
	if m.Status == serf.StatusFailed {
		r.Note = "it is down; this is what it last announced"
	}
	r.Gossip, r.Key, r.RPC, r.VerifyServerHostname, r.Certificate = t.Gossip.String(), t.Key, t.RPC.String(), t.Hostname, t.Role
	r.RefusesGossip, r.RefusesRPC, r.PlainAPI = t.RefusesGossip, t.RefusesRPC, t.PlainAPI
	if t.PortsKnown {
		r.PlainPorts = &wire.EncryptionPlainPorts{DNS: t.PlainDNS, Local: t.PlainLocal}
	}
	if t.NotAfter > 0 {
		// The tag has only the day on which the certificate expires. A certificate that the agent renews is short-lived, so assume
		// the last second of that day.
		r.CertNotAfter = time.Unix(int64(t.NotAfter)*24*3600, 0).UTC()
		r.CertIssued = t.Issued
		if t.Issued {
			r.CertNotAfter = r.CertNotAfter.Add(24*time.Hour - time.Second)
		}
	}
	// A tag says only that plaintext was seen recently. AgoSeconds -1 means that the time is unknown.
	if t.PlaintextGossip {
		r.PlaintextGossip = &wire.EncryptionSeen{AgoSeconds: -1}
	}
	if t.PlaintextRPC {
		r.PlaintextRPC = &wire.EncryptionSeen{AgoSeconds: -1}
	}
	return r
}

// ApplyReport copies an agent's report into its row.
func ApplyReport(r *wire.EncryptionRow, report *wire.EncryptionReport) {
	r.Source, r.Note, r.Report, r.TagMayLag = wire.EncryptionFromReport, "", report, false
	r.Gossip, r.Key, r.OtherKeys = report.LAN.Posture, report.LAN.Key, report.LAN.OtherKeys
	r.PlaintextGossip, r.PlaintextRPC = report.LAN.LastPlaintext, report.RPC.LastPlaintext
	r.RefusesGossip, r.RefusesRPC = report.LAN.VerifyIncoming, report.RPC.VerifyIncoming
	if w := report.WAN; w != nil {
		r.GossipWAN, r.KeyWAN, r.OtherWAN, r.RefusesGossipWAN = w.Posture, w.Key, w.OtherKeys, w.VerifyIncoming
	}
	if !mayOmitPlainAPI(report) { // otherwise the value from the tag stays
		r.PlainAPI = len(plainAPI(report)) > 0
	}
	r.PlainPorts = report.PlainPorts
	r.RPC, r.VerifyServerHostname = report.RPC.Posture, report.RPC.VerifyServerHostname
	r.CA, r.OlderCAs, r.Trusts = report.CA, report.OlderCAs, report.Trusts
	r.Certificate, r.CertNotAfter, r.CertIssued = "", time.Time{}, false
	if c := rpcCertificate(report); c != nil {
		r.Certificate, r.CertNotAfter, r.CertIssued = c.Role, c.NotAfter, c.Issued
	}
}

// mayOmitPlainAPI reports whether a listener that serves plain HTTP to other machines may have been cut from the report.
//
// r.Cut alone says little, because every report of a large pool is shortened. But agents put such listeners first in r.API, so one of
// them remains unless the whole list was cut.
func mayOmitPlainAPI(r *wire.EncryptionReport) bool {
	return r.Cut && len(r.API) == 0
}

// Unreachable returns the rows of a datacenter that could not be asked. The first row has
// the reason. The others are the datacenter's servers, with what they announce in the WAN
// pool. If dc is "", the first row stands for all other datacenters.
func Unreachable(dc string, wan []serf.Member, cause error) []wire.EncryptionRow {
	note := "it could not be queried: " + clip(cause.Error(), maxText)
	if members.AwaitsTakeover(cause) {
		note = members.NotTakenOver
	}
	rows := []wire.EncryptionRow{{Datacenter: dc, Source: wire.EncryptionUnreachable, Note: note}}
	seen := map[string]bool{}
	for _, m := range wan {
		if seen[m.Name] {
			continue // a server can be in several pools
		}
		seen[m.Name] = true
		tags := members.ParseTags(m.Tags)
		if tags.Datacenter != dc || m.Status == serf.StatusLeft || m.Status == serf.StatusNone {
			continue
		}
		r := memberRow(m, tags)
		r.Node = strings.TrimSuffix(r.Node, "."+dc)
		// In the WAN pool, the gossip fields of a tag describe WAN gossip.
		r.GossipWAN, r.KeyWAN, r.RefusesGossipWAN = r.Gossip, r.Key, r.RefusesGossip
		r.Gossip, r.Key, r.RefusesGossip, r.PlaintextGossip = "", "", false, nil
		r.Source, r.Note = wire.EncryptionUnreachable, note
		rows = append(rows, r)
	}
	return rows
}
