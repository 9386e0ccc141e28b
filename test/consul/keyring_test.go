package consul

import (
	"bufio"
	"errors"
	"fmt"
	"net"
	"strings"
	"syscall"
	"testing"

	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/test/harness"
)

// A client agent of Consul manages the gossip keys through a server of Lictor, as long as it has the key. Old releases of
// Consul do not send these calls, so the test sends them from the agent's address.
func TestKeysThroughAClientOfConsul(t *testing.T) {
	t.Parallel()
	release := Find(t)
	c := harness.New(t, t.TempDir())
	c.CheckAtEnd()
	s, theirs, ours := c.AddServer("s1"), c.AddClient("c1"), c.AddClient("c2")
	Configure(s, "", "dc1", false)
	Configure(theirs, release.Program, "dc1", false)
	Configure(ours, "", "dc1", false)
	s.Set(keys{"gossip_lan": keys{"suspicion_mult": 1000}}) // members stay alive for it
	harness.Must(t, Start(c))
	harness.Must(t, c.WaitMembers())

	const next = "HKiPFfpCLHZgLGXdxRBDAwbhDYjfjQGm3R3dFEtIY2c="
	for _, req := range []wire.KeyringRequest{
		{Operation: wire.KeyringInstall, Key: next}, {Operation: wire.KeyringUse, Key: next}, {Operation: wire.KeyringRemove, Key: gossipKey}, {Operation: wire.KeyringList},
	} {
		harness.Must(t, harness.Poll("all members to answer in time", func() error {
			pools, err := keyringCall(theirs.IP, s, req)
			if err != nil || len(pools) != 2 {
				return fmt.Errorf("%s: %v, %v", req.Operation, pools, err)
			}
			for _, p := range pools {
				if p.Error != "" || req.Operation == wire.KeyringList && (len(p.Keys) != 1 || p.Keys[next] != p.NumNodes) {
					return fmt.Errorf("%s: %+v", req.Operation, p)
				}
			}
			return nil
		}))
	}

	_, err := theirs.Stop(syscall.SIGKILL)
	harness.Must(t, err)
	for name, from := range map[string]string{"a member that does not answer under the key": theirs.IP, "a member that could send a proof": ours.IP} {
		if _, err := keyringCall(from, s, wire.KeyringRequest{Operation: wire.KeyringInstall, Key: gossipKey}); err == nil || !strings.Contains(err.Error(), "did not prove") {
			t.Errorf("%s installs a key: %v", name, err)
		}
	}
}

// keyringCall sends a request as Consul does: without a proof.
func keyringCall(from string, server *harness.Agent, req wire.KeyringRequest) ([]*wire.KeyringResponse, error) {
	conn, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}).Dial("tcp", server.Addr(harness.RPCPort))
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	header := struct{ ServiceMethod, Error string }{ServiceMethod: "Internal.KeyringOperation"}
	message, errHeader := rpc.AppendObject([]byte{0}, header) // the first byte chooses a plain conversation
	message, errBody := rpc.AppendObject(message, req)
	_, err = conn.Write(message)
	var reply wire.KeyringResponses
	r := bufio.NewReader(conn)
	if err = errors.Join(errHeader, errBody, err, rpc.ReadObject(r, 1<<20, &header), rpc.ReadObject(r, 1<<20, &reply)); err == nil && header.Error != "" {
		err = errors.New(header.Error)
	}
	return reply.Responses, err
}
