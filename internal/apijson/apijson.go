// Package apijson encodes the replies of the servers as the JSON of the HTTP API. forms.go says how, for each RPC method. Usually
// the server applies that form, and the agent that serves the HTTP request passes the bytes on. If a server sends the objects instead, that
// agent applies the same form.
//
// The most frequent objects are encoded without reflection. This takes a fifth of the CPU time of encoding/json.
//
// The output is the same as that of encoding/json, except for two rules of the API: lists
// are never null, and services include the empty settings of the service mesh, because
// some clients read them without checking.
package apijson

import (
	"encoding/base64"
	"encoding/json"
	"math"
	"slices"
	"strconv"
	"strings"

	"lictor/rpc/wire"
)

// appendString appends s as a JSON string, with the same escapes as encoding/json.
func appendString(b []byte, s string) []byte {
	for i := range len(s) {
		if !needsNoEscape[s[i]] {
			return appendEscaped(b, s)
		}
	}
	b = append(b, '"')
	b = append(b, s...)
	return append(b, '"')
}

// needsNoEscape has the bytes that encoding/json writes as they are.
var needsNoEscape = func() (set [256]bool) {
	for c := ' '; c < 0x7f; c++ {
		set[c] = !strings.ContainsRune(`"\<>&`, c)
	}
	return set
}()

func appendEscaped(b []byte, s string) []byte {
	q, err := json.Marshal(s)
	if err != nil {
		panic(err) // a string always has a JSON form
	}
	return append(b, q...)
}

// AppendUint appends name and n. The name is copied as it is, with its quotes, comma and
// colon.
func AppendUint(b []byte, name string, n uint64) []byte {
	return strconv.AppendUint(append(b, name...), n, 10)
}

// AppendInt is like AppendUint, for an int.
func AppendInt(b []byte, name string, n int) []byte {
	return strconv.AppendInt(append(b, name...), int64(n), 10)
}

// AppendField appends name, copied as it is, and value as a JSON string.
func AppendField(b []byte, name, value string) []byte {
	return appendString(append(b, name...), value)
}

// appendIndexes appends the last two fields of an object and closes it.
func appendIndexes(b []byte, i *wire.RaftIndex) []byte {
	b = AppendUint(b, `,"CreateIndex":`, i.CreateIndex)
	b = AppendUint(b, `,"ModifyIndex":`, i.ModifyIndex)
	return append(b, '}')
}

// AppendList appends a list. A nil list becomes [].
func AppendList[T any](b []byte, list []T, appendItem func([]byte, T) []byte) []byte {
	b = append(b, '[')
	for i, v := range list {
		if i > 0 {
			b = append(b, ',')
		}
		b = appendItem(b, v)
	}
	return append(b, ']')
}

// appendListOr is like AppendList, but appends the JSON text ifNil for a nil list. An empty list that is not nil is always [].
func appendListOr[T any](b []byte, list []T, ifNil string, appendItem func([]byte, T) []byte) []byte {
	if list == nil {
		return append(b, ifNil...)
	}
	return AppendList(b, list, appendItem)
}

// AppendString appends a string.
func AppendString(b []byte, s string) []byte { return appendString(b, s) }

// AppendStrings appends a list of strings.
func AppendStrings(b []byte, list []string) []byte { return AppendList(b, list, appendString) }

// AppendMap appends a map with sorted keys. For a nil map it appends the JSON text ifNil.
func AppendMap[T any](b []byte, m map[string]T, ifNil string, appendItem func([]byte, T) []byte) []byte {
	if m == nil {
		return append(b, ifNil...)
	}
	b = append(b, '{')
	var keyBuffer [16]string
	keys := keyBuffer[:0]
	for k := range m {
		keys = append(keys, k)
	}
	slices.Sort(keys)
	for i, k := range keys {
		if i > 0 {
			b = append(b, ',')
		}
		b = append(appendString(b, k), ':')
		b = appendItem(b, m[k])
	}
	return append(b, '}')
}

func appendStringMap(b []byte, m map[string]string, ifNil string) []byte {
	return AppendMap(b, m, ifNil, appendString)
}

