package data

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/internal/limit"
	"lictor/rpc/wire"
)

func (e *API) sessionMethods() []call.Method {
	return []call.Method{
		call.Routed(e.calls, wire.MethodSessionApply, call.Needs(mayChangeSession), e.checkSession, e.sessionApply),
		call.Routed(e.calls, wire.MethodSessionRenew, call.Needs(mayRenewSession), requireSessionID, e.sessionRenew),
		// The handler checks the right, because it depends on the node of the session.
		call.ReadAs(e.calls, wire.MethodSessionGet, call.InHandler.Within(sessionsScope), requireSessionID, e.sessionGet),
		call.Read(e.calls, wire.MethodSessionList,
			call.OnlyIf(seesSome[wire.SessionSpecificRequest](acl.Session), call.Shows(hideSessions)).Within(sessionsScope), nil, e.sessionList),
		call.Read(e.calls, wire.MethodSessionNodeSessions,
			call.OnlyIf(seesSessionsOf, call.Shows(hideSessions)).Within(nodeSessionsScope), requireNodeName, e.nodeSessions),
	}
}

// Limits of a session's TTL.
const (
	sessionTTLMin = 10 * time.Second // default of Config.SessionTTLMin
	sessionTTLMax = 24 * time.Hour
)

var (
	errNoSession     = errors.New("Missing session")
	errNoSessionNode = errors.New("Must provide Node")
	errNoSessionID   = errors.New("Must provide ID")
)

// sessionID returns the id of the requested session. Old agents of Consul send it in another field.
func sessionID(req *wire.SessionSpecificRequest) string { return cmp.Or(req.SessionID, req.Session) }

func requireSessionID(req *wire.SessionSpecificRequest) error {
	return required(sessionID(req), errNoSession)
}

func (e *API) checkSession(req *wire.SessionRequest) error {
	s := &req.Session
	switch req.Op {
	case wire.SessionDestroy:
		return required(s.ID, errNoSessionID)
	case wire.SessionCreate:
	default:
		return fmt.Errorf("Invalid session operation '%.32s'", req.Op)
	}
	if s.Node == "" {
		return errNoSessionNode
	}
	switch s.Behavior {
	case "", wire.SessionRelease, wire.SessionDelete:
	default:
		return fmt.Errorf("Invalid Behavior setting '%.64s'", s.Behavior)
	}
	if s.LockDelay < 0 {
		return fmt.Errorf("Invalid LockDelay '%s', must not be negative", s.LockDelay)
	}
	_, err := e.sessionTTL(s)
	return err
}

// sessionTTL returns the TTL of a session, or 0 if it has none.
func (e *API) sessionTTL(s *wire.Session) (time.Duration, error) {
	if s.TTL == "" {
		return 0, nil
	}
	ttl, err := time.ParseDuration(s.TTL)
	if err != nil {
		return 0, fmt.Errorf("Session TTL '%.64s' invalid: %w", s.TTL, err)
	}
	outOfRange := ttl < e.cfg.SessionTTLMin || ttl > sessionTTLMax
	if ttl != 0 && outOfRange {
		return 0, limit.SessionTTL.Errorf("Invalid Session TTL '%d', must be between [%s=%s]", ttl, e.cfg.SessionTTLMin, sessionTTLMax)
	}
	return ttl, nil
}

func (e *API) sessionApply(ctx context.Context, original *wire.SessionRequest, id *string) error {
	req := *original
	s := &req.Session
	if req.Op == wire.SessionDestroy {
		if _, err := e.write(ctx, fsm.Session, &req, "apply failed"); err != nil {
			return err
		}
		e.cfg.Duties.ClearSession(s.ID)
		return nil
	}
	ttl, err := e.sessionTTL(s)
	if err != nil {
		return err
	}
	s.ID, s.Behavior = call.NewID(), cmp.Or(s.Behavior, wire.SessionRelease)
	// The session needs its timer even if the caller hangs up during the write. If the leadership ends, the next leader starts the timer.
	if _, err := e.calls.WriteAs(context.WithoutCancel(ctx), fsm.Session, &req, "apply failed"); err != nil {
		return err
	}
	if ttl > 0 {
		e.cfg.Duties.ResetSession(s.ID, ttl)
	}
	*id = s.ID
	return nil
}

// sessionRenew restarts the TTL of a session. The timer exists only in the leader's
// memory. A new leader restarts the TTL of every session.
func (e *API) sessionRenew(_ context.Context, req *wire.SessionSpecificRequest, reply *wire.IndexedSessions) error {
	idx, s := e.cfg.State().SessionGet(nil, sessionID(req))
	e.calls.Meta(&reply.QueryMeta, idx)
	if s == nil {
		return nil // client agents of Consul answer 404 only if the list is nil
	}
	ttl, err := time.ParseDuration(cmp.Or(s.TTL, "0"))
	if err != nil {
		return fmt.Errorf("session TTL: %w", err)
	}
	staysValid := ttl <= 0 || e.cfg.Duties.RenewSession(s.ID, ttl) // false if it is too late to renew the session
	if staysValid {
		reply.Sessions = append(reply.Sessions, s)
	}
	return nil
}

// sessionGet replies with a session. It finds nothing if the caller may not see the session.
func (e *API) sessionGet(
	a *call.Asker, s *state.Store, ws state.WatchSet, req *wire.SessionSpecificRequest, reply *wire.IndexedSessions,
) (uint64, error) {
	idx, session := s.SessionGet(ws, sessionID(req))
	if session != nil && !a.May(acl.Session, session.Node, acl.Read) {
		idx, session = s.SessionGet(nil, "") // answer as for a missing session, also with its index
	}
	reply.Sessions = []*wire.Session{}
	if session == nil {
		return idx, call.ErrNothing
	}
	reply.Sessions = append(reply.Sessions, session)
	return idx, nil
}

func (e *API) sessionList(s *state.Store, ws state.WatchSet, _ *wire.SessionSpecificRequest, reply *wire.IndexedSessions) (uint64, error) {
	idx, sessions := s.SessionList(ws)
	reply.Sessions = orEmpty(sessions)
	return idx, nil
}

func (e *API) nodeSessions(s *state.Store, ws state.WatchSet, req *wire.NodeSpecificRequest, reply *wire.IndexedSessions) (uint64, error) {
	idx, sessions := s.NodeSessions(ws, req.Node)
	reply.Sessions = orEmpty(sessions)
	if req.WithLocks {
		reply.Locks = make(map[string][]string, len(sessions))
		for _, session := range sessions {
			reply.Locks[session.ID] = s.SessionLocks(session.ID)
		}
	}
	return idx, nil
}
