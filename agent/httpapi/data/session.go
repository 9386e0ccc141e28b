package data

import (
	"bytes"
	"context"
	"net/http"
	"time"

	"lictor/agent/config/decode"
	"lictor/agent/httpapi/handler"
	"lictor/agent/httpapi/reads"
	"lictor/internal/apijson"
	"lictor/rpc/wire"
)

const (
	defaultLockDelay = 15 * time.Second
	// lockDelaySeconds decides the unit of a lock delay that is a plain number: a number
	// below it means seconds, and any other number means nanoseconds.
	lockDelaySeconds = 1000
)

var errLockDelay = handler.Errorf(http.StatusBadRequest,
	`Request decode failed: key "LockDelay" has an invalid duration: write it with a unit, such as "15s"`)

// parseLockDelay reads a duration that is a string with a unit, or a number.
func parseLockDelay(v any) (time.Duration, error) {
	switch v := v.(type) {
	case nil:
		return defaultLockDelay, nil
	case string:
		if d, err := time.ParseDuration(v); err == nil && d >= 0 {
			return d, nil
		}
	case float64:
		switch {
		case v >= 0 && v < lockDelaySeconds:
			return time.Duration(v * float64(time.Second)), nil
		case v >= 0 && v < 1<<62:
			return time.Duration(v), nil
		}
	}
	return 0, errLockDelay
}

// SessionCreate serves PUT /v1/session/create.
func (a *API) SessionCreate(w http.ResponseWriter, r *handler.Request) error {
	req := &wire.SessionRequest{Datacenter: r.DC(), Op: wire.SessionCreate, WriteRequest: r.WithToken()}
	body := struct {
		Name, Node, Behavior, TTL string
		LockDelay                 any
		NodeChecks, Checks        []string // Checks is the old name; both lists apply
		ServiceChecks             []wire.ServiceCheckID
	}{Node: a.Node, Behavior: wire.SessionRelease}
	if r.Body != http.NoBody && r.ContentLength != 0 {
		m, err := r.ReadObject(w)
		if err != nil {
			return err
		}
		if err := decode.KnownInto(m, &body); err != nil { // Consul ignores unknown fields in this body
			return handler.DecodeFailed(err)
		}
	}
	lockDelay, err := parseLockDelay(body.LockDelay)
	if err != nil {
		return err
	}
	// By default a session is invalidated when its node fails. A client turns that off with an empty list in NodeChecks or in Checks.
	hasEmptyChecks := body.Checks != nil && len(body.Checks) == 0
	if body.NodeChecks == nil && !hasEmptyChecks {
		body.NodeChecks = []string{wire.SerfHealth}
	}
	req.Session = wire.Session{
		Name: body.Name, Node: body.Node, LockDelay: lockDelay, Behavior: body.Behavior, TTL: body.TTL,
		NodeChecks: body.NodeChecks, Checks: body.Checks, ServiceChecks: body.ServiceChecks,
	}
	var created struct{ ID string }
	if err := a.Servers.Call(r, wire.MethodSessionApply, req, &created.ID); err != nil {
		return err
	}
	return r.WriteJSON(w, created)
}

// SessionDestroy serves PUT /v1/session/destroy/ID.
func (a *API) SessionDestroy(w http.ResponseWriter, r *handler.Request) error {
	req := &wire.SessionRequest{
		Datacenter: r.DC(), Op: wire.SessionDestroy, Session: wire.Session{ID: r.Name()}, WriteRequest: r.WithToken(),
	}
	if err := a.Servers.Call(r, wire.MethodSessionApply, req, new(string)); err != nil {
		return err
	}
	return r.WriteBool(w, true)
}

// sessionRequest returns a request about the session in the path.
func sessionRequest(r *handler.Request) *wire.SessionSpecificRequest {
	return &wire.SessionSpecificRequest{Datacenter: r.DC(), SessionID: r.Name(), Session: r.Name()}
}

// SessionRenew serves PUT /v1/session/renew/ID.
func (a *API) SessionRenew(w http.ResponseWriter, r *handler.Request) error {
	req := sessionRequest(r)
	r.PutToken(req)
	reply := &wire.IndexedSessions{}
	if err := a.Servers.Call(r, wire.MethodSessionRenew, req, reply); err != nil {
		return err
	}
	if len(reply.Sessions) == 0 {
		return handler.Errorf(http.StatusNotFound, "Session id '%.200s' not found", req.SessionID)
	}
	return r.WriteReserved(w, a.Servers.Encoders.List(reply, reply.Sessions, apijson.AppendSession))
}

func encodeSessions(enc reads.Encoders, reply *wire.IndexedSessions) (*reads.Answer, error) {
	return enc.List(reply, reply.Sessions, apijson.AppendSession), nil
}

// SessionInfo serves GET /v1/session/info/ID.
func (a *API) SessionInfo(w http.ResponseWriter, r *handler.Request) error {
	return a.Servers.Answer(w, r, handler.PlainRead, wire.MethodSessionGet, sessionRequest(r), encodeSessions)
}

// SessionList serves GET /v1/session/list.
func (a *API) SessionList(w http.ResponseWriter, r *handler.Request) error {
	return a.Servers.Answer(w, r, handler.PlainRead, wire.MethodSessionList, &wire.SessionSpecificRequest{Datacenter: r.DC()}, encodeSessions)
}

// SessionNode serves GET /v1/session/node/NODE.
func (a *API) SessionNode(w http.ResponseWriter, r *handler.Request) error {
	req := nodeRequest(r)
	req.WithLocks = r.Params.Flag("locks")
	if err := a.Servers.ParseOptions(r, handler.PlainRead, req.Options()); err != nil {
		return err
	}
	method := wire.MethodSessionNodeSessions
	fetch := func(ctx context.Context, req wire.ReadRequest) (*reads.Answer, error) {
		return a.Servers.Fetch(ctx, method, req, encodeSessionsWithLocks)
	}
	return a.Servers.Serve(w, r, handler.PlainRead, reads.Read{Name: method, Req: req, Volatile: req.WithLocks, Fetch: fetch})
}

// encodeSessionsWithLocks adds the field LockedKeys to each session, if the servers have sent the locks.
func encodeSessionsWithLocks(enc reads.Encoders, reply *wire.IndexedSessions) (*reads.Answer, error) {
	if reply.Locks == nil {
		return encodeSessions(enc, reply)
	}
	return enc.List(reply, reply.Sessions, func(b []byte, s *wire.Session) []byte {
		b = bytes.TrimSuffix(apijson.AppendSession(b, s), []byte("}"))
		return append(apijson.AppendStrings(append(b, `,"LockedKeys":`...), handler.OrEmpty(reply.Locks[s.ID])), '}')
	}), nil
}
