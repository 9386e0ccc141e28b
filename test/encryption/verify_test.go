package encryption

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"lictor/agent/encryption/proof"
	"lictor/agent/members"
	"lictor/rpc/wire"
	"lictor/test/harness"
)

// The encryption of real agents is proved from outside: strict ones pass; one
// that runs with an older configuration than its file has, one that is dead, and
// something else on a member's port are found and named.
func TestEncryptionVerify(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	ca := harness.MustCA(t, "CA")
	s1, c1, c2 := c.AddServer("s1"), c.AddClient("c1"), c.AddClient("c2")
	harness.Must(t, c.Strict(ca, harness.Keys{"bootstrap": true}))
	c2.Set(harness.Keys{"skip_leave_on_interrupt": true}) // to leave takes four seconds at each restart
	strict := func(a *harness.Agent, more harness.Keys) {
		t.Helper()
		harness.Configure(t, a, harness.Keys{"encrypt": harness.GossipKey, "ports": harness.Keys{"https": 8501}}, harness.TLSFiles,
			harness.VerifyKeys(true, true, true), more)
	}
	strict(c1, harness.Keys{"ports": harness.Keys{"https": -1}})
	strict(c2, harness.Keys{"ports": harness.Keys{"http": 8555, "https": 8501}}) // another port than those who ask have
	c.APICert(c2.Dir+"/cert.pem", c2.Dir+"/key.pem")
	harness.Must(t, c.StartAll())
	harness.WantLog(t, s1, 0, "this server is now the leader")
	awaitTags(t, c)

	ask := func(from *harness.Agent, want int, args ...string) string {
		t.Helper()
		r, err := c.CLI(c.Dir, append([]string{"encryption", "verify", "-http-addr=" + from.Addr(harness.HTTPPort)}, args...)...)
		harness.Must(t, err)
		if r.Code != want {
			t.Errorf("from %s: exit %d, want %d:\n%s%s", from.Name, r.Code, want, r.Stdout, r.Stderr)
		}
		if strings.Contains(r.Stdout+r.Stderr, harness.GossipKey) {
			t.Errorf("the gossip key is in the output:\n%s%s", r.Stdout, r.Stderr)
		}
		return r.Stdout
	}
	// prove is ask for the report, with the verdict and the reasons as one text. A member that
	// is busy may miss the question for its ports.
	prove := func(from *harness.Agent, want int, args ...string) (r *proof.Report, text string) {
		t.Helper()
		harness.Await(t, "every member to report its ports", func() error {
			out := ask(from, want, append(args, "-json")...)
			r = &proof.Report{}
			if err := json.Unmarshal([]byte(out), r); err != nil {
				t.Fatalf("want a report in JSON, got %v:\n%s", err, out)
			}
			if text = strings.Join(r.Verdict, "\n"); strings.Contains(text, "did not report their API ports") {
				return errors.New(text)
			}
			return nil
		})
		for _, m := range r.Members {
			for _, why := range m.Why {
				text += "\n" + m.Name + " " + m.Pool + " " + why
			}
		}
		return r, text
	}
	entry := func(r *proof.Report, name string) proof.Member {
		t.Helper()
		i := slices.IndexFunc(r.Members, func(m proof.Member) bool { return m.Name == name && m.Pool == "LAN" })
		if i < 0 {
			t.Fatalf("no %s in %+v", name, r)
		}
		return r.Members[i]
	}
	others := func(r *proof.Report, but string) {
		t.Helper()
		for _, m := range r.Members {
			if m.Name != but && m.Status == "alive" && !m.Strict {
				t.Errorf("%s is not strict either: %q", m.Name, m.Why)
			}
		}
	}

	begin, marks := time.Now(), map[*harness.Agent]int{}
	for _, a := range c.Agents() {
		marks[a] = a.Log().Mark()
	}
	table := ask(s1, 0)
	harness.WantMatch(t, "the table", table, `(?m)^c2 +LAN +[0-9.]+:8301 +alive +refused +refused +answered .* yes$`)
	r, text := prove(s1, 0)
	harness.WantMatch(t, "the verdict", text, `Strict: all 3 live members`)
	if want := 4; len(r.Members) != want { // three of the LAN pool, one of the WAN pool
		t.Errorf("%d entries, want %d:\n%s", len(r.Members), want, text)
	}
	if m := entry(r, "s1"); len(m.Checks) != 11 {
		t.Errorf("%d checks of a server: %+v", len(m.Checks), m.Checks)
	}
	if m := entry(r, "c1"); len(m.Checks) != 6 {
		t.Errorf("%d checks of a client: %+v", len(m.Checks), m.Checks)
	}
	for _, check := range entry(r, "c2").Checks {
		if check.Probe == proof.HTTP && check.Saw != "open, on loopback" {
			t.Errorf("plain HTTP on a port of its own: %+v", check)
		}
	}
	_, text = prove(c1, 0)
	harness.WantMatch(t, "the verdict of a client", text, `WAN pool was not tested`)

	// It leaves no alarm behind: what was refused to it counts as probes.
	var status wire.EncryptionStatus
	harness.Await(t, "every member to report", func() error {
		status = wire.EncryptionStatus{}
		err := s1.GetJSON("/v1/operator/encryption", &status)
		for _, row := range status.Rows {
			if row.Report == nil {
				err = errors.Join(err, fmt.Errorf("%s did not answer", row.Node))
			}
		}
		return err
	})
	for _, row := range status.Rows {
		lan, conns := row.Report.LAN, row.Report.RPC.Accepted
		if lan.RefusedPlaintext+lan.RefusedKey+lan.RefusedLabel+conns.Refused != 0 || lan.Probes == 0 || row.Server && conns.Probes == 0 {
			t.Errorf("%s counts %+v and %+v, want probes and no refusal", row.Node, lan, conns)
		}
		if len(row.Report.Troubles) > 0 {
			t.Errorf("%s has faults: %+v", row.Node, row.Report.Troubles)
		}
	}
	harness.WantLog(t, s1, marks[s1], `INFO.*connections refused, as expected`)
	// Whoever refused says so, and nobody was lost by it.
	harness.WantLog(t, c2, marks[c2], `refused a test ping.*peer=`+s1.IP)
	harness.Must(t, c.WaitMembers())
	for a, mark := range marks {
		log := a.Log().Since(mark)
		if strings.Contains(log, "uspect") || strings.Contains(log, "EventMember") {
			harness.FailSince(t, begin, fmt.Errorf("%s has logged a change of a member, want none:\n%s", a.Name, log))
		}
	}

	// c2 runs with the configuration of a step before; its file has the next one.
	strict(c2, harness.Keys{"encrypt_verify_incoming": false})
	harness.Must(t, c2.Restart())
	strict(c2, nil)
	r, text = prove(s1, 1)
	harness.WantMatch(t, "the verdict", text, `Not strict: 1 of 3 live members: c2\.dc1\.`)
	harness.WantMatch(t, "the reason", text, `c2 LAN it accepts plaintext gossip over UDP and TCP`)
	others(r, "c2")
	checkReport(t, c, s1)
	harness.Must(t, c.WaitMembers())

	// The server goes back a step on RPC, by a reload.
	strict(s1, harness.Keys{"bootstrap": true, "verify_incoming": false})
	if r, err := s1.CLI(c.Dir, "reload", "-allow-lower-security"); err != nil || r.Code != 0 {
		t.Fatalf("reload: %+v, %v", r, err)
	}
	r, text = prove(c1, 1, "-lan")
	harness.WantMatch(t, "the reasons", text, `s1 LAN it answers RPC in plaintext\ns1 LAN it answers RPC over TLS without a certificate`)
	if m := entry(r, "c1"); !m.Strict {
		t.Errorf("c1: %q", m.Why)
	}

	strict(s1, harness.Keys{"bootstrap": true})
	if r, err := s1.CLI(c.Dir, "reload"); err != nil || r.Code != 0 {
		t.Fatalf("reload: %+v, %v", r, err)
	}

	// Something else listens where c1 would have HTTPS; c2 is dead.
	harness.Must(t, echo(t, c1.Addr(harness.HTTPSPort)))
	c2.Kill()
	harness.Await(t, "the dead agent to be noticed", func() error {
		members, err := s1.Members(false)
		if err == nil && members["c2"] != "failed" {
			err = fmt.Errorf("it is %q", members["c2"])
		}
		return err
	})
	r, text = prove(s1, 1)
	harness.WantMatch(t, "the verdict", text, `Not strict: 1 of 2 live members: c1\.dc1\.`)
	harness.WantMatch(t, "the reason", text, `c1 LAN behind its HTTPS address`)
	harness.WantMatch(t, "the verdict", text, `Not reachable, so not tested: c2 \(LAN, failed\)`)
	others(r, "c1")
	if m := entry(r, "c2"); len(m.Checks) > 0 || m.Strict {
		t.Errorf("a dead member: %+v", m)
	}
}