// appendBytes appends bytes in base64.
func appendBytes(b, value []byte) []byte {
	if value == nil {
		return append(b, `null`...)
	}
	return append(base64.StdEncoding.AppendEncode(append(b, '"'), value), '"')
}

// AppendDirEntry appends an entry of the key-value store.
func AppendDirEntry(b []byte, e *wire.DirEntry) []byte {
	b = AppendUint(b, `{"LockIndex":`, e.LockIndex)
	b = AppendField(b, `,"Key":`, e.Key)
	b = AppendUint(b, `,"Flags":`, e.Flags)
	b = append(b, `,"Value":`...)
	if len(e.Value) == 0 {
		b = append(b, `null`...)
	} else {
		b = appendBytes(b, e.Value)
	}
	if e.Session != "" {
		b = AppendField(b, `,"Session":`, e.Session)
	}
	return appendIndexes(b, &e.RaftIndex)
}

func appendLocality(b []byte, name string, l *wire.Locality) []byte {
	b = AppendField(append(b, name...), `{"Region":`, l.Region)
	return append(AppendField(b, `,"Zone":`, l.Zone), '}')
}

// AppendNode appends a node.
func AppendNode(b []byte, n *wire.Node) []byte {
	if n == nil {
		return append(b, `null`...)
	}
	b = AppendField(b, `{"ID":`, n.ID)
	b = AppendField(b, `,"Node":`, n.Node)
	b = AppendField(b, `,"Address":`, n.Address)
	b = AppendField(b, `,"Datacenter":`, n.Datacenter)
	b = appendStringMap(append(b, `,"TaggedAddresses":`...), n.TaggedAddresses, `null`)
	b = appendStringMap(append(b, `,"Meta":`...), n.Meta, `null`)
	if n.Locality != nil {
		b = appendLocality(b, `,"Locality":`, n.Locality)
	}
	return appendIndexes(b, &n.RaftIndex)
}

func appendServiceAddress(b []byte, a wire.ServiceAddress) []byte {
	b = AppendField(b, `{"Address":`, a.Address)
	return append(AppendInt(b, `,"Port":`, a.Port), '}')
}

func appendWeights(b []byte, w wire.Weights) []byte {
	b = AppendInt(b, `{"Passing":`, w.Passing)
	return append(AppendInt(b, `,"Warning":`, w.Warning), '}')
}

// noMesh is the Proxy of a service that has no proxy settings.
const noMesh = `{"Mode":"","MeshGateway":{},"Expose":{}}`

// appendMesh appends the service mesh settings of a service. prefix is added to the names
// of the fields.
func appendMesh(b []byte, prefix string, proxy *wire.ProxySettings, connect *wire.ConnectSettings) []byte {
	b = append(append(append(b, `,"`...), prefix...), `Proxy":`...)
	if proxy == nil {
		b = append(b, noMesh...)
	} else {
		b = AppendJSON(b, proxy)
	}
	b = append(append(append(b, `,"`...), prefix...), `Connect":`...)
	if connect == nil {
		b = append(b, `{}`...)
	} else {
		b = AppendJSON(b, connect)
	}
	return b
}

// AppendJSON appends v with encoding/json. It is meant for rare parts of an answer, which
// do not need an encoder of their own.
func AppendJSON[T any](b []byte, v T) []byte {
	q, err := json.Marshal(v)
	if err != nil { // NaN or infinity, which JSON cannot express but msgpack can
		return append(b, `null`...)
	}
	return append(b, q...)
}

