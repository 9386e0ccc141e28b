package access

import (
	"bufio"
	"context"
	"errors"
	"maps"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"lictor/agent/server"
	"lictor/agent/server/servertest"
	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/test/harness"
)

// Every RPC method of a real server, called with a certificate of each role: who may
// call gets the expected answer to an empty request, who may not is refused by name. The first
// role that may call a method sends it bodies that are none, too, and the process lives. Which
// roles may call is the table's word here; a hand-written list beside the table checks that.
func TestEveryMethodWithEveryRole(t *testing.T) {
	t.Parallel()
	ca := harness.MustCA(t, "CA")
	c := harness.NewChecked(t)
	s := c.AddServer("s1")
	harness.ShortenRPCHold(s)
	harness.Configure(t, s, harness.Keys{"encrypt": harness.GossipKey, "bootstrap": true}, harness.TLSFiles,
		harness.VerifyKeys(true, true, true))
	harness.PutTLSFiles(t, s, harness.Issue(t, ca, "server.dc1.consul"), ca)
	harness.Must(t, s.Start())
	harness.AwaitLeader(t, s)
	table := servertest.Build(server.Config{Datacenter: "dc1"}).Table()

	roles := []struct {
		name  string
		class wire.Access
	}{
		{"server.dc1.consul", wire.AllowServer},
		{"client.dc1.consul", wire.AllowClient},
		{"cli.dc1.consul", wire.AllowCLI},
		{"server.dc2.consul", wire.AllowRemoteServer},
		{"client.dc2.consul", wire.AllowNobody},
		{"somebody.example", wire.AllowNobody},
		{"server.dc1.consul.example", wire.AllowNobody},
		{"*.dc1.consul", wire.AllowNobody},
	}
	bodies := []any{struct{}{}, nil, "text", 7, []int{1, 2}, map[string]any{"Datacenter": 5}, map[string]any{"Datacenter": "nowhere"},
		map[string]any{"Key": strings.Repeat("k", 100_000)}, map[string]any{"Ops": []any{nil, 1, "x"}}, map[string]any{"Coord": nil, "Node": "\x00"}}
	target := rpcclient.Target{Addr: s.Addr(harness.RPCPort), Datacenter: "dc1", Name: "s1"}
	tried := map[string]bool{} // with all bodies
	for _, role := range roles {
		t.Run(role.name, func(t *testing.T) {
			pool := harness.DialAs(t, ca, role.name)
			for _, method := range slices.Sorted(maps.Keys(table)) {
				allowed := table[method].Access&role.class != 0
				list := bodies[:1]
				if allowed && !tried[method] {
					list, tried[method] = bodies, true
				}
				for i, body := range list {
					err := callOnce(pool, target, method, body, table[method].Stream)
					denied := err != nil && strings.Contains(err.Error(), "Permission denied")
					var remote rpc.RemoteError
					switch {
					case err != nil && !errors.As(err, &remote):
						t.Errorf("%s with %T: got %v, want an answer from the server", method, body, err)
					case !denied && (errors.Is(err, wire.ErrNoMethod) || errors.Is(err, wire.ErrNoLeader)):
						t.Errorf("%s with %T has not run: %v", method, body, err)
					case denied == allowed:
						t.Errorf("%s with %T: may be called by %s, and the answer is %v", method, body, table[method].Access, err)
					case allowed && i == 0:
						wantAnswerToEmptyRequest(t, method, role.name, err)
					}
				}
			}
			err := callOnce(pool, target, "Internal.NoSuchMethod", struct{}{}, false)
			if err == nil || !strings.Contains(err.Error(), "rpc: can't find method Internal.NoSuchMethod") {
				t.Errorf("a method that does not exist: got %v, want an error that names it", err)
			}
			if conn, err := pool.Dial(context.Background(), target, rpc.ByteRaft); err == nil {
				// The port takes the byte; only a server of the datacenter is heard.
				heard := answersRaft(t, conn)
				if heard != (role.class == wire.AllowServer) {
					t.Errorf("Raft answers this role: %t, want %t", heard, !heard)
				}
			}
		})
	}
	harness.Must(t, s.RPC())
}

