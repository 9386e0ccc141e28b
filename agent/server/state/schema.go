package state

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/go-memdb"

	"lictor/rpc/wire"
)

// The tables. Every table has the unique index "id".
const (
	tableNodes       table[wire.Node]            = scopeNodes
	tableServices    table[Instance]             = scopeServices
	tableChecks      table[wire.HealthCheck]     = scopeChecks
	tableKVS         table[keyTree]              = scopeKVS        // at most one object: the tree of all entries
	tableTombstones  table[tombstoneTree]        = scopeTombstones // at most one object: the tree of all tombstones
	tableSessions    table[wire.Session]         = scopeSessions
	tableCoordinates table[NodeCoordinate]       = scopeCoordinates
	tableAutopilot   table[wire.AutopilotConfig] = "autopilot" // one at most
	tableQueries     table[wire.PreparedQuery]   = scopeQueries
	tableCARoots     table[wire.CARoot]          = scopeCARoots
	tableJoinTokens  table[wire.JoinToken]       = scopeJoinTokens
	tableRevocations table[wire.Revocation]      = scopeRevocations
	tableSecurePlan  table[wire.SecurePlan]      = SecurePlanScope // one at most
	tableAreas       table[wire.Area]            = scopeAreas
	tableTokens      table[wire.ACLToken]        = "acl-tokens"
	tablePolicies    table[wire.ACLPolicy]       = "acl-policies"
	tableRoles       table[wire.ACLRole]         = "acl-roles"
	tableMethods     table[wire.ACLAuthMethod]   = "acl-auth-methods"
	tableRules       table[wire.ACLBindingRule]  = "acl-binding-rules"
	tableUses        table[ACLTokenUse]          = "acl-token-uses"
	tableConsul      table[ConsulObject]         = scopeConsul
	tableIndex       table[scope]                = "index"
)

// Names of go-memdb's indexes, which have nothing to do with Raft indexes. The suffix "_prefix" makes a lookup match by prefix.
// The primary keys of services and checks contain the ID twice: in lower case, and unchanged. A cluster whose log has format 1
// (see format1.go) may have two IDs that differ only in case.
const (
	byID           = "id"
	byPrefix       = "id_prefix"
	byUUID         = "uuid"
	byName         = "name"
	byService      = "service" // checks of one service of one node
	byStatus       = "status"  // without the checks that pass, which are nearly all
	bySession      = "session"
	byToken        = "token" // prepared queries, by the accessor ID of their token
	byNode         = "node"
	byCheck        = "check"
	byAddress      = "address" // only addresses that are IP addresses, not host names
	byPattern      = "pattern" // templates of prepared queries, by the prefix of the names that they match
	byReversedName = "end"     // nodes with a dot in their names, by the reversed name
	bySecret       = "secret"  // SHA-256 of the secret
	byExpiry       = "expiry"
	byMethod       = "method"
	byMeta         = "meta"   // nodes, by each pair of their metadata
	byTags         = "tags"   // instances, by the unchanged name of their service and their list of tags
	byLink         = "link"   // tokens and roles, by their policies, roles and service identities
	byFolded       = "folded" // the name in lower case, followed by the unchanged name
)

// Instance is one service of one node.
type Instance struct {
	Node    string // spelled as the node was registered
	Service *wire.NodeService
}

// NodeCoordinate is a coordinate and the index of its last change.
type NodeCoordinate struct {
	Coordinate *wire.Coordinate
	Index      uint64
}

// scope is a part of the store that has its own Raft index for blocking queries: a table, a node or a service, for
// example. Each change in that part replaces the scope object. A result that is cached in the field view is therefore
// valid for as long as the object is in the table.
type scope struct {
	Key   string
	Index uint64       // of the last change
	view  atomic.Value // result that cachedView caches

	computing sync.Mutex // held by the reader that computes view
}

// key encodes several parts as one key. Different lists of parts have different keys, and
// keys sort like their parts. Each part ends with endOfPart. A 0 inside a part is written as
// 0 ff.
func key(parts ...string) []byte {
	n := 0
	for _, p := range parts {
		n += len(p) + 2
	}
	b := make([]byte, 0, n+16) // memdb appends the primary key
	for _, p := range parts {
		b = appendPart(b, p)
	}
	return b
}

