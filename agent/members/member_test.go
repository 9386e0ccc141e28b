package members_test

import (
	"net"
	"strings"
	"testing"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
)

func TestParseServer(t *testing.T) {
	good := func() serf.Member {
		return serf.Member{Name: "a", Addr: net.IPv4(10, 0, 0, 1), Status: serf.StatusAlive, Tags: map[string]string{
			"role": "consul", "dc": "dc1", "port": "8300", "vsn": "2", "build": "1.2.3:abcd", "id": "x", "wan_join_port": "8302",
		}}
	}
	s := members.Parse(good())
	if s.RPCAddr.String() != "10.0.0.1:8300" || s.Release() != "1.2.3" || s.WANPort != 8302 || !s.Alive() {
		t.Errorf("parsed %+v", s)
	}
	for name, spoil := range map[string]func(*serf.Member){
		"a client":        func(m *serf.Member) { m.Tags["role"] = "node" },
		"no port":         func(m *serf.Member) { delete(m.Tags, "port") },
		"port 0":          func(m *serf.Member) { m.Tags["port"] = "0" },
		"port over 65535": func(m *serf.Member) { m.Tags["port"] = "70000" },
		"no version":      func(m *serf.Member) { delete(m.Tags, "vsn") },
		"no build":        func(m *serf.Member) { delete(m.Tags, "build") },
		"no datacenter":   func(m *serf.Member) { delete(m.Tags, "dc") },
		"no address":      func(m *serf.Member) { m.Addr = nil },
		"odd address":     func(m *serf.Member) { m.Addr = []byte{1, 2, 3} },
		"no tags":         func(m *serf.Member) { m.Tags = nil },
	} {
		m := good()
		spoil(&m)
		if s := members.Parse(m); s.RPCAddr.IsValid() {
			t.Errorf("%s: taken for the server %+v", name, s)
		}
	}
}

// A member can put anything into its tags. If Parse accepts it as a server, it has
// everything that is needed to call it, and its fields match the tags.
// The names of datacenters are in lower case.
func FuzzParse(f *testing.F) {
	f.Add("a", []byte{10, 0, 0, 1}, "consul", "dc1", "8300", "2", "1.2.3:abcd", "8302", "1")
	f.Add("", []byte{}, "node", "", "", "", "", "", "")
	f.Add("a.dc1", make([]byte, 16), "consul", "dc1", "65535", "-1", ":", "65536", "true")
	f.Add("a", []byte{1, 2, 3}, "consul", "dc1", "0", "2", "1", "-1", "")
	f.Add("a\n", []byte{0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff, 127, 0, 0, 1}, "consul", "d c", "+8300", "0x2", "\x00", "08302", "1")
	f.Add("a", []byte{10, 0, 0, 1}, "consul", "DC1\xd2", "8300", "2", "1.2.3:abcd", "8302", "1")
	f.Fuzz(func(t *testing.T, name string, addr []byte, role, dc, port, vsn, build, wanPort, bootstrap string) {
		m := serf.Member{Name: name, Addr: addr, Status: serf.StatusAlive, Tags: map[string]string{
			"role": role, "dc": dc, "port": port, "vsn": vsn, "build": build, "wan_join_port": wanPort, "bootstrap": bootstrap,
		}}
		s := members.Parse(m)
		if list := members.Servers([]serf.Member{m, m}); s.RPCAddr.IsValid() != (len(list) == 2) {
			t.Errorf("address %s, in a list of servers: %v", s.RPCAddr, list)
		}
		if !s.RPCAddr.IsValid() {
			return
		}
		switch {
		case role != "consul" || build == "" || vsn == "":
			t.Errorf("taken for a server: %+v", m)
		case s.RPCAddr.Port() == 0 || s.RPCAddr.Addr().Is4In6():
			t.Errorf("its address is %s", s.RPCAddr)
		case s.Datacenter == "" || s.Datacenter != strings.ToLower(dc) || s.Name != name || !s.Alive():
			t.Errorf("%+v from %+v", s, m)
		}
	})
}

func TestWhatAReleaseCan(t *testing.T) {
	for build, want := range map[string]struct{ preVote, streamsAll bool }{
		"1.7.3:": {false, true}, "1.19.2:abcd": {false, true}, "1.21.4:abcd": {true, true}, "1.22.0rc1:abcd": {true, false},
		"2.1.0dev:abcd": {true, false}, "unknown": {true, false}, "2.0.0:lictor-0.1.0": {true, true},
	} {
		m := members.Parse(serf.Member{Tags: map[string]string{"build": build}})
		if m.PreVote() != want.preVote || m.StreamsAll() != want.streamsAll {
			t.Errorf("%s: pre-vote %t, streams %t", build, m.PreVote(), m.StreamsAll())
		}
	}
}

// A server is asked before most writes of a quiet agent, so it must not parse the tags of the whole federation.
func TestTakeWriteIDs(t *testing.T) {
	server := func(dc string, writeIDs bool) serf.Member {
		tags := members.Tags{Role: members.RoleServer, Datacenter: dc, Build: "1.2.3:abcd", RPCPort: 8300, WriteIDs: writeIDs}.Map()
		tags["vsn"] = "2"
		return serf.Member{Addr: net.IPv4(10, 0, 0, 1), Status: serf.StatusAlive, Tags: tags}
	}
	all := []serf.Member{server("dc1", true), server("dc2", true), server("dc2", false)}
	if !members.TakeWriteIDs(all, "dc1") || members.TakeWriteIDs(all, "DC2") {
		t.Error("only dc1 takes IDs")
	}
	if n := testing.AllocsPerRun(100, func() { members.TakeWriteIDs(all, "dc1") }); n > 0 {
		t.Errorf("%v allocations", n)
	}
}
