package state

import (
	"errors"
	"fmt"
	"iter"
	"slices"

	"lictor/rpc/wire"
)

// SessionCreate adds a session. The session must have an ID, its node and its checks must
// exist, and none of the checks may be critical.
func (s *Store) SessionCreate(idx uint64, sess *wire.Session) error {
	return s.Write(func(w *Write) error { return w.SessionCreate(idx, sess) })
}

// SessionCreate is Store.SessionCreate as part of w.
func (w *Write) SessionCreate(idx uint64, sess *wire.Session) error {
	n := *sess
	if n.ID == "" {
		return errors.New("Missing session")
	}
	switch n.Behavior {
	case "":
		n.Behavior = wire.SessionRelease
	case wire.SessionRelease, wire.SessionDelete:
	default:
		return fmt.Errorf("Invalid Session Behavior setting '%s'", n.Behavior)
	}
	if w.session(n.ID) != nil {
		return fmt.Errorf("session %q exists already", n.ID)
	}
	node := w.node(n.Node)
	if node == nil {
		return ErrMissingNode
	}
	n.Node = node.Node
	for _, id := range n.Checks { // older clients send Checks instead of NodeChecks
		if !slices.Contains(n.NodeChecks, id) {
			n.NodeChecks = append(slices.Clip(n.NodeChecks), id)
		}
	}
	n.Checks = nil
	for id := range sessionChecks(&n) {
		switch c := w.check(n.Node, id); {
		case c == nil:
			return fmt.Errorf("Missing check '%s' registration", id)
		case c.Status == wire.HealthCritical && (w.format1 || c.Type != sessionCheck):
			return fmt.Errorf("Check '%s' is in critical state", id)
		}
	}
	stamp(&n.RaftIndex, 0, idx)
	w.insert(tableSessions, &n)
	w.touch(idx, scopeSessions, scopeNodeSessions+fold(n.Node))
	w.reportSession(idx, &n, wire.HealthPassing, "in force")
	return nil
}

// session returns the session with an ID, or nil. By the rules of format 1, the case of the ID counts.
func (w *Write) session(id string) *wire.Session {
	sess := get[wire.Session](w.Txn, tableSessions, byID, fold(id))
	if sess != nil && w.format1 && sess.ID != id {
		return nil
	}
	return sess
}

// sessionChecks yields the IDs of the checks that a session depends on.
func sessionChecks(s *wire.Session) iter.Seq[string] {
	return func(yield func(string) bool) {
		for _, id := range s.NodeChecks {
			if !yield(id) {
				return
			}
		}
		for _, c := range s.ServiceChecks {
			if !yield(c.ID) {
				return
			}
		}
	}
}

// SessionDestroy ends a session. The keys that it holds are released or deleted, as its
// Behavior says, and nobody can lock them for its LockDelay. Prepared queries that are tied
// to the session are deleted. SessionDestroy does nothing if there is no such session.
func (s *Store) SessionDestroy(idx uint64, id string) error {
	return s.Write(func(w *Write) error { return w.SessionDestroy(idx, id) })
}

// SessionDestroy is Store.SessionDestroy as part of w.
func (w *Write) SessionDestroy(idx uint64, id string) error {
	if sess := w.session(id); sess != nil {
		w.endSession(idx, sess)
	}
	return nil
}

func (w *Write) endSession(idx uint64, sess *wire.Session) {
	w.remove(tableSessions, sess)
	w.touch(idx, scopeSessions, scopeNodeSessions+fold(sess.Node))
	var keys []string
	for e := range list[wire.DirEntry](w.Txn, tableKVS, bySession, fold(sess.ID)) {
		keys = append(keys, e.Key)
		if sess.Behavior == wire.SessionDelete {
			w.deleteEntry(idx, e)
			continue
		}
		n := *e
		n.Session = ""
		w.putEntry(idx, e, &n)
	}
	for q := range list[wire.PreparedQuery](w.Txn, tableQueries, bySession, fold(sess.ID)) {
		w.deleteQuery(idx, q)
	}
	if sess.LockDelay > 0 && len(keys) > 0 && !w.store.replays() {
		w.delays = append(w.delays, heldKeys{keys, sess.LockDelay})
	}
	w.reportSession(idx, sess, wire.HealthCritical, "is invalid")
}

// sessionCheck is the type of checks that say whether there is a session with a certain name.
const sessionCheck = "session"

// reportSession sets the checks of this type that are for a session. Their ModifyIndex stays.
func (w *Write) reportSession(idx uint64, sess *wire.Session, status, what string) {
	if w.format1 || sess.Name == "" {
		return
	}
	for c := range list[wire.HealthCheck](w.Txn, tableChecks, byPrefix, fold(sess.Node)) {
		if c.Type != sessionCheck || c.Definition.SessionName != sess.Name {
			continue
		}
		w.touchCheck(idx, c) // also the scope of its old status
		n := *c
		n.Status, n.Output = status, fmt.Sprintf("Session '%s' %s", sess.ID, what)
		n.Since = w.failingSince(c, &n)
		w.insert(tableChecks, &n)
		w.touchCheck(idx, &n)
	}
}

// endSessionsOf ends the sessions that depend on c.
func (w *Write) endSessionsOf(idx uint64, c *wire.HealthCheck) {
	for sess := range list[wire.Session](w.Txn, tableSessions, byCheck, fold(c.Node), fold(c.CheckID)) {
		if w.format1 && !slices.Contains(slices.Collect(sessionChecks(sess)), c.CheckID) {
			continue
		}
		w.endSession(idx, sess)
	}
}

// SessionGet returns a session. If there is none, it returns nil and the index of the last
// change to any session.
func (s *Store) SessionGet(ws WatchSet, id string) (uint64, *wire.Session) {
	tx := s.read(ws)
	sess := watch[wire.Session](tx, ws, tableSessions, byID, fold(id))
	if sess == nil {
		return lastIndex(tx, nil, scopeSessions), nil
	}
	return sess.ModifyIndex, sess
}

// SessionList returns all sessions, ordered by ID.
func (s *Store) SessionList(ws WatchSet) (uint64, []*wire.Session) {
	tx := s.read(ws)
	idx := lastIndex(tx, ws, scopeSessions)
	return idx, collect(list[wire.Session](tx, tableSessions, byID))
}

// NodeSessions returns the sessions of a node, ordered by ID.
func (s *Store) NodeSessions(ws WatchSet, node string) (uint64, []*wire.Session) {
	tx := s.read(ws)
	name := fold(node)
	_, idx := lastIndexOr(tx, ws, scopeNodeSessions+name, scopeNodesGone)
	return idx, collect(list[wire.Session](tx, tableSessions, byNode, name))
}

// collect is like slices.Collect, but never returns nil.
func collect[T any](seq iter.Seq[*T]) []*T {
	return slices.AppendSeq([]*T{}, seq)
}
