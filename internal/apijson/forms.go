package apijson

import (
	"bytes"
	"slices"

	"lictor/rpc/wire"
)

// Reply is a pointer to the reply of a read.
type Reply interface{ Meta() *wire.QueryMeta }

// Form says how the HTTP API shows the reply of an RPC method.
type Form struct {
	NewReply func() Reply
	// Document returns the JSON for a reply, which it does not change.
	Document func(req wire.ReadRequest, reply Reply) *Document
}

// Forms has the form of each method whose reply a server can send as JSON (wire.QueryOptions.WantJSON). A server that forwards such a call
// does not see the objects of the reply, so a method whose reply it must inspect cannot have a form.
var Forms = map[string]Form{
	wire.MethodCatalogListNodes:       form(func(r *wire.IndexedNodes) *Document { return List(r.Nodes, AppendNode) }),
	wire.MethodCatalogListServices:    form(serviceNames),
	wire.MethodCatalogServiceNodes:    form(serviceNodes),
	wire.MethodCatalogNodeServices:    form(nodeServices),
	wire.MethodCatalogNodeServiceList: form(nodeServiceList),

	wire.MethodHealthChecksInState: form(checks),
	wire.MethodHealthNodeChecks:    form(checks),
	wire.MethodHealthServiceChecks: form(checks),
	wire.MethodHealthServiceNodes:  formWithRequest(instances),

	wire.MethodInternalNodeDump:        form(func(r *wire.IndexedNodeDump) *Document { return List(r.Dump, AppendNodeInfo) }),
	wire.MethodInternalNodeInfo:        form(nodeInfo),
	wire.MethodInternalServiceDump:     form(func(r *wire.IndexedCheckServiceNodes) *Document { return List(summaries(r.Nodes), AppendJSON) }),
	wire.MethodInternalCatalogOverview: form(overview),

	wire.MethodKVSGet:      form(entries),
	wire.MethodKVSList:     form(entries),
	wire.MethodKVSListKeys: formWithRequest(keys),
	wire.MethodTxnRead:     form(func(r *wire.TxnReadResponse) *Document { return Txn(&r.TxnResponse, &r.QueryMeta) }),

	wire.MethodSessionGet:          form(sessions),
	wire.MethodSessionList:         form(sessions),
	wire.MethodSessionNodeSessions: form(sessions),

	wire.MethodCoordinateListNodes: form(coordinates),
	wire.MethodCoordinateNode:      form(func(r *wire.IndexedCoordinates) *Document { return coordinates(r).orNotFound() }),

	wire.MethodPreparedQueryList:    form(func(r *wire.IndexedPreparedQueries) *Document { return List(r.Queries, AppendJSON) }),
	wire.MethodPreparedQueryExecute: formWithRequest(queryResult),

	wire.MethodACLTokenList:       formWithRequest(tokens),
	wire.MethodACLPolicyList:      aclList(appendListedPolicy),
	wire.MethodACLRoleList:        aclList(AppendJSON[*wire.ACLRole]),
	wire.MethodACLAuthMethodList:  aclList(appendListedAuthMethod),
	wire.MethodACLBindingRuleList: aclList(AppendJSON[*wire.ACLBindingRule]),
}

type replyPointer[R any] interface {
	*R
	Reply
}

func form[R any, P replyPointer[R]](document func(P) *Document) Form {
	return formWithRequest(func(_ wire.ReadRequest, reply P) *Document { return document(reply) })
}

func formWithRequest[Req wire.ReadRequest, R any, P replyPointer[R]](document func(Req, P) *Document) Form {
	return Form{
		NewReply: func() Reply { return P(new(R)) },
		Document: func(req wire.ReadRequest, reply Reply) *Document { return document(req.(Req), reply.(P)) },
	}
}

func serviceNames(r *wire.IndexedServices) *Document {
	return Object(len(r.Services), func(b []byte) []byte { return AppendMap(b, r.Services, `{}`, AppendStrings) })
}

func serviceNodes(r *wire.IndexedServiceNodes) *Document {
	d := List(r.ServiceNodes, AppendServiceNode)
	d.limited = true
	return d
}

func nodeServices(r *wire.IndexedNodeServices) *Document {
	weight := 1
	if r.NodeServices != nil {
		weight += len(r.NodeServices.Services)
	}
	return Object(weight, func(b []byte) []byte { return AppendNodeServices(b, r.NodeServices) })
}

func nodeServiceList(r *wire.IndexedNodeServiceList) *Document {
	return Object(1+len(r.NodeServices.Services), func(b []byte) []byte { return AppendNodeServiceList(b, &r.NodeServices) })
}

func checks(r *wire.IndexedHealthChecks) *Document { return List(r.HealthChecks, AppendCheck) }

// instances applies HealthFilterPassing again, because servers of older releases of Consul ignore it.
func instances(req *wire.ServiceSpecificRequest, r *wire.IndexedCheckServiceNodes) *Document {
	return Instances(r.Nodes, req.HealthFilterType == wire.HealthFilterPassing)
}

