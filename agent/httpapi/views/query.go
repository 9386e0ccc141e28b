package views

import (
	"context"
	"errors"
	"time"

	"lictor/rpc/wire"
)

// Answer answers a blocking query for the instances of a service from a view, in place of an RPC call. s may be nil. If the
// view cannot answer, Answer reduces the wait time in args to what remains and returns false. The caller then
// sends args to the servers.
func (s *Set) Answer(ctx context.Context, method string, args, reply any) bool {
	req, ok := args.(*wire.ServiceSpecificRequest)
	if s == nil || !ok || method != wire.MethodHealthServiceNodes {
		return false
	}
	isStaleBlockingQuery := req.MinQueryIndex != 0 && req.AllowStale
	if !isStaleBlockingQuery {
		return false
	}
	deadline := time.Now().Add(req.MaxQueryTime)
	service := Service{Datacenter: req.Datacenter, Name: req.ServiceName, Token: req.Token}
	revision, err := s.GetWithRights(ctx, service, req.MinQueryIndex, &req.KnownRights, req.MaxQueryTime)
	switch {
	case errors.Is(err, ErrBehind):
		// The wait time is used up, and the view may be older than the data of the caller. The servers must answer at once.
		req.MinQueryIndex, req.MaxQueryTime = 0, 0
		return false
	case err != nil:
		req.MaxQueryTime = max(time.Until(deadline), time.Millisecond)
		return false
	}
	out := reply.(*wire.IndexedCheckServiceNodes)
	for _, n := range revision.Nodes {
		if !req.TagFilter || wire.HasTags(n.Service.Tags, req.ServiceTags) {
			out.Nodes = append(out.Nodes, n)
		}
	}
	// Backend 1 says that the answer is from a stream.
	out.QueryMeta = wire.QueryMeta{Index: revision.Index, KnownLeader: true, ConsistencyLevel: "stale", Backend: 1, Rights: revision.Rights}
	return true
}
