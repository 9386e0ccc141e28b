package gossip

import (
	"bytes"
	"compress/lzw"
	"io"
	"maps"
	"math"
	"strings"
	"testing"
	"time"

	"lictor/test/harness/expect"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/serf/serf"
)

// Nobody can stop a member from contradicting a false claim about it, even with the
// highest incarnation. The claim may be in a packet or in a push/pull, compressed, or
// among other messages.
func TestForgedIncarnations(t *testing.T) {
	simulate(t, func(t *testing.T) {
		ca, _ := config("a", keyA)
		cb, _ := config("b", keyA)
		a, b := open(t, ca), open(t, cb)
		join(t, b, a)
		expect.Eventually(t, "a to see b", func() bool { return status(a, "b") == serf.StatusAlive })
		truth := b.LocalMember()
		to := a.LocalMember()
		link := b.link
		sub := a.Subscribe(64)
		defer sub.Close()

		lie := pushState{
			Name: "b", Addr: truth.Addr.To4(), Port: truth.Port, Incarnation: math.MaxUint32,
			Meta: encodeTags(map[string]string{"role": "node", "dc": "dc1"}), Vsn: versions(truth),
		}
		alive := message(msgAlive, struct {
			Incarnation uint32
			Node        string
			Addr        []byte
			Port        uint16
			Meta        []byte
			Vsn         []uint8
		}{lie.Incarnation, lie.Name, lie.Addr, lie.Port, lie.Meta, lie.Vsn})
		dead := message(msgDead, struct {
			Incarnation uint32
			Node, From  string
		}{math.MaxUint32, "b", "a"})
		both := append([]byte{msgCompound, 2, 0, byte(len(dead)), 0, byte(len(alive))}, append(bytes.Clone(dead), alive...)...)
		for _, msg := range [][]byte{alive, dead, both, compressed(both)} {
			if _, err := link.WriteTo(msg, addrPort(&to).String()); err != nil {
				t.Fatal(err)
			}
		}
		state := append(message(msgPushPull, pushHeader{Nodes: 1}), encoded(lie)...)
		for _, msg := range [][]byte{state, compressed(state)} {
			c, err := link.DialTimeout(addrPort(&to).String(), patience)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := c.Write(msg); err != nil {
				t.Fatal(err)
			}
			io.Copy(io.Discard, c) // until a has taken it
			c.Close()
		}
		if err := b.UserEvent("after", nil); err != nil {
			t.Fatal(err)
		}
		for ev := range sub.C {
			if e, ok := ev.(serf.UserEvent); ok && e.Name == "after" {
				break
			}
		}
		expect.Eventually(t, "a to know the truth of b", func() bool {
			for _, m := range a.Members() {
				if m.Name == "b" {
					return m.Status == serf.StatusAlive && maps.Equal(m.Tags, truth.Tags)
				}
			}
			return false
		})
	})
}

// An invented member with versions that nobody else has does not keep others from joining.
func TestForgedVersions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		ca, logged := config("a", keyA)
		cb, _ := config("b", keyA)
		cc, _ := config("c", keyA)
		a, b := open(t, ca), open(t, cb)
		join(t, b, a)
		to := a.LocalMember()
		lie := message(msgAlive, struct {
			Incarnation uint32
			Node        string
			Addr        []byte
			Port        uint16
			Meta        []byte
			Vsn         []uint8
		}{1, "ghost", []byte{127, 9, 9, 9}, 9, encodeTags(map[string]string{"role": "node", "dc": "dc1"}), []uint8{5, 5, 5, 5, 5, 5}})
		if _, err := b.link.WriteTo(lie, addrPort(&to).String()); err != nil {
			t.Fatal(err)
		}
		expect.Eventually(t, "the lie to be heard", func() bool { return strings.Contains(logged.String(), "versions that are incompatible") })
		join(t, open(t, cc), a)
	})
}

