package ui

import (
	"cmp"
	"net/url"
	"slices"
	"time"
)

// This file has the sessions of the cluster, with which programs lock keys. The login sessions of visitors are in login_sessions.go.

// lockSession is a session, as the API shows it.
type lockSession struct {
	ID, Name, Node, TTL, Behavior string
	LockDelay                     time.Duration
	NodeChecks, Checks            []string // a session that Consul before 1.7 has created has only Checks
	ServiceChecks                 []struct{ ID string }
	LockedKeys                    []string // those that the visitor may see; nil if the servers do not tell
}

// keysPerSession is how many of its keys a page names for one session.
const keysPerSession = 20

// KnowsKeys reports whether the servers have said which keys the session has locked.
func (h lockSession) KnowsKeys() bool { return h.LockedKeys != nil }

// Keys returns the first keys that the session has locked, and MoreKeys the number of the others.
func (h lockSession) Keys() []string { return h.LockedKeys[:min(len(h.LockedKeys), keysPerSession)] }
func (h lockSession) MoreKeys() int  { return max(0, len(h.LockedKeys)-keysPerSession) }

// EndsWith returns the IDs of the checks whose failure invalidates the session.
func (h lockSession) EndsWith() []string {
	ids := slices.Concat(h.NodeChecks, h.Checks)
	for _, c := range h.ServiceChecks {
		ids = append(ids, c.ID)
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// lockSessionsOn returns the sessions of a node that the visitor may see, sorted by name.
func (r *reader) lockSessionsOn(node string) (list []lockSession, err error) {
	err = r.get("/v1/session/node/"+node, url.Values{"locks": {""}}, &list)
	slices.SortFunc(list, func(a, b lockSession) int { return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID)) })
	return list, err
}

// lockSession returns the session with the given ID. It returns nil if the session has just ended, or if the visitor may not see it.
func (v *visit) lockSession(id string) *lockSession {
	var list []lockSession
	if err := v.get("/v1/session/info/"+id, nil, &list); err != nil || len(list) == 0 {
		return nil
	}
	return &list[0]
}
