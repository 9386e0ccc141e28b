package encryption_test

import (
	"fmt"
	"math/rand/v2"
	"net"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/encryption"
	"lictor/agent/members"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

func pick[T any](r *rand.Rand, list ...T) T { return list[r.IntN(len(list))] }

// randomCluster returns rows with all kinds of faults. How many agents have each fault differs from cluster to cluster.
func randomCluster(r *rand.Rand) (all rows) {
	postures, keys := []string{"plain", "ready", "sending", "strict"}, []string{keyA, keyB, "1111111111111111", "2222222222222222"}
	lowest := r.IntN(len(postures))
	postures = postures[lowest : lowest+1+r.IntN(len(postures)-lowest)]
	keys, datacenters := keys[:1+r.IntN(len(keys))], []string{"dc1", "dc2", "dc3"}[:1+r.IntN(3)]
	address := func() string { return fmt.Sprint("10.0.0.", r.IntN(30)) }
	faults := []func(*wire.EncryptionRow){
		swapped, ends(-time.Hour), role("none"), signed(otherCA, ca), signed(ca, otherCA), signed("", ca),
		func(a *wire.EncryptionRow) { a.OtherKeys = []string{pick(r, keys...), pick(r, keys...)} },
		func(a *wire.EncryptionRow) { a.CA, a.OlderCAs = otherCA, []string{ca} },
		func(a *wire.EncryptionRow) { a.Report.Cut = true },
		func(a *wire.EncryptionRow) { a.CertIssued = true },
		func(a *wire.EncryptionRow) { a.VerifyServerHostname = false },
		func(a *wire.EncryptionRow) { heard(5, address())(a) },
		func(a *wire.EncryptionRow) { called(5, address())(a) },
		func(a *wire.EncryptionRow) {
			a.Report.Troubles = []wire.EncryptionTrouble{{Traffic: "gossip", Peer: address(), Apart: true, Last: &wire.EncryptionSeen{}}}
		},
		failed, fromTag, silent,
	}
	shares := make([]float64, len(faults))
	for i := range shares {
		shares[i] = pick(r, 0, 0, 0.1, 0.5)
	}
	for i := range r.IntN(30) {
		name := fmt.Sprint(pick(r, "s", "c", "c"), i, ".", pick(r, datacenters...))
		a := row(name, pick(r, postures...), pick(r, postures...))
		if a.Key != "" {
			a.Key = pick(r, keys...)
		}
		if a.Server && r.IntN(4) > 0 {
			wan(a.Gossip, a.Key)(&a)
		}
		for n, fault := range faults {
			if r.Float64() < shares[n] {
				fault(&a)
			}
		}
		all = append(all, a)
	}
	if r.IntN(5) == 0 {
		all = append(all, wire.EncryptionRow{Datacenter: pick(r, "", "dc4"), Source: wire.EncryptionUnreachable, Note: "no path"})
	}
	return all
}

func TestJudgeAgreesWithPairs(t *testing.T) {
	for seed := range uint64(1000) {
		all := randomCluster(rand.New(rand.NewPCG(seed, 0)))
		v := encryption.Judge(all, now)
		got, want := wire.EncryptionVerdict{Ladders: v.Ladders, Damage: v.Damage, Warnings: v.Warnings}, encryption.JudgePairwise(all, now)
		if !reflect.DeepEqual(got, want) {
			t.Fatalf("seed %d:\n%+v\nwant:\n%+v", seed, got, want)
		}
	}
}

// largeClusters returns the row of the client agent i in some kinds of clusters.
var largeClusters = map[string]func(name string, i int) wire.EncryptionRow{
	"strict": func(name string, _ int) wire.EncryptionRow { return row(name, "strict", "strict") },
	"half plain": func(name string, i int) wire.EncryptionRow {
		posture := []string{"plain", "strict"}[i%2]
		return row(name, posture, posture, heard(1, "10.0.0.1"))
	},
	"half down with another key": func(name string, i int) wire.EncryptionRow {
		if i%2 == 0 {
			return row(name, "strict", "strict", key(keyB), failed)
		}
		return row(name, "strict", "strict")
	},
	"own keys and CAs": func(name string, i int) wire.EncryptionRow {
		own := fmt.Sprintf("%016x", i)
		return row(name, "sending", "strict", key(own, keyA), signed(own, own), heard(1, "10.0.0.1"))
	},
}

func largeCluster(kind string, agents int) rows {
	all := rows{row("s1", "strict", "strict"), row("s2", "strict", "strict"), row("s3", "strict", "strict")}
	for i := len(all); i < agents; i++ {
		all = append(all, largeClusters[kind](fmt.Sprint("c", i+1), i))
	}
	return all
}

// Memory grows no faster than the cluster, and the words do not grow at all.
func TestLargeClustersHaveShortVerdicts(t *testing.T) {
	for kind := range largeClusters {
		cost := func(agents int) (memory, text int) {
			s := &wire.EncryptionStatus{Rows: largeCluster(kind, agents)}
			var words []encryption.Line
			allocated := expect.Allocated(t, func() {
				s.Verdict = encryption.Judge(s.Rows, now)
				words = encryption.Words(s, "lictor")
			})
			return allocated, len(fmt.Sprint(words))
		}
		memory, text := cost(300)
		if moreMemory, moreText := cost(2400); moreMemory > 16*memory || moreText > text+text/10 {
			t.Errorf("%s: 8 times the agents take %d bytes instead of %d, and %d characters instead of %d", kind, moreMemory, memory, moreText, text)
		}
	}
}

func BenchmarkJudge(b *testing.B) {
	for kind := range largeClusters {
		for _, agents := range []int{500, 5000, 20000} {
			b.Run(fmt.Sprint(kind, "/", agents), func(b *testing.B) {
				all := largeCluster(kind, agents)
				for b.Loop() {
					encryption.Judge(all, now)
				}
			})
		}
	}
}

// announcing returns a member with a tag.
func announcing(name, role string, e members.Encryption, status serf.MemberStatus) serf.Member {
	tags := members.Tags{Role: role, Datacenter: "dc1", Encryption: e}
	return serf.Member{Name: name, Addr: net.IPv4(10, 0, 0, 1), Port: 8301, Status: status, Tags: tags.Map()}
}

func strictTag(role string) members.Encryption {
	return members.Encryption{
		Gossip: tlsutil.Strict, Key: keyA, RPC: tlsutil.Strict, Hostname: true, RefusesGossip: true, RefusesRPC: true,
		Role: role, NotAfter: members.Day(time.Now()) + 2, Issued: true, PortsKnown: true,
	}
}

// A large cluster is strict. One client agent is down or silent, and its tag is from the past. No reader takes that for a fault, nor
// for more than it shows.
func TestTagsThatLag(t *testing.T) {
	type tag = members.Encryption
	for name, c := range map[string]struct {
		past   func(*tag)
		strict bool
	}{
		"before secure": {func(e *tag) {
			*e = tag{Gossip: tlsutil.Plain, RPC: tlsutil.Plain, PlaintextGossip: true, PortsKnown: true}
		}, false},
		"at the step ready":  {func(e *tag) { e.Gossip, e.RPC, e.RefusesGossip, e.Key = tlsutil.Ready, tlsutil.Ready, false, keyB }, false},
		"before a new key":   {func(e *tag) { e.Key, e.Issued = keyB, false }, true},
		"before its renewal": {func(e *tag) { e.NotAfter -= 10 }, true},
	} {
		for _, status := range []serf.MemberStatus{serf.StatusFailed, serf.StatusAlive} {
			old := strictTag("client")
			c.past(&old)
			pool := []serf.Member{announcing("old", members.RoleClient, old, status), announcing("s1", members.RoleServer, strictTag("server"), serf.StatusAlive)}
			for i := range 200 {
				pool = append(pool, announcing(fmt.Sprint("c", i), members.RoleClient, strictTag("client"), serf.StatusAlive))
			}
			s := &wire.EncryptionStatus{Rows: encryption.Announced(pool)}
			for i, r := range s.Rows {
				if r.TagMayLag == r.Server {
					t.Fatalf("%+v", r)
				}
				if r.Node != "old" {
					s.Rows[i] = row(r.Node, "strict", "strict", func(r *wire.EncryptionRow) { r.CertNotAfter = time.Now().AddDate(1, 0, 0) })
				}
			}
			s.Verdict = encryption.Judge(s.Rows, time.Now())
			behind := encryption.Behind(s.Rows, tlsutil.Strict, time.Now())
			if want := c.strict && status == serf.StatusFailed; s.Verdict.Strict != want || (len(behind) == 0) != want {
				t.Errorf("%s, %s: strict is %t, and behind are %v", name, status, s.Verdict.Strict, behind)
			}
			fromTags := encryption.ConcludeFromTags(pool, time.Now())
			if (fromTags.Mood == encryption.Good) != c.strict {
				t.Errorf("%s, %s: %+v", name, status, fromTags)
			}
			g := encryption.New(encryption.Config{Node: "s1", LAN: newFakePool(pool...)})
			said := fmt.Sprint(encryption.Words(s, "lictor"), encryption.Conclude(s), fromTags, behind, g.Broken(strictTag("server")))
			untrue := []string{"roken", "expire", keyB, "sends plaintext", "send plaintext", "still plain", "no key", "no certificate", "Not everything"}
			if i := slices.IndexFunc(untrue, func(text string) bool { return strings.Contains(said, text) }); i >= 0 || len(s.Verdict.Damage) > 0 {
				t.Errorf("%s, %s: %s", name, status, said)
			}
		}
	}
}

// In a large pool, a reload still warns of a step that cuts the agent off from the servers.
func TestBrokenInLargePool(t *testing.T) {
	pool := []serf.Member{announcing("s1", members.RoleServer, strictTag("server"), serf.StatusAlive)}
	for i := range 200 {
		pool = append(pool, announcing(fmt.Sprint("c", i), members.RoleClient, strictTag("client"), serf.StatusAlive))
	}
	g := encryption.New(encryption.Config{Node: "c1", LAN: newFakePool(pool...)})
	if broken := g.Broken(members.Encryption{Gossip: tlsutil.Plain, RPC: tlsutil.Plain}); len(broken) != 1 || broken["s1"] == "" {
		t.Errorf("%v", broken)
	}
}