// AppendNodeService appends a service in the format that lists the services of a node.
func AppendNodeService(b []byte, s *wire.NodeService) []byte {
	if s == nil {
		return append(b, `null`...)
	}
	b = append(b, '{')
	if s.Kind != "" {
		b = append(AppendField(b, `"Kind":`, s.Kind), ',')
	}
	b = AppendField(b, `"ID":`, s.ID)
	b = AppendField(b, `,"Service":`, s.Service)
	b = AppendStrings(append(b, `,"Tags":`...), s.Tags)
	b = AppendField(b, `,"Address":`, s.Address)
	if len(s.TaggedAddresses) > 0 {
		b = AppendMap(append(b, `,"TaggedAddresses":`...), s.TaggedAddresses, `null`, appendServiceAddress)
	}
	b = appendStringMap(append(b, `,"Meta":`...), s.Meta, `null`)
	b = AppendInt(b, `,"Port":`, s.MainPort())
	if len(s.Ports) > 0 {
		b = AppendJSON(append(b, `,"Ports":`...), s.Ports)
	}
	if s.SocketPath != "" {
		b = AppendField(b, `,"SocketPath":`, s.SocketPath)
	}
	b = appendWeights(append(b, `,"Weights":`...), s.WeightsOrDefault())
	b = strconv.AppendBool(append(b, `,"EnableTagOverride":`...), s.EnableTagOverride)
	b = appendMesh(b, "", s.Proxy, s.Connect)
	if s.AI != nil {
		b = AppendJSON(append(b, `,"AI":`...), s.AI)
	}
	if s.Locality != nil {
		b = appendLocality(b, `,"Locality":`, s.Locality)
	}
	b = append(b, `,"PeerName":""`...)
	return appendIndexes(b, &s.RaftIndex)
}

// AppendServiceNode appends an instance of a service in the format of the catalog.
func AppendServiceNode(b []byte, s *wire.ServiceNode) []byte {
	b = AppendField(b, `{"ID":`, s.ID)
	b = AppendField(b, `,"Node":`, s.Node)
	b = AppendField(b, `,"Address":`, s.Address)
	b = AppendField(b, `,"Datacenter":`, s.Datacenter)
	b = appendStringMap(append(b, `,"TaggedAddresses":`...), s.TaggedAddresses, `null`)
	b = appendStringMap(append(b, `,"NodeMeta":`...), s.NodeMeta, `null`)
	b = AppendField(b, `,"ServiceKind":`, s.ServiceKind)
	b = AppendField(b, `,"ServiceID":`, s.ServiceID)
	b = AppendField(b, `,"ServiceName":`, s.ServiceName)
	b = AppendStrings(append(b, `,"ServiceTags":`...), s.ServiceTags)
	b = AppendField(b, `,"ServiceAddress":`, s.ServiceAddress)
	if len(s.ServiceTaggedAddresses) > 0 {
		b = AppendMap(append(b, `,"ServiceTaggedAddresses":`...), s.ServiceTaggedAddresses, `null`, appendServiceAddress)
	}
	b = appendWeights(append(b, `,"ServiceWeights":`...), s.ServiceWeights)
	b = appendStringMap(append(b, `,"ServiceMeta":`...), s.ServiceMeta, `{}`)
	b = AppendInt(b, `,"ServicePort":`, s.MainPort())
	if len(s.ServicePorts) > 0 {
		b = AppendJSON(append(b, `,"ServicePorts":`...), s.ServicePorts)
	} else {
		b = append(b, `,"ServicePorts":null`...)
	}
	b = AppendField(b, `,"ServiceSocketPath":`, s.ServiceSocketPath)
	b = strconv.AppendBool(append(b, `,"ServiceEnableTagOverride":`...), s.ServiceEnableTagOverride)
	b = appendMesh(b, "Service", s.ServiceProxy, s.ServiceConnect)
	if s.ServiceLocality != nil {
		b = appendLocality(b, `,"ServiceLocality":`, s.ServiceLocality)
	} else {
		b = append(b, `,"ServiceLocality":null`...)
	}
	return appendIndexes(b, &s.RaftIndex)
}

// AppendCheck appends a check.
func AppendCheck(b []byte, c *wire.HealthCheck) []byte { return appendCheck(b, c, `[]`) }

// AppendTxnCheck appends a check as the result of a transaction. There, nil tags are null.
func AppendTxnCheck(b []byte, c *wire.HealthCheck) []byte { return appendCheck(b, c, `null`) }

