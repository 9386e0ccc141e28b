package trust_test

import (
	"bytes"
	"context"
	"encoding/base64"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"lictor/agent/server/servertest"
	"lictor/agent/trust/roster"
	"lictor/gossip"
	"lictor/rpc/wire"
)

var keyA, keyB = bytes.Repeat([]byte{1}, 32), bytes.Repeat([]byte{2}, 32)

var addresses atomic.Uint32

// newIP returns a loopback address that no other test uses, nor one of another process: 12 bits are
// the process's, 12 count.
func newIP() netip.Addr {
	n := uint32(os.Getpid()%0xffe+1)<<12 | addresses.Add(1)&0xfff
	return netip.AddrFrom4([4]byte{127, byte(n >> 16), byte(n >> 8), byte(n)})
}

func gossipAddr(p *gossip.Pool) string {
	m := p.LocalMember()
	return net.JoinHostPort(m.Addr.String(), strconv.Itoa(int(m.Port)))
}

func openPool(t *testing.T, kind gossip.Kind) *gossip.Pool {
	t.Helper()
	return openPoolWith(t, kind, gossip.KeyringConfig{Key: keyA, VerifyIncoming: true, VerifyOutgoing: true})
}

func openPoolWith(t *testing.T, kind gossip.Kind, keyring gossip.KeyringConfig) *gossip.Pool {
	t.Helper()
	p, err := gossip.Open(context.Background(), gossip.Config{
		Kind: kind, Node: "s1", NodeID: "id-s1", Datacenter: "dc1", Server: true,
		Tags:                map[string]string{"role": "consul", "dc": "dc1", "id": "id-s1", "port": "8300", "vsn": "2", "build": "1.0.0:x"},
		Bind:                netip.AddrPortFrom(newIP(), 8301),
		LeavePropagateDelay: time.Millisecond,
		Keyring:             keyring,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Shutdown() })
	return p
}

// Monitoring lists the keys with local-only, and must not depend on other datacenters.
func TestKeyringLocalOnly(t *testing.T) {
	t.Parallel()
	e, _ := servertest.AloneWith(t, servertest.Options{Datacenter: "dc1", LAN: openPool(t, gossip.LAN), WAN: openPool(t, gossip.WAN)})
	var r wire.KeyringResponses
	err := e.Call(t.Context(), wire.MethodInternalKeyringOperation, &wire.KeyringRequest{Operation: wire.KeyringList, LocalOnly: true}, &r)
	if err != nil || len(r.Responses) != 1 || r.Responses[0].WAN {
		t.Errorf("%+v, %v", r.Responses, err)
	}
}

