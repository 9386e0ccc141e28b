package data

import (
	"slices"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
	"lictor/rpc/wire/filter"
)

// healthFailing replies with everything that is not healthy. The filter of the request is for the checks. What a reply
// costs grows with the number of checks that fail, and with that of the instances of the services that fail.
//
// A query that waits is only woken by checks and lost servers, and not by each change of the catalog.
func (e *API) healthFailing(a *call.Asker, s *state.Store, ws state.WatchSet, req *wire.DCSpecificRequest, reply *wire.IndexedFailing) (uint64, error) {
	var idx uint64
	var all []*wire.HealthCheck
	var lost state.Lost
	if reply.SeesNothing = !a.SeesSome(acl.Node); !reply.SeesNothing {
		idx, all = s.FailingChecks(ws)
		lost = s.Lost()
	}
	seen, hidChecks := call.Keep(a, all, seesCheck)
	fails := map[[2]string]bool{} // by node, and service ID or ""
	key := func(node, id string) [2]string { return [2]string{wire.Fold(node), wire.Fold(id)} }
	for _, c := range seen {
		fails[key(c.Node, c.ServiceID)] = true
	}
	maintenance := wire.MaintenanceOf(seen)
	seen, err := filter.List(req.Filter, seen) // only now: see call.Filters
	if err != nil {
		return 0, err
	}
	reply.Failing = *wire.NewFailing(seen, func(nodes []*wire.FailingNode) {
		for _, n := range nodes {
			var names []string
			if _, on := s.NodeServices(nil, n.Node); on != nil {
				for _, svc := range on.Services {
					if seesService(a, svc) {
						names = append(names, svc.Service)
					}
				}
			}
			n.SetServices(names)
		}
	}, func(services []*wire.FailingService) {
		for _, svc := range services {
			for i := range s.Instances(svc.Service) {
				node, id := i.Node, i.Service.ID
				if !a.May(acl.Node, node, acl.Read) {
					continue
				}
				svc.Instances++
				if fails[key(node, "")] || fails[key(node, id)] {
					svc.Failing++
				}
				if maintenance.Covers(node, id) {
					svc.Maintenance++
				}
			}
		}
	})
	n := len(lost.Servers)
	lost.Servers = slices.DeleteFunc(lost.Servers, func(l wire.LostServer) bool { return !a.May(acl.Node, l.Node, acl.Read) })
	reply.ResultsFilteredByACLs = hidChecks || len(lost.Servers) < n
	reply.SetLost(lost.Losses)
	if e.cfg.BackupTrouble != nil && !reply.SeesNothing {
		if reply.Backup = e.cfg.BackupTrouble(); reply.Backup != nil && !a.May(acl.Operator, "", acl.Read) {
			reply.Backup.Error = "" // it names folders and buckets
		}
	}
	return idx, nil
}
