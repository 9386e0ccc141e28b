package data

import (
	"context"
	"errors"
	"fmt"
	"time"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

func (e *API) kvsMethods() []call.Method {
	return []call.Method{
		call.Routed(e.calls, wire.MethodKVSApply, call.Needs(mayChangeKey), checkKVS, e.kvsApply),
		call.Read(e.calls, wire.MethodKVSGet, call.Needs(mayReadKey).Within(keyScope), nil, e.kvsGet),
		call.Read(e.calls, wire.MethodKVSList,
			call.OnlyIf(seesEntries, call.Needs(mayListEntries).And(call.Shows(hideEntries))).Within(entriesScope), nil, e.kvsList),
		call.ReadAs(e.calls, wire.MethodKVSListKeys, call.InHandler.Within(keysScope), nil, e.kvsListKeys),
	}
}

var errNoKey = errors.New("Must provide key")

func checkKVS(req *wire.KVSRequest) error {
	switch req.Op {
	case wire.KVDeleteTree: // an empty key deletes all keys
		return nil
	case wire.KVSet, wire.KVDelete, wire.KVDeleteCAS, wire.KVCAS, wire.KVLock, wire.KVUnlock:
		return required(req.DirEnt.Key, errNoKey)
	}
	return fmt.Errorf("Invalid KVS operation '%.32s'", req.Op)
}

// lockDelayed reports whether a key cannot be locked yet because of a lock-delay. The leader
// checks this before it writes to the log, because the state machine must not depend on the
// clock. The session that holds the lock may lock the key again.
func (e *API) lockDelayed(requested *wire.DirEntry) bool {
	s := e.cfg.State()
	if !s.KVSLockDelay(requested.Key).After(time.Now()) {
		return false
	}
	_, entry := s.KVSGet(nil, requested.Key)
	return entry == nil || entry.Session == "" || entry.Session != requested.Session
}

// lockTaken reports whether another session holds the lock of a key.
//
// If so, the request is refused without a log entry. This saves a write, and it closes this race:
//
//  1. The leader checks the key, and finds no lock-delay.
//  2. The holder's session is invalidated. That frees the key, and starts a lock-delay.
//  3. The write takes the lock in spite of the delay.
//
// Callers must call lockTaken first and lockDelayed second. They then see either the holder or the delay that began when its session ended.
//
// A result of true is a read of the current state, so a quorum must confirm that this server is still the leader. If the
// caller's own session does not exist, lockTaken returns false, and the state machine returns the error.
func (e *API) lockTaken(ctx context.Context, requested *wire.DirEntry) (bool, error) {
	s := e.cfg.State()
	if _, entry := s.KVSGet(nil, requested.Key); entry == nil || entry.Session == "" || entry.Session == requested.Session {
		return false, nil
	}
	if _, session := s.SessionGet(nil, requested.Session); session == nil {
		return false, nil
	}
	return true, e.cfg.Consensus.VerifyLeader(ctx)
}

// canonicalSessionID returns a session ID in the letter case in which the session was created. Locked keys store the ID, and
// all servers compare it byte by byte.
func canonicalSessionID(s *state.Store, id string) string {
	if _, session := s.SessionGet(nil, id); session != nil {
		return session.ID
	}
	return id
}

func (e *API) kvsApply(ctx context.Context, original *wire.KVSRequest, reply *bool) error {
	*reply = false
	req := new(*original) // a copy, because the caller may use its request again
	if req.DirEnt.Session != "" {
		req.DirEnt.Session = canonicalSessionID(e.cfg.State(), req.DirEnt.Session)
	}
	if req.Op == wire.KVLock {
		taken, err := e.lockTaken(ctx, &req.DirEnt)
		if err != nil {
			return err
		}
		if taken || e.lockDelayed(&req.DirEnt) {
			return nil // the reply is false
		}
	}
	result, err := e.write(ctx, fsm.KVS, req, "raft apply failed")
	if err != nil {
		return err
	}
	*reply, _ = result.(bool) // operations without a condition have no result
	return nil
}

func (e *API) kvsGet(s *state.Store, ws state.WatchSet, req *wire.KeyRequest, reply *wire.IndexedDirEntries) (uint64, error) {
	idx, entry := s.KVSGet(ws, req.Key)
	if entry == nil {
		return idx, call.ErrNothing
	}
	reply.Entries = []*wire.DirEntry{entry}
	return idx, nil
}

func (e *API) kvsList(s *state.Store, ws state.WatchSet, req *wire.KeyRequest, reply *wire.IndexedDirEntries) (uint64, error) {
	idx, entries := s.KVSList(ws, req.Key)
	reply.Entries = entries
	if len(entries) == 0 {
		return idx, call.ErrNothing
	}
	return idx, nil
}

// kvsListKeys checks the caller's rights itself, because the rights apply to whole keys, and the reply has keys that
// are cut at the separator.
func (e *API) kvsListKeys(
	a *call.Asker, s *state.Store, ws state.WatchSet, req *wire.KeyListRequest, reply *wire.IndexedKeyList,
) (uint64, error) {
	if err := mayList(a, req.Prefix); err != nil {
		return 0, err
	}
	// As with call.OnlyIf, a caller who may read none of the keys gets the answer of an empty cluster.
	inReportMode := a.Observe != nil
	if !inReportMode && !a.MaySome(acl.Key, req.Prefix, acl.Read) {
		reply.Keys, reply.SeesNothing = []string{}, true
		return 0, call.ErrNothing
	}
	idx, keys := s.KVSListKeys(ws, req.Prefix, req.Seperator, readableKeys{a, &reply.ResultsFilteredByACLs})
	reply.Keys = keys
	if len(keys) == 0 {
		return idx, call.ErrNothing
	}
	return idx, nil
}
