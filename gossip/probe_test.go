package gossip

import (
	"bytes"
	"context"
	"crypto/fips140"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"log"
	"maps"
	"net"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"lictor/test/harness/expect"

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"
)

// memberOf is p as others know it.
func memberOf(p *Pool) Member { return p.LocalMember() }

// quiet fails the test where a probed pool saw any event or changed its members.
func quiet(t *testing.T, p *Pool) (check func()) {
	t.Helper()
	sub := p.Subscribe(64)
	seen := func() map[string]serf.MemberStatus {
		all := map[string]serf.MemberStatus{}
		for _, m := range p.Members() {
			all[m.Name] = m.Status
		}
		return all
	}
	before := seen()
	return func() {
		t.Helper()
		for {
			select {
			case ev := <-sub.C:
				// Its own joins may still be under way to this subscription.
				if ev.EventType() != serf.EventMemberJoin {
					t.Errorf("the probed pool of %s saw %s", p.cfg.Node, ev)
				}
				continue
			default:
			}
			break
		}
		if after := seen(); !maps.Equal(before, after) {
			t.Errorf("members of %s: %v, were %v", p.cfg.Node, after, before)
		}
	}
}

// Members of each posture are probed with their key, without a key, and with another key.
func TestProbePostures(t *testing.T) {
	strict := Pings{Plain: Ignored, OtherKey: Ignored, Key: AnsweredEncrypted, AnswerKey: Fingerprint(keyA)}
	for _, row := range []struct {
		name            string
		key             []byte
		incoming, outgo bool
		proberKey       []byte
		udp, tcp        Pings
	}{
		{"plain", nil, false, false, keyA,
			Pings{Plain: AnsweredPlain, OtherKey: Ignored, Key: Ignored}, Pings{Plain: AnsweredPlain, OtherKey: Refused, Key: Refused}},
		{"plain asked without a key", nil, false, false, nil,
			Pings{Plain: AnsweredPlain, OtherKey: Ignored, Key: NotSent}, Pings{Plain: AnsweredPlain, OtherKey: Refused, Key: NotSent}},
		{"ready", keyA, false, false, keyA,
			Pings{Plain: AnsweredPlain, OtherKey: Ignored, Key: AnsweredPlain}, Pings{Plain: AnsweredPlain, OtherKey: Refused, Key: AnsweredPlain}},
		{"sending", keyA, false, true, keyA,
			Pings{Plain: AnsweredEncrypted, OtherKey: Ignored, Key: AnsweredEncrypted, AnswerKey: Fingerprint(keyA)},
			Pings{Plain: AnsweredEncrypted, OtherKey: Refused, Key: AnsweredEncrypted, AnswerKey: Fingerprint(keyA)}},
		{"strict", keyA, true, true, keyA, strict,
			Pings{Plain: Refused, OtherKey: Refused, Key: AnsweredEncrypted, AnswerKey: Fingerprint(keyA)}},
		{"strict with another key", keyA, true, true, keyB,
			Pings{Plain: Ignored, OtherKey: Ignored, Key: Ignored}, Pings{Plain: AnsweredUnknown, OtherKey: AnsweredUnknown, Key: AnsweredUnknown}},
		{"strict asked without a key", keyA, true, true, nil,
			Pings{Plain: Ignored, OtherKey: Ignored, Key: NotSent}, Pings{Plain: AnsweredUnknown, OtherKey: AnsweredUnknown, Key: NotSent}},
	} {
		t.Run(row.name, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				c, logged := config("member", row.key)
				c.Keyring.VerifyIncoming, c.Keyring.VerifyOutgoing = row.incoming, row.outgo
				member := open(t, c)
				pc, _ := config("prober", row.proberKey)
				prober := open(t, pc)
				still := quiet(t, member)
				got := prober.Probe(context.Background(), memberOf(member))
				got.UDP.Detail, got.TCP.Detail = "", ""
				if got.UDP != row.udp {
					t.Errorf("UDP: %+v\nwant %+v", got.UDP, row.udp)
				}
				if got.TCP != row.tcp {
					t.Errorf("TCP: %+v\nwant %+v", got.TCP, row.tcp)
				}
				if !strings.Contains(logged.String(), pc.Bind.Addr().String()) {
					t.Errorf("the member's log does not say who was refused:\n%s", logged)
				}
				still()
			})
		})
	}
}

