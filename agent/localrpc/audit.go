package localrpc

import (
	"context"
	"net/http"
	"strings"

	"lictor/agent/telemetry/audit"
	"lictor/rpc/wire"
)

// beginAudit writes the first line of a command to the audit log, in the terms of HTTP. It returns nil for
// commands that only set up a connection. See audit.Log.Begin for the error.
func (c *session) beginAudit(ctx context.Context, head *requestHeader, need access, body any) (*audit.Entry, error) {
	if c.s.audit == nil || need == open || need == anyone || head.Command == cmdStop {
		return nil, nil
	}
	line := audit.Request{
		Type: audit.LocalRPC, Operation: http.MethodGet, Endpoint: "/local-rpc/" + strings.TrimPrefix(head.Command, "lictor-"),
		RemoteAddr: c.nc.RemoteAddr().String(), Host: c.nc.LocalAddr().String(), Secret: head.token(),
	}
	if line.Secret == "" && c.s.defaultToken != nil {
		line.Secret, line.AgentToken = c.s.defaultToken()
	}
	if c.caller.Unknown == nil {
		line.User = c.caller.Name
	}
	if need == change && head.Command != cmdMonitor && head.Command != cmdStream && head.Command != cmdListKeys {
		line.Operation = http.MethodPut
	}
	param := func(name, value string) {
		if value != "" {
			line.Params = append(line.Params, audit.Param{Name: name, Value: value})
		}
	}
	switch req := body.(type) {
	case *joinRequest:
		addrs := strings.Join(req.Existing, ",")
		if !strings.Contains(addrs, "=") && !strings.Contains(addrs, wire.JoinTokenPrefix) { // a query for a cloud may have credentials
			param("address", addrs)
		}
	case *forceLeaveRequest:
		param("node", req.Node)
	case *eventRequest:
		param("name", req.Name)
	case *queryRequest:
		param("name", req.Name)
	case *eventFireRequest:
		param("name", req.Event.Name)
		param("dc", req.Datacenter)
	case *wire.ReloadRequest:
		if req.AllowLowerSecurity {
			param("allow-lower-security", "true")
		}
	case *wire.KeyringRequest:
		param("operation", req.Operation)
		param("dc", req.Datacenter)
		if req.Operation == wire.KeyringList {
			line.Operation = http.MethodGet
		}
	}
	return c.s.audit.Begin(ctx, &line)
}

// auditStatus returns the HTTP status that stands for the result of a command.
func auditStatus(err error) int {
	switch {
	case err == nil:
		return http.StatusOK
	case wire.RefusedByACLs(err):
		return http.StatusForbidden
	}
	return http.StatusInternalServerError
}
