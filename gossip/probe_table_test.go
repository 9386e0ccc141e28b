package gossip

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
)

// This file tests that a Probe finds the same, however many streams and rounds it needs.

// probedSetup is how a member encrypts.
type probedSetup struct {
	keyring                        [][]byte // the primary key first
	verifyIncoming, verifyOutgoing bool
}

func probedSetups() map[string]probedSetup {
	setups := map[string]probedSetup{"no key": {}}
	for name, keyring := range map[string][][]byte{
		"A": {keyA}, "B": {keyB}, "B and A": {keyB, keyA}, "A and the public key": {keyA, wrongKey.primary()},
	} {
		for i, posture := range []string{"ready", "refusing", "sending", "strict"} {
			setups[name+", "+posture] = probedSetup{keyring, i&1 != 0, i&2 != 0}
		}
	}
	return setups
}

func (s probedSetup) encrypts() bool { return s.keyring != nil && s.verifyOutgoing }

// overOwnStream returns the outcome of a ping that has a stream of its own. key is nil for plaintext.
func (s probedSetup) overOwnStream(key []byte, prober *keys, namesOther bool) Outcome {
	isAccepted := slices.ContainsFunc(s.keyring, func(have []byte) bool { return bytes.Equal(have, key) })
	if key == nil {
		isAccepted = !s.verifyIncoming
	}
	switch {
	case isAccepted && namesOther:
		return Refused
	case s.encrypts() && (prober == nil || !prober.has(s.keyring[0])):
		return AnsweredUnknown
	case !isAccepted:
		return Refused
	case s.encrypts():
		return AnsweredEncrypted
	}
	return AnsweredPlain
}

// countedDials counts the streams of a prober.
type countedDials struct {
	probeNetwork
	n atomic.Int32
}

func (c *countedDials) Dial(ctx context.Context, from *net.TCPAddr, to string, timeout time.Duration) (net.Conn, error) {
	c.n.Add(1)
	return c.probeNetwork.Dial(ctx, from, to, timeout)
}

// implementation says which code answers at a probed port.
type implementation int

const (
	ofLictor implementation = iota
	ofMemberlist
)

// checkStreams probes the TCP port of "member" with several keyrings, and also under the name of another member.
func (s probedSetup) checkStreams(t *testing.T, network probeNetwork, at netip.AddrPort, impl implementation) {
	isLictor := impl == ofLictor
	for ring, keyring := range map[string]*keys{"A": newKeys(keyA), "A and B": newKeys(keyA, keyB), "no key": nil} {
		for _, name := range []string{"member", "other"} {
			namesOther := name == "other"
			want := Pings{
				Plain: s.overOwnStream(nil, keyring, namesOther), OtherKey: s.overOwnStream(wrongKey.primary(), keyring, namesOther), Key: NotSent,
			}
			if keyring != nil {
				want.Key = s.overOwnStream(keyA, keyring, namesOther)
			}
			if want.Key == AnsweredEncrypted {
				want.AnswerKey = Fingerprint(s.keyring[0])
			}
			dials := &countedDials{probeNetwork: network}
			p := prober{to: at, node: name, from: "prober", local: newIP(), keys: keyring, network: dials}
			start := time.Now()
			if got := p.tcp(t.Context()); got != want {
				t.Errorf("with %s, for %s:\n got %+v\nwant %+v", ring, name, got, want)
			}
			if took := time.Since(start); isLictor && took > lingerTime { // only Lictor runs on the simulated clock
				t.Errorf("with %s, for %s: the pings took %s", ring, name, took)
			}
			limit := int32(pingKinds)
			if isStrict := want.Plain == Refused && want.OtherKey == Refused && want.Key == AnsweredEncrypted; isStrict && isLictor {
				limit = 1
			}
			if n := dials.n.Load(); n > limit {
				t.Errorf("with %s, for %s: %d streams, want at most %d", ring, name, n, limit)
			}
		}
	}
}

func TestProbeStreamsOfLictor(t *testing.T) {
	for name, setup := range probedSetups() {
		for _, isManaged := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, managed %t", name, isManaged), func(t *testing.T) {
				simulate(t, func(t *testing.T) {
					c, _ := config("member", nil)
					c.Timers, c.Managed = Timers{}, func() bool { return isManaged }
					c.Keyring = KeyringConfig{VerifyIncoming: setup.verifyIncoming, VerifyOutgoing: setup.verifyOutgoing}
					if setup.keyring != nil {
						c.Keyring.Key = setup.keyring[0]
					}
					member := open(t, c)
					for _, key := range setup.keyring {
						if err := member.InstallKey(key); err != nil {
							t.Fatal(err)
						}
					}
					setup.checkStreams(t, memory, c.Bind, ofLictor)
				})
			})
		}
	}
}