const endOfPart = "\x00\x01"

func appendPart(b []byte, p string) []byte {
	for {
		i := strings.IndexByte(p, 0)
		if i < 0 {
			return append(append(b, p...), endOfPart...)
		}
		b = append(append(b, p[:i]...), 0, 0xff)
		p = p[i+1:]
	}
}

// addressKey returns the same key for all spellings of an IP address, or nil if text is not
// an IP address.
func addressKey(text string) []byte {
	a, err := netip.ParseAddr(text)
	if err != nil {
		return nil
	}
	return key(a.Unmap().WithZone("").String())
}

func fold(name string) string { return wire.Fold(name) }

func reversed(s string) string {
	b := []byte(s)
	slices.Reverse(b)
	return string(b)
}

// indexer makes the keys of one index of a table of T.
type indexer[T any] struct {
	keyOf  func(T) []byte         // key of an object; nil if the object is not in the index
	argKey func(...string) []byte // key of the arguments of a lookup; if argKey is nil, the function key is used
}

func (x indexer[T]) FromObject(raw any) (bool, []byte, error) {
	obj, ok := raw.(T)
	if !ok {
		return false, nil, fmt.Errorf("a %T in a table of %T", raw, obj)
	}
	k := x.keyOf(obj)
	return k != nil, k, nil
}

func (x indexer[T]) FromArgs(args ...any) ([]byte, error) { return joinArgs(x.argKey, args) }

func (x indexer[T]) PrefixFromArgs(args ...any) ([]byte, error) { return joinArgs(x.argKey, args) }

func joinArgs(join func(...string) []byte, args []any) ([]byte, error) {
	var buf [2]string
	parts := buf[:0]
	for _, a := range args {
		s, ok := a.(string)
		if !ok {
			return nil, fmt.Errorf("a %T as part of a key", a)
		}
		parts = append(parts, s)
	}
	if join == nil {
		return key(parts...), nil
	}
	return join(parts...), nil
}

// rawKey is the key of a single string without an end mark, so that a lookup can use any
// prefix of the string.
func rawKey(parts ...string) []byte { return []byte(parts[0]) }

// keyIf returns the key for a partial index: nil, which leaves the object out of the index, unless condition is true.
func keyIf(condition bool, part string) []byte {
	if !condition {
		return nil
	}
	return key(part)
}

// multiIndexer makes the keys of an index in which an object of the type T has any number of keys.
type multiIndexer[T any] func(T) [][]byte

func (keysOf multiIndexer[T]) FromObject(raw any) (bool, [][]byte, error) {
	obj, ok := raw.(T)
	if !ok {
		return false, nil, fmt.Errorf("a %T in a table of %T", raw, obj)
	}
	keys := keysOf(obj)
	return len(keys) > 0, keys, nil
}

func (multiIndexer[T]) FromArgs(args ...any) ([]byte, error) { return joinArgs(nil, args) }

// checkKeys returns the keys of the checks that a session depends on.
func checkKeys(s *wire.Session) (keys [][]byte) {
	for _, id := range requiredCheckIDs(s) {
		keys = append(keys, key(fold(s.Node), fold(id)))
	}
	return keys
}

// metaKeys returns the keys of a node in the index byMeta.
func metaKeys(n *wire.Node) [][]byte {
	keys := make([][]byte, 0, len(n.Meta))
	for k, v := range n.Meta {
		keys = append(keys, key(k, v))
	}
	slices.SortFunc(keys, bytes.Compare) // go-memdb rewrites a key whose position has changed
	return keys
}

// tagsHashSize is the length of the hash that stands for a list of tags, which can be long, in the index byTags.
const tagsHashSize = 16

// tagsKey returns the key of an instance in the index byTags.
func tagsKey(i *Instance) []byte {
	sum := sha256.Sum256(key(i.Service.Tags...))
	return append(key(i.Service.Service), sum[:tagsHashSize]...)
}

// The first part of a key in the index byLink.
const (
	linkToPolicy  = "p"
	linkToRole    = "r"
	linkToService = "s"
)

