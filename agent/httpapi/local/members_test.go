package local

import (
	"bytes"
	"net"
	"slices"
	"testing"

	"github.com/hashicorp/serf/serf"
)

func TestMembersAreEncodedAgainOnlyAfterAChange(t *testing.T) {
	list := func() []serf.Member {
		return []serf.Member{{Name: "a", Tags: map[string]string{"k": "v"}}, {Name: "b"}}
	}
	edited := func(edit func(*serf.Member)) []serf.Member {
		members := list()
		edit(&members[0])
		return members
	}
	for what, changed := range map[string][]serf.Member{
		"fewer":       list()[1:],
		"more":        append(list(), serf.Member{Name: "c"}),
		"Name":        edited(func(m *serf.Member) { m.Name = "c" }),
		"Addr":        edited(func(m *serf.Member) { m.Addr = net.IPv6loopback }),
		"Port":        edited(func(m *serf.Member) { m.Port++ }),
		"Tags":        edited(func(m *serf.Member) { m.Tags["k"] = "w" }),
		"Status":      edited(func(m *serf.Member) { m.Status++ }),
		"ProtocolMin": edited(func(m *serf.Member) { m.ProtocolMin++ }),
		"ProtocolMax": edited(func(m *serf.Member) { m.ProtocolMax++ }),
		"ProtocolCur": edited(func(m *serf.Member) { m.ProtocolCur++ }),
		"DelegateMin": edited(func(m *serf.Member) { m.DelegateMin++ }),
		"DelegateMax": edited(func(m *serf.Member) { m.DelegateMax++ }),
		"DelegateCur": edited(func(m *serf.Member) { m.DelegateCur++ }),
	} {
		var cache memberCache
		encode := func(members []serf.Member) []byte {
			answer, err := cache.encode(members)
			if err != nil {
				t.Fatal(err)
			}
			return answer.Body
		}
		first, reversed := encode(list()), list()
		slices.Reverse(reversed)
		if !bytes.Equal(encode(reversed), first) {
			t.Fatal("the same members in another order are encoded again")
		}
		if bytes.Equal(encode(changed), first) {
			t.Errorf("%s: the answer is out of date", what)
		}
	}
}