// If a push/pull contains a false claim, only that claim is removed.
func TestSift(t *testing.T) {
	state := message(msgPushPull, pushHeader{Nodes: 3, UserStateLen: 4, Join: true})
	for i, name := range []string{"a", "b", "c"} {
		inc := uint32(i)
		if name == "b" {
			inc = math.MaxUint32
		}
		state = append(state, encoded(pushState{Name: name, Incarnation: inc})...)
	}
	state = append(state, "rest"...)
	for _, msg := range [][]byte{state, compressed(state)} {
		refused := 0
		r, err := filterStream(bytes.NewReader(msg), func(pushState) {}, func() { refused++ })
		if err != nil {
			t.Fatal(err)
		}
		got, err := io.ReadAll(r)
		if err != nil {
			t.Fatal(err)
		}
		want := message(msgPushPull, pushHeader{Nodes: 2, UserStateLen: 4, Join: true})
		want = append(want, encoded(pushState{Name: "a"})...)
		want = append(want, encoded(pushState{Name: "c", Incarnation: 2})...)
		want = append(want, "rest"...)
		if !bytes.Equal(got, want) || refused != 1 {
			t.Errorf("%d refused, and %q is left, want %q", refused, got, want)
		}
	}
}

// memberlist gets nothing from a stream that filterStream has not seen, and the members that it keeps have a limit.
func TestSiftRefuses(t *testing.T) {
	t.Parallel()
	lie := append(message(msgPushPull, pushHeader{Nodes: 1}), encoded(pushState{Name: "b", Incarnation: math.MaxUint32})...)
	for name, msg := range map[string][]byte{
		"compressed twice":   compressed(compressed(lie)),
		"compressed and cut": compressed(lie[:len(lie)-1]),
		"empty members":      append(message(msgPushPull, pushHeader{Nodes: 1 << 20}), bytes.Repeat([]byte{0x80}, 1<<20)...),
	} {
		if _, err := filterStream(bytes.NewReader(msg), func(pushState) {}, func() {}); err == nil {
			t.Errorf("%s is passed on", name)
		}
	}
}

func TestPossible(t *testing.T) {
	now := uint32(time.Now().Unix())
	for at, want := range map[uint32]bool{0: true, now - 1: true, now + 1000: false, math.MaxUint32: false} {
		if (claim{Incarnation: at}).possible() != want {
			t.Errorf("%d: %v", at, !want)
		}
	}
	deep := message(msgDead, claim{Incarnation: 1})
	for range maxNesting {
		deep = compressed(deep)
	}
	bomb := compressed([]byte(strings.Repeat("x", maxPacket+1)))
	if claimsPossible(deep) || claimsPossible(bomb) {
		t.Error("a message that unfolds without end is believed")
	}
}

func encoded(v any) []byte { return message(0, v)[1:] }

func compressed(b []byte) []byte {
	var buf bytes.Buffer
	w := lzw.NewWriter(&buf, lzw.LSB, 8)
	w.Write(b)
	w.Close()
	var out bytes.Buffer
	out.WriteByte(msgCompressed)
	codec.NewEncoder(&out, &codec.MsgpackHandle{}).Encode(struct {
		Algo uint8
		Buf  []byte
	}{0, buf.Bytes()})
	return out.Bytes()
}

// array encodes a message as an array, without the names of its fields. memberlist and Serf
// read that too.
func array(kind byte, body any) []byte {
	b := bytes.NewBuffer([]byte{kind})
	h := &codec.MsgpackHandle{}
	h.StructToArray = true
	if err := codec.NewEncoder(b, h).Encode(body); err != nil {
		panic(err)
	}
	return b.Bytes()
}

// Lies are recognized in every encoding that memberlist reads.
func TestLiesInOtherEncodings(t *testing.T) {
	t.Parallel()
	type alive struct {
		Incarnation uint32
		Node        string
		Addr        []byte
		Port        uint16
		Meta        []byte
		Vsn         []uint8
	}
	lies := map[string][]byte{
		"incarnation in an array": array(msgAlive, alive{Incarnation: math.MaxUint32, Node: "b"}),
		"versions in an array":    array(msgAlive, alive{Incarnation: 1, Node: "b", Vsn: []uint8{5, 5, 5, 5, 5, 5}}),
		"a field too many": message(msgDead, map[string]any{
			"Incarnation": uint32(math.MaxUint32), "Node": "b", "From": "b", "Vsn": true}),
	}
	for name, lie := range lies {
		if claimsPossible(lie) {
			t.Errorf("%s is believed", name)
		}
	}
	state := append(array(msgPushPull, pushHeader{Nodes: 1}), array(0, pushState{Name: "b", Incarnation: math.MaxUint32})[1:]...)
	for _, msg := range [][]byte{state, compressed(state)} {
		refused := 0
		if _, err := filterStream(bytes.NewReader(msg), func(pushState) {}, func() { refused++ }); err != nil || refused != 1 {
			t.Errorf("%d members of a state are refused, %v", refused, err)
		}
	}
}
