package data

import (
	"net/http"
	"time"

	"lictor/agent/config/decode"
	"lictor/agent/httpapi/handler"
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
	return r.EncodeAndWrite(w, apijson.List(reply.Sessions, apijson.AppendSession))
}

// SessionInfo serves GET /v1/session/info/ID.
func (a *API) SessionInfo(w http.ResponseWriter, r *handler.Request) error {
	return a.Servers.Answer(w, r, handler.PlainRead, wire.MethodSessionGet, sessionRequest(r))
}

// SessionList serves GET /v1/session/list.
func (a *API) SessionList(w http.ResponseWriter, r *handler.Request) error {
	return a.Servers.Answer(w, r, handler.PlainRead, wire.MethodSessionList, &wire.SessionSpecificRequest{Datacenter: r.DC()})
}

// SessionNode serves GET /v1/session/node/NODE.
func (a *API) SessionNode(w http.ResponseWriter, r *handler.Request) error {
	req := nodeRequest(r)
	req.WithLocks = r.Params.Flag("locks")
	read := a.Servers.NewRead(wire.MethodSessionNodeSessions, req, nil)
	read.Volatile = req.WithLocks
	return a.Servers.AnswerRead(w, r, handler.PlainRead, read)
}
