package local

import (
	"encoding/json"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/agent/httpapi/handler"
	"lictor/agent/httpapi/reads"
	"lictor/gossip"
)

// memberCache keeps the last member list with its JSON. Serf's list has no version, but
// comparing two lists is much faster than encoding one.
type memberCache struct {
	last atomic.Pointer[encodedMembers]
}

type encodedMembers struct {
	byName map[string]*serf.Member // Serf lists the members in a new order each time
	answer reads.Answer
}

// encode returns the JSON of members. It reuses the answer of the last call if nothing has changed.
func (c *memberCache) encode(members []serf.Member) (*reads.Answer, error) {
	if last := c.last.Load(); last != nil && last.equals(members) {
		return &last.answer, nil
	}
	b, err := json.Marshal(handler.Convert(members, memberOf))
	if err != nil {
		return nil, err
	}
	encoded := &encodedMembers{byName: make(map[string]*serf.Member, len(members)), answer: reads.Answer{Body: b}}
	for i := range members {
		encoded.byName[members[i].Name] = &members[i]
	}
	c.last.Store(encoded)
	return &encoded.answer, nil
}

func (e *encodedMembers) equals(members []serf.Member) bool {
	isChanged := func(m serf.Member) bool {
		known := e.byName[m.Name]
		return known == nil || !sameMember(known, &m)
	}
	return len(members) == len(e.byName) && !slices.ContainsFunc(members, isChanged)
}

func sameMember(a, b *serf.Member) bool {
	versions := func(m *serf.Member) [6]uint8 {
		return [...]uint8{m.ProtocolMin, m.ProtocolMax, m.ProtocolCur, m.DelegateMin, m.DelegateMax, m.DelegateCur}
	}
	// Serf hands out the same map until the tags change. Unlike maps.Equal, DeepEqual does not read such a map.
	return a.Status == b.Status && a.Port == b.Port && a.Addr.Equal(b.Addr) && versions(a) == versions(b) && reflect.DeepEqual(a.Tags, b.Tags)
}

// visibleMembers returns the members that the caller may read, and sets the header that says whether some are left out. The names of
// members of the WAN pool end with their datacenter.
func visibleMembers(w http.ResponseWriter, c *acl.Caller, members []serf.Member, kind gossip.Kind) []serf.Member {
	if c.SeesAll(acl.Node) {
		return members
	}
	var visible []serf.Member
	for _, m := range members {
		node := m.Name
		if kind == gossip.WAN {
			node = strings.TrimSuffix(node, "."+m.Tags["dc"])
		}
		if c.May(acl.Node, node, acl.Read) {
			visible = append(visible, m)
		}
	}
	handler.MarkFiltered(w, len(visible) < len(members), c, acl.Node)
	return visible
}

// Members serves GET /v1/agent/members.
func (a *API) Members(w http.ResponseWriter, r *handler.Request) error {
	c, err := r.Caller()
	if err != nil {
		return err
	}
	if r.URL.RawQuery == "" && c.SeesAll(acl.Node) { // the whole LAN pool, whose JSON is cached
		answer, err := a.members.encode(a.Agent.Members(gossip.LAN))
		if err != nil {
			return err
		}
		return r.WriteAnswer(w, answer)
	}
	kind, segment := gossip.LANOrWAN(r.Params.Flag("wan")), r.Params.Get("segment")
	switch {
	case kind == gossip.WAN && segment != "" && segment != "_all": // Consul's CLI sends _all for both pools
		return handler.Errorf(http.StatusBadRequest, "Cannot provide a segment with wan=true")
	case segment != "" && segment != "_all":
		return handler.Errorf(http.StatusInternalServerError, "Network segments are not supported")
	}
	members := a.Agent.Members(kind)
	if kind == gossip.WAN && members == nil {
		return r.WriteJSON(w, nil) // this agent is not in a WAN pool
	}
	list := handler.Convert(visibleMembers(w, c, members, kind), memberOf)
	matches, err := r.Matcher[api.AgentMember]()
	if err != nil {
		return err
	}
	matching := list[:0]
	for i := range list {
		ok, err := matches(&list[i])
		if err != nil {
			return err
		}
		if ok {
			matching = append(matching, list[i])
		}
	}
	return r.WriteJSON(w, matching)
}
