package httpapi

import (
	"encoding/json"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
)

// memberCache keeps the last member list with its JSON. Serf's list has no version, but
// comparing two lists is much faster than encoding one.
type memberCache struct {
	last atomic.Pointer[encodedMembers]
}

type encodedMembers struct {
	members []serf.Member
	json    []byte
}

// encode returns the JSON of members. It reuses the JSON of the last call if nothing has
// changed.
func (c *memberCache) encode(members []serf.Member) ([]byte, error) {
	if e := c.last.Load(); e != nil && slices.EqualFunc(e.members, members, sameMember) {
		return e.json, nil
	}
	b, err := json.Marshal(convert(members, memberOf))
	if err != nil {
		return nil, err
	}
	c.last.Store(&encodedMembers{members: members, json: b})
	return b, nil
}

func sameMember(a, b serf.Member) bool {
	return a.Name == b.Name && a.Status == b.Status && a.Port == b.Port && a.Addr.Equal(b.Addr) &&
		a.ProtocolCur == b.ProtocolCur && a.DelegateCur == b.DelegateCur && maps.Equal(a.Tags, b.Tags)
}

// visibleMembers returns the members that the caller may read, and sets the header that says whether some are left out. The names of
// members of the WAN pool end with their datacenter.
func visibleMembers(w http.ResponseWriter, c *acl.Caller, members []serf.Member, wan bool) []serf.Member {
	if c.SeesAll(acl.Node) {
		return members
	}
	var visible []serf.Member
	for _, m := range members {
		node := m.Name
		if wan {
			node = strings.TrimSuffix(node, "."+m.Tags["dc"])
		}
		if c.May(acl.Node, node, acl.Read) {
			visible = append(visible, m)
		}
	}
	markFiltered(w, len(visible) < len(members), c, acl.Node)
	return visible
}

func (a *API) agentMembers(w http.ResponseWriter, r *request) error {
	c, err := a.caller(r)
	if err != nil {
		return err
	}
	if r.URL.RawQuery == "" && c.SeesAll(acl.Node) { // the whole LAN pool, whose JSON is cached
		const wan = false
		b, err := a.members.encode(a.cfg.Backend.Members(wan))
		if err != nil {
			return err
		}
		return a.writeEncoded(w, r, http.StatusOK, b)
	}
	wan, segment := r.q.flag("wan"), r.q.get("segment")
	switch {
	case wan && segment != "" && segment != "_all": // Consul's CLI sends _all for both pools
		return failure(http.StatusBadRequest, "Cannot provide a segment with wan=true")
	case segment != "" && segment != "_all":
		return failure(http.StatusInternalServerError, "Network segments are not supported")
	}
	members := a.cfg.Backend.Members(wan)
	if wan && members == nil {
		return a.writeJSON(w, r, nil) // this agent is not in a WAN pool
	}
	list := convert(visibleMembers(w, c, members, wan), memberOf)
	matches, err := filterOf[api.AgentMember](r)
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
	return a.writeJSON(w, r, matching)
}