// Members of every posture stay alive while one of them is probed again and again.
func TestProbeChangesNothing(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for _, verify := range []bool{true, false} {
			ca, _ := config("a", keyA)
			cb, _ := config("b", keyA)
			ca.Keyring.VerifyIncoming, ca.Keyring.VerifyOutgoing = verify, verify
			cb.Keyring.VerifyIncoming, cb.Keyring.VerifyOutgoing = verify, verify
			a, b := open(t, ca), open(t, cb)
			join(t, b, a)
			expect.Eventually(t, "the join to be over", func() bool { return a.NumAlive() == 2 && b.NumAlive() == 2 })
			stillA, stillB := quiet(t, a), quiet(t, b)
			var wg sync.WaitGroup
			for _, m := range []Member{memberOf(b), memberOf(b), memberOf(b), memberOf(a)} { // itself is a member like any other
				wg.Go(func() {
					if r := a.Probe(context.Background(), m); !r.UDP.Key.Answered() || !r.TCP.Key.Answered() {
						t.Errorf("verify %v: %s: %+v", verify, m.Name, r)
					}
				})
			}
			wg.Wait()
			stillA()
			stillB()
		}
	})
}

// The refusals that a Probe causes are not counted as refusals, because operators need not
// act on them.
func TestProbesAreNotCountedAsRefusals(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for _, rung := range []string{"plain", "ready", "sending", "strict"} {
			key := keyA
			if rung == "plain" {
				key = nil
			}
			c, _ := config("member", key)
			c.Keyring.VerifyIncoming, c.Keyring.VerifyOutgoing = rungs[rung].VerifyIncoming, rungs[rung].VerifyOutgoing
			member := open(t, c)
			pc, _ := config("prober", key)
			open(t, pc).Probe(context.Background(), memberOf(member))
			got := member.Traffic()
			for what, c := range map[string]Counts{"all": got.Total, "the prober": got.Peers[pc.Bind.Addr()]} {
				if c.RefusedPlaintext+c.RefusedKey+c.RefusedLabel+c.PlaintextPackets+c.PlaintextStreams != 0 || c.Probes < 4 {
					t.Errorf("%s: of %s it counts %+v, want probes only", rung, what, c)
				}
			}
			if tr := member.Troubles(); len(tr) != 0 {
				t.Errorf("%s: faults %+v", rung, tr)
			}
		}
	})
}

// A member does not answer a ping that names another member.
func TestProbeNamesItsTarget(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, _ := config("member", keyA)
		member := open(t, c)
		pc, _ := config("prober", keyA)
		prober := open(t, pc)
		m := memberOf(member)
		m.Name = "somebody else"
		if r := prober.Probe(t.Context(), m); r.UDP.Key != Ignored || r.TCP.Key != Refused {
			t.Errorf("another member answered: %+v", r)
		}
	})
}

// A member with a label ignores packets without one.
func TestProbeLabel(t *testing.T) {
	t.Parallel()
	mc := memberlist.DefaultLANConfig()
	mc.Name, mc.BindAddr, mc.BindPort, mc.AdvertisePort = "member", "127.78.0.1", 0, 0
	mc.Label, mc.SecretKey = "other", keyA
	mc.Logger = log.New(io.Discard, "", 0)
	list, err := otherProgram(mc)
	if err != nil {
		t.Fatal(err)
	}
	defer list.Shutdown()
	node := list.LocalNode()
	pc, _ := onMachine("prober", keyA)
	prober := open(t, pc)
	r := prober.Probe(context.Background(), Member{Name: "member", Addr: node.Addr, Port: node.Port})
	if r.UDP != (Pings{Plain: Ignored, OtherKey: Ignored, Key: Ignored}) {
		t.Errorf("UDP: %+v", r.UDP)
	}
	if r.TCP != (Pings{Plain: Refused, OtherKey: Refused, Key: Refused}) {
		t.Errorf("TCP: %+v", r.TCP)
	}
}

