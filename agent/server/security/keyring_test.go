package security_test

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

	"github.com/hashicorp/serf/serf"

	"lictor/agent/identity/roster"
	"lictor/agent/server/servertest"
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

// The key of the trust statement would come back if a minority of the servers removed it. Any other removal needs no quorum, as in Consul.
func TestMinorityKeepsKeyOfStatement(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		alive, servers int
		statedKey      []byte // nil in a cluster without trust statements
		isForwarded    bool
		refusal        string
	}{
		"the only server":          {alive: 1, servers: 1, statedKey: keyA},
		"two of three":             {alive: 2, servers: 3, statedKey: keyA},
		"three of five":            {alive: 3, servers: 5, statedKey: keyA},
		"one of two":               {alive: 1, servers: 2, statedKey: keyA, refusal: "only 1 of 2 servers"},
		"one of three":             {alive: 1, servers: 3, statedKey: keyA, refusal: "only 1 of 3 servers"},
		"two of five":              {alive: 2, servers: 5, statedKey: keyA, refusal: "only 2 of 5 servers"},
		"from another datacenter":  {alive: 1, servers: 3, statedKey: keyA, isForwarded: true, refusal: "only 1 of 3 servers"},
		"a key that was replaced":  {alive: 1, servers: 3, statedKey: keyB},
		"without trust statements": {alive: 1, servers: 3},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var statement *roster.Statement
			if test.statedKey != nil {
				statement = &roster.Statement{}
				statement.GossipKey, statement.Servers = gossip.Fingerprint(test.statedKey), make([]wire.StatementServer, test.servers)
			}
			o := servertest.Options{Datacenter: "dc1", LAN: openPool(t, gossip.LAN), SeenStatement: func() *roster.Statement { return statement }}
			for i := range test.servers {
				node := "s" + strconv.Itoa(i)
				m := servertest.ServerMember(node, node, netip.AddrPortFrom(newIP(), 8300).String())
				if i >= test.alive {
					m.Status = serf.StatusFailed
				}
				o.Members = append(o.Members, m)
			}
			e, _ := servertest.AloneWith(t, o)
			run := func(op string, key []byte) error {
				req := &wire.KeyringRequest{Operation: op, Key: base64.StdEncoding.EncodeToString(key), Forwarded: test.isForwarded}
				return e.Call(t.Context(), wire.MethodInternalKeyringOperation, req, &wire.KeyringResponses{})
			}
			must(t, run(wire.KeyringInstall, keyB))
			must(t, run(wire.KeyringUse, keyB))
			wantError(t, run(wire.KeyringRemove, keyA), test.refusal)
			if _, kept := o.LAN.Fingerprints(); (len(kept) > 0) != (test.refusal != "") {
				t.Errorf("the keys besides the primary one are %v", kept)
			}
		})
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