// emptyRequestErrors has a part of the error with which a method answers an empty request, for all roles or for one. An empty string
// means success. So does a missing row, except for the methods of ACLs, which are off.
var emptyRequestErrors = map[string]string{
	"ACL.Observed":                           "",
	"ACL.TokensUsed":                         "",
	"ACL.Needs":                              "this server is not in report mode",
	"Agent.Monitor":                          "Unknown log level",
	"Authority.CreateToken":                  "do not trust the cluster's own CA",
	"Authority.Join":                         "a node name must be",
	"Authority.RenewOnSession":               "the certificate request is malformed",
	"Authority.Revoke":                       "a node name must be",
	"Authority.RevokeToken":                  "the join token ID is missing",
	"Authority.RotateCA":                     "do not trust the cluster's own CA",
	"Authority.TrustDatacenter":              "this is not a join token",
	"Authority.UseCA":                        "not all agents trust this CA",
	"Catalog.AddressOwners":                  "Must provide an IP address",
	"Catalog.Deregister":                     "Must provide node",
	"Catalog.NodeServiceList":                "Must provide node",
	"Catalog.NodeServices":                   "Must provide node",
	"Catalog.Register":                       "Must provide node",
	"Catalog.ServiceNodes":                   "Must provide service name",
	"Catalog.SetCheckResult":                 "Must provide node",
	"ConfigEntry.Apply":                      "Lictor has no service mesh",
	"ConfigEntry.Delete":                     "Lictor has no service mesh",
	"ConfigEntry.Get":                        "invalid config entry kind",
	"ConfigEntry.List":                       "invalid config entry kind",
	"ConfigEntry.ResolveServiceConfig":       "Lictor has no service mesh",
	"ConnectCA.ConfigurationGet":             "has no settings of Consul",
	"ConnectCA.Sign":                         "the certificate request is malformed",
	"ConnectCA.SignIntermediate":             "does not sign intermediate CAs",
	"Coordinate.Node":                        "Must provide node",
	"Coordinate.Update":                      "Must provide node",
	"Health.ChecksInState":                   "Must provide check state",
	"Health.NodeChecks":                      "Must provide node",
	"Health.ServiceChecks":                   "Must provide service name",
	"Health.ServiceNodes":                    "Must provide service name",
	"Intention.Apply":                        "Lictor has no service mesh",
	"Intention.Check":                        "Check must be specified",
	"Intention.Get":                          "Intention not found",
	"Intention.Match":                        "Match.Type must be",
	"Internal.KeyringOperation":              "invalid keyring operation",
	"Internal.NodeInfo":                      "Must provide node",
	"Internal.StateEncryption":               "self-report is not known here",
	"KVS.Apply":                              "Invalid KVS operation",
	"Operator.AreaApply":                     "Invalid network area",
	"Operator.AreaJoin":                      "Invalid network area",
	"Operator.AreaMembers":                   "no such network area",
	"Operator.AreaTryTLS":                    "no such network area",
	"Operator.RaftRemovePeerByAddress":       "not found in the Raft configuration",
	"Operator.RaftRemovePeerByID":            "not found in the Raft configuration",
	"Operator.TransferLeader":                "this is the only voter",
	"PreparedQuery.Apply":                    "Invalid prepared query operation",
	"PreparedQuery.Execute":                  "Must provide the ID or the name",
	"PreparedQuery.Explain":                  "Must provide the ID or the name",
	"PreparedQuery.Get":                      "Query not found",
	"Roster.Write":                           "a node name must be",
	"Secure.Adopt":                           "only while lictor secure is running",
	"Secure.Confirm as client.dc1.consul":    "can confirm steps only for itself",
	"Secure.Evict":                           "a node name must be",
	"Secure.GossipKey":                       "only for agents that have a certificate and the current key",
	"Secure.RotateKeys as client.dc1.consul": "did not prove that it has one of them",
	"Secure.Set":                             "the target must be plain",
	"Secure.Set as client.dc1.consul":        "only a server can change its encryption",
	"Session.Apply":                          "Invalid session operation",
	"Session.Get":                            "Missing session",
	"Session.NodeSessions":                   "Must provide node",
	"Session.Renew":                          "Missing session",
	"Verification.Digests":                   "the state at this index was not kept",
}

// wantAnswerToEmptyRequest checks the result of an empty request from a caller that may call the method.
func wantAnswerToEmptyRequest(t *testing.T, method, role string, err error) {
	t.Helper()
	want, isListed := emptyRequestErrors[method+" as "+role]
	if !isListed {
		want, isListed = emptyRequestErrors[method]
	}
	if !isListed && strings.HasPrefix(method, "ACL.") {
		want = "ACL support disabled"
	}
	switch {
	case want == "" && err != nil:
		t.Errorf("%s with an empty request: got %v, want success, or a row in emptyRequestErrors", method, err)
	case want != "" && (err == nil || !strings.Contains(err.Error(), want)):
		t.Errorf("%s with an empty request: got %v, want the error %q", method, err, want)
	}
}

func callOnce(pool *rpcclient.Pool, target rpcclient.Target, method string, body any, stream bool) error {
	ctx, cancel := context.WithTimeout(context.Background(), harness.Patience)
	defer cancel()
	if !stream {
		return pool.Call(ctx, target, method, body, nil)
	}
	conn, err := pool.Dial(ctx, target, rpc.ByteRPC)
	if err != nil {
		return err
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(harness.Patience))
	type header struct{ ServiceMethod, Error string }
	request, err := rpc.AppendObject(nil, header{ServiceMethod: method})
	if err != nil {
		return err
	}
	if request, err = rpc.AppendObject(request, body); err != nil {
		return err
	}
	if _, err := conn.Write(request); err != nil {
		return err
	}
	var answer header
	if err := rpc.ReadObject(bufio.NewReader(conn), 64<<10, &answer); err != nil || answer.Error == "" {
		return err
	}
	return rpc.RemoteError(answer.Error)
}

// answersRaft sends a request that Raft does not know and says whether it was
// answered; a peer that may not speak Raft is cut off.
func answersRaft(t *testing.T, conn net.Conn) bool {
	t.Helper()
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(harness.Patience))
	// RequestVote (1) of a candidate that nobody knows, with an empty request.
	if _, err := conn.Write([]byte{1, 0x80}); err != nil {
		return false
	}
	n, err := conn.Read(make([]byte, 1))
	if timeout, ok := errors.AsType[net.Error](err); ok && timeout.Timeout() {
		t.Error("neither answer nor refusal")
	}
	return n > 0
}