// Instances returns the list of the instances of a service. With onlyPassing, it contains only those whose checks all pass.
func Instances(list []wire.CheckServiceNode, onlyPassing bool) *Document {
	if onlyPassing && slices.ContainsFunc(list, failsACheck) {
		list = slices.DeleteFunc(slices.Clone(list), failsACheck)
	}
	d := List(list, appendInstance)
	d.limited = true
	return d
}

func failsACheck(i wire.CheckServiceNode) bool {
	return slices.ContainsFunc(i.Checks, func(c *wire.HealthCheck) bool { return c.Status != wire.HealthPassing })
}

func nodeInfo(r *wire.IndexedNodeDump) *Document {
	if len(r.Dump) == 0 {
		return &Document{NotFound: true}
	}
	node := r.Dump[0]
	return Object(1+len(node.Services)+len(node.Checks), func(b []byte) []byte { return AppendNodeInfo(b, node) })
}

func overview(r *wire.CatalogOverview) *Document {
	return Object(len(r.Services), func(b []byte) []byte {
		b = AppendList(append(b, `{"Nodes":`...), r.Nodes, AppendJSON)
		b = AppendList(append(b, `,"Services":`...), r.Services, AppendJSON)
		return append(AppendList(append(b, `,"Checks":`...), r.Checks, AppendJSON), '}')
	})
}

func entries(r *wire.IndexedDirEntries) *Document {
	valueBytes := 0
	for _, e := range r.Entries {
		valueBytes += len(e.Value)
	}
	return List(r.Entries, AppendDirEntry).withValues(valueBytes).orNotFound()
}

func keys(req *wire.KeyListRequest, r *wire.IndexedKeyList) *Document {
	d := List(r.Keys, appendString)
	d.NotFound = d.IsEmpty() && req.Prefix != ""
	return d
}

// Txn returns the results of a transaction, or the reasons why it failed. meta is nil for a transaction that writes.
func Txn(r *wire.TxnResponse, meta *wire.QueryMeta) *Document {
	d, errors := &Document{begin: `null`}, `null`
	if len(r.Errors) > 0 {
		errors = string(AppendJSON(nil, r.Errors))
	} else {
		valueBytes := 0
		for _, result := range r.Results {
			if result.KV != nil {
				valueBytes += len(result.KV.Value)
			}
		}
		d = List(r.Results, AppendTxnResult).withValues(valueBytes)
	}
	end := append(append(make([]byte, 0, fieldsSize), `,"Errors":`...), errors...)
	if meta == nil {
		end = append(end, '}')
	} else {
		end = appendMeta(end, meta, "") // Consul leaves the consistency level empty here
	}
	return d.within([]byte(`{"Results":`), end)
}

// fieldsSize is enough for the usual fields around the list in a response, in bytes.
const fieldsSize = 256

// sessions adds the field LockedKeys to each session if the reply contains the locks.
func sessions(r *wire.IndexedSessions) *Document {
	if r.Locks == nil {
		return List(r.Sessions, AppendSession)
	}
	return List(r.Sessions, func(b []byte, s *wire.Session) []byte {
		b = bytes.TrimSuffix(AppendSession(b, s), []byte("}"))
		return append(AppendStrings(append(b, `,"LockedKeys":`...), r.Locks[s.ID]), '}')
	})
}

func coordinates(r *wire.IndexedCoordinates) *Document { return List(r.Coordinates, AppendCoordinate) }

func queryResult(req *wire.PreparedQueryExecuteRequest, r *wire.PreparedQueryExecuteResponse) *Document {
	begin := append(AppendField(make([]byte, 0, fieldsSize), `{"Service":`, r.Service), `,"Nodes":`...)
	end := AppendField(make([]byte, 0, fieldsSize), `,"DNS":{"TTL":`, r.DNS.TTL)
	end = AppendField(end, `},"Datacenter":`, r.Datacenter)
	end = AppendField(end, `,"PeerName":`, r.PeerName)
	end = AppendInt(end, `,"Failovers":`, r.Failovers)
	return Instances(r.Nodes, false).within(begin, appendMeta(end, &r.QueryMeta, req.Consistency()))
}

func tokens(req *wire.ACLListRequest, r *wire.ACLListReply[wire.ACLToken]) *Document {
	list := r.Objects
	if req.ServiceName != "" { // a Consul server may ignore ServiceName
		list = slices.DeleteFunc(slices.Clone(list), func(t *wire.ACLToken) bool { return !t.HasService(req.ServiceName) })
	}
	return List(list, func(b []byte, t *wire.ACLToken) []byte { return appendToken(b, t, r.Uses[t.AccessorID]) })
}

func aclList[T any](appendItem func([]byte, *T) []byte) Form {
	return form(func(r *wire.ACLListReply[T]) *Document { return List(r.Objects, appendItem) })
}
