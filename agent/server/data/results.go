package data

import (
	"context"
	"reflect"
	"slices"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// This file has one rule that Consul lacks: whoever may write a node may set the status and the output of the checks on it, start
// maintenance mode, and add a check that is only a result. So the catalog follows a service that outlives the token of its registration.
// Such a caller could already take the service out of discovery by removing it, or bring it back by removing its checks.

func checkResultRequest(req *wire.CheckResultRequest) error {
	return checkRegister(registrationOf(req))
}

func registrationOf(req *wire.CheckResultRequest) *wire.RegisterRequest {
	return &wire.RegisterRequest{
		Node: req.Node, SkipNodeUpdate: true, AsMember: req.AsMember, WriteRequest: req.WriteRequest,
		Check: &wire.HealthCheck{CheckID: req.CheckID, ServiceID: req.ServiceID, Status: req.Status, Output: req.Output, Notes: req.Reason},
	}
}

// setCheckResult serves an agent whose token for a check was refused. The agent does not send a registration, because its own token may
// permit more than this rule, and because it may not know the stored definition.
func (e *API) setCheckResult(ctx context.Context, result *wire.CheckResultRequest, _ *wire.Empty) error {
	req := registrationOf(result)
	ctx, a, release, err := e.beginCatalogWrite(ctx, req)
	if err != nil {
		return err
	}
	defer release()
	if err := a.Require(acl.Node, req.Node, acl.Write); err != nil {
		return err
	}
	sent := req.Check
	req.Check = withResult(a.State, req.Node, sent)
	if req.Check == nil && result.AddAs != "" {
		req.Check = bareCheck(a.State, req.Node, result.AddAs, sent)
	}
	if req.Check == nil {
		return a.DenyWith("to register a check: this call only updates the checks that the catalog has")
	}
	return e.commitRegistration(ctx, a, req)
}

// withResult returns the stored check with the status and the output of c, or the maintenance check that c asks for. It returns nil if
// the catalog has no such check, or nothing to put into maintenance mode.
func withResult(s *state.Store, node string, c *wire.HealthCheck) *wire.HealthCheck {
	updated := wire.MaintenanceCheck(node, c.ServiceID, c.Notes)
	if wire.SameName(c.IDOrName(), updated.CheckID) && c.Status == wire.HealthCritical {
		if !hasOwner(s, node, c) {
			return nil
		}
	} else {
		found := s.ChecksWithID(node, c.IDOrName())
		if len(found) != 1 || !wire.SameName(found[0].ServiceID, c.ServiceID) {
			return nil
		}
		updated = new(*found[0])
	}
	updated.Status, updated.Output, updated.Since = c.Status, c.Output, ""
	updated.RaftIndex = c.RaftIndex // for a check-and-set
	return updated
}

// bareCheck returns a new check with the IDs and the result of c, or nil if the catalog lacks its service or node. A maintenance check has
// its own form, so only withResult makes one.
func bareCheck(s *state.Store, node, name string, c *wire.HealthCheck) *wire.HealthCheck {
	if c.CheckID == "" || wire.IsMaintenance(wire.Fold(c.CheckID)) || !hasOwner(s, node, c) {
		return nil
	}
	return &wire.HealthCheck{Node: node, CheckID: c.CheckID, Name: name, ServiceID: c.ServiceID, Status: c.Status, Output: c.Output}
}

// hasOwner reports whether the catalog has the node, and the service of c if it belongs to one.
func hasOwner(s *state.Store, node string, c *wire.HealthCheck) bool {
	_, n := s.Node(nil, node)
	return n != nil && (c.ServiceID == "" || len(s.ServicesWithID(node, c.ServiceID)) > 0)
}

// asResult returns the check to store in place of c, if only the rule of this file lets the caller write c. Otherwise it returns nil.
// The status and the output always come from c. As in any registration, an omitted status means critical.
func asResult(a *call.Asker, node string, c *wire.HealthCheck) *wire.HealthCheck {
	if c.ServiceID == "" || !a.Permits(acl.Node, node, acl.Write) {
		return nil
	}
	isForbidden := func(s *wire.NodeService) bool { return !a.Permits(acl.Service, s.Service, acl.Write) }
	if !slices.ContainsFunc(a.State.ServicesWithID(node, c.ServiceID), isForbidden) {
		return nil
	}
	updated := withResult(a.State, node, c)
	if updated == nil || !keepsDefinition(c, updated) {
		return nil
	}
	return updated
}

// keepsDefinition reports whether each field that defines c is empty, or the same as in stored. A caller may leave fields out, because it
// may not read the check, and because Consul's client library drops some of them.
func keepsDefinition(c, stored *wire.HealthCheck) bool {
	have, want := definingFields(c), definingFields(stored)
	for i, v := range have {
		isEmpty := v.IsZero() || ((v.Kind() == reflect.Map || v.Kind() == reflect.Slice) && v.Len() == 0)
		if !isEmpty && !reflect.DeepEqual(v.Interface(), want[i].Interface()) {
			return false
		}
	}
	return true
}

func definingFields(c *wire.HealthCheck) (fields []reflect.Value) {
	for _, v := range []any{c.Name, c.Notes, c.Type, c.Interval, c.Timeout, c.ExposedPort} {
		fields = append(fields, reflect.ValueOf(v))
	}
	definition := reflect.ValueOf(c.Definition)
	for i := range definition.NumField() {
		fields = append(fields, definition.Field(i))
	}
	return fields
}