// The key of the trust statement would come back if a minority of the servers removed it. Nothing else needs a leader, as in Consul.
func TestKeyringWithoutLeader(t *testing.T) {
	t.Parallel()
	a := base64.StdEncoding.EncodeToString(keyA)
	requests := map[string]struct {
		wire.KeyringRequest
		isForRemoval bool
	}{
		"list":                            {wire.KeyringRequest{Operation: wire.KeyringList}, false},
		"install":                         {wire.KeyringRequest{Operation: wire.KeyringInstall, Key: a}, false},
		"use":                             {wire.KeyringRequest{Operation: wire.KeyringUse, Key: a}, false},
		"remove":                          {wire.KeyringRequest{Operation: wire.KeyringRemove, Key: a}, true},
		"forwarded list":                  {wire.KeyringRequest{Operation: wire.KeyringList, Forwarded: true}, false},
		"forwarded list before a removal": {wire.KeyringRequest{Operation: wire.KeyringList, Key: a, Forwarded: true}, true},
		"forwarded remove":                {wire.KeyringRequest{Operation: wire.KeyringRemove, Key: a, Forwarded: true}, true},
	}
	statementWith := func(key []byte) *roster.Statement {
		return &roster.Statement{Statement: wire.Statement{GossipKey: gossip.Fingerprint(key)}}
	}
	for name, cluster := range map[string]struct {
		statement           *roster.Statement
		hasLeader, keepsKey bool
	}{
		"the key of the statement": {statement: statementWith(keyA), keepsKey: true},
		"the same with a leader":   {statement: statementWith(keyA), hasLeader: true},
		"a key that was replaced":  {statement: statementWith(keyB)},
		"no trust statements":      {},
	} {
		for operation, req := range requests {
			t.Run(name+"/"+operation, func(t *testing.T) {
				t.Parallel()
				lan := openPool(t, gossip.LAN)
				must(t, lan.InstallKey(keyB))
				must(t, lan.UseKey(keyB))
				seen := func() *roster.Statement { return cluster.statement }
				e, raft := servertest.AloneWith(t, servertest.Options{Datacenter: "dc1", LAN: lan, SeenStatement: seen})
				if !cluster.hasLeader {
					raft.Cluster.Lead(nil)
				}
				refusal := ""
				if cluster.keepsKey && req.isForRemoval {
					refusal = "while dc1 has no leader"
				}
				wantError(t, e.Call(t.Context(), wire.MethodInternalKeyringOperation, &req.KeyringRequest, &wire.KeyringResponses{}), refusal)
				wantRemoved := req.Operation == wire.KeyringRemove && refusal == ""
				if _, others := lan.Fingerprints(); (len(others) == 0) != wantRemoved {
					t.Errorf("the keys besides the primary one are %v", others)
				}
			})
		}
	}
}

// If one pool still encrypts with a key, the key is removed from no pool. Otherwise some
// pools would have removed a key that others need.
func TestKeyringRemovesEverywhereOrNowhere(t *testing.T) {
	lan, wan := openPool(t, gossip.LAN), openPool(t, gossip.WAN)
	e, _ := servertest.AloneWith(t, servertest.Options{Datacenter: "dc1", LAN: lan, WAN: wan})
	a, b := base64.StdEncoding.EncodeToString(keyA), base64.StdEncoding.EncodeToString(keyB)
	run := func(op, key string) *wire.KeyringResponses {
		t.Helper()
		r := &wire.KeyringResponses{}
		err := e.Call(t.Context(), wire.MethodInternalKeyringOperation, &wire.KeyringRequest{Operation: op, Key: key}, r)
		if err != nil || len(r.Responses) != 2 {
			t.Fatalf("%s: %+v, %v", op, r, err)
		}
		return r
	}
	run(wire.KeyringInstall, b)
	if _, err := wan.Keyring("use", b, 0); err != nil { // one pool is ahead of the other
		t.Fatal(err)
	}
	// A decoder of base64 ignores line breaks, and the unused bits of the last character.
	for _, spelling := range []string{a, a + "\n", a[:8] + "\r\n" + a[8:], strings.Replace(a, "E=", "F=", 1)} {
		if _, err := lan.Keyring("remove", spelling, 0); err == nil || !strings.Contains(err.Error(), "1 of 1 node encrypts with it") {
			t.Errorf("%q, in one pool: %v", spelling, err)
		}
		for _, r := range run(wire.KeyringRemove, spelling).Responses {
			if refused := strings.Contains(r.Error, "Removing the primary key is not allowed"); refused == r.WAN {
				t.Errorf("%q, WAN %t: %q", spelling, r.WAN, r.Error)
			}
		}
	}
	for _, r := range run(wire.KeyringList, "").Responses {
		if r.Keys[a] != 1 || r.Keys[b] != 1 {
			t.Errorf("WAN %t: after the refusal the keys are %v", r.WAN, r.Keys)
		}
	}
	run(wire.KeyringUse, b)
	for _, r := range run(wire.KeyringRemove, a).Responses {
		if r.Error != "" {
			t.Errorf("WAN %t: %s", r.WAN, r.Error)
		}
	}
	for _, r := range run(wire.KeyringList, "").Responses {
		if r.Keys[a] != 0 || r.Keys[b] != 1 {
			t.Errorf("WAN %t: in the end the keys are %v", r.WAN, r.Keys)
		}
	}
}
