package secureplan

import (
	"net"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/serf/serf"
)

func server(dc string, status serf.MemberStatus) serf.Member {
	return serf.Member{
		Name: "s." + dc, Addr: net.IPv4(10, 0, 0, 1), Status: status,
		Tags: map[string]string{"role": "consul", "dc": dc, "port": "8300", "vsn": "2", "build": "1.0.0:x"},
	}
}

func pools(wan, areas []serf.Member) func() (_, _ []serf.Member) {
	return func() (_, _ []serf.Member) { return wan, areas }
}

func nobody(string) bool { return false }

// Other datacenters count after a restart, too, even if none of their servers answers: for as long as gossip would have kept
// them, and not if they have gone for good.
func TestDatacentersCountAfterARestart(t *testing.T) {
	t.Parallel()
	start := time.Date(2026, 3, 1, 12, 30, 0, 0, time.UTC)
	own, dc2, dc3 := server("dc1", serf.StatusAlive), server("dc2", serf.StatusAlive), server("dc3", serf.StatusAlive)
	off, left := server("dc2", serf.StatusFailed), server("dc2", serf.StatusLeft)
	type look struct {
		after      time.Duration
		wan, areas []serf.Member
		restart    bool
	}
	for _, row := range []struct {
		name       string
		looks      []look
		inWAN, all []string
	}{
		{"gossip knows them", []look{{0, []serf.Member{own, dc2}, []serf.Member{dc3}, false}}, []string{"dc2"}, []string{"dc2", "dc3"}},
		{"both are off after a restart", []look{{0, []serf.Member{own, dc2}, []serf.Member{dc3}, false}, {time.Hour, []serf.Member{own}, nil, true}}, []string{"dc2"}, []string{"dc2", "dc3"}},
		{"after several restarts", []look{{0, []serf.Member{own, dc2}, nil, false}, {time.Hour, nil, nil, true}, {2 * time.Hour, nil, nil, true}}, []string{"dc2"}, []string{"dc2"}},
		{"failed before the restart", []look{{0, []serf.Member{dc2}, nil, false}, {time.Hour, []serf.Member{off}, nil, false}, {2 * time.Hour, nil, nil, true}}, []string{"dc2"}, []string{"dc2"}},
		{"for too long", []look{{0, []serf.Member{dc2}, nil, false}, {time.Hour, nil, nil, true}, {73 * time.Hour, nil, nil, false}}, nil, nil},
		{"has left", []look{{0, []serf.Member{dc2}, nil, false}, {time.Hour, []serf.Member{left}, nil, false}}, nil, nil},
		{"had left before the restart", []look{{0, []serf.Member{dc2}, nil, false}, {time.Hour, []serf.Member{left}, nil, false}, {2 * time.Hour, nil, nil, true}}, nil, nil},
		{"has left after the restart", []look{{0, []serf.Member{dc2}, nil, false}, {time.Hour, []serf.Member{left}, nil, true}, {2 * time.Hour, nil, nil, false}}, nil, nil},
		{"was removed", []look{{0, []serf.Member{dc2}, nil, false}, {time.Hour, nil, nil, false}}, nil, nil},
		{"was removed after the restart", []look{{0, []serf.Member{dc2}, nil, false}, {time.Hour, []serf.Member{off}, nil, true}, {2 * time.Hour, nil, nil, false}}, nil, nil},
		{"one of two servers has left", []look{{0, []serf.Member{left, dc2}, nil, false}, {time.Hour, nil, nil, true}}, []string{"dc2"}, []string{"dc2"}},
	} {
		t.Run(row.name, func(t *testing.T) {
			t.Parallel()
			path := filepath.Join(t.TempDir(), "datacenters.json")
			fresh := func() *knownDatacenters {
				s := &knownDatacenters{local: "dc1", path: path, forgetAfter: 72 * time.Hour}
				if err := s.open(true); err != nil {
					t.Fatal(err)
				}
				return s
			}
			s := fresh()
			var inWAN, all []string
			for _, l := range row.looks {
				if l.restart {
					s = fresh()
				}
				inWAN, all = s.refresh(pools(l.wan, l.areas), nobody, start.Add(l.after))
				if err := s.save(); err != nil {
					t.Fatal(err)
				}
			}
			if !slices.Equal(inWAN, row.inWAN) || !slices.Equal(all, row.all) {
				t.Errorf("got %q in the WAN pool and %q in all, want %q and %q", inWAN, all, row.inWAN, row.all)
			}
		})
	}
}

// A damaged file is reported. The server begins a new one.
func TestDamagedListOfDatacenters(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "datacenters.json")
	if err := os.WriteFile(path, []byte(`{"WAN":{"dc2":`), 0o600); err != nil {
		t.Fatal(err)
	}
	s := &knownDatacenters{local: "dc1", path: path, forgetAfter: 72 * time.Hour}
	if err := s.open(true); err == nil {
		t.Error("there was no error")
	}
	s.refresh(pools([]serf.Member{server("dc3", serf.StatusAlive)}, nil), nobody, time.Now())
	if err := s.save(); err != nil {
		t.Fatal(err)
	}
	s = &knownDatacenters{local: "dc1", path: path, forgetAfter: 72 * time.Hour}
	if err := s.open(true); err != nil {
		t.Fatal(err)
	}
	if _, all := s.refresh(pools(nil, nil), nobody, time.Now()); !slices.Equal(all, []string{"dc3"}) {
		t.Errorf("afterwards it knows %q", all)
	}
}

// A server without federation shares no gossip key with others, whatever it has seen before.
func TestWANPoolThatIsOff(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "datacenters.json")
	for _, row := range []struct {
		hasWAN     bool
		inWAN, all []string
	}{{true, []string{"dc2"}, []string{"dc2", "dc3"}}, {false, nil, []string{"dc3"}}} {
		s := &knownDatacenters{local: "dc1", path: path, forgetAfter: 72 * time.Hour}
		if err := s.open(row.hasWAN); err != nil {
			t.Fatal(err)
		}
		var wan []serf.Member
		if row.hasWAN {
			wan = []serf.Member{server("dc2", serf.StatusAlive)}
		}
		inWAN, all := s.refresh(pools(wan, []serf.Member{server("dc3", serf.StatusAlive)}), nobody, time.Now())
		if !slices.Equal(inWAN, row.inWAN) || !slices.Equal(all, row.all) {
			t.Errorf("with federation %t: %q in the WAN pool and %q in all", row.hasWAN, inWAN, all)
		}
		if err := s.save(); err != nil {
			t.Fatal(err)
		}
	}
}

// An operator has excepted a datacenter that is gone for good. It counts again when it comes back.
func TestExceptedDatacenter(t *testing.T) {
	t.Parallel()
	s := &knownDatacenters{local: "dc1", path: filepath.Join(t.TempDir(), "datacenters.json"), forgetAfter: 72 * time.Hour}
	excepted := func(dc string) bool { return dc == "dc2" }
	for i, want := range [][]string{{"dc2"}, nil, {"dc2"}} {
		if err := s.open(true); err != nil {
			t.Fatal(err)
		}
		var wan []serf.Member
		if want != nil {
			wan = []serf.Member{server("dc2", serf.StatusAlive)}
		}
		if _, all := s.refresh(pools(wan, nil), excepted, time.Now()); !slices.Equal(all, want) {
			t.Errorf("after start %d, %q count, want %q", i, all, want)
		}
		if err := s.save(); err != nil {
			t.Fatal(err)
		}
	}
}
