package areas

import (
	"errors"
	"net"
	"strings"
	"testing"

	"lictor/tlsutil"
)

func TestGreeting(t *testing.T) {
	t.Parallel()
	for _, refusal := range []error{nil, errors.New("no area\nwith\x1b[31m dc1"), errors.New(strings.Repeat("x", 2*maxReason))} {
		near, far := net.Pipe()
		got := make(chan greeting, 1)
		go func() {
			g, err := readGreeting(far)
			if err != nil {
				t.Error(err)
			}
			answerGreeting(far, refusal)
			got <- g
		}()
		err := greet(near, greeting{kind: kindStream, senderDC: "DC1", otherDC: "dc2"})
		if g := <-got; g != (greeting{kindStream, "dc1", "dc2"}) {
			t.Errorf("got %+v", g)
		}
		switch {
		case refusal == nil && err != nil:
			t.Error(err)
		case refusal != nil && (!errors.Is(err, ErrRefused) || strings.ContainsAny(err.Error(), "\n\x1b") || len(err.Error()) > maxReason+100):
			t.Errorf("%q", err)
		}
	}
}

// FuzzGreeting reads what a toNonMember sends. It must end, and must not take more than the sender has sent.
func FuzzGreeting(f *testing.F) {
	f.Add([]byte{greetingVersion, kindPackets, 3, 'd', 'c', '1', 3, 'd', 'c', '2'})
	f.Add([]byte{greetingVersion, kindStream, 255, 'd'})
	f.Add([]byte{9, 9, 9, 9})
	f.Fuzz(func(t *testing.T, b []byte) {
		near, far := net.Pipe()
		go func() {
			near.Write(b)
			near.Close()
		}()
		if g, err := readGreeting(far); err == nil && (4+len(g.senderDC)+len(g.otherDC) > len(b) ||
			!tlsutil.IsDatacenterName(g.senderDC) || !tlsutil.IsDatacenterName(g.otherDC)) {
			t.Errorf("%+v from %d bytes", g, len(b))
		}
		far.Close()
	})
}
