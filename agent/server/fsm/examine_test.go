package fsm_test

import (
	"bytes"
	"reflect"
	"slices"
	"testing"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/encoding/protowire"

	"lictor/agent/server/fsm"
)

// examineLog examines a snapshot, which may be nil, and the entries that follow it.
func examineLog(t *testing.T, saved []byte, log ...*raft.Log) (found fsm.Findings, byLictor bool) {
	t.Helper()
	x := fsm.NewLogExaminer()
	if saved != nil {
		if err := x.Snapshot(bytes.NewReader(saved)); err != nil {
			t.Fatal(err)
		}
	}
	for _, e := range log {
		x.Entry(e)
	}
	found, err := x.Findings()
	if err != nil {
		t.Fatal(err)
	}
	return comparableFindings(found), x.ByLictor
}

func examineSnapshot(t *testing.T, saved []byte) fsm.Findings {
	t.Helper()
	x := fsm.NewExaminer()
	if err := x.Snapshot(bytes.NewReader(saved)); err != nil {
		t.Fatal(err)
	}
	return comparableFindings(x.Findings())
}

// comparableFindings leaves out what describes the files, and not the state.
func comparableFindings(f fsm.Findings) fsm.Findings {
	f.Records, f.Entries, f.UndatedNodes = 0, 0, false
	return f
}

// history is the data of log entries. The first one has the index 1.
type history [][]byte

func (h history) entries() (log []*raft.Log) {
	for i, data := range h {
		log = append(log, &raft.Log{Index: uint64(i + 1), Data: data})
	}
	return log
}

// checkFindings checks that a history has the same findings wherever a snapshot cuts it.
func checkFindings(t *testing.T, h history, want fsm.Findings) {
	t.Helper()
	log, f := h.entries(), newFSM(t)
	var saved []byte
	for cut := 0; cut <= len(log); cut++ {
		if cut > 0 {
			f.Apply(log[cut-1])
			saved = snapshot(t, f)
		}
		if got, byLictor := examineLog(t, saved, log[cut:]...); !reflect.DeepEqual(got, want) || byLictor {
			t.Errorf("with a snapshot after entry %d: found %+v (by Lictor: %t), want %+v", cut, got, byLictor, want)
		}
	}
	if got := examineSnapshot(t, saved); !reflect.DeepEqual(got, want) {
		t.Errorf("a fresh snapshot: found %+v, want %+v", got, want)
	}
}

// registerServer returns the entry with which a leader registers a server.
func registerServer(t *testing.T, node, release string) []byte {
	return consulEntry(t, 0, fsm.Register, fields{"Node": node, "Address": "10.0.0.1", "Service": fields{
		"ID": "consul", "Service": "consul", "Meta": fields{"version": release, "raft_version": "3"},
	}}).Data
}

