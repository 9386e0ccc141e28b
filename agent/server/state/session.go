package state

import (
	"errors"
	"fmt"
	"slices"

	"lictor/rpc/wire"
)

// SessionCreate adds a session. The session must have an ID, its node and its checks must
// exist, and none of the checks may be critical.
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
	for _, id := range sessionChecks(&n) {
		switch c := w.check(n.Node, id); {
		case c == nil:
			return fmt.Errorf("Missing check '%s' registration", id)
		case c.Status == wire.HealthCritical && !w.rules.isSessionCheck(c):
			return fmt.Errorf("Check '%s' is in critical state", id)
		}
	}
	tableSessions.put(w, idx, nil, &n)
	w.touch(idx, scopeNodeSessions+fold(n.Node))
	w.reportSession(idx, &n, wire.HealthPassing, "in force")
	return nil
}

// session returns the session with an ID, or nil.
func (w *Write) session(id string) *wire.Session {
	sess := tableSessions.get(w.Txn, byID, fold(id))
	if sess != nil && !w.rules.sameID(sess.ID, id) {
		return nil
	}
	return sess
}

// sessionChecks returns the IDs of the checks that a session depends on.
func sessionChecks(s *wire.Session) []string {
	ids := slices.Clip(s.NodeChecks)
	for _, c := range s.ServiceChecks {
		ids = append(ids, c.ID)
	}
	return ids
}

// SessionDestroy ends a session. The keys that it holds are released or deleted, as its
// Behavior says, and nobody can lock them for its LockDelay. Prepared queries that are tied
// to the session are deleted. SessionDestroy does nothing if there is no such session.
func (w *Write) SessionDestroy(idx uint64, id string) {
	if sess := w.session(id); sess != nil {
		w.endSession(idx, sess)
	}
}

// dropSession is what a transaction does to delete a session. The keys that it holds stay as they are.
func (w format2) dropSession(idx uint64, sess *wire.Session) {
	tableSessions.delete(w.Write, idx, sess)
	w.touch(idx, scopeNodeSessions+fold(sess.Node))
}

func (w *Write) endSession(idx uint64, sess *wire.Session) {
	format2{w}.dropSession(idx, sess)
	var keys []string
	for e := range tableKVS.list(w.Txn, bySession, fold(sess.ID)) {
		keys = append(keys, e.Key)
		if sess.Behavior == wire.SessionDelete {
			w.deleteEntry(idx, e)
			continue
		}
		n := *e
		n.Session = ""
		w.putEntry(idx, e, &n)
	}
	for q := range tableQueries.list(w.Txn, bySession, fold(sess.ID)) {
		tableQueries.delete(w, idx, q)
	}
	if sess.LockDelay > 0 && len(keys) > 0 && !w.store.replays() {
		w.delays = append(w.delays, heldKeys{keys, sess.LockDelay})
	}
	w.reportSession(idx, sess, wire.HealthCritical, "is invalid")
}

// isSessionCheck reports whether a check says if there is a session with a certain name.
func (format2) isSessionCheck(c *wire.HealthCheck) bool { return c.Type == "session" }

// reportSession sets the checks of this type that are for a session. Their ModifyIndex stays.
func (w *Write) reportSession(idx uint64, sess *wire.Session, status, what string) {
	if sess.Name == "" {
		return
	}
	for c := range tableChecks.list(w.Txn, byPrefix, fold(sess.Node)) {
		if !w.rules.isSessionCheck(c) || c.Definition.SessionName != sess.Name {
			continue
		}
		w.touchCheck(idx, c) // also the scope of its old status
		n := *c
		n.Status, n.Output = status, fmt.Sprintf("Session '%s' %s", sess.ID, what)
		n.Since = w.failingSince(c, &n)
		tableChecks.insert(w, &n)
		w.touchCheck(idx, &n)
	}
}

// endSessionsOf ends the sessions that depend on c.
func (w *Write) endSessionsOf(idx uint64, c *wire.HealthCheck) {
	for sess := range tableSessions.list(w.Txn, byCheck, fold(c.Node), fold(c.CheckID)) {
		if slices.ContainsFunc(sessionChecks(sess), func(id string) bool { return w.rules.sameID(id, c.CheckID) }) {
			w.endSession(idx, sess)
		}
	}
}

// SessionGet returns a session. If there is none, it returns nil and the index of the last
// change to any session.
func (s *Store) SessionGet(ws WatchSet, id string) (uint64, *wire.Session) {
	return tableSessions.find(s.read(ws), ws, byID, fold(id))
}

// SessionList returns all sessions, ordered by ID.
func (s *Store) SessionList(ws WatchSet) (uint64, []*wire.Session) {
	return tableSessions.all(s, ws, byID)
}

// NodeSessions returns the sessions of a node, ordered by ID.
func (s *Store) NodeSessions(ws WatchSet, node string) (uint64, []*wire.Session) {
	tx := s.read(ws)
	name := fold(node)
	_, idx := lastIndexOr(tx, ws, scopeNodeSessions+name, scopeNodesGone)
	return idx, collect(tableSessions.list(tx, byNode, name))
}
