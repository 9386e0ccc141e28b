package members_test

import (
	"bytes"
	"fmt"
	"io"
	"log"
	"maps"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/tlsutil"
)

func TestTags(t *testing.T) {
	encryption := members.Encryption{Gossip: tlsutil.Strict, Key: keyA, RPC: tlsutil.Ready}
	for name, c := range map[string]struct {
		tags members.Tags
		want map[string]string
	}{
		"client": {
			members.Tags{Role: members.RoleClient, Datacenter: "dc1", ID: "x", Build: "1.21.4:lictor-0.1.0", Protocol: "2", ReconnectTimeout: time.Minute},
			map[string]string{"role": "node", "dc": "dc1", "id": "x", "build": "1.21.4:lictor-0.1.0", "segment": "", "vsn": "2", "vsn_min": "2", "vsn_max": "3", "rc_tm": "1m0s"},
		},
		"server": {
			members.Tags{
				Role: members.RoleServer, Datacenter: "dc1", ID: "x", Build: "b", Protocol: "3", Encryption: encryption,
				RPCPort: 8300, WANPort: 8302, RaftProtocol: "3", Bootstrap: true, Expect: 3, TLS: true,
			},
			map[string]string{
				"role": "consul", "dc": "dc1", "id": "x", "build": "b", "segment": "", "vsn": "3", "vsn_min": "2", "vsn_max": "3",
				"enc": encryption.String(), "port": "8300", "wan_join_port": "8302", "raft_vsn": "3",
				"acls": "0", "ft_fs": "1", "ft_si": "1", "bootstrap": "1", "expect": "3", "use_tls": "1",
			},
		},
		"Consul Enterprise": {
			members.Tags{Role: members.RoleClient, Segment: "alpha", Partition: "p1"},
			map[string]string{"role": "node", "dc": "", "id": "", "build": "", "segment": "alpha", "ap": "p1", "vsn": "", "vsn_min": "2", "vsn_max": "3"},
		},
	} {
		got := c.tags.Map()
		if !maps.Equal(got, c.want) {
			t.Errorf("%s announces %v, want %v", name, got, c.want)
		}
		if back := members.ParseTags(got); back != c.tags {
			t.Errorf("%s is read as %+v, want %+v", name, back, c.tags)
		}
		for tag := range got {
			if !members.IsReserved(tag) {
				t.Errorf("an operator may set %s", tag)
			}
		}
	}
}

// serfSize returns the size of these tags in Serf's encoding.
func serfSize(t *testing.T, tags map[string]string) int {
	t.Helper()
	var b bytes.Buffer
	b.WriteByte(255)
	if err := codec.NewEncoder(&b, &codec.MsgpackHandle{}).Encode(tags); err != nil {
		t.Fatal(err)
	}
	return b.Len()
}

// A server's tags have room for a posture even if all its names have the maximum length.
// Fits notices tags that Serf would refuse.
//
// What we rely on in Serf: the size of encoded tags, and the keys of its counters.
// Why: tags must fit before they are set, and each name of an event would be a metric.
func TestFitsTags(t *testing.T) {
	long := map[string]string{
		"role": "consul", "dc": strings.Repeat("d", 64), "segment": "", "id": "673f5fe3-0c2a-4bef-9571-c9ddbbc7a1c5",
		"vsn": "2", "vsn_min": "2", "vsn_max": "3", "build": "10.10.10-longprerelease:0123456789abcdef0123456789abcdef01234567",
		"port": "65535", "raft_vsn": "3", "acls": "0", "ft_fs": "1", "ft_si": "1", "bootstrap": "1", "expect": "1000", "use_tls": "1",
		"wan_join_port": "65535", "rc_tm": "2562047h47m16.854775807s",
	}
	long[members.EncryptionTag] = strings.Repeat("x", members.MaxEncryption)
	if n := serfSize(t, long); n > memberlist.MetaMaxSize || !members.Fits(long) {
		t.Errorf("the longest tags have %d bytes", n)
	}
	conf := serf.DefaultConfig()
	conf.NodeName, conf.Logger = "a", log.New(io.Discard, "", 0)
	conf.MemberlistConfig.Transport, conf.MemberlistConfig.Logger = new(memberlist.MockNetwork).NewTransport("a"), conf.Logger
	member, err := serf.Create(conf)
	if err != nil {
		t.Fatal(err)
	}
	defer member.Shutdown()
	// Try sizes around the limit, and around the lengths at which a string's header
	// grows.
	for _, n := range []int{0, 1, 31, 32, 33, 200, 255, 256, 257, 300, 400, 490, 495, 500, 501, 502, 503, 504, 505, 506, 507, 508, 509, 510, 600} {
		tags := map[string]string{"a": strings.Repeat("x", n)}
		size, fits := serfSize(t, tags), members.Fits(tags)
		if fits && size > memberlist.MetaMaxSize || !fits && size <= memberlist.MetaMaxSize-2 {
			t.Errorf("%d bytes: fits %v", size, fits)
		}
		if err := member.SetTags(tags); (err == nil) != (size <= memberlist.MetaMaxSize) {
			t.Errorf("%d bytes: Serf returns %v", size, err)
		}
	}
}

// Servers that differ are named, except while access control is on trial.
func TestUnprotected(t *testing.T) {
	const report, enforce = members.AccessControl | members.DenyByDefault, members.AccessControl | members.DenyByDefault | members.Enforcing
	server := func(name string, acls bool, p members.Protections) serf.Member {
		tags := members.Tags{Role: members.RoleServer, Datacenter: "dc1", Build: "1", Protocol: "2", RPCPort: 8300, ACLs: acls, Protections: p}
		return serf.Member{Name: name, Addr: net.IPv4(10, 0, 0, 1), Status: serf.StatusAlive, Tags: tags.Map()}
	}
	failed := server("failed", false, 0)
	failed.Status = serf.StatusFailed
	others := []serf.Member{server("open", false, 0), server("reports", true, report), server("consul", true, 0), failed}
	if got := members.Unprotected(others, nil); len(got) > 0 {
		t.Errorf("no server enforces: %v", got)
	}
	got := fmt.Sprint(members.Unprotected(append(others, server("closed", true, enforce)), nil))
	if want := `[{open [acl.enabled = true acl.default_policy = "deny"]} {reports [acl.mode = "enforce"]}]`; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	primary, secondary := server("primary", true, enforce), server("secondary", true, enforce|members.Secondary)
	for want, third := range map[string]serf.Member{
		`[{secondary [primary_datacenter = "dc1"]}]`:                            primary,
		`[{primary [primary_datacenter = the name of the primary datacenter]}]`: secondary,
	} {
		if got := fmt.Sprint(members.Unprotected([]serf.Member{primary, secondary, third}, nil)); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
