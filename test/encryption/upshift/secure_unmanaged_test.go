package upshift

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net"
	"strings"
	"testing"
	"uuid"

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"

	"lictor/rpc/wire"
	"lictor/test/harness"
	"lictor/test/harness/expect"
)

// unmanagedAgent is a client agent of another program, as far as gossip is concerned. It does not know the
// plan of the cluster. Without a key it sends plaintext; sends says whether it encrypts what it sends.
func unmanagedAgent(t testing.TB, ip, join string, key []byte, sends bool) *serf.Serf {
	expect.NotApproved(t, "the nonces of memberlist's own encryption, with which this test plays another program")
	t.Helper()
	id := uuid.NewV4().String()
	conf := serf.DefaultConfig()
	conf.NodeName, conf.LogOutput = "old-1", io.Discard
	conf.Tags = map[string]string{"role": "node", "dc": "dc1", "id": id, "vsn": "2", "vsn_min": "2", "vsn_max": "3", "build": "1.15.4:abcdef01", "segment": ""}
	m := conf.MemberlistConfig
	m.BindAddr, m.BindPort, m.AdvertiseAddr, m.AdvertisePort, m.LogOutput = ip, 8301, ip, 8301, io.Discard
	m.SecretKey, m.GossipVerifyIncoming, m.GossipVerifyOutgoing = key, false, sends
	inbox := newInbox(t, ip)
	m.Transport = inbox
	s, err := serf.Create(conf)
	harness.Must(t, err)
	close(inbox.open)
	_, err = s.Join([]string{join}, true)
	harness.Must(t, err)
	return s
}

// inbox holds back what arrives before open is closed. Serf has a data race if it gets a query while it starts,
// and an agent that returns to its address gets some.
type inbox struct {
	*memberlist.NetTransport
	open    chan struct{}
	packets chan *memberlist.Packet
	streams chan net.Conn
}

func (i *inbox) PacketCh() <-chan *memberlist.Packet { return i.packets }
func (i *inbox) StreamCh() <-chan net.Conn           { return i.streams }

func newInbox(t testing.TB, ip string) *inbox {
	t.Helper()
	// A parallel test may have forked before the previous socket was closed. Its child holds that socket until it calls exec.
	var from *memberlist.NetTransport
	harness.Await(t, "the gossip port to be free", func() (err error) {
		from, err = memberlist.NewNetTransport(&memberlist.NetTransportConfig{BindAddrs: []string{ip}, BindPort: 8301, Logger: log.New(io.Discard, "", 0)})
		return err
	})
	i := &inbox{from, make(chan struct{}), make(chan *memberlist.Packet), make(chan net.Conn)}
	go pass(t.Context(), i.open, from.PacketCh(), i.packets)
	go pass(t.Context(), i.open, from.StreamCh(), i.streams)
	return i
}

// pass hands on all values as soon as open is closed, until ctx ends.
func pass[T any](ctx context.Context, open <-chan struct{}, from <-chan T, to chan<- T) {
	select {
	case <-ctx.Done():
	case <-open:
	}
	for {
		select {
		case <-ctx.Done():
			return
		case v := <-from:
			select {
			case <-ctx.Done():
			case to <- v:
			}
		}
	}
}

// An agent of another program cannot be told what to do. The cluster names it with what to configure, waits
// for it before each step that would cut it off, and goes on when it is ready, or when an operator says so.
func TestSecureWaitsForUnmanagedAgents(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	f := newFleet(t)
	s1, c1 := f.add("s1", "dc1", true, keys{"bootstrap": true}), f.add("c1", "dc1", false, nil)
	harness.Must(t, f.StartAll())
	f.settled()
	ip := f.IP(100)
	old := unmanagedAgent(t, ip, s1.IP, nil, false)
	defer func() { old.Shutdown() }()
	waits := func(step, why string) {
		t.Helper()
		harness.Must(t, harness.Poll("the cluster to wait at "+step, func() error {
			var s struct{ Datacenters []wire.SecureSummary }
			if err := s1.GetJSON("/v1/operator/secure", &s); err != nil {
				return err
			}
			dc := s.Datacenters[0]
			if dc.Step != step || len(dc.Waiting) != 1 || dc.Waiting[0].Node != "old-1" || !strings.Contains(dc.Waiting[0].Why, why) {
				return fmt.Errorf("%+v", dc)
			}
			return nil
		}))
		// On a busy machine, agents may miss each other for a while. One that is cut off does not come back.
		harness.Must(t, harness.Poll("the unmanaged agent to see all others at "+step, func() error {
			for _, m := range old.Members() {
				if m.Status != serf.StatusAlive {
					return fmt.Errorf("it sees %s as %s", m.Name, m.Status)
				}
			}
			return nil
		}))
	}
	secure(t, c1, "strict")
	waits("ready", "It does not have the gossip key. Set encrypt")

	// It also says that the unmanaged agent does not answer.
	r, err := f.CLI(f.Dir, "keyring", "-list", "-show-keys", "-rpc-addr="+s1.IP+":8400")
	harness.Must(t, err)
	var key []byte
	for word := range strings.FieldsSeq(r.Stdout) {
		if b, err := base64.StdEncoding.DecodeString(word); err == nil && len(b) == 32 {
			key = b
		}
	}
	if key == nil {
		t.Fatalf("no key in %s%s", r.Stdout, r.Stderr)
	}
	again := func(sends bool) {
		harness.Must(t, old.Shutdown())
		old = unmanagedAgent(t, ip, s1.IP, key, sends)
	}
	again(false)
	waits("sending", "It still sends plaintext gossip. Set encrypt_verify_outgoing = true")
	again(true)
	waits("sending", "Its gossip is encrypted, but there is no way to tell from outside whether its RPC is")
	body, err := json.Marshal(keys{"Target": "strict", "Except": []string{"old-1"}})
	harness.Must(t, err)
	_, err = c1.Do("PUT", "/v1/operator/secure", body)
	harness.Must(t, err)
	harness.Must(t, harness.Poll("the cluster to be strict", func() error { return secured(s1, "strict", 1) }))
}