// memberlist, and so Consul, closes a stream after the first ping.
func TestProbeStreamsOfMemberlist(t *testing.T) {
	t.Parallel()
	for name, setup := range probedSetups() {
		t.Run(name, func(t *testing.T) {
			mc := memberlist.DefaultLANConfig()
			mc.Name, mc.BindAddr, mc.BindPort, mc.AdvertisePort = "member", "127.78.0.3", 0, 0
			mc.Logger = log.New(io.Discard, "", 0)
			mc.GossipVerifyIncoming, mc.GossipVerifyOutgoing = setup.verifyIncoming, setup.verifyOutgoing
			var err error
			if setup.keyring != nil {
				if mc.Keyring, err = memberlist.NewKeyring(setup.keyring, setup.keyring[0]); err != nil {
					t.Fatal(err)
				}
			}
			list, err := otherProgram(mc)
			if err != nil {
				t.Fatal(err)
			}
			defer list.Shutdown()
			setup.checkStreams(t, hostNetwork{}, nodeAddr(list.LocalNode().Addr, list.LocalNode().Port), ofMemberlist)
		})
	}
}

// A member closes the stream after one refusal if the prober has announced no more pings, because an older prober reads to the end.
// Otherwise it refuses as many pings as a Probe has.
func TestRefusalsInOneStream(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, _ := config("member", keyA)
		open(t, c)
		for source, want := range map[string]int{"prober": 1, morePingsFollow: pingKinds} {
			conn, err := memory.Dial(t.Context(), nil, c.Bind.String(), time.Second)
			if err != nil {
				t.Fatal(err)
			}
			start, refusals := time.Now(), 0
			for ; refusals <= pingKinds; refusals++ {
				conn.Write(encodePing(1, "member", source))
				if n, _ := conn.Read(make([]byte, maxSmallMessage)); n == 0 {
					break
				}
			}
			conn.Close()
			if took := time.Since(start); refusals != want || took > 0 {
				t.Errorf("from %q: %d refusals in %s, want %d at once", source, refusals, took, want)
			}
		}
	})
}

// lossyPings loses the first datagrams of each kind of ping, and counts all.
type lossyPings struct {
	probeNetwork
	probeSocket
	lost, sent [pingKinds]int
}

func (l *lossyPings) listenPacket(source netip.Addr) (_ probeSocket, err error) {
	l.probeSocket, err = l.probeNetwork.listenPacket(source)
	return l, err
}

func (l *lossyPings) WriteToUDPAddrPort(b []byte, to netip.AddrPort) (int, error) {
	kind := tryKey
	if isProbe(b) {
		kind = tryPlain
	} else if isWrongKeyProbe(b, nil) {
		kind = tryOther
	}
	if l.sent[kind]++; l.sent[kind] <= l.lost[kind] {
		return len(b), nil
	}
	return l.probeSocket.WriteToUDPAddrPort(b, to)
}

// Lost datagrams hide no weakness, as long as one of each kind arrives. Without losses, a Probe waits only for the grace period.
func TestProbeWithLostDatagrams(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for _, weakness := range []string{"none", "plaintext", "the public key"} {
			c, _ := config("member", keyA)
			c.Timers, c.Keyring.VerifyIncoming = Timers{}, weakness != "plaintext"
			member := open(t, c)
			want := Pings{Plain: Ignored, OtherKey: Ignored, Key: AnsweredEncrypted, AnswerKey: Fingerprint(keyA)}
			switch weakness {
			case "plaintext":
				want.Plain = AnsweredEncrypted
			case "the public key":
				member.InstallKey(wrongKey.primary())
				want.OtherKey = AnsweredEncrypted
			}
			for i := range probeTries * probeTries * probeTries {
				network := &lossyPings{probeNetwork: memory, lost: [pingKinds]int{i % probeTries, i / probeTries % probeTries, i / probeTries / probeTries}}
				start := time.Now()
				got := prober{to: c.Bind, node: "member", local: newIP(), keys: newKeys(keyA), network: network}.udp(t.Context())
				if got != want || (got.Plain == Ignored && network.sent[tryPlain] != probeTries) {
					t.Errorf("weakness %s, lost %v of %v: %+v", weakness, network.lost, network.sent, got)
				}
				if took := time.Since(start); i == 0 && took != probeGrace {
					t.Errorf("weakness %s: the pings took %s, want %s", weakness, took, probeGrace)
				}
			}
		}
	})
}