// Probe works with a plain memberlist node with default settings, which uses compression,
// checksums and compound messages.
func TestProbeMemberlist(t *testing.T) {
	t.Parallel()
	mc := memberlist.DefaultWANConfig()
	mc.Name, mc.BindAddr, mc.BindPort, mc.AdvertisePort = "member", "127.78.0.2", 0, 0
	mc.SecretKey, mc.ProtocolVersion = keyB, 5
	mc.Logger = log.New(io.Discard, "", 0)
	list, err := otherProgram(mc)
	if err != nil {
		t.Fatal(err)
	}
	defer list.Shutdown()
	node := list.LocalNode()
	pc, _ := onMachine("prober", keyB)
	prober := open(t, pc)
	r := prober.Probe(context.Background(), Member{Name: "member", Addr: node.Addr, Port: node.Port})
	if want := Fingerprint(keyB); r.UDP.AnswerKey != want || r.TCP.AnswerKey != want || r.UDP.Plain != Ignored || r.TCP.Plain != Refused {
		t.Errorf("%+v", r)
	}
}

func TestProbeIPv6(t *testing.T) {
	t.Parallel()
	c, _ := onMachine("member", keyA)
	// Another program may take the port between the two calls.
	var member *Pool
	for err := error(syscall.EADDRINUSE); errors.Is(err, syscall.EADDRINUSE); {
		ln, noIPv6 := net.Listen("tcp6", "[::1]:0")
		if noIPv6 != nil {
			t.Skip("no IPv6 here")
		}
		c.Bind = netip.AddrPortFrom(netip.IPv6Loopback(), uint16(ln.Addr().(*net.TCPAddr).Port))
		ln.Close()
		if member, err = Open(t.Context(), c); err == nil {
			defer member.Shutdown()
		} else if !errors.Is(err, syscall.EADDRINUSE) {
			t.Fatal(err)
		}
	}
	pc, _ := onMachine("prober", keyA) // of IPv4
	prober := open(t, pc)
	r := prober.Probe(context.Background(), memberOf(member))
	if !r.Addr.Addr().Is6() || r.UDP.Key != AnsweredEncrypted || r.TCP.Key != AnsweredEncrypted || r.UDP.Plain != Ignored || r.TCP.Plain != Refused {
		t.Errorf("%+v", r)
	}
}