// appendCheck appends a check. noTags is the JSON text for nil ServiceTags.
func appendCheck(b []byte, c *wire.HealthCheck, noTags string) []byte {
	b = AppendField(b, `{"Node":`, c.Node)
	b = AppendField(b, `,"CheckID":`, c.CheckID)
	b = AppendField(b, `,"Name":`, c.Name)
	b = AppendField(b, `,"Status":`, c.Status)
	b = AppendField(b, `,"Notes":`, c.Notes)
	b = AppendField(b, `,"Output":`, c.Output)
	b = AppendField(b, `,"ServiceID":`, c.ServiceID)
	b = AppendField(b, `,"ServiceName":`, c.ServiceName)
	b = appendListOr(append(b, `,"ServiceTags":`...), c.ServiceTags, noTags, appendString)
	b = AppendField(b, `,"Type":`, c.Type)
	b = AppendField(b, `,"Interval":`, c.Interval)
	b = AppendField(b, `,"Timeout":`, c.Timeout)
	b = AppendInt(b, `,"ExposedPort":`, c.ExposedPort)
	if c.Since != "" {
		b = AppendField(b, `,"Since":`, c.Since)
	}
	b = appendDefinition(append(b, `,"Definition":`...), &c.Definition)
	return appendIndexes(b, &c.RaftIndex)
}

func appendDefinition(b []byte, d *wire.HealthCheckDefinition) []byte {
	if emptyDefinition(d) {
		return append(b, `{}`...)
	}
	return AppendJSON(b, d)
}

// emptyDefinition returns whether no field is set, as in most checks of the catalog.
func emptyDefinition(d *wire.HealthCheckDefinition) bool {
	return d.HTTP == "" && d.TLSServerName == "" && !d.TLSSkipVerify && d.Header == nil && d.Method == "" && d.Body == "" &&
		!d.DisableRedirects && d.TCP == "" && !d.TCPUseTLS && d.UDP == "" && d.H2PING == "" && !d.H2PingUseTLS && d.OSService == "" &&
		d.GRPC == "" && !d.GRPCUseTLS && d.Interval == 0 && d.Timeout == 0 && d.DeregisterCriticalServiceAfter == 0 &&
		d.OutputMaxSize == 0 && d.ScriptArgs == nil && d.DockerContainerID == "" && d.Shell == "" && d.AliasNode == "" &&
		d.AliasService == "" && d.SessionName == "" && d.TTL == 0
}

// AppendChecks appends a list of checks.
func AppendChecks(b []byte, list []*wire.HealthCheck) []byte { return AppendList(b, list, AppendCheck) }

func appendInstance(b []byte, i wire.CheckServiceNode) []byte {
	b = AppendNode(append(b, `{"Node":`...), i.Node)
	b = AppendNodeService(append(b, `,"Service":`...), i.Service)
	b = AppendChecks(append(b, `,"Checks":`...), i.Checks)
	return append(b, '}')
}

// AppendTxnResult appends the result of an operation of a transaction.
func AppendTxnResult(b []byte, t *wire.TxnResult) []byte {
	switch {
	case t.KV != nil:
		b = AppendDirEntry(append(b, `{"KV":`...), t.KV)
	case t.Node != nil:
		b = AppendNode(append(b, `{"Node":`...), t.Node)
	case t.Service != nil:
		b = AppendNodeService(append(b, `{"Service":`...), t.Service)
	case t.Check != nil:
		b = AppendTxnCheck(append(b, `{"Check":`...), t.Check)
	default:
		b = append(b, '{')
	}
	return append(b, '}')
}

// AppendNodeServices appends a node and a map of its services by ID.
func AppendNodeServices(b []byte, n *wire.NodeServices) []byte {
	if n == nil {
		return append(b, `null`...)
	}
	b = AppendNode(append(b, `{"Node":`...), n.Node)
	b = AppendMap(append(b, `,"Services":`...), n.Services, `{}`, AppendNodeService)
	return append(b, '}')
}

