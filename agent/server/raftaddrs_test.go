package server

import (
	"context"
	"errors"
	"net"
	"testing"

	"github.com/hashicorp/serf/serf"

	"lictor/gossip"
	"lictor/rpc"
)

func TestRaftAddrs(t *testing.T) {
	at := func(id, ip string, status serf.MemberStatus) gossip.Member {
		return gossip.Member{Name: id, Addr: net.ParseIP(ip), Status: status, Tags: map[string]string{
			"role": "consul", "dc": "dc1", "id": id, "port": "8300", "vsn": "2", "build": "1.21.4",
		}}
	}
	const was, now = "10.0.0.1:8300", "10.0.0.2:8300"
	for name, row := range map[string]struct {
		members    []gossip.Member
		configured string
		answer     string
		err        error
		want       string
		stillThere bool // the one that is asked for answers where it is configured
	}{
		"where it was":            {[]gossip.Member{at("a", "10.0.0.1", serf.StatusAlive)}, was, "", errors.New("not to be asked"), was, false},
		"moved":                   {[]gossip.Member{at("a", "10.0.0.2", serf.StatusAlive)}, was, "a", nil, now, false},
		"moved, runs Consul":      {[]gossip.Member{at("a", "10.0.0.2", serf.StatusAlive)}, was, "", rpc.RemoteError("no such method"), now, false},
		"a lie":                   {[]gossip.Member{at("a", "10.0.0.2", serf.StatusAlive)}, was, "", errors.New("no certificate"), was, false},
		"another server is there": {[]gossip.Member{at("a", "10.0.0.2", serf.StatusAlive)}, was, "b", nil, was, false},
		"they changed places":     {[]gossip.Member{at("a", "10.0.0.2", serf.StatusAlive), at("b", "10.0.0.1", serf.StatusAlive)}, was, "", errors.New("not up yet"), now, false},
		"two lies":                {[]gossip.Member{at("a", "10.0.0.2", serf.StatusAlive), at("b", "10.0.0.1", serf.StatusAlive)}, was, "", errors.New("no certificate"), was, true},
		"it has left":             {[]gossip.Member{at("a", "10.0.0.2", serf.StatusLeft)}, was, "a", nil, "", false},
		"not configured yet":      {[]gossip.Member{at("a", "10.0.0.2", serf.StatusAlive)}, "", "", errors.New("not to be asked"), now, false},
	} {
		r := &raftAddrs{
			members: func() []gossip.Member { return row.members }, asked: map[addrCheck]addrCheckResult{},
			ask: func(_ context.Context, addr string) (string, error) {
				if addr == was && row.stillThere {
					return "a", nil
				}
				return row.answer, row.err
			},
		}
		for range 2 {
			if got, ok := r.find("a", row.configured); got != row.want || ok != (row.want != "") {
				t.Errorf("%s: %q, %v, want %q", name, got, ok, row.want)
			}
		}
	}
}
