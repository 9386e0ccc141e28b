package ui

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/rpc/wire"
)

// This file reads the catalog for pages that must also work during an outage. An ordinary read waits several seconds for a leader, and
// then fails. So a page first asks for the problems of the servers. If there is no leader, it reads from any server, and says so.

// outage means that no leader answers reads.
type outage struct {
	Why        string // one or more sentences
	HasCatalog bool   // a server still answers, with data that may be out of date
	age        time.Duration
}

// AsOf returns when the data on the page was last known to be current, or nil if that is unknown.
func (o *outage) AsOf() *since {
	if o.age <= 0 {
		return nil
	}
	now := time.Now().UTC()
	return &since{now.Add(-o.age), now}
}

// unknown returns the error of a page that has nothing to show about its subject.
func (o *outage) unknown(subject string) error {
	return failure{http.StatusServiceUnavailable, "The state of " + subject + " is unknown. " + o.Why}
}

// diagnosis is the answer of failingPath.
type diagnosis struct {
	Services, Nodes            []unhealthy
	NodesNotRead               int
	Problems, Notices          wire.Problems
	Unanswered, CatalogNotRead bool
	Lost                       *losses
}

// reader makes the reads of one render. It waits for servers that do not answer only once.
type reader struct {
	v *visit
	diagnosis
	outage     *outage // nil if a leader answers
	serversErr error   // why a read has failed; if it is set, no further read is sent to the servers
}

// diagnose asks what fails, and returns a reader that suits the state of the servers. filter selects the failing checks.
func (v *visit) diagnose(filter url.Values) (*reader, error) {
	r := &reader{v: v}
	filter.Set("leader", "") // with discovery_max_stale, the answer would otherwise not say that the leader is missing
	err := v.get(failingPath, withExplain(filter), &r.diagnosis)
	switch {
	case statusOf(err) >= http.StatusInternalServerError && v.inOwnDatacenter(): // gossip still knows something
		r.outage, r.serversErr = &outage{Why: "The servers are not responding: " + err.Error()}, err
	case err != nil:
		return r, err
	case r.Unanswered || r.CatalogNotRead:
		r.outage = &outage{Why: "The servers are not responding.", HasCatalog: !r.CatalogNotRead, age: v.lastAge}
		if len(r.Problems) > 0 {
			r.outage.Why = r.Problems[0].Text
		}
	}
	return r, nil
}

// reader is diagnose for a page that does not need the failing checks. Such a page also works if the diagnosis is refused.
func (v *visit) reader() (*reader, error) {
	r, err := v.diagnose(noEntries("CheckID"))
	if statusOf(err) < http.StatusInternalServerError {
		return r, nil
	}
	return nil, err
}

// lacksCatalog reports whether no server answers, so that only gossip knows anything.
func (r *reader) lacksCatalog() bool { return r.outage != nil && !r.outage.HasCatalog }

// Limits on the requests that are sent during an outage.
const (
	staleReadTimeout = 2 * time.Second
	membersTimeout   = time.Second // the agent may need the servers to check the visitor's token
)

var errNoServers = errors.New("no server is responding")

// get reads from the leader or, during an outage, from any server.
func (r *reader) get(path string, query url.Values, result any) (err error) {
	switch {
	case r.serversErr != nil:
		return r.serversErr
	case r.lacksCatalog():
		return errNoServers
	case r.outage != nil:
		err = r.getStale(path, query, result)
	default:
		err = r.v.get(path, query, result)
	}
	if statusOf(err) >= http.StatusInternalServerError {
		r.serversErr = err
	}
	return err
}

func (r *reader) getStale(path string, query url.Values, result any) error {
	if query == nil {
		query = url.Values{}
	}
	query.Set("stale", "")
	err := r.v.getWithin(staleReadTimeout, path, query, result)
	if errors.Is(err, context.DeadlineExceeded) {
		return errNoServers
	}
	r.outage.age = max(r.outage.age, r.v.lastAge) // the answers may come from different servers
	return err
}

// getSubject is get for the first read of a page. If that read fails during an outage, the page goes on without the catalog: getSubject
// returns nil, and lacksCatalog is true.
func (r *reader) getSubject(path string, result any) error {
	err := r.get(path, nil, result)
	if r.outage != nil && statusOf(err) >= http.StatusInternalServerError {
		r.outage.HasCatalog = false
		return nil
	}
	return err
}

// notFound returns the error for a node or a service that is not in the answer of the servers.
func (r *reader) notFound(subject string) error {
	switch {
	case r.outage != nil:
		return r.outage.unknown(subject)
	case r.v.MayMissSome():
		return failure{http.StatusForbidden, "There is no " + subject + ", or you do not have permission to view it."}
	}
	return failure{http.StatusNotFound, "There is no " + subject + "."}
}

// MayMissSome reports whether ACLs may have hidden something from the visitor. Consul servers do not tell that to a caller without a token.
func (v *visit) MayMissSome() bool { return v.Filtered || !v.u.cfg.NoACLs && !v.HasToken() }

const membersPath = "/v1/agent/members"

// members returns the members of the gossip pool that the visitor may see. This agent knows only those of its datacenter. If it cannot
// check the visitor's token during an outage, the list is empty.
func (r *reader) members() (list []serf.Member, err error) {
	if !r.v.inOwnDatacenter() {
		return nil, nil
	}
	if r.outage != nil || r.serversErr != nil || r.Problems.StopWrites() {
		r.v.getWithin(membersTimeout, membersPath, nil, &list)
		return list, nil
	}
	err = r.v.get(membersPath, nil, &list)
	if denied(err) {
		return nil, nil
	}
	return list, err
}

// downCheck returns the check that stands for a member that gossip knows as failed. Only a leader writes that into the catalog.
func downCheck(node string) wire.FailingCheck {
	return wire.FailingCheck{Node: node, CheckID: wire.SerfHealth, Name: "gossip", Status: wire.HealthCritical, Output: "the agent is not responding"}
}

// withGossip brings the nodes of an outdated catalog up to date with gossip. If there is no catalog, the nodes are the members.
func (r *reader) withGossip(nodes []*node, members []serf.Member) []*node {
	if r.outage == nil {
		return nodes
	}
	byName := map[string]*node{}
	for _, n := range nodes {
		byName[wire.Fold(n.Node)] = n
	}
	for _, m := range members {
		n := byName[wire.Fold(m.Name)]
		if r.lacksCatalog() && m.Status != serf.StatusLeft {
			n = &node{Node: m.Name, Address: m.Addr.String(), gossipRole: "client"}
			if m.Tags["role"] == wire.ConsulService {
				n.gossipRole = "server"
			}
			nodes = append(nodes, n)
		}
		if n == nil {
			continue
		}
		n.Gossip = m.Status.String()
		if m.Status == serf.StatusFailed {
			n.markDown()
		}
	}
	return nodes
}
