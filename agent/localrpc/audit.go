package localrpc

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"lictor/agent/acl"
	"lictor/agent/telemetry/audit"
	"lictor/gossip"
	"lictor/rpc/wire"
)

// beginAudit writes the first audit line of a command. The audit log has one format, so the line describes the command as an
// HTTP request: a GET if it reads, and a PUT if it changes something. beginAudit returns nil if the audit log is off, and for
// commands that only set up a connection or stop a stream. See audit.Log.Begin for the error.
func (c *session) beginAudit(ctx context.Context, head *requestHeader, r row, body any) (*audit.Entry, error) {
	onlyManagesConnection := r.access == accessBeforeAuth || r.access == accessAnyone
	if c.s.audit == nil || onlyManagesConnection {
		return nil, nil
	}
	line := audit.Request{
		Type: audit.LocalRPC, Operation: http.MethodGet, Endpoint: "/local-rpc/" + strings.TrimPrefix(head.Command, "lictor-"),
		RemoteAddr: c.nc.RemoteAddr().String(), Host: c.nc.LocalAddr().String(), Secret: head.token(),
	}
	if line.Secret == "" && c.s.defaultToken != nil {
		line.Secret, line.AgentToken = c.s.defaultToken()
	}
	if userIsKnown := c.caller.Unknown == nil; userIsKnown {
		line.User = c.caller.Name
	}
	// Some commands change nothing, and have accessPrivileged because their answers are confidential.
	readsSecrets := r.rightFor(body).Level == acl.Read || head.Command == cmdStream
	if r.access == accessPrivileged && !readsSecrets {
		line.Operation = http.MethodPut
	}
	addParam := func(name, value string) {
		if value != "" {
			line.Params = append(line.Params, audit.Param{Name: name, Value: value})
		}
	}
	switch req := body.(type) {
	case *joinRequest:
		addParam("address", strings.Join(publicAddresses(req.Existing), ","))
	case *forceLeaveRequest:
		addParam("node", req.Node)
	case *eventRequest:
		addParam("name", req.Name)
	case *queryRequest:
		addParam("name", req.Name)
	case *eventFireRequest:
		addParam("name", req.Event.Name)
		addParam("dc", req.Datacenter)
	case *verifyRequest:
		addParam("dc", req.Datacenter)
	case *wire.ReloadRequest:
		if req.AllowLowerSecurity {
			addParam("allow-lower-security", "true")
		}
	case *wire.KeyringRequest:
		addParam("operation", req.Operation)
		addParam("dc", req.Datacenter)
	}
	entry, err := c.s.audit.Begin(ctx, &line)
	auditObjects(entry, body)
	return entry, err
}

// publicAddresses returns the addresses of a join request, with cloud auto-join queries and join tokens hidden, because
// they may be secret.
func publicAddresses(addrs []string) (public []string) {
	for _, addr := range addrs {
		if strings.Contains(addr, "=") || strings.Contains(addr, wire.JoinTokenPrefix) {
			addr = wire.HiddenToken
		}
		public = append(public, addr)
	}
	return public
}

// maxObjects limits the addresses and tags of one line.
const maxObjects = 128

// auditObjects names the objects that a command changes.
func auditObjects(e *audit.Entry, body any) {
	addObjects := func(kind string, names []string, verb string) {
		for _, name := range names[:min(len(names), maxObjects)] {
			e.Object(kind, name, verb)
		}
	}
	switch req := body.(type) {
	case *joinRequest:
		addObjects("address", publicAddresses(req.Existing), "")
	case *forceLeaveRequest:
		e.Object("node", req.Node, "")
	case *tagsRequest:
		addObjects("tag", slices.Sorted(maps.Keys(req.Tags)), "set")
		addObjects("tag", req.DeleteTags, "delete")
	case *eventRequest:
		e.Object("event", req.Name, "")
	case *eventFireRequest:
		e.Object("event", req.Event.Name, "")
	case *queryRequest:
		e.Object("serf-query", req.Name, "")
	case *respondRequest:
		e.Object("serf-query", strconv.FormatUint(req.ID, 10), "")
	case *keyRequest:
		e.Object("gossip-key", gossip.EncodedFingerprint(req.Key), "")
	case *wire.KeyringRequest:
		e.Object("gossip-key", gossip.EncodedFingerprint(req.Key), req.Operation)
	}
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
