package encryption

import (
	"strings"
	"testing"
	"time"

	"lictor/rpc/wire"
)

func rowAtSteps(node string, server bool, gossip, rpc string) wire.EncryptionRow {
	return wire.EncryptionRow{
		Node: node, Datacenter: "dc1", Server: server, Address: "10.0.0.1:8301", Status: "alive", Source: wire.EncryptionFromReport,
		Gossip: gossip, RPC: rpc, Report: &wire.EncryptionReport{Clock: time.Unix(1000, 0)},
	}
}

func TestReadiness(t *testing.T) {
	now := time.Unix(1010, 0)
	for _, c := range []struct {
		name string
		edit func(*wire.EncryptionRow)
		want string // part of the problem, "" for none
	}{
		{"good", func(*wire.EncryptionRow) {}, ""},
		{"down", func(r *wire.EncryptionRow) { r.Status, r.Report = "failed", nil }, "it is down. Start it, remove it (lictor force-leave -prune web-1), or leave it out: -except=web-1"},
		{"another program", func(r *wire.EncryptionRow) { r.Source, r.Report = wire.EncryptionFromNothing, nil }, "it runs another program"},
		{"silent", func(r *wire.EncryptionRow) { r.Report = nil }, "it has not responded"},
		{"clock", func(r *wire.EncryptionRow) { r.Report.Clock = now.Add(-48 * time.Hour) }, "its clock is 48h0m0s behind the one here"},
		{"certificate", func(r *wire.EncryptionRow) { r.Certificate, r.RPC = "client", "ready" }, "authority import"},
		{"certificate from an imported CA", func(r *wire.EncryptionRow) {
			r.Certificate, r.RPC, r.Trusts = "client", "ready", []string{"another CA", "the CA"}
		}, ""},
		{"port", func(r *wire.EncryptionRow) {
			r.Report.Troubles = []wire.EncryptionTrouble{{Traffic: "rpc", Peer: "10.0.0.1", Reason: "timeout", Last: &wire.EncryptionSeen{AgoSeconds: 3}}}
		}, "it cannot call the server at 10.0.0.1: timeout. Allow it to reach port 8300"},
		{"refused a client", func(r *wire.EncryptionRow) {
			r.Report.Troubles = []wire.EncryptionTrouble{{Traffic: "rpc", Peer: "10.0.0.9", Reason: "revoked", Last: &wire.EncryptionSeen{AgoSeconds: 3}}}
		}, ""},
	} {
		r := rowAtSteps("web-1", false, "plain", "plain")
		c.edit(&r)
		s1 := rowAtSteps("s1", true, "plain", "plain")
		s1.Report.CAKey = "the CA"
		rows := []wire.EncryptionRow{s1, r}
		found := NewReadiness(rows, nil, now)
		if (c.want == "") != (len(found.Obstacles) == 0) || c.want != "" && !strings.Contains(found.Obstacles[0].String(), c.want) {
			t.Errorf("%s: %+v", c.name, found.Obstacles)
		}
		if left := NewReadiness(rows, []string{"web-1"}, now); len(left.Obstacles) != 0 || len(left.Agents) != 1 {
			t.Errorf("%s, left out: %+v", c.name, left)
		}
	}
}

// If most agents agree on another time than this machine, its own clock is wrong, and not theirs.
func TestReadinessWithWrongClockHere(t *testing.T) {
	now := time.Unix(1000, 0)
	rows := []wire.EncryptionRow{rowAtSteps("s1", true, "plain", "plain"), rowAtSteps("c1", false, "plain", "plain"), rowAtSteps("here", false, "plain", "plain")}
	rows[0].Report.Clock, rows[1].Report.Clock = now.Add(-26*time.Hour), now.Add(-26*time.Hour+time.Second)
	found := NewReadiness(rows, nil, now)
	if len(found.Obstacles) != 1 || found.Obstacles[0].Node != "here" || !strings.Contains(found.Obstacles[0].Why, "its clock is 26h0m0s ahead of those of most agents") {
		t.Errorf("%+v", found.Obstacles)
	}
}

// A datacenter that cannot be asked is one obstacle, however many servers it has.
func TestReadinessWithUnreachableDatacenter(t *testing.T) {
	rows := []wire.EncryptionRow{
		rowAtSteps("s1", true, "plain", "plain"),
		{Datacenter: "dc2", Source: wire.EncryptionUnreachable, Note: "no path"},
		{Datacenter: "dc2", Source: wire.EncryptionUnreachable, Note: "no path", Node: "s2", Server: true},
	}
	found := NewReadiness(rows, nil, time.Unix(1000, 0)).Obstacles
	if len(found) != 1 || found[0].Datacenter != "dc2" || found[0].Node != "" || found[0].Why != "no path" {
		t.Errorf("%+v", found)
	}
}

// A datacenter that runs Consul is connected, so reconnecting it would not help.
func TestReadinessWithDatacenterThatRunsConsul(t *testing.T) {
	for _, cause := range []error{wire.ErrNoMethod, wire.ErrNoService, wire.ErrMayRollBack} {
		rows := append([]wire.EncryptionRow{rowAtSteps("s1", true, "plain", "plain")}, Unreachable("dc2", nil, cause)...)
		found := NewReadiness(rows, nil, time.Unix(1000, 0)).Obstacles
		if len(found) != 1 || !strings.Contains(found[0].Why, "Consul") || !strings.Contains(found[0].Fix, "lictor takeover") {
			t.Errorf("%v: %+v", cause, found)
		}
	}
}
