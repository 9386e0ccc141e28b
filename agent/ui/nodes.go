package ui

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/serf/coordinate"

	"lictor/agent/encryption"
	"lictor/rpc/wire"
)

// nodePage is a node with everything that runs on it.
type nodePage struct {
	Name, Address, Version string
	Status                 string // the worst of all checks; "" if there are none
	Server                 bool
	Round                  string              // round-trip time from this agent; "" if it is unknown
	Agent                  *wire.EncryptionRow // what the agent announces; nil if this agent does not know it
	Failed                 []check             // of the node and its services
	Checks                 []check             // of the node itself
	Services               []onNode
	Meta                   map[string]string
}

func (p *nodePage) Mood() string { return moods[p.Status] }

// CertificateMood returns the class for the time that is left for a certificate that nobody renews by itself.
func (p *nodePage) CertificateMood() string {
	if p.Agent.CertIssued {
		return "good"
	}
	return moodOfCertificate(p.Agent, time.Until(p.Agent.CertNotAfter))
}

// onNode is an instance of a service on the node.
type onNode struct{ ID, Service, Address, Status string }

func (s onNode) Mood() string { return moods[s.Status] }

const nodePath = "/v1/internal/ui/node/"

func nodeNews(_ *visit, name string) (string, url.Values) { return nodePath + name, without("Node") }

func (u *UI) node(v *visit, name string) (any, error) {
	if name == "" {
		return nil, failure{http.StatusNotFound, "There is no such page. The page Cluster has a link to each node."}
	}
	var n node
	switch err := v.get(nodePath+name, nil, &n); {
	case statusOf(err) == http.StatusNotFound && v.Filtered:
		return nil, failure{http.StatusForbidden, fmt.Sprintf("There is no node %q, or you may not see it.", name)}
	case statusOf(err) == http.StatusNotFound:
		return nil, failure{http.StatusNotFound, fmt.Sprintf("There is no node %q.", name)}
	case err != nil:
		return nil, err
	}
	p := &nodePage{Name: n.Node, Address: n.Address, Version: n.Meta["consul-version"], Server: n.rpc() != "", Meta: map[string]string{}}
	if len(n.Checks) > 0 {
		p.Status = worst(n.Checks)
	}
	own := n.own()
	p.Failed = failing(n.Checks)
	p.Checks = slices.Concat(failing(own), slices.DeleteFunc(own, func(c check) bool { return c.Status != wire.HealthPassing }))
	for _, s := range n.Services {
		checks := slices.DeleteFunc(slices.Clone(n.Checks), func(c check) bool { return c.ServiceID != "" && c.ServiceID != s.ID })
		p.Services = append(p.Services, onNode{s.ID, s.Service, hostPort(cmp.Or(s.Address, n.Address), s.Port), worst(checks)})
	}
	slices.SortFunc(p.Services, func(a, b onNode) int { return cmp.Or(strings.Compare(a.Mood(), b.Mood()), strings.Compare(a.ID, b.ID)) })
	for name, value := range n.Meta {
		if !strings.HasPrefix(name, "consul-") { // those that agents set for other programs
			p.Meta[name] = value
		}
	}
	if !v.atHome() {
		return p, nil // what follows is only known of this datacenter
	}
	_, members, err := v.agents()
	if err != nil && !denied(err) {
		return nil, err
	}
	for _, row := range encryption.Announced(members) { // without agents that have left
		if row.Node == n.Node {
			p.Agent = &row
		}
	}
	if p.Agent != nil {
		p.Version = cmp.Or(p.Agent.Build, p.Version)
	}
	p.Round = v.distance(n.Node)
	return p, nil
}

// distance returns the round-trip time between this agent and another one, or "" if it is unknown.
func (v *visit) distance(to string) string {
	var ends [2]*coordinate.Coordinate
	for i, name := range []string{v.u.cfg.Node, to} {
		var list []struct{ Coord *coordinate.Coordinate }
		if err := v.get("/v1/coordinate/node/"+name, nil, &list); err != nil || len(list) == 0 { // they may be turned off
			return ""
		}
		ends[i] = list[0].Coord
	}
	if to == v.u.cfg.Node || ends[0] == nil || ends[1] == nil || !ends[0].IsCompatibleWith(ends[1]) {
		return ""
	}
	return fmt.Sprint(ends[0].DistanceTo(ends[1]).Round(10 * time.Microsecond))
}
