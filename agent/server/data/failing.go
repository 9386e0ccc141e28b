package data

import (
	"slices"

	"lictor/agent/acl"
	"lictor/agent/members"
	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
	"lictor/rpc/wire/filter"
)

// healthFailing replies with everything that is not healthy. The filter of the request applies to the checks. The cost
// of a reply grows with the number of failing checks, and with the number of instances of the failing services.
//
// A blocking query is woken only by changes of checks and of lost servers, not by every change of the catalog. A lost server is
// one that is gone without a graceful leave.
func (e *API) healthFailing(
	a *call.Asker, s *state.Store, ws state.WatchSet, req *wire.DCSpecificRequest, reply *wire.IndexedFailing,
) (uint64, error) {
	var idx uint64
	var checks []*wire.HealthCheck
	var lost state.Lost
	reply.SeesNothing = !a.SeesSome(acl.Node)
	if !reply.SeesNothing {
		idx, checks = s.FailingChecks(ws)
		lost = s.Lost()
	}
	visibleChecks, hidChecks := call.Keep(a, checks, seesCheck)
	failing, err := summarizeChecks(a, s, visibleChecks, req.Filter)
	if err != nil {
		return 0, err
	}
	reply.Failing = *failing

	// The rest of the reply is not about checks: lost servers, servers with too little protection, failing audit sinks,
	// and backups. The caller learns only about the nodes that it may read.
	isHidden := func(node string) bool { return !a.May(acl.Node, node, acl.Read) }
	lostCount := len(lost.Servers)
	lost.Servers = slices.DeleteFunc(lost.Servers, func(l wire.LostServer) bool { return isHidden(l.Node) })
	hidLostServers := len(lost.Servers) < lostCount
	reply.SetLost(lost.Losses) // Losses is the embedded struct that has Servers

	lan := e.cfg.Members()
	_, plan := s.SecurePlan(nil)
	reply.Unprotected = slices.DeleteFunc(members.Unprotected(lan, plan), func(u wire.UnprotectedServer) bool { return isHidden(u.Node) })

	sinks := members.FailingSinks(lan)
	reply.AuditSinks = slices.DeleteFunc(sinks, func(f wire.FailingSink) bool { return isHidden(f.Node) })
	hidSinks := len(reply.AuditSinks) < len(sinks)
	reply.ResultsFilteredByACLs = hidChecks || hidLostServers || hidSinks

	if e.cfg.BackupProblem != nil && !reply.SeesNothing {
		reply.Backup = e.cfg.BackupProblem()
		if reply.Backup != nil && !a.May(acl.Operator, "", acl.Read) {
			reply.Backup.Error = "" // the error text names folders and buckets
		}
	}
	return idx, nil
}

// checkOwner identifies the instance that a check belongs to. serviceID is "" for a check of the node itself.
type checkOwner struct{ node, serviceID string }

func newCheckOwner(node, serviceID string) checkOwner {
	return checkOwner{wire.Fold(node), wire.Fold(serviceID)}
}

// summarizeChecks groups the failing checks that match filterExpr by node and by service. The numbers of instances of a service come
// from all visibleChecks, so they do not depend on the filter.
func summarizeChecks(a *call.Asker, s *state.Store, visibleChecks []*wire.HealthCheck, filterExpr string) (*wire.Failing, error) {
	hasFailingCheck := map[checkOwner]bool{}
	for _, c := range visibleChecks {
		hasFailingCheck[newCheckOwner(c.Node, c.ServiceID)] = true
	}
	maintenance := wire.MaintenanceOf(visibleChecks)
	matching, err := filter.List(filterExpr, visibleChecks) // filter after the ACL check: see call.Filters
	if err != nil {
		return nil, err
	}

	// wire.NewFailing knows only the checks. It calls these two functions to add data from the catalog.
	setServicesOfNodes := func(nodes []*wire.FailingNode) {
		for _, n := range nodes {
			n.SetServices(visibleServicesOn(a, s, n.Node)) // the services on a failing node fail, too
		}
	}
	countInstances := func(services []*wire.FailingService) {
		for _, svc := range services {
			for i := range s.Instances(svc.Service) {
				node, id := i.Node, i.Service.ID
				if !a.May(acl.Node, node, acl.Read) {
					continue
				}
				svc.Instances++
				if hasFailingCheck[newCheckOwner(node, "")] || hasFailingCheck[newCheckOwner(node, id)] {
					svc.Failing++
				}
				if maintenance.Covers(node, id) {
					svc.Maintenance++
				}
			}
		}
	}
	return wire.NewFailing(matching, setServicesOfNodes, countInstances), nil
}

// visibleServicesOn returns the service name of each instance on a node, except for services that the caller may not read.
func visibleServicesOn(a *call.Asker, s *state.Store, node string) (names []string) {
	_, onNode := s.NodeServices(nil, node)
	if onNode == nil {
		return nil
	}
	for _, svc := range onNode.Services {
		if seesService(a, svc) {
			names = append(names, svc.Service)
		}
	}
	return names
}
