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
// A blocking query is woken only by changes of checks and of lost servers, not by every change of the catalog.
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
	// hasFailingCheck has the node and the service ID of each failing check. The ID is "" for a check of the node itself. It is
	// filled before the filter applies, so the numbers of instances do not depend on the filter.
	hasFailingCheck := map[[2]string]bool{}
	key := func(node, id string) [2]string { return [2]string{wire.Fold(node), wire.Fold(id)} }
	for _, c := range visibleChecks {
		hasFailingCheck[key(c.Node, c.ServiceID)] = true
	}
	maintenance := wire.MaintenanceOf(visibleChecks)
	visibleChecks, err := filter.List(req.Filter, visibleChecks) // filter after the ACL check: see call.Filters
	if err != nil {
		return 0, err
	}
	// The services on a failing node fail, too.
	setServicesOfNodes := func(nodes []*wire.FailingNode) {
		for _, n := range nodes {
			var names []string
			if _, onNode := s.NodeServices(nil, n.Node); onNode != nil {
				for _, svc := range onNode.Services {
					if seesService(a, svc) {
						names = append(names, svc.Service)
					}
				}
			}
			n.SetServices(names)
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
				if hasFailingCheck[key(node, "")] || hasFailingCheck[key(node, id)] {
					svc.Failing++
				}
				if maintenance.Covers(node, id) {
					svc.Maintenance++
				}
			}
		}
	}
	reply.Failing = *wire.NewFailing(visibleChecks, setServicesOfNodes, countInstances)

	// The rest of the reply is not about checks: lost servers, servers with too little protection, failing audit sinks,
	// and backups. The caller learns only about the nodes that it may read.
	lostCount := len(lost.Servers)
	lost.Servers = slices.DeleteFunc(lost.Servers, func(l wire.LostServer) bool { return !a.May(acl.Node, l.Node, acl.Read) })
	reply.ResultsFilteredByACLs = hidChecks || len(lost.Servers) < lostCount
	reply.SetLost(lost.Losses)
	lan := e.cfg.Members()
	_, plan := s.SecurePlan(nil)
	reply.Unprotected = slices.DeleteFunc(members.Unprotected(lan, plan), func(s wire.UnprotectedServer) bool {
		return !a.May(acl.Node, s.Node, acl.Read)
	})
	sinks := members.FailingSinks(lan)
	reply.AuditSinks = slices.DeleteFunc(sinks, func(s wire.FailingSink) bool { return !a.May(acl.Node, s.Node, acl.Read) })
	reply.ResultsFilteredByACLs = reply.ResultsFilteredByACLs || len(reply.AuditSinks) < len(sinks)
	if e.cfg.BackupTrouble != nil && !reply.SeesNothing {
		reply.Backup = e.cfg.BackupTrouble()
		if reply.Backup != nil && !a.May(acl.Operator, "", acl.Read) {
			reply.Backup.Error = "" // the error text names folders and buckets
		}
	}
	return idx, nil
}
