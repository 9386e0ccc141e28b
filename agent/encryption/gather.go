package encryption

import (
	"context"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/serf/serf"
	"golang.org/x/time/rate"

	"lictor/agent/members"
	"lictor/rpc/wire"
	"lictor/version"
)

// QueryName is the name of the gossip query that agents answer with their report.
const QueryName = "lictor:encryption"

// Pool is the part of a gossip pool that a Gatherer needs. *gossip.Pool implements it.
type Pool interface {
	Members() []serf.Member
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

// Limits on the cost of asking and answering.
const (
	answerTimeout = 5 * time.Second // how long to wait for answers
	answerRate    = 5               // answers that this agent gives per second
	answerBurst   = 10
	querySpacing  = 250 * time.Millisecond // between the start of two queries, because agents limit their answers
)

// Gatherer collects the encryption reports of all agents in the LAN pool, and answers
// when other agents ask for this agent's report. Its methods may be called from any
// goroutine.
type Gatherer struct {
	cfg   Config
	limit *rate.Limiter // limits the answers

	// lock guards the fields below, and is held while a query runs. It is a channel and
	// not a mutex, so that a caller can stop waiting when its context ends.
	lock  chan struct{}
	rows  []wire.EncryptionRow
	asked time.Time // when the query for rows began
}

// New returns a Gatherer. It starts nothing.
func New(cfg Config) *Gatherer {
	if cfg.Log == nil {
		cfg.Log = hclog.NewNullLogger()
	}
	return &Gatherer{cfg: cfg, limit: rate.NewLimiter(answerRate, answerBurst), lock: make(chan struct{}, 1)}
}

// Answer handles a gossip query. It returns false if the query is not for a Gatherer. It
// calls respond with this agent's report, unless queries come more often than answerRate.
func (g *Gatherer) Answer(name string, respond func([]byte) error) bool {
	if name != QueryName {
		return false
	}
	if !g.limit.Allow() {
		return true
	}
	b, err := Encode(g.cfg.Self())
	if err == nil {
		err = respond(b)
	}
	if err != nil {
		g.cfg.Log.Debug("could not answer a query for this agent's encryption report", "error", err)
	}
	return true
}

// Rows returns a row for each agent of the LAN pool, sorted by name, without the agents
// that have left. It waits a few seconds at most for their reports. A row of an agent
// that did not answer has only what the agent's gossip tag says.
//
// The reports are never older than the call: callers that wait at the same time share the
// next query.
func (g *Gatherer) Rows(ctx context.Context) ([]wire.EncryptionRow, error) {
	called := time.Now()
	select {
	case g.lock <- struct{}{}:
		defer func() { <-g.lock }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if g.asked.After(called) {
		return slices.Clone(g.rows), nil
	}
	select {
	case <-time.After(querySpacing - time.Since(g.asked)):
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	began := time.Now()
	rows := g.ask(ctx)
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	g.rows, g.asked = rows, began
	return slices.Clone(rows), nil
}

// Self returns the row of this agent.
func (g *Gatherer) Self() wire.EncryptionRow {
	r := wire.EncryptionRow{Node: g.cfg.Node} // if this agent is no longer in the pool
	for _, m := range g.cfg.LAN.Members() {
		if m.Name == g.cfg.Node {
			r = memberRow(m)
		}
	}
	fill(&r, g.cfg.Self())
	return r
}

// Broken returns what is broken between this agent and others, by the name of the other
// agent. It judges only by what all of them announce in their gossip tags. So it finds a step
// that was taken too early at once, while the failures follow seconds later.
func (g *Gatherer) Broken() map[string]string {
	now := time.Now()
	rows := Announced(g.cfg.LAN.Members())
	g.wanTags(rows)
	out := map[string]string{}
	self := slices.IndexFunc(rows, func(r wire.EncryptionRow) bool { return r.Node == g.cfg.Node })
	for i := range rows {
		if i == self || self < 0 {
			continue
		}
		if damage := Judge([]wire.EncryptionRow{rows[self], rows[i]}, now).Damage; len(damage) > 0 {
			out[rows[i].Node] = damage[0].Node + ": " + damage[0].Why
		}
	}
	return out
}

func (g *Gatherer) ask(ctx context.Context) []wire.EncryptionRow {
	rows := Announced(g.cfg.LAN.Members())
	waiting := map[string]*wire.EncryptionRow{}
	for i := range rows {
		r := &rows[i]
		switch {
		case r.Node == g.cfg.Node:
			fill(r, g.cfg.Self())
		case r.Status == "failed":
		case r.Source == wire.EncryptionFromTag:
			waiting[r.Node] = r // an agent without the tag does not know the query
		}
	}
	if len(waiting) > 0 {
		g.query(ctx, waiting)
	}
	g.wanTags(rows)
	return rows
}

// query sends the gossip query and fills the row of each node in waiting with its first valid
// report. It returns when all have answered, or after answerTimeout. The query and each
// answer are single packets, so it asks a second time when half of the time is over.
func (g *Gatherer) query(ctx context.Context, waiting map[string]*wire.EncryptionRow) {
	params := g.cfg.LAN.DefaultQueryParams()
	params.Timeout = min(params.Timeout, answerTimeout)
	first, err := g.cfg.LAN.Query(QueryName, nil, params)
	if err != nil {
		g.cfg.Log.Warn("could not ask the agents for their encryption", "error", err)
		return
	}
	defer first.Close()
	answers := []<-chan serf.NodeResponse{first.ResponseCh(), nil} // nil if there is none, or if it is closed
	again, end := time.After(params.Timeout/2), time.After(params.Timeout)
	for len(waiting) > 0 {
		var r serf.NodeResponse
		var ok bool
		select {
		case <-ctx.Done():
			return
		case <-end:
			return
		case <-again:
			if second, err := g.cfg.LAN.Query(QueryName, nil, params); err == nil {
				defer second.Close()
				answers[1] = second.ResponseCh()
			}
			continue
		case r, ok = <-answers[0]:
			if !ok {
				answers[0] = nil
			}
		case r, ok = <-answers[1]:
			if !ok {
				answers[1] = nil
			}
		}
		if !ok || waiting[r.From] == nil {
			continue
		}
		report, err := Decode(r.Payload)
		if err != nil {
			continue // its row keeps the note that the agent did not answer
		}
		fill(waiting[r.From], report)
		delete(waiting, r.From)
	}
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
// without the members that have left. It asks nobody.
func Announced(pool []serf.Member) []wire.EncryptionRow {
	rows := make([]wire.EncryptionRow, 0, len(pool))
	for _, m := range pool {
		if m.Status == serf.StatusLeft || m.Status == serf.StatusNone {
			continue
		}
		rows = append(rows, memberRow(m))
	}
	slices.SortFunc(rows, func(a, b wire.EncryptionRow) int { return strings.Compare(a.Node, b.Node) })
	return rows
}

func memberRow(m serf.Member) wire.EncryptionRow {
	tags := members.ParseTags(m.Tags)
	r := wire.EncryptionRow{
		Node: m.Name, ID: tags.ID, Datacenter: tags.Datacenter, Server: tags.Role == members.RoleServer, Build: version.MemberBuild(tags.Build),
		Address: net.JoinHostPort(m.Addr.String(), strconv.Itoa(int(m.Port))), Status: m.Status.String(),
	}
	t := tags.Encryption
	if !t.Known() {
		r.Source, r.Note = wire.EncryptionFromNothing, "it announces no posture: an older build, or an agent of another kind"
		if _, announced := m.Tags[members.EncryptionTag]; announced {
			r.Note = "the posture it announces cannot be read: a newer build?"
		}
		if m.Status == serf.StatusFailed {
			r.Note = "it is down, and announced no posture"
		}
		return r
	}
	r.Source, r.Note = wire.EncryptionFromTag, "it did not answer in time; this is what it last announced"
	if m.Status == serf.StatusFailed {
		r.Note = "it is down; this is what it last announced"
	}
	r.Gossip, r.Key, r.RPC, r.VerifyServerHostname, r.Certificate = t.Gossip.String(), t.Key, t.RPC.String(), t.Hostname, t.Role
	r.RefusesGossip, r.RefusesRPC, r.PlainAPI = t.RefusesGossip, t.RefusesRPC, t.PlainAPI
	if t.NotAfter > 0 {
		// The tag has only the day. The certificate may end at any time of that day.
		// One that the agent renews is short, so assume the last second of the day.
		r.CertNotAfter = time.Unix(int64(t.NotAfter)*24*3600, 0).UTC()
		if r.CertIssued = t.Issued; t.Issued {
			r.CertNotAfter = r.CertNotAfter.Add(24*time.Hour - time.Second)
		}
	}
	if t.PlaintextGossip {
		r.PlaintextGossip = &wire.EncryptionSeen{AgoSeconds: -1}
	}
	if t.PlaintextRPC {
		r.PlaintextRPC = &wire.EncryptionSeen{AgoSeconds: -1}
	}
	return r
}

// fill copies an agent's report into its row.
func fill(r *wire.EncryptionRow, report *wire.EncryptionReport) {
	r.Source, r.Note, r.Report = wire.EncryptionFromReport, "", report
	r.Gossip, r.Key, r.OtherKeys = report.LAN.Posture, report.LAN.Key, report.LAN.OtherKeys
	r.PlaintextGossip, r.PlaintextRPC = report.LAN.LastPlaintext, report.RPC.LastPlaintext
	r.RefusesGossip, r.RefusesRPC = report.LAN.VerifyIncoming, report.RPC.VerifyIncoming
	if w := report.WAN; w != nil {
		r.GossipWAN, r.KeyWAN, r.OtherWAN, r.RefusesGossipWAN = w.Posture, w.Key, w.OtherKeys, w.VerifyIncoming
	}
	// A report that was cut may lack a listener, so keep what the tag said.
	r.PlainAPI = len(plainAPI(report)) > 0 || report.Cut && r.PlainAPI
	r.RPC, r.VerifyServerHostname = report.RPC.Posture, report.RPC.VerifyServerHostname
	r.CA, r.OlderCAs, r.Trusts = report.CA, report.OlderCAs, report.Trusts
	r.Certificate, r.CertNotAfter, r.CertIssued = "", time.Time{}, false
	if c := rpcCertificate(report); c != nil {
		r.Certificate, r.CertNotAfter, r.CertIssued = c.Role, c.NotAfter, c.Issued
	}
}

// Unreachable returns the rows of a datacenter that could not be asked; dc is "" for all
// other datacenters. The first row has the reason. The others are the datacenter's
// servers, with what they announce in the WAN pool.
func Unreachable(dc string, wan []serf.Member, why error) []wire.EncryptionRow {
	note := "it could not be asked: " + clip(why.Error(), maxText)
	rows := []wire.EncryptionRow{{Datacenter: dc, Source: wire.EncryptionUnreachable, Note: note}}
	for i, m := range wan {
		if slices.ContainsFunc(wan[:i], func(o serf.Member) bool { return o.Name == m.Name }) {
			continue // a server can be in several pools
		}
		if members.ParseTags(m.Tags).Datacenter != dc || m.Status == serf.StatusLeft || m.Status == serf.StatusNone {
			continue
		}
		r := memberRow(m)
		r.Node = strings.TrimSuffix(r.Node, "."+dc)
		// In the WAN pool, the gossip fields of a tag describe WAN gossip.
		r.GossipWAN, r.KeyWAN, r.RefusesGossipWAN = r.Gossip, r.Key, r.RefusesGossip
		r.Gossip, r.Key, r.RefusesGossip, r.PlaintextGossip = "", "", false, nil
		r.Source, r.Note = wire.EncryptionUnreachable, note
		rows = append(rows, r)
	}
	return rows
}