// AppendNodeServiceList appends a node and a list of its services.
func AppendNodeServiceList(b []byte, n *wire.NodeServiceList) []byte {
	if n.Node == nil {
		return append(b, `{"Node":null,"Services":null}`...)
	}
	b = AppendNode(append(b, `{"Node":`...), n.Node)
	b = AppendList(append(b, `,"Services":`...), n.Services, AppendNodeService)
	return append(b, '}')
}

// AppendNodeInfo appends a node with its services and checks.
func AppendNodeInfo(b []byte, n *wire.NodeInfo) []byte {
	b = AppendField(b, `{"ID":`, n.ID)
	b = AppendField(b, `,"Node":`, n.Node)
	b = AppendField(b, `,"Address":`, n.Address)
	b = appendStringMap(append(b, `,"TaggedAddresses":`...), n.TaggedAddresses, `null`)
	b = appendStringMap(append(b, `,"Meta":`...), n.Meta, `null`)
	b = AppendList(append(b, `,"Services":`...), n.Services, AppendNodeService)
	b = AppendChecks(append(b, `,"Checks":`...), n.Checks)
	return append(b, '}')
}

// AppendSession appends a session.
func AppendSession(b []byte, s *wire.Session) []byte {
	b = AppendField(b, `{"ID":`, s.ID)
	b = AppendField(b, `,"Name":`, s.Name)
	b = AppendField(b, `,"Node":`, s.Node)
	b = strconv.AppendInt(append(b, `,"LockDelay":`...), int64(s.LockDelay), 10)
	b = AppendField(b, `,"Behavior":`, s.Behavior)
	b = AppendField(b, `,"TTL":`, s.TTL)
	b = AppendStrings(append(b, `,"NodeChecks":`...), s.NodeChecks)
	b = appendListOr(append(b, `,"ServiceChecks":`...), s.ServiceChecks, `null`, func(b []byte, c wire.ServiceCheckID) []byte {
		b = AppendField(b, `{"ID":`, c.ID)
		return append(AppendField(b, `,"Namespace":`, c.Namespace), '}')
	})
	if len(s.Checks) > 0 {
		b = AppendStrings(append(b, `,"Checks":`...), s.Checks)
	}
	return appendIndexes(b, &s.RaftIndex)
}

// appendMeta appends the fields of a reply's metadata to an object, and closes it.
func appendMeta(b []byte, m *wire.QueryMeta, consistency string) []byte {
	b = AppendUint(b, `,"Index":`, m.Index)
	b = strconv.AppendInt(append(b, `,"LastContact":`...), int64(m.LastContact), 10)
	b = strconv.AppendBool(append(b, `,"KnownLeader":`...), m.KnownLeader)
	b = AppendField(b, `,"ConsistencyLevel":`, consistency)
	b = strconv.AppendBool(append(b, `,"NotModified":`...), m.NotModified)
	b = AppendInt(b, `,"Backend":`, m.Backend)
	b = strconv.AppendBool(append(b, `,"ResultsFilteredByACLs":`...), m.ResultsFilteredByACLs)
	return append(b, '}')
}

// AppendCoordinate appends the network coordinate of a node.
func AppendCoordinate(b []byte, c *wire.Coordinate) []byte {
	b = AppendField(b, `{"Node":`, c.Node)
	b = AppendField(b, `,"Segment":`, c.Segment)
	if c.Coord == nil {
		return append(b, `,"Coord":null}`...)
	}
	b = appendListOr(append(b, `,"Coord":{"Vec":`...), c.Coord.Vec, `null`, appendFloat)
	b = appendFloat(append(b, `,"Error":`...), c.Coord.Error)
	b = appendFloat(append(b, `,"Adjustment":`...), c.Coord.Adjustment)
	b = appendFloat(append(b, `,"Height":`...), c.Coord.Height)
	return append(b, `}}`...)
}

func appendFloat(b []byte, f float64) []byte {
	if size := math.Abs(f); f == 0 || size >= 1e-6 && size < 1e21 { // encoding/json writes other numbers with an exponent
		return strconv.AppendFloat(b, f, 'f', -1, 64)
	}
	return AppendJSON(b, f)
}