// Probe does not take anything but gossip for an answer: no silence, no echo and no random
// bytes.
func TestProbeOfSomethingElse(t *testing.T) {
	probe := func(t *testing.T, at netip.AddrPort) ProbeResult {
		t.Helper()
		c, _ := config("prober", keyA)
		start := time.Now()
		r := open(t, c).Probe(t.Context(), Member{Name: "member", Addr: at.Addr().AsSlice(), Port: at.Port(), Status: serf.StatusAlive})
		if took := time.Since(start); took > 2*probeTCP {
			t.Errorf("the probe took %s", took)
		}
		for _, o := range []Outcome{r.UDP.Plain, r.UDP.OtherKey, r.UDP.Key, r.TCP.Plain, r.TCP.OtherKey, r.TCP.Key} {
			if o.Answered() {
				t.Errorf("it counts as an answer: %+v", r)
			}
		}
		return r
	}
	t.Run("nothing", func(t *testing.T) {
		simulate(t, func(t *testing.T) {
			r := probe(t, netip.AddrPortFrom(newIP(), 8301))
			if r.TCP.Key != Unreachable || !strings.Contains(r.TCP.Detail, "refused") {
				t.Errorf("TCP: %+v", r.TCP)
			}
			if r.UDP.Key != Ignored {
				t.Errorf("UDP: %+v", r.UDP)
			}
		})
	})
	// listen opens both sockets of something else than a member.
	listen := func(t *testing.T) (net.Listener, PacketSocket, netip.AddrPort) {
		t.Helper()
		at := netip.AddrPortFrom(newIP(), 8301)
		streams, packets, err := memory.Listen(at)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { streams.Close(); packets.Close() })
		return streams, packets, at
	}
	for name, answer := range map[string]func([]byte) []byte{
		"UDP echo":    func(b []byte) []byte { return b },
		"UDP garbage": func(b []byte) []byte { return bytes.Repeat([]byte{7}, 1000) },
		"UDP ack of another ping": func([]byte) []byte {
			return []byte{msgAck, 0x81, 0xa5, 'S', 'e', 'q', 'N', 'o', 1}
		},
		"UDP empty": func(b []byte) []byte { return nil },
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				_, packets, at := listen(t)
				go func() {
					buf := make([]byte, 64<<10)
					for {
						n, from, err := packets.ReadFromUDPAddrPort(buf)
						if err != nil {
							return
						}
						packets.WriteToUDPAddrPort(answer(buf[:n]), from)
					}
				}()
				if r := probe(t, at); r.UDP.Key != AnsweredOtherwise {
					t.Errorf("UDP: %+v", r.UDP)
				}
			})
		})
	}
	for name, row := range map[string]struct {
		serve func(net.Conn)
		want  Outcome
	}{
		"TCP echo":    {func(c net.Conn) { io.Copy(c, c) }, AnsweredOtherwise},
		"TCP garbage": {func(c net.Conn) { c.Write(bytes.Repeat([]byte("HTTP/1.1 400\r\n"), 100)) }, AnsweredOtherwise},
		"TCP endless": {func(c net.Conn) {
			for b := bytes.Repeat([]byte{msgEncrypted}, 8<<10); ; {
				if _, err := c.Write(b); err != nil {
					return
				}
			}
		}, AnsweredOtherwise},
		"TCP nothing": {func(net.Conn) { time.Sleep(2 * probeTCP) }, Ignored},
		"TCP closed":  {func(c net.Conn) { io.ReadFull(c, make([]byte, 8)) }, Refused},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				streams, _, at := listen(t)
				go func() {
					for {
						c, err := streams.Accept()
						if err != nil {
							return
						}
						go func() {
							defer c.Close()
							row.serve(c)
						}()
					}
				}()
				if r := probe(t, at); r.TCP.Key != row.want {
					t.Errorf("TCP: %+v", r.TCP)
				}
			})
		})
	}
}

func TestProbeEndsWithItsContext(t *testing.T) {
	simulate(t, func(t *testing.T) {
		pc, _ := config("prober", keyA)
		pool := open(t, pc)
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		start := time.Now()
		r := pool.Probe(ctx, Member{Name: "member", Addr: net.IPv4(127, 0, 0, 1), Port: 9})
		if time.Since(start) > probeUDP {
			t.Error("it went on after its context had ended")
		}
		if r.UDP.Key.Answered() || r.TCP.Key.Answered() {
			t.Errorf("%+v", r)
		}
		if r := pool.Probe(context.Background(), Member{Name: "member"}); r.UDP.Key != Unreachable || r.UDP.Detail == "" {
			t.Errorf("a member without an address: %+v", r)
		}
	})
}

// A member without the key cannot take an encrypted ping of a Probe for a plaintext
// message. Its second byte is one that msgpack never uses.
func TestProbeIsNoPlaintextMessage(t *testing.T) {
	t.Parallel()
	for range 100 {
		a := prober{keys: newKeys(keyA)}.attempts()
		box := a[tryKey].seal.sealProbe(nil, []byte("x"), nil)
		if box[0] != sealVersion || box[1] != neverMsgpack {
			t.Fatalf("box %x", box)
		}
		if plain, _, err := newKeys(keyA).open(box, nil); err != nil || string(plain) != "x" {
			t.Fatalf("opened: %q, %v", plain, err)
		}
		if _, _, err := newKeys(keyB).open(box, nil); err == nil {
			t.Fatal("another key opens it")
		}
	}
	// What an indirect ping says of itself is decoded as memberlist does it.
	if parseReply([]byte{msgAck, neverMsgpack}).acked {
		t.Error("the byte that msgpack does not use was decoded")
	}
}

