package local

import (
	"cmp"

	"lictor/agent/acl"
	"lictor/agent/httpapi/handler"
	"lictor/agent/services/checks"
	"lictor/agent/services/registry"
	"lictor/rpc/wire"
)

// This file decides who may register services and checks with this agent, and who may see them.
//
// Clients choose the IDs, so a registration could replace somebody else's service or check with the same ID. It therefore also
// needs the rights for the object that it replaces. Registry.Exclusively prevents other registrations between the decision and
// the change.

// registrant is the caller of a request that registers or changes something with this agent.
type registrant struct {
	*acl.Caller
	node string // the name of this agent's node
	reg  *registry.Registry
}

func (a *API) registrant(r *handler.Request) (registrant, error) {
	c, err := r.Caller()
	return registrant{c, a.Node, a.Agent.Registry()}, err
}

// register calls change if permit returns nil for the caller. Nothing else is registered in between.
func (a *API) register(r *handler.Request, permit func(registrant) error, change func(*registry.Registry) error) error {
	c, err := a.registrant(r)
	if err != nil {
		return err
	}
	return c.reg.Exclusively(func() error {
		if err := permit(c); err != nil {
			return err
		}
		return change(c.reg)
	})
}

// service returns the service with an ID, or nil if there is none. It returns an error if the caller lacks this access level for the
// service.
func (c registrant) service(id string, level acl.Level) (*wire.NodeService, error) {
	s, ok := c.reg.Service(id)
	if !ok {
		return nil, handler.RPCError(c.RequireService(id, nil, level))
	}
	return s, handler.RPCError(c.RequireService(id, []string{s.Service}, level))
}

// requireServiceWrite returns an error unless the caller may change the service with this ID.
func (c registrant) requireServiceWrite(id string) error {
	_, err := c.service(id, acl.Write)
	return err
}

// requireCheckWrite is like requireServiceWrite, for a check.
func (c registrant) requireCheckWrite(id string) error {
	old, ok := c.reg.Check(id)
	var allowed bool
	switch {
	case !ok: // there is no such check, so a right to write any service, or this node, is enough
		allowed = c.MaySome(acl.Service, "", acl.Write) || c.MaySome(acl.Node, c.node, acl.Write)
	case old.ServiceID == "":
		allowed = c.May(acl.Node, c.node, acl.Write)
	default:
		allowed = c.May(acl.Service, old.ServiceName, acl.Write)
	}
	if !allowed {
		return handler.RPCError(c.DenyCheck(id))
	}
	return nil
}

// requireNodeWrite returns an error if the caller may not change the checks of this node.
func (c registrant) requireNodeWrite() error {
	return handler.RPCError(c.Require(acl.Node, c.node, acl.Write))
}

// authorizeService returns an error unless the caller may write svc, and also the service and the checks that svc would replace.
func (c registrant) authorizeService(svc *registry.Service) error {
	if err := c.Require(acl.Service, svc.Service, acl.Write); err != nil {
		return handler.RPCError(err)
	}
	serviceID, checkIDs := svc.IDs()
	if err := c.requireServiceWrite(serviceID); err != nil {
		return err
	}
	for _, id := range checkIDs {
		if err := c.requireCheckWrite(id); err != nil {
			return err
		}
	}
	return nil
}

// authorizeCheck returns an error unless the caller may write the service or the node of def, and also the check that def would replace.
func (c registrant) authorizeCheck(def *checks.Definition) error {
	requireOwnerWrite := c.requireNodeWrite
	if def.ServiceID != "" {
		requireOwnerWrite = func() error { return c.requireServiceWrite(def.ServiceID) } // the registry refuses a check of an unknown service
	}
	if err := requireOwnerWrite(); err != nil {
		return err
	}
	return c.requireCheckWrite(cmp.Or(def.ID, def.Name))
}