// linkKeys returns the keys of a token or a role in the index byLink.
func linkKeys(policies, roles []wire.ACLLink, services []string) [][]byte {
	keys := make([][]byte, 0, len(policies)+len(roles)+len(services))
	for _, l := range policies {
		keys = append(keys, key(linkToPolicy, fold(l.ID)))
	}
	for _, l := range roles {
		keys = append(keys, key(linkToRole, fold(l.ID)))
	}
	for _, name := range services {
		keys = append(keys, key(linkToService, fold(name)))
	}
	return keys
}

// unique returns an index in which each key belongs to one object. keyOf returns the key of an object.
func unique[T any](name string, keyOf func(T) []byte) *memdb.IndexSchema {
	return uniqueWith(name, nil, keyOf)
}

// nonUnique is like unique, for an index in which several objects may have the same key.
func nonUnique[T any](name string, keyOf func(T) []byte) *memdb.IndexSchema {
	return &memdb.IndexSchema{Name: name, AllowMissing: true, Indexer: indexer[T]{keyOf: keyOf}}
}

// multiple is like nonUnique, for an index in which an object has any number of keys.
func multiple[T any](name string, keysOf func(T) [][]byte) *memdb.IndexSchema {
	return &memdb.IndexSchema{Name: name, AllowMissing: true, Indexer: multiIndexer[T](keysOf)}
}

// uniqueWith is like unique, for an index whose lookups have keys that argKey makes.
func uniqueWith[T any](name string, argKey func(...string) []byte, keyOf func(T) []byte) *memdb.IndexSchema {
	return &memdb.IndexSchema{Name: name, Unique: true, AllowMissing: name != byID, Indexer: indexer[T]{keyOf, argKey}}
}

// define adds the table to a schema.
func (t table[T]) define(s *memdb.DBSchema, indexes ...*memdb.IndexSchema) {
	indexByName := map[string]*memdb.IndexSchema{}
	for _, x := range indexes {
		indexByName[x.Name] = x
	}
	s.Tables[string(t)] = &memdb.TableSchema{Name: string(t), Indexes: indexByName}
}