// A member recognizes a ping that a Probe has encrypted with a random key, and no other
// message.
func TestIsRefusedProbe(t *testing.T) {
	t.Parallel()
	ping := encodePing(7, "member", "prober")
	a := prober{keys: newKeys(keyA)}.attempts()
	box := func(t attempt, msg, aad []byte) []byte { return t.seal.sealProbe(nil, msg, aad) }
	made := box(a[tryOther], ping, []byte("aad"))
	if !isWrongKeyProbe(made, []byte("aad")) {
		t.Error("the ping is not recognized")
	}
	for name, b := range map[string][]byte{
		"nothing": nil, "cut": made[:len(made)-1], "a key that somebody has": box(a[tryKey], ping, []byte("aad")),
		"another message": box(a[tryOther], []byte{msgAck, 0x80}, []byte("aad")), "other header": box(a[tryOther], ping, nil),
	} {
		if isWrongKeyProbe(b, []byte("aad")) {
			t.Errorf("%s is taken for one", name)
		}
	}
}

// Only the exact ping of a Probe counts as one.
func TestIsProbe(t *testing.T) {
	t.Parallel()
	ping := encodePing(7, "member", "prober")
	if !isProbe(ping) {
		t.Errorf("%x", ping)
	}
	if other := message(msgPing, pingMsg{SeqNo: 7, Node: "member", SourceNode: "prober"}); isProbe(other) {
		t.Errorf("an ordinary ping: %x", other)
	}
	for name, b := range map[string][]byte{"nothing": nil, "cut": ping[:len(ping)-1], "more behind it": append(bytes.Clone(ping), 0), "another type": append([]byte{msgAck}, ping[1:]...)} {
		if isProbe(b) {
			t.Errorf("%s counts as a probe", name)
		}
	}
}

func TestParseReply(t *testing.T) {
	t.Parallel()
	ack := []byte{msgAck, 0x81, 0xa5, 'S', 'e', 'q', 'N', 'o', 42}
	crc := func(b []byte) []byte {
		return append(binary.BigEndian.AppendUint32([]byte{msgCRC}, crc32.ChecksumIEEE(b)), b...)
	}
	compound := func(b []byte) []byte {
		return append([]byte{msgCompound, 2, 0, byte(len(b)), 0, 1}, append(b, 'x')...)
	}
	for name, b := range map[string][]byte{"ack": ack, "crc": crc(ack), "compound": compound(ack), "both": crc(compound(ack))} {
		if r := parseReply(b); !r.acked || r.seq != 42 {
			t.Errorf("%s: %+v", name, r)
		}
	}
	deep := ack
	for range 20 {
		deep = crc(deep)
	}
	for name, b := range map[string][]byte{
		"nothing": nil, "one byte": {msgAck}, "deep": deep, "a bad crc": append([]byte{msgCRC, 0, 0, 0, 0}, ack...),
		"no parts": {msgCompound, 0}, "parts cut": {msgCompound, 9, 0}, "a long part": {msgCompound, 1, 0xff, 0xff, msgAck},
		"a long compress": {msgCompressed, 0x82, 0xa4, 'A', 'l', 'g', 'o', 0, 0xa3, 'B', 'u', 'f', 0xdb, 0xff, 0xff, 0xff, 0xff},
	} {
		if r := parseReply(b); r != (probeReply{}) {
			t.Errorf("%s: %+v", name, r)
		}
	}
}

func FuzzParseReply(f *testing.F) {
	f.Add([]byte{msgAck, 0x81, 0xa5, 'S', 'e', 'q', 'N', 'o', 42})
	f.Add([]byte{msgCompound, 1, 0, 2, msgError, 0x80})
	f.Fuzz(func(t *testing.T, b []byte) {
		if r := parseReply(b); r.refusal && r.acked {
			t.Error("an ack that is a refusal")
		}
		prober{keys: newKeys(keyA)}.openStream(b)
		isProbe(b)
	})
}

// otherProgram starts a member that encrypts with memberlist's own code, which fips140=only would refuse.
func otherProgram(mc *memberlist.Config) (list *memberlist.Memberlist, err error) {
	fips140.WithoutEnforcement(func() { list, err = memberlist.Create(mc) })
	return list, err
}
