package state

import (
	"context"
	"crypto/sha256"
	"maps"
	"slices"
	"strings"

	"lictor/agent/acl"
	"lictor/rpc/wire"
)

// This file computes the hashes with which servers check that they have the same state. Two correct servers can differ in details,
// such as the indexes that a restore has assigned. Those details are removed before an object is hashed.
//
// During an upgrade, a server compares its hashes with those of 1505795a, so neither a hash nor the exceptions below may change.

// Digests returns a SHA-256 hash of each table, by table name. Servers of the same release that have applied the same
// log have the same digests, whichever snapshots they have restored. Digests reads the whole state, and fails only if
// ctx ends.
func (s *Snapshot) Digests(ctx context.Context) (map[string][]byte, error) {
	digests := map[string][]byte{}
	var enc canonical
	for table := range schema().Tables {
		hash := sha256.New()
		for obj := range s.objects([]string{table}) {
			if err := ctx.Err(); err != nil {
				return nil, err
			}
			hash.Write(enc.encode(s.replicatedPart(obj)))
		}
		digests[table] = hash.Sum(nil)
	}
	return digests, nil
}

// replicatedPart returns the part of an object that must be the same on all servers, or nil if there is none. The rest depends on
// which snapshots a server has restored, and on whether Consul wrote them.
func (s *Snapshot) replicatedPart(obj any) any {
	switch o := obj.(type) {
	case *ScopeIndex:
		// Only the index of the ACL bootstrap must be equal. The other indexes only wake blocking queries, and a restore changes them.
		if o.Name != ACLBootstrapScope {
			return nil
		}
	case *wire.Node:
		return replicatedNode(*o)
	case *Instance:
		return &Instance{Node: fold(o.Node), Service: replicatedService(*o.Service)}
	case *wire.HealthCheck:
		return replicatedCheck(*o)
	case *NodeCoordinate:
		c := *o.Coordinate // o.Index is left out, because snapshots do not have it
		c.Node = fold(c.Node)
		return &c
	case *wire.Session:
		// A snapshot of Consul spells the node as the request did. SessionCreate may move Checks into NodeChecks.
		sess := *o
		sess.NodeChecks, sess.Checks = withOldChecks(o), nil
		if node := tableNodes.get(s.tx, byID, fold(o.Node)); node != nil {
			sess.Node = node.Node
		}
		return &sess
	case *wire.PreparedQuery:
		// Snapshot.objects has replaced the accessor ID of the query's token by the secret, if the token exists. If the token was
		// deleted, one server may have only the secret, and another only the accessor ID, from an earlier build's snapshot. So
		// the accessor ID is never hashed, and the secret only while its token exists.
		q := *o
		q.TokenAccessor = ""
		if tableTokens.get(s.tx, bySecret, q.Token) == nil {
			q.Token = ""
		}
		return &q
	case *wire.ACLToken:
		t := *o
		t.Policies, t.Roles = storedLinks(t.Policies), storedLinks(t.Roles) // Consul's snapshots also have the names in the links

		// An updated legacy token has no hash in Consul's snapshots, but gets one from its log entry.
		if len(t.Hash) == 0 {
			t.Hash = acl.HashToken(&t)
		}
		return &t
	case *wire.ACLRole:
		r := *o
		r.Policies = storedLinks(r.Policies)
		return &r
	case *ConsulObject:
		return replicatedConsulObject(o)
	// The remaining objects are stored as system metadata, which does not preserve their indexes: in a snapshot, several objects
	// share one pair of indexes, and those without an index get one (see Snapshot.Metadata).
	case *wire.CARoot:
		return withoutIndexes(*o)
	case *wire.JoinToken:
		return withoutIndexes(*o)
	case *wire.Revocation:
		r := withoutIndexes(*o)
		r.Known, r.Keys = false, nil // earlier builds have not stored these fields
		return r
	case *wire.SecurePlan:
		p := withoutIndexes(*o)
		p.Keys.Local = false // earlier builds have not stored this field
		return p
	case *wire.Area:
		return withoutIndexes(*o)
	case *ACLTokenUse:
		return withoutIndexes(*o)
	}
	return obj
}

func withoutIndexes[T any](obj T) *T {
	*indexesOf(&obj) = wire.RaftIndex{}
	return &obj
}

// The functions below leave out two things in which the catalogs of correct servers can differ after a takeover:
//
//   - The Raft indexes. Consul before 1.10 gives nodes, services and checks new indexes when it restores a snapshot.
//   - Fields that old releases of Consul do not know and drop, and that the comparisons in equal.go ignore. A registration that differs only in
//     such a field counts as unchanged, so it does not bring the field back.

func replicatedNode(n wire.Node) *wire.Node {
	n.Locality = nil
	n.Partition = "" // transactions of other releases can set it, and snapshots do not have it
	return withoutIndexes(n)
}

func replicatedService(svc wire.NodeService) *wire.NodeService {
	svc.Locality, svc.SocketPath = nil, ""
	// Consul adds virtual addresses to the services of its mesh. They are not in the log.
	svc.TaggedAddresses = maps.Clone(svc.TaggedAddresses)
	maps.DeleteFunc(svc.TaggedAddresses, func(tag string, _ wire.ServiceAddress) bool { return strings.HasPrefix(tag, "consul-virtual") })
	return withoutIndexes(svc)
}

func replicatedCheck(c wire.HealthCheck) *wire.HealthCheck {
	c.Type, c.Interval, c.Timeout, c.ExposedPort, c.Since = "", "", "", 0, ""
	c.Node, c.ServiceName, c.ServiceTags = fold(c.Node), "", nil // copies from the node and the service, which earlier builds have not always stored
	return withoutIndexes(c)
}

// replicatedConsulObject returns the kind and key of an object, and the strings in it that Lictor uses. The rest is
// left out, because Consul adds fields and whole objects, such as virtual addresses, that are not in the log.
func replicatedConsulObject(k *ConsulObject) any {
	if !slices.Contains([]byte{KindMetadata, KindCARoot, KindCAKey, KindIntention, KindConfigEntry}, k.Kind) {
		return nil
	}
	body, _ := k.Body.(map[string]any)
	return &ConsulObject{Kind: k.Kind, Key: k.Key, Body: []string{Text(body, "Value"), Text(body, "RootCert"), Text(body, "PrivateKey")}}
}