// schema defines all tables and their indexes. A table that holds at most one object gives it the constant key "".
func schema() *memdb.DBSchema {
	s := &memdb.DBSchema{Tables: map[string]*memdb.TableSchema{}}
	tableNodes.define(s,
		unique(byID, func(n *wire.Node) []byte { return key(fold(n.Node)) }),
		unique(byUUID, func(n *wire.Node) []byte { return keyIf(n.ID != "", fold(n.ID)) }),
		nonUnique(byAddress, func(n *wire.Node) []byte { return addressKey(n.Address) }),
		multiple(byMeta, metaKeys),
		&memdb.IndexSchema{Name: byReversedName, AllowMissing: true, Indexer: indexer[*wire.Node]{argKey: rawKey, keyOf: func(n *wire.Node) []byte {
			return keyIf(strings.Contains(n.Node, "."), reversed(fold(n.Node)))
		}}})
	tableServices.define(s,
		unique(byID, func(i *Instance) []byte { return key(fold(i.Node), fold(i.Service.ID), i.Service.ID) }),
		nonUnique(byName, func(i *Instance) []byte { return key(fold(i.Service.Service)) }),
		&memdb.IndexSchema{Name: byTags, Indexer: indexer[*Instance]{keyOf: tagsKey, argKey: rawKey}},
		nonUnique(byAddress, func(i *Instance) []byte { return addressKey(i.Service.Address) }))
	tableChecks.define(s,
		unique(byID, func(c *wire.HealthCheck) []byte { return key(fold(c.Node), fold(c.CheckID), c.CheckID) }),
		nonUnique(byService, func(c *wire.HealthCheck) []byte { return key(fold(c.Node), fold(c.ServiceID)) }),
		nonUnique(byName, func(c *wire.HealthCheck) []byte { return keyIf(namesService(c), fold(c.ServiceName)) }),
		nonUnique(byStatus, func(c *wire.HealthCheck) []byte { return keyIf(c.Status != wire.HealthPassing, c.Status) }))
	tableKVS.define(s, unique(byID, func(*keyTree) []byte { return key("") }))
	tableTombstones.define(s, unique(byID, func(*tombstoneTree) []byte { return key("") }))
	tableSessions.define(s,
		unique(byID, func(s *wire.Session) []byte { return key(fold(s.ID)) }),
		nonUnique(byNode, func(s *wire.Session) []byte { return key(fold(s.Node)) }),
		multiple(byCheck, checkKeys))
	tableCoordinates.define(s, unique(byID, func(c *NodeCoordinate) []byte { return key(fold(c.Coordinate.Node), c.Coordinate.Segment) }))
	tableAutopilot.define(s, unique(byID, func(*wire.AutopilotConfig) []byte { return key("") }))
	tableQueries.define(s,
		unique(byID, func(q *wire.PreparedQuery) []byte { return key(fold(q.ID)) }),
		unique(byName, func(q *wire.PreparedQuery) []byte { return keyIf(q.Name != "" && q.Template.Type == "", fold(q.Name)) }),
		uniqueWith(byPattern, patternKey, func(q *wire.PreparedQuery) []byte {
			if q.Template.Type == "" {
				return nil
			}
			return patternKey(fold(q.Name))
		}),
		nonUnique(byToken, func(q *wire.PreparedQuery) []byte { return keyIf(q.TokenAccessor != "", fold(q.TokenAccessor)) }),
		nonUnique(bySession, func(q *wire.PreparedQuery) []byte { return keyIf(q.Session != "", fold(q.Session)) }))
	tableCARoots.define(s, unique(byID, func(r *wire.CARoot) []byte { return key(r.ID) }))
	tableJoinTokens.define(s, unique(byID, func(t *wire.JoinToken) []byte { return key(t.ID) }))
	tableRevocations.define(s, unique(byID, func(r *wire.Revocation) []byte { return key(fold(r.Node)) }))
	tableSecurePlan.define(s, unique(byID, func(*wire.SecurePlan) []byte { return key("") }))
	tableAreas.define(s, unique(byID, func(a *wire.Area) []byte { return key(a.ID) }))
	tableTokens.define(s,
		unique(byID, func(t *wire.ACLToken) []byte { return key(fold(t.AccessorID)) }),
		uniqueWith(bySecret, secretKey, func(t *wire.ACLToken) []byte { return secretKey(t.SecretID) }),
		nonUnique(byMethod, func(t *wire.ACLToken) []byte { return keyIf(t.AuthMethod != "", t.AuthMethod) }),
		multiple(byLink, func(t *wire.ACLToken) [][]byte { return linkKeys(t.Policies, t.Roles, t.ServiceNames()) }),
		nonUnique(byExpiry, expiryKey))
	tablePolicies.define(s,
		unique(byID, func(p *wire.ACLPolicy) []byte { return key(fold(p.ID)) }),
		unique(byName, func(p *wire.ACLPolicy) []byte { return key(p.Name) }),
		unique(byFolded, func(p *wire.ACLPolicy) []byte { return key(fold(p.Name), p.Name) }))
	tableRoles.define(s,
		unique(byID, func(r *wire.ACLRole) []byte { return key(fold(r.ID)) }),
		unique(byName, func(r *wire.ACLRole) []byte { return key(r.Name) }),
		multiple(byLink, func(r *wire.ACLRole) [][]byte { return linkKeys(r.Policies, nil, nil) }),
		unique(byFolded, func(r *wire.ACLRole) []byte { return key(fold(r.Name), r.Name) }))
	tableMethods.define(s, unique(byID, func(m *wire.ACLAuthMethod) []byte { return key(m.Name) }))
	tableRules.define(s,
		unique(byID, func(r *wire.ACLBindingRule) []byte { return key(fold(r.ID)) }),
		nonUnique(byMethod, func(r *wire.ACLBindingRule) []byte { return key(r.AuthMethod) }))
	tableUses.define(s, uniqueWith(byID, rawKey, func(u *ACLTokenUse) []byte { return []byte(usesKey(u.AccessorID)) }))
	tableConsul.define(s, unique(byID, func(k *ConsulObject) []byte { return key(string(k.Kind), k.Key) }))
	tableIndex.define(s, uniqueWith(byID, rawKey, func(c *scope) []byte { return []byte(c.Key) }))
	return s
}
