package state

import (
	"errors"
	"fmt"
	"slices"

	"lictor/rpc/wire"
)

// This file has the operations on sessions. They exist under two sets of rules, and w.rules is the set for the log entry that is
// being applied. The methods of the type format2 are the normal rules, which are Consul's. format1.go has the differences for
// entries in Lictor's old format.
//
// Sessions and health checks are related in two ways. A session depends on the checks that it lists, and ends when one of them
// becomes critical. In the other direction, a "session check" is a check of the type "session": it names a session, and shows
// whether that session exists (see updateSessionChecks).

// SessionCreate adds a session. The session must have an ID, and its node and its checks must exist. None of the checks may be
// critical, except for session checks: such a check is critical until its session is created, so a session could otherwise never
// depend on its own session check.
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
	// Stored entries must keep their effect, which is to move Checks into NodeChecks.
	// Consul's rule applies as long as Consul may apply the same log.
	if len(n.Checks) > 0 && !mayRollBack(w.Txn) {
		n.NodeChecks = withOldChecks(&n)
	}
	for _, id := range requiredCheckIDs(&n) {
		switch c := w.check(n.Node, id); {
		case c == nil:
			return fmt.Errorf("Missing check '%s' registration", id)
		case c.Status == wire.HealthCritical && !w.rules.isSessionCheck(c):
			return fmt.Errorf("Check '%s' is in critical state", id)
		}
	}
	tableSessions.put(w, idx, nil, &n)
	w.touch(idx, scopeNodeSessions+fold(n.Node))
	w.updateSessionChecks(idx, &n, wire.HealthPassing, "in force")
	return nil
}

// session returns the session with an ID, or nil. The table's index ignores the case of the ID, but the rules of format 1 do not.
func (w *Write) session(id string) *wire.Session {
	sess := tableSessions.get(w.Txn, byID, fold(id))
	if sess != nil && !w.rules.sameID(sess.ID, id) {
		return nil
	}
	return sess
}

// withOldChecks returns the NodeChecks of a session, followed by the other checks in Checks, which older clients send instead.
func withOldChecks(s *wire.Session) []string {
	ids := slices.Clip(s.NodeChecks)
	for _, id := range s.Checks {
		if !slices.Contains(ids, id) {
			ids = append(ids, id)
		}
	}
	return ids
}

// requiredCheckIDs returns the IDs of the checks that a session depends on.
func requiredCheckIDs(s *wire.Session) []string {
	ids := withOldChecks(s)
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

// deleteSessionInTxn is the verb "delete" for a session in a transaction. It removes only the session itself. Unlike with
// SessionDestroy, the keys of the session stay locked, and its prepared queries and session checks stay as they are. This belongs to
// Consul's rules, which every server of a mixed cluster must follow to reach the same state.
func (w format2) deleteSessionInTxn(idx uint64, sess *wire.Session) { w.removeSession(idx, sess) }

// removeSession removes a session from its table, and changes nothing that refers to the session.
func (w *Write) removeSession(idx uint64, sess *wire.Session) {
	tableSessions.delete(w, idx, sess)
	w.touch(idx, scopeNodeSessions+fold(sess.Node))
}

// endSession removes a session with all the consequences that SessionDestroy describes, and makes its session checks critical.
func (w *Write) endSession(idx uint64, sess *wire.Session) {
	w.removeSession(idx, sess)
	keys := w.keys().heldBy(sess.ID)
	for _, key := range keys {
		e := w.entry(key)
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
	if sess.LockDelay > 0 && len(keys) > 0 {
		w.delays = append(w.delays, func() { w.store.delays.start(idx, keys, sess.LockDelay) })
	}
	w.updateSessionChecks(idx, sess, wire.HealthCritical, "is invalid")
}

// isSessionCheck reports whether c is a session check, which passes while a session with a certain name exists.
func (format2) isSessionCheck(c *wire.HealthCheck) bool { return c.Type == "session" }

// updateSessionChecks sets the status and the output of the session checks that are on the node of sess, and whose SessionName is
// sess.Name. The ModifyIndex of the checks does not change.
//
// Names of sessions are not unique, and the last event wins: if two sessions of a node have the same name, the end of either one
// makes the check critical. The sessions that depend on the check are not ended here.
func (w *Write) updateSessionChecks(idx uint64, sess *wire.Session, status, sessionState string) {
	if sess.Name == "" {
		return
	}
	for c := range tableChecks.list(w.Txn, byPrefix, fold(sess.Node)) {
		if !w.rules.isSessionCheck(c) || c.Definition.SessionName != sess.Name {
			continue
		}
		// The check is touched before and after the change, to wake the queries for its old status and those for its new one.
		w.touchCheck(idx, c)
		n := *c
		n.Status = status
		n.Output = fmt.Sprintf("Session '%s' %s", sess.ID, sessionState)
		n.Since = w.failingSince(c, &n)
		tableChecks.insert(w, &n)
		w.touchCheck(idx, &n)
	}
}

// endSessionsOf ends the sessions that depend on c.
func (w *Write) endSessionsOf(idx uint64, c *wire.HealthCheck) {
	for sess := range tableSessions.list(w.Txn, byCheck, fold(c.Node), fold(c.CheckID)) {
		// The table's index ignores the case of check IDs, so compare them again under the rules of this log entry.
		if slices.ContainsFunc(requiredCheckIDs(sess), func(id string) bool { return w.rules.sameID(id, c.CheckID) }) {
			w.endSession(idx, sess)
		}
	}
}

// SessionGet returns a session. If there is none, it returns nil and the index of the last
// change to any session.
func (s *Store) SessionGet(ws WatchSet, id string) (uint64, *wire.Session) {
	return tableSessions.find(s.read(ws), ws, byID, fold(id))
}

// SessionLocks returns the keys that a session has locked.
func (s *Store) SessionLocks(id string) []string { return keysIn(s.read(nil)).heldBy(id) }

// SessionList returns all sessions, ordered by ID.
func (s *Store) SessionList(ws WatchSet) (uint64, []*wire.Session) {
	return tableSessions.all(s, ws, byID)
}

// NodeSessions returns the sessions of a node, ordered by ID.
func (s *Store) NodeSessions(ws WatchSet, node string) (uint64, []*wire.Session) {
	tx := s.read(ws)
	name := fold(node)
	_, idx := scopeAndIndex(tx, ws, scopeNodeSessions+name, scopeNodesGone)
	return idx, collect(tableSessions.list(tx, byNode, name))
}
