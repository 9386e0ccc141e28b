package data

import (
	"fmt"
	"time"

	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/internal/apijson"
	"lictor/internal/refresh"
	"lictor/rpc/wire"
)

// This file caches the JSON of the instances of a service, which many agents ask for between two changes. The index of a service
// (state.Store.HealthIndex) tells with one lookup whether that JSON is still right. An eviction costs only one encoding, so it is not reported.

type encodedAnswer struct {
	store, index uint64 // state.Store.ID, and the index of the answer
	json         *wire.JSON
}

// cachedServiceNodes is like healthServiceNodes, but a caller that wants JSON gets it from the cache. These answers are not cached:
//   - Answers for callers that may not see every instance.
//   - Answers that are sorted by distance, because a change of a coordinate does not change their index.
//   - Answers without instances.
func (e *API) cachedServiceNodes(
	a *call.Asker, s *state.Store, ws state.WatchSet, req *wire.ServiceSpecificRequest, reply *wire.IndexedCheckServiceNodes,
) (uint64, error) {
	wantsInstances := !req.IndexOnly && !req.Ingress && !req.ForPeer()
	if !req.WantJSON || !wantsInstances || req.Source.NearNode() != "" || !seesAllInstances(a, req.ServiceName) {
		return e.healthServiceNodes(a, s, ws, req, reply)
	}
	key := fmt.Sprintf("%q %q %q %q %t %d", req.ServiceName, req.Filter, tagsOf(req), req.NodeMetaFilters, req.Connect, req.HealthFilterType)
	idx := s.HealthIndex(ws, req.ServiceName)
	if cached := e.encoded.Get(key, time.Now()); cached != nil && cached.Value.store == s.ID() && cached.Value.index == idx {
		reply.JSON = cached.Value.json
		return idx, nil
	}
	idx, err := e.healthServiceNodes(a, s, ws, req, reply)
	if err != nil || len(reply.Nodes) == 0 {
		return idx, err
	}
	body, _, err := apijson.Forms[wire.MethodHealthServiceNodes].Document(req, reply).Encode(e.cfg.MaxResponse)
	if err != nil {
		return idx, err
	}
	reply.Nodes, reply.JSON = nil, &wire.JSON{Body: body}
	e.encoded.Add(key, encodedAnswer{s.ID(), idx, reply.JSON}, refresh.Size{Bytes: len(key) + cap(body)})
	return idx, nil
}

// CachedAnswers returns the number of encoded answers that are cached, and their size in bytes.
func (e *API) CachedAnswers() (n, bytes int) { return e.encoded.Size() }