// awaitTags waits until each agent announces its cluster in all its pools, and all members of the LAN pool have heard its tags.
func awaitTags(t *testing.T, c *harness.Cluster) {
	t.Helper()
	harness.Await(t, "the last updates of the tags", func() error {
		heard := map[string]map[string]string{}
		for _, a := range c.Agents() {
			list, err := a.MemberList(false)
			if err == nil && a.Server {
				var wan []harness.Member
				wan, err = a.MemberList(true)
				list = append(list, wan...)
			}
			if err != nil {
				return err
			}
			for _, m := range list {
				elsewhere, known := heard[m.Name]
				differs := known && !maps.Equal(elsewhere, m.Tags)
				if differs || !members.ParseTags(m.Tags).Cluster.Named() {
					return fmt.Errorf("%s has the tags %v for %s", a.Name, m.Tags, m.Name)
				}
				heard[m.Name] = m.Tags
			}
		}
		return nil
	})
}

// checkReport checks that the facts of real agents reach the report. c2 accepts plaintext gossip, and c1 has no HTTPS.
func checkReport(t *testing.T, c *harness.Cluster, from *harness.Agent) {
	t.Helper()
	want := []string{
		"1 of 3 members is not strict: c2.dc1.", "**c2.dc1:** LAN gossip is sent encrypted, but plaintext is accepted too.",
		"**Protocol:** TLS 1.3", "X25519MLKEM768", "| HTTPS | off | c1.dc1 |", "| DNS | plaintext within the machine | all 3 members |",
	}
	harness.Await(t, "a report with the facts of every member", func() error {
		r, err := from.CLI(c.Dir, "encryption", "report")
		harness.Must(t, err)
		if r.Code != 0 || strings.Contains(r.Stdout, harness.GossipKey) {
			t.Fatalf("exit %d, or the gossip key is in the report:\n%s%s", r.Code, r.Stdout, r.Stderr)
		}
		for _, text := range want {
			if !strings.Contains(r.Stdout, text) {
				return fmt.Errorf("no %q in:\n%s", text, r.Stdout)
			}
		}
		harness.WantMatch(t, "the certificates", r.Stdout, `(?m)^\| c1\.dc1 \|.* RPC \|.* [0-9a-f]{64} \| stated \|$`)
		harness.WantMatch(t, "the certificates", r.Stdout, `(?m)^\| s1\.dc1 \|.* [0-9a-f]{64} \| tested \|$`)
		return nil
	})
}

// echo sends what it gets back, until the end of the test.
func echo(t *testing.T, addr string) error {
	ln, err := net.Listen("tcp", addr)
	if err != nil {
		return err
	}
	t.Cleanup(func() { ln.Close() })
	go func() {
		for {
			conn, err := ln.Accept()
			if err != nil {
				return
			}
			go func() {
				defer conn.Close()
				buf := make([]byte, 4096)
				for {
					n, err := conn.Read(buf)
					if err != nil {
						return
					}
					if _, err := conn.Write(buf[:n]); err != nil {
						return
					}
				}
			}()
		}
	}()
	return nil
}
