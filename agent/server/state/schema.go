package state

import (
	"crypto/sha256"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"lictor/rpc/wire"
)

// The tables. Every table has the unique index "id".
const (
	tableNodes       table[wire.Node]            = scopeNodes
	tableServices    table[Instance]             = scopeServices
	tableChecks      table[wire.HealthCheck]     = scopeChecks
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

// Names of the indexes of tables, which have nothing to do with Raft indexes. A lookup may give only the first parts of a key.
// The primary keys of services and checks contain the ID twice: in lower case, and unchanged. A cluster whose log has format 1
// (see format1.go) may have two IDs that differ only in case.
const (
	byID           = "id"
	byUUID         = "uuid"
	byName         = "name"
	byService      = "service" // checks of one service of one node
	byStatus       = "status"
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
func key(parts ...string) string {
	var buffer [128]byte
	b := buffer[:0]
	for _, p := range parts {
		b = append(append(b, strings.ReplaceAll(p, "\x00", "\x00\xff")...), endOfPart...)
	}
	return string(b)
}

const endOfPart = "\x00\x01"

// keyPrefix is like key, but the last part is only the beginning of a part.
func keyPrefix(parts ...string) string { return strings.TrimSuffix(key(parts...), endOfPart) }

// addressKey returns the same key for all spellings of an IP address, or "" if text is not
// an IP address.
func addressKey(text string) string {
	a, err := netip.ParseAddr(text)
	if err != nil {
		return ""
	}
	return key(a.Unmap().WithZone("").String())
}

func fold(name string) string { return wire.Fold(name) }

func reversed(s string) string {
	b := []byte(s)
	slices.Reverse(b)
	return string(b)
}

// indexSchema says under which keys an index lists the objects of its table. It has either keyOf or keysOf.
type indexSchema struct {
	table, name string
	position    int  // in revision.indexes
	unique      bool // each key belongs to one object. Otherwise the object's primary key is appended to its keys

	keyOf  func(obj any) string    // returns "" if the object is not in the index
	keysOf func(obj any) []string  // for an index that lists an object several times
	argKey func(arg string) string // makes the raw key for the argument of a lookup; if it is nil, the function key does
}

// appendKeys appends the keys of the object with the primary key id to an empty list. They are sorted.
func (x *indexSchema) appendKeys(keys []string, obj any, id string) []string {
	if x.unique {
		id = ""
	}
	if x.keysOf != nil {
		for _, k := range x.keysOf(obj) {
			keys = append(keys, k+id)
		}
		slices.Sort(keys)
	} else if k := x.keyOf(obj); k != "" {
		keys = append(keys, k+id)
	}
	return keys
}

// keyOfArgs returns the key, or the beginning of the keys, that a lookup with these arguments finds.
func (x *indexSchema) keyOfArgs(args []string) string {
	if x.argKey != nil && len(args) > 0 {
		return x.argKey(args[0])
	}
	return key(args...)
}

// rawKey is the key of a single string without an end mark, so that a lookup can use any
// prefix of the string.
func rawKey(arg string) string { return arg }

// keyIf returns the key for a partial index: "", which leaves the object out of the index, unless condition is true.
func keyIf(condition bool, part string) string {
	if !condition {
		return ""
	}
	return key(part)
}

// checkKeys returns the keys of the checks that a session depends on.
func checkKeys(s *wire.Session) (keys []string) {
	for _, id := range requiredCheckIDs(s) {
		keys = append(keys, key(fold(s.Node), fold(id)))
	}
	return keys
}

// metaKeys returns the keys of a node in the index byMeta.
func metaKeys(n *wire.Node) []string {
	keys := make([]string, 0, len(n.Meta))
	for k, v := range n.Meta {
		keys = append(keys, key(k, v))
	}
	return keys
}

// tagsHashSize is the length of the hash that stands for a list of tags, which can be long, in the index byTags.
const tagsHashSize = 16

// tagsKey returns the key of an instance in the index byTags.
func tagsKey(i *Instance) string {
	sum := sha256.Sum256([]byte(key(i.Service.Tags...)))
	return key(i.Service.Service) + string(sum[:tagsHashSize])
}

// The first part of a key in the index byLink.
const (
	linkToPolicy  = "p"
	linkToRole    = "r"
	linkToService = "s"
)

// linkKeys returns the keys of a token or a role in the index byLink.
func linkKeys(policies, roles []wire.ACLLink, services []string) []string {
	keys := make([]string, 0, len(policies)+len(roles)+len(services))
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

// nonUnique returns an index in which several objects may have the same key. keyOf returns the key of an object.
func nonUnique[T any](name string, keyOf func(T) string) *indexSchema {
	return &indexSchema{name: name, keyOf: func(obj any) string { return keyOf(obj.(T)) }}
}

// unique is like nonUnique, for an index in which each key belongs to one object.
func unique[T any](name string, keyOf func(T) string) *indexSchema {
	x := nonUnique(name, keyOf)
	x.unique = true
	return x
}

// multiple is like nonUnique, for an index in which an object has any number of keys.
func multiple[T any](name string, keysOf func(T) []string) *indexSchema {
	return &indexSchema{name: name, keysOf: func(obj any) []string { return keysOf(obj.(T)) }}
}

// withArgKey returns x for lookups whose keys argKey makes.
func (x *indexSchema) withArgKey(argKey func(string) string) *indexSchema {
	x.argKey = argKey
	return x
}

// storeSchema has the indexes of all tables.
type storeSchema struct {
	tables     map[string][]*indexSchema // the first index of each table is byID
	indexCount int
}

// index returns an index of a table. It panics if there is none with that name.
func (s *storeSchema) index(table, name string) *indexSchema {
	for _, x := range s.tables[table] {
		if x.name == name {
			return x
		}
	}
	panic("state: the table " + table + " has no index " + name)
}

// define adds the table to a schema.
func (t table[T]) define(s *storeSchema, indexes ...*indexSchema) {
	for _, x := range indexes {
		x.table, x.position = string(t), s.indexCount
		s.indexCount++
	}
	s.tables[string(t)] = indexes
}

var schema = defineTables()

// defineTables defines all tables and their indexes. A table that holds at most one object gives it a constant key.
func defineTables() *storeSchema {
	s := &storeSchema{tables: map[string][]*indexSchema{}}
	tableNodes.define(s,
		unique(byID, func(n *wire.Node) string { return key(fold(n.Node)) }),
		unique(byUUID, func(n *wire.Node) string { return keyIf(n.ID != "", fold(n.ID)) }),
		nonUnique(byAddress, func(n *wire.Node) string { return addressKey(n.Address) }),
		multiple(byMeta, metaKeys),
		nonUnique(byReversedName, func(n *wire.Node) string {
			return keyIf(strings.Contains(n.Node, "."), reversed(fold(n.Node)))
		}).withArgKey(rawKey))
	tableServices.define(s,
		unique(byID, func(i *Instance) string { return key(fold(i.Node), fold(i.Service.ID), i.Service.ID) }),
		nonUnique(byName, func(i *Instance) string { return key(fold(i.Service.Service)) }),
		nonUnique(byTags, tagsKey),
		nonUnique(byAddress, func(i *Instance) string { return addressKey(i.Service.Address) }))
	tableChecks.define(s,
		unique(byID, func(c *wire.HealthCheck) string { return key(fold(c.Node), fold(c.CheckID), c.CheckID) }),
		nonUnique(byService, func(c *wire.HealthCheck) string { return key(fold(c.Node), fold(c.ServiceID)) }),
		nonUnique(byName, func(c *wire.HealthCheck) string { return keyIf(namesService(c), fold(c.ServiceName)) }),
		nonUnique(byStatus, func(c *wire.HealthCheck) string { return key(c.Status) }))
	tableSessions.define(s,
		unique(byID, func(s *wire.Session) string { return key(fold(s.ID)) }),
		nonUnique(byNode, func(s *wire.Session) string { return key(fold(s.Node)) }),
		multiple(byCheck, checkKeys))
	tableCoordinates.define(s, unique(byID, func(c *NodeCoordinate) string { return key(fold(c.Coordinate.Node), c.Coordinate.Segment) }))
	tableAutopilot.define(s, unique(byID, func(*wire.AutopilotConfig) string { return key("") }))
	tableQueries.define(s,
		unique(byID, func(q *wire.PreparedQuery) string { return key(fold(q.ID)) }),
		unique(byName, func(q *wire.PreparedQuery) string { return keyIf(q.Name != "" && q.Template.Type == "", fold(q.Name)) }),
		unique(byPattern, func(q *wire.PreparedQuery) string {
			if q.Template.Type == "" {
				return ""
			}
			return patternKey(fold(q.Name))
		}).withArgKey(patternKey),
		nonUnique(byToken, func(q *wire.PreparedQuery) string { return keyIf(q.TokenAccessor != "", fold(q.TokenAccessor)) }),
		nonUnique(bySession, func(q *wire.PreparedQuery) string { return keyIf(q.Session != "", fold(q.Session)) }))
	tableCARoots.define(s, unique(byID, func(r *wire.CARoot) string { return key(r.ID) }))
	tableJoinTokens.define(s, unique(byID, func(t *wire.JoinToken) string { return key(t.ID) }))
	tableRevocations.define(s, unique(byID, func(r *wire.Revocation) string { return key(fold(r.Node)) }))
	tableSecurePlan.define(s, unique(byID, func(*wire.SecurePlan) string { return key("") }))
	tableAreas.define(s, unique(byID, func(a *wire.Area) string { return key(a.ID) }))
	tableTokens.define(s,
		unique(byID, func(t *wire.ACLToken) string { return key(fold(t.AccessorID)) }),
		unique(bySecret, func(t *wire.ACLToken) string { return secretKey(t.SecretID) }).withArgKey(secretKey),
		nonUnique(byMethod, func(t *wire.ACLToken) string { return keyIf(t.AuthMethod != "", t.AuthMethod) }),
		multiple(byLink, func(t *wire.ACLToken) []string { return linkKeys(t.Policies, t.Roles, t.ServiceNames()) }),
		nonUnique(byExpiry, expiryKey))
	tablePolicies.define(s,
		unique(byID, func(p *wire.ACLPolicy) string { return key(fold(p.ID)) }),
		unique(byName, func(p *wire.ACLPolicy) string { return key(p.Name) }),
		unique(byFolded, func(p *wire.ACLPolicy) string { return key(fold(p.Name), p.Name) }))
	tableRoles.define(s,
		unique(byID, func(r *wire.ACLRole) string { return key(fold(r.ID)) }),
		unique(byName, func(r *wire.ACLRole) string { return key(r.Name) }),
		multiple(byLink, func(r *wire.ACLRole) []string { return linkKeys(r.Policies, nil, nil) }),
		unique(byFolded, func(r *wire.ACLRole) string { return key(fold(r.Name), r.Name) }))
	tableMethods.define(s, unique(byID, func(m *wire.ACLAuthMethod) string { return key(m.Name) }))
	tableRules.define(s,
		unique(byID, func(r *wire.ACLBindingRule) string { return key(fold(r.ID)) }),
		nonUnique(byMethod, func(r *wire.ACLBindingRule) string { return key(r.AuthMethod) }))
	tableUses.define(s, unique(byID, func(u *ACLTokenUse) string { return usesKey(u.AccessorID) }).withArgKey(rawKey))
	tableConsul.define(s, unique(byID, func(k *ConsulObject) string { return key(string(k.Kind), k.Key) }))
	tableIndex.define(s, unique(byID, func(c *scope) string { return c.Key }).withArgKey(rawKey))
	return s
}