// A server that starts has a snapshot and a log, and a rehearsal has a fresh snapshot. Both must find the same.
func TestFindingsAreThoseOfTheFinalState(t *testing.T) {
	t.Parallel()
	encode := func(kind fsm.MessageType, body any) []byte { return consulEntry(t, 0, kind, body).Data }
	const nodeID, connectCA = "11111111-1111-1111-1111-111111111111", 13
	service := func(id, kind string) fields { return fields{"ID": id, "Service": id, "Kind": kind} }
	register := func(node, id, kind string) []byte {
		return encode(fsm.Register, fields{"Node": node, "Address": "10.0.0.1", "Service": service(id, kind)})
	}
	identify := func(node string) []byte {
		return encode(fsm.Register, fields{"Node": node, "ID": nodeID, "Address": "10.0.0.1"})
	}
	deregister := func(node, service, check string) []byte {
		return encode(fsm.Deregister, fields{"Node": node, "ServiceID": service, "CheckID": check})
	}
	txn := func(ops ...fields) []byte { return encode(fsm.Txn, fields{"Ops": ops}) }
	onProxy := func(verb string, index int) fields {
		s := service("web-proxy", "connect-proxy")
		s["ModifyIndex"] = index
		return fields{"Service": fields{"Verb": verb, "Node": "n1", "Service": s}}
	}
	setKey := encode(fsm.KVS, fields{"Op": "set", "DirEnt": fields{"Key": "k"}})
	needsKey := fields{"KV": fields{"Verb": "get", "DirEnt": fields{"Key": "k"}}}
	provider := func(name string, index int) []byte {
		return encode(connectCA, fields{"Op": "set-config", "Config": fields{"Provider": name, "ModifyIndex": index}})
	}
	token := encode(fsm.ACLToken, fields{"Tokens": []fields{{"AccessorID": "a", "SecretID": "s"}}})
	proxy, web := register("n1", "web-proxy", "connect-proxy"), register("n1", "web", "")
	refused := func(what ...string) fsm.Findings { return fsm.Findings{Refused: what} }
	const proxyText = "the connect proxy web-proxy on node n1"
	nothing, hasProxy, hasVault := fsm.Findings{}, refused(proxyText), refused("the CA provider vault, whose key is not in the cluster")
	for name, row := range map[string]struct {
		log  history
		want fsm.Findings
	}{
		"a service":                               {history{web}, nothing},
		"a proxy":                                 {history{proxy}, hasProxy},
		"a proxy and a gateway":                   {history{proxy, register("n2", "edge", "ingress-gateway")}, refused(proxyText, "the ingress gateway edge on node n2")},
		"the proxy goes":                          {history{proxy, deregister("N1", "web-proxy", "")}, nothing},
		"its node goes":                           {history{proxy, deregister("n1", "", "")}, nothing},
		"it becomes a service":                    {history{proxy, register("n1", "web-proxy", "")}, nothing},
		"another service goes":                    {history{proxy, deregister("n1", "web", "")}, hasProxy},
		"a check of the node goes":                {history{proxy, deregister("n1", "", "disk")}, hasProxy},
		"another node goes":                       {history{proxy, deregister("n", "", "")}, hasProxy},
		"another node has a service of that name": {history{proxy, register("n2", "web-proxy", "")}, hasProxy},
		"its node is renamed":                     {history{proxy, identify("n1"), identify("n2")}, nothing},
		"a transaction adds it":                   {history{web, txn(onProxy("set", 0))}, hasProxy},
		"a transaction deletes it":                {history{proxy, txn(onProxy("delete", 0))}, nothing},
		"a transaction deletes its node":          {history{proxy, txn(fields{"Node": fields{"Verb": "delete", "Node": fields{"Node": "n1"}}})}, nothing},
		"a transaction has its index":             {history{web, proxy, txn(onProxy("delete-cas", 2))}, nothing},
		"a transaction has another index":         {history{web, proxy, txn(onProxy("delete-cas", 1))}, hasProxy},
		"a transaction finds its key":             {history{proxy, setKey, txn(onProxy("delete", 0), needsKey)}, nothing},
		"a transaction misses its key":            {history{proxy, txn(onProxy("delete", 0), needsKey)}, hasProxy},

		"another CA provider":          {history{provider("consul", 0), provider("vault", 1)}, hasVault},
		"the provider is changed back": {history{provider("vault", 0), provider("consul", 1)}, nothing},
		"the change is refused":        {history{provider("consul", 0), provider("vault", 9)}, nothing},
		"the change back is refused":   {history{provider("vault", 0), provider("consul", 9)}, hasVault},

		"a token":             {history{token}, fsm.Findings{ACLs: true}},
		"the last token goes": {history{token, encode(fsm.ACLTokenDelete, fields{"TokenIDs": []string{"a"}})}, nothing},

		"one server is upgraded": {history{registerServer(t, "a", "1.9.0"), registerServer(t, "b", "1.9.0"), registerServer(t, "a", "1.10.0")},
			fsm.Findings{Release: "1.9.0"}},
		"all servers are upgraded": {history{registerServer(t, "a", "1.9.0"), registerServer(t, "a", "1.10.0")}, fsm.Findings{Release: "1.10.0"}},
		"a server leaves": {history{registerServer(t, "a", "1.9.0"), registerServer(t, "b", "1.10.0"), deregister("b", "", "")},
			fsm.Findings{Release: "1.9.0"}},
	} {
		t.Run(name, func(t *testing.T) { checkFindings(t, row.log, row.want) })
	}
}

// The captured logs have everything that Consul writes, including large commands in pieces.
func TestFindingsOfCapturedLogs(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"single-wal", "acl-mesh", "old-1.10"} {
		want := examineSnapshot(t, capturedState(t, name+".snap"))
		if got, _ := examineLog(t, nil, capturedLog(t, name)...); !reflect.DeepEqual(got, want) {
			t.Errorf("%s: the log has %+v, and Consul's snapshot %+v", name, got, want)
		}
	}
}

// message returns a protobuf message whose fields have the numbers 1, 2, ... Empty fields are left out.
func message(values ...string) (b []byte) {
	for i, v := range values {
		if v != "" {
			b = protowire.AppendString(protowire.AppendTag(b, protowire.Number(i+1), protowire.BytesType), v)
		}
	}
	return b
}

// withPeerings returns a snapshot with peerings of these names, each with its trust bundle and its secret.
func withPeerings(t *testing.T, names ...string) []byte {
	saved := snapshot(t, newFSM(t))
	for _, name := range names {
		for _, kind := range []fsm.MessageType{35, 38, 40} {
			saved = append(saved, consulEntry(t, 0, kind, message("id-"+name, name)).Data...)
		}
	}
	return saved
}

// A server may start on a snapshot with a peering that the log deletes. Nothing of the peering may remain, and the objects of the
// peer must not replace or delete those of this cluster.
func TestDeletedPeeringLeavesNothing(t *testing.T) {
	t.Parallel()
	own := fields{"Node": "n1", "Address": "10.0.0.1", "ModifyIndex": 1}
	imported := fields{"Node": "n2", "Address": "10.9.9.9", "PeerName": "a"}
	encode := func(kind fsm.MessageType, body any) []byte { return consulEntry(t, 0, kind, body).Data }
	f := newFSM(t)
	load(t, f, slices.Concat(withPeerings(t, "a"), encode(fsm.Register, own), encode(fsm.Register, imported)))
	f.ApplyBatch(history{
		encode(fsm.Register, imported), encode(fsm.Deregister, imported),
		encode(fsm.Txn, fields{"Ops": []fields{{"Node": fields{"Verb": "delete", "Node": imported}}}}),
		append([]byte{36}, message("a")...),
	}.entries())
	final := f.State().Snapshot()
	defer final.Close()
	if left := slices.Collect(final.ConsulObjects()); len(left) > 0 {
		t.Errorf("%d objects are left", len(left))
	}
	if nodes := slices.Collect(final.Nodes()); len(nodes) != 1 || nodes[0].Address != "10.0.0.1" {
		t.Errorf("the nodes are %+v", nodes)
	}
}

func TestPeeringCountsUntilItIsDeleted(t *testing.T) {
	t.Parallel()
	encode := func(kind byte, first []byte) []byte { return append([]byte{kind}, message(string(first))...) }
	write := func(name string) []byte { return encode(35, message("id-"+name, name)) }
	mark := func(name string) []byte { return encode(35, message("id-"+name, name, "", "a time")) }
	remove := func(name string) []byte { return encode(36, []byte(name)) }
	bundle, secret, terminate := encode(38, message("domain", "a")), encode(40, []byte("id-a")), encode(37, []byte("id-a"))
	for name, row := range map[string]struct {
		saved  []string
		log    history
		exists bool
	}{
		"in the snapshot":                  {[]string{"a"}, nil, true},
		"created":                          {nil, history{write("a")}, true},
		"created and deleted":              {nil, history{write("a"), secret, bundle, write("a"), mark("a"), remove("a")}, false},
		"in the snapshot, and deleted":     {[]string{"a"}, history{mark("a"), remove("A")}, false},
		"only marked as deleted":           {[]string{"a"}, history{mark("a")}, true},
		"marked again after its deletion":  {[]string{"a"}, history{mark("a"), remove("a"), mark("a")}, false},
		"terminated by the peer":           {[]string{"a"}, history{terminate}, true},
		"one of two is deleted":            {[]string{"a"}, history{write("b"), remove("a")}, true},
		"both are deleted":                 {[]string{"a"}, history{write("b"), remove("a"), remove("b")}, false},
		"deleted and created again":        {[]string{"a"}, history{remove("a"), write("a")}, true},
		"a late secret and a trust bundle": {[]string{"a"}, history{remove("a"), secret, bundle}, false},
	} {
		found, _ := examineLog(t, withPeerings(t, row.saved...), row.log.entries()...)
		if slices.Contains(found.Refused, "cluster peering") != row.exists {
			t.Errorf("%s: found %q", name, found.Refused)
		}
	}
}
