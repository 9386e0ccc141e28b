package encryption

import (
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"lictor/gossip"
	"lictor/test/harness"
	"lictor/test/harness/expect"
)

// mistake is what two agents say of one deliberate mistake.
type mistake struct {
	end   *harness.Agent
	mark  int       // in its log, before the mistake
	since time.Time // the same
	peer  string    // the other end's address
	says  string    // an expression for the reason and what to change, as the log has it
	shown string    // what members has, or info on a server, which show the last; "": nothing
}

const same = "as in the log" // for mistake.shown

// checkMistake checks what an end says of a mistake: its log has the reason in
// one line that names the peer, once in the limit's time, and nothing that says no
// more than that a connection ended; members says the same, or info on a server.
func checkMistake(t *testing.T, m mistake) {
	t.Helper()
	says := regexp.MustCompile(m.says)
	mine := func() (lines []string) {
		for line := range strings.Lines(m.end.Log().Since(m.mark)) {
			line = strings.ReplaceAll(line, `\"`, `"`)
			if says.MatchString(line) && strings.Contains(line, m.peer) && ofPeers.MatchString(line) {
				lines = append(lines, line)
			}
		}
		return lines
	}
	harness.Await(t, fmt.Sprintf("%s to log %q of %s", m.end.Name, m.says, m.peer), func() error {
		if len(mine()) == 0 {
			return errors.New("there is no such line")
		}
		return nil
	})
	if m.shown == same {
		m.shown = m.says
	}
	if m.shown != "" {
		shown := regexp.MustCompile(m.shown)
		command := "members" // both commands say what the agent says
		if m.end.Server {
			command = "info"
		}
		r, err := m.end.CLI(m.end.Dir, command)
		harness.Must(t, err)
		found := false
		for line := range strings.Lines(r.Stdout + r.Stderr) {
			found = found || shown.MatchString(line) && strings.Contains(line, m.peer)
		}
		if !found {
			t.Errorf("%s of %s does not say %q of %s:\n%s%s", command, m.end.Name, m.shown, m.peer, r.Stdout, r.Stderr)
		}
	}
	if lines, most := mine(), 1+int(time.Since(m.since)/(10*time.Second)); len(lines) > most {
		t.Errorf("%s logs it %d times in %s:\n%s", m.end.Name, len(lines), time.Since(m.since), strings.Join(lines, ""))
	}
	if line := findBareEnd(m.end.Log().Since(m.mark)); line != "" {
		t.Errorf("%s logs no reason in: %s", m.end.Name, line)
	}
}

// ofPeers are the lines about traffic with peers. What an agent could not do because
// of it has lines of its own.
var ofPeers = regexp.MustCompile(`\[(WARN|ERROR)\] +agent(\.lan|\.wan|\.rpc)?: `)

// bareEnd matches a warning or an error whose last words say that a connection ended.
var bareEnd = regexp.MustCompile(`\[(WARN|ERROR)\].*(=|: )"?(EOF|unexpected EOF|[^"]*connection reset by peer|[^"]*broken pipe)"?$`)

// libraryAfterReason matches a reason that is followed by the library's own error.
var libraryAfterReason = regexp.MustCompile(`( reason="[^"]+") library=.*`)

// findBareEnd returns the first line that says no more than that a connection ended, or "". If a line has both a reason and the
// library's error, the reason counts.
func findBareEnd(log string) string {
	for line := range strings.SplitSeq(log, "\n") {
		if bareEnd.MatchString(libraryAfterReason.ReplaceAllString(line, "$1")) {
			return line
		}
	}
	return ""
}

// A connection can end in any test, because tests kill agents. Only a line without a reason is a fault.
func TestFindBareEnd(t *testing.T) {
	t.Parallel()
	const socket = "tcp 127.0.0.2:59105->127.0.0.6:8301"
	ends := []string{"EOF", "unexpected EOF", "read " + socket + ": read: connection reset by peer", "write " + socket + ": write: broken pipe"}
	for _, row := range []struct {
		format string
		bare   bool
	}{
		{`[ERROR] agent.lan: memberlist: Push/Pull with c1 failed: %s`, true},
		{`[WARN]  agent.rpc: could not open an RPC connection: error="%s"`, true},
		{`[WARN]  agent.rpc: connection refused: reason="%s"`, true},
		{`[WARN]  agent.lan: gossip with a peer failed: library="memberlist: failed to join c1: %s"`, true},
		{`[WARN]  agent.lan: gossip with a peer failed: reason="" library="memberlist: failed to join c1: %s"`, true},
		{`[WARN]  agent.lan: gossip with a peer failed: reason="%[1]s" library="memberlist: failed to join c1: %[1]s"`, true},
		{`[WARN]  agent.lan: gossip with a peer failed: reason="it may be stopping" library="memberlist: failed to join c1: %s"`, false},
		{`[INFO]  agent.raft: failed to heartbeat to: error="%s"`, false},
	} {
		for _, end := range ends {
			line := fmt.Sprintf(row.format, end)
			found := findBareEnd("[WARN]  agent: the line before\n" + line + "\n[WARN]  agent: the line after\n")
			if row.bare && found != line || !row.bare && found != "" {
				t.Errorf("%s: found %q, want bare = %t", line, found, row.bare)
			}
		}
	}
}

// Gossip that must be refused. Each row is an agent that asks to join a server;
// both must say why, the one to who asked and both in their logs, members and
// info, in words that fit no other reason, and neither may see the other alive.
func TestGossipRefusals(t *testing.T) {
	t.Parallel()
	print := func(key string) string {
		raw, err := base64.StdEncoding.DecodeString(key)
		harness.Must(t, err)
		return gossip.Fingerprint(raw)
	}
	ours, theirs := print(harness.GossipKey), print(harness.OtherGossipKey)
	const id = "6a3c1c5e-3b5c-4e0a-9d4e-0c6b8f1d2a37"
	c := harness.NewChecked(t)
	server := func(name string, k harness.Keys) *harness.Agent {
		a := c.AddServer(name)
		a.Alone = true
		a.Set(harness.QuickProbes)
		a.Set(harness.Keys{"datacenter": k["datacenter"]})
		delete(k, "datacenter")
		harness.Configure(t, a, k)
		harness.Must(t, a.Start())
		return a
	}
	s := server("s1", harness.Keys{"encrypt": harness.GossipKey, "node_id": id, "datacenter": "dc1"})
	plain := server("s2", harness.Keys{"datacenter": "dc3"})
	ready := server("s3", harness.Keys{"datacenter": "dc4", "encrypt": harness.GossipKey, "encrypt_verify_incoming": false,
		"encrypt_verify_outgoing": false})

	const encryptThere = `set encrypt and encrypt_verify_outgoing = true there, if that machine is yours`
	rows := []struct {
		name           string
		keys           harness.Keys
		to             *harness.Agent
		joiner, server string // what each end must say
		then           string // what the joiner says of packets afterwards
	}{
		{"plaintext", harness.Keys{}, s,
			`the peer accepts only encrypted gossip, and this agent has no gossip key \(key none\): set encrypt here`,
			`the peer's gossip is plaintext and this agent \(key ` + ours + `\) accepts only encrypted gossip: ` + encryptThere, ""},
		{"wrong-key", harness.Keys{"encrypt": harness.OtherGossipKey}, s,
			`the peer uses another gossip key than this agent: ours is ` + theirs + `: compare the fingerprints`,
			`it is encrypted with a key that this agent does not have .*: our key is ` + ours + `: compare the fingerprints`, ""},
		{"one-step-behind", harness.Keys{"encrypt": harness.GossipKey, "encrypt_verify_incoming": false, "encrypt_verify_outgoing": false}, s,
			`the peer accepts only encrypted gossip, and this agent \(key ` + ours + `\) sends plaintext: set encrypt_verify_outgoing = true here`,
			`the peer's gossip is plaintext and this agent \(key ` + ours + `\) accepts only encrypted gossip`, ""},
		{"encrypted-to-plaintext", harness.Keys{"datacenter": "dc3", "encrypt": harness.GossipKey}, plain,
			`the peer has no gossip key, and this agent encrypts \(key ` + ours + `\): set encrypt there`,
			`the peer's gossip is encrypted and this agent has no gossip key \(key none\): set encrypt here`, ""},
		{"strict-to-ready", harness.Keys{"datacenter": "dc4", "encrypt": harness.GossipKey}, ready,
			`the peer answers in plaintext, and this agent \(key ` + ours + `\) accepts only encrypted gossip: ` + encryptThere,
			`the peer accepts only encrypted gossip, and this agent \(key ` + ours + `\) sends plaintext: set encrypt_verify_outgoing = true here`,
			`the peer's gossip is plaintext and this agent \(key ` + ours + `\) accepts only encrypted gossip: ` + encryptThere},
		{"other-datacenter", harness.Keys{"encrypt": harness.GossipKey, "datacenter": "dc2"}, s,
			`Member 's1' part of wrong datacenter 'dc1'; expected 'dc2'`,
			`Member 'other-datacenter' part of wrong datacenter 'dc2'; expected 'dc1'`, ""},
		{"conflicting-id", harness.Keys{"encrypt": harness.GossipKey, "node_id": id}, s,
			`Member 's1' has conflicting node ID '` + id + `' with this agent's ID`,
			`Member 'conflicting-id' has conflicting node ID '` + id + `' with this agent's ID`, ""},
	}
	for _, row := range rows {
		t.Run(row.name, func(t *testing.T) {
			a := c.AddClient(row.name)
			a.Alone = true
			a.Set(harness.QuickProbes)
			a.Set(row.keys)
			harness.Must(t, a.Start())
			at, mark, serverMark := time.Now(), a.Log().Mark(), row.to.Log().Mark()
			r, err := a.CLI(c.Dir, "join", row.to.IP)
			harness.Must(t, err)
			if r.Code != 1 {
				t.Errorf("join: exit status %d, want 1 (%s)", r.Code, r.Stdout)
			}
			harness.WantMatch(t, "what the joiner is told", r.Stderr, row.joiner)
			harness.WantMatch(t, "what the joiner is told", r.Stderr, `Failed to join any nodes\.`)
			for _, other := range rows {
				if other.name != row.name && regexp.MustCompile(other.joiner).MatchString(r.Stderr) {
					t.Errorf("what is said of %s can be taken for %s:\n%s", row.name, other.name, r.Stderr)
				}
			}
			// What it is sent afterwards it refuses for a reason that has other words.
			joinerShows := same
			if row.then != "" {
				joinerShows = row.joiner + `|` + row.then
			}
			checkMistake(t, mistake{a, mark, at, row.to.IP, row.joiner, joinerShows})
			checkMistake(t, mistake{row.to, serverMark, at, a.IP, row.server, same})
			for _, pair := range [][2]*harness.Agent{{a, row.to}, {row.to, a}} {
				harness.Await(t, "each to know that the other is no member", func() error {
					members, err := pair[0].Members(false)
					if err == nil && members[pair[1].Name] == "alive" {
						err = fmt.Errorf("%s sees %s as a member: %v", pair[0].Name, pair[1].Name, members)
					}
					return err
				})
			}
		})
	}

	// A member that comes back with another key is named, with what it announced.
	t.Run("key-was-changed", func(t *testing.T) {
		a := c.AddClient("key-was-changed")
		a.Set(harness.Keys{"encrypt": harness.GossipKey})
		harness.Must(t, a.Start("-retry-join="+s.IP))
		harness.Await(t, "it to be a member that has announced its key", func() error {
			members, err := s.CLI(c.Dir, "members", "-detailed")
			if err == nil && !regexp.MustCompile(`key-was-changed .*enc=1:s:`+ours).MatchString(members.Stdout) {
				err = errors.New(members.Stdout)
			}
			return err
		})
		a.Kill()
		// Until it is known to have failed, the server may still log that its connection
		// to it has ended.
		harness.Await(t, "it to be a failed member", func() error {
			members, err := s.Members(false)
			if err == nil && members[a.Name] != "failed" {
				err = errors.New(members[a.Name])
			}
			return err
		})
		harness.Must(t, removeKeyrings(a))
		a.Set(harness.Keys{"encrypt": harness.OtherGossipKey})
		at, mark, serverMark := time.Now(), a.Log().Mark(), s.Log().Mark()
		harness.Must(t, a.Start())
		// Its own calls fail, and it refuses what the others send it.
		refuses := `it is encrypted with a key that this agent does not have .*: our key is ` + theirs
		harness.Await(t, "it to refuse what the server sends", func() error {
			if _, err := s.Do("PUT", "/v1/event/fire/news", nil); err != nil { // failed members are sent only news
				return err
			}
			if !regexp.MustCompile(refuses).MatchString(a.Log().Since(mark)) {
				return errors.New("it has not yet")
			}
			return nil
		})
		checkMistake(t, mistake{a, mark, at, s.IP, `the peer uses another gossip key than this agent: ours is ` + theirs, ""})
		checkMistake(t, mistake{a, mark, at, s.IP, refuses, refuses + `|another gossip key`})
		checkMistake(t, mistake{s, serverMark, at, a.IP, `(our key is|ours is) ` + ours + `.* \(the member key-was-changed at this address announced our key before: it has changed its key`, same})
		harness.WantLog(t, s, serverMark, `gossip refused: peer=`+regexp.QuoteMeta(a.IP)+`:\d+ member=key-was-changed reason=`)
	})

	// A cluster with a label (of another program: this one has none) and the same
	// key.
	t.Run("label", func(t *testing.T) {
		expect.NotApproved(t, "the nonces of memberlist's own encryption, with which this test plays another program")
		conf := memberlist.DefaultLANConfig()
		conf.Name, conf.BindAddr, conf.BindPort = "labelled", c.IP(150), 8301
		key, err := base64.StdEncoding.DecodeString(harness.GossipKey)
		harness.Must(t, err)
		conf.Label, conf.SecretKey = "another-cluster", key
		conf.LogOutput = io.Discard
		other, err := memberlist.Create(conf)
		harness.Must(t, err)
		defer other.Shutdown()
		at, mark := time.Now(), s.Log().Mark()
		if n, err := other.Join([]string{s.IP}); n != 0 || err == nil {
			t.Errorf("it has joined %d", n)
		}
		// It does not dial from its own address.
		checkMistake(t, mistake{s, mark, at, "127.0.0.1", `it belongs to another cluster: its gossip carries the label "another-cluster", and this agent's \(key ` + ours + `\) has none: join the right address`, same})
		at, mark = time.Now(), s.Log().Mark()
		r, err := s.CLI(c.Dir, "join", c.IP(150))
		harness.Must(t, err)
		const silent = `the peer closed the connection without an answer: its log says why \(our key is `
		harness.WantMatch(t, "what the joiner is told", r.Stderr, silent+ours+`\); it may belong to another cluster`)
		checkMistake(t, mistake{s, mark, at, c.IP(150), silent + ours, same})
		if members, err := s.Members(false); err != nil || members["labelled"] != "" {
			t.Errorf("members: %v, %v", members, err)
		}
	})
}

// Callers that a server with verify_incoming must refuse. Each row is a client
// agent; the reason must be in the log of both ends, and in the answer.
func TestCallerRefusals(t *testing.T) {
	t.Parallel()
	good, evil := harness.MustCA(t, "good CA"), harness.MustCA(t, "evil CA")
	c := harness.NewChecked(t)
	s := c.AddServer("s1")
	harness.Configure(t, s, harness.Keys{"encrypt": harness.GossipKey}, harness.TLSFiles, harness.VerifyKeys(true, true, true))
	harness.PutTLSFiles(t, s, harness.Issue(t, good, "server.dc1.consul", "localhost"), good)
	harness.Must(t, s.Start())

	expires := time.Now().Add(-time.Hour)
	caOnly := harness.Keys{"ca_file": "ca.pem"}
	rows := []struct {
		name           string
		keys           []harness.Keys
		cert           *harness.Cert
		cas            []*harness.CA
		caller, server string // what each end must say
	}{
		{"plain-rpc", nil, nil, nil,
			`this connection is plaintext: the server may have verify_incoming on, and verify_outgoing is off here`,
			`Non-TLS connection attempted with VerifyIncoming set.*set verify_outgoing = true on the peer`},
		{"no-certificate", []harness.Keys{caOnly, harness.VerifyKeys(false, true, true)}, nil, []*harness.CA{good},
			`the peer requires a certificate \(verify_incoming\), but we presented none.*set cert_file and key_file here`,
			`the peer presented no certificate, but verify_incoming is on.*set cert_file and key_file on the peer`},
		{"wrong-ca", []harness.Keys{harness.TLSFiles, harness.VerifyKeys(false, true, true)}, harness.Issue(t, evil, "client.dc1.consul"),
			[]*harness.CA{evil},
			`the peer's certificate is not signed by our CA .*: presented names \["server\.dc1\.consul" "localhost"\], .*issuer "good CA"`,
			`the peer refused our certificate .*run lictor encryption status on the peer`},
		{"own-certificate-of-wrong-ca", []harness.Keys{harness.TLSFiles, harness.VerifyKeys(false, true, true)},
			harness.Issue(t, evil, "client.dc1.consul"), []*harness.CA{good, evil},
			`the peer does not trust our certificate's CA`,
			`the peer's certificate is not signed by our CA .*: presented names \["client\.dc1\.consul"\], .*issuer "evil CA"`},
		{"expired", []harness.Keys{harness.TLSFiles, harness.VerifyKeys(false, true, true)},
			harness.IssueUntil(t, good, expires, "client.dc1.consul"), []*harness.CA{good},
			`the peer says that our certificate has expired: compare the clocks`,
			`the peer's certificate has expired or is not valid yet: our clock says \S+, presented names \["client\.dc1\.consul"\], .* to ` + expires.UTC().Format(time.RFC3339)},
	}
	for _, row := range rows {
		t.Run(row.name, func(t *testing.T) {
			// Agents call their servers by themselves, and the log has one line for
			// a reason in a while: what counts is what is said from the start on.
			a, at, serverMark := c.AddClient(row.name), time.Now(), s.Log().Mark()
			harness.ShortenRPCHold(a)
			harness.Configure(t, a, append(row.keys, harness.Keys{"encrypt": harness.GossipKey})...)
			harness.PutTLSFiles(t, a, row.cert, row.cas...)
			mark := a.Log().Mark()
			harness.Must(t, a.Start())
			answer := harness.AwaitRefusal(t, a)
			harness.WantMatch(t, "the answer", answer, row.caller)
			checkMistake(t, mistake{a, mark, at, s.IP, row.caller, same})
			checkMistake(t, mistake{s, serverMark, at, a.IP, row.server, same})
			for _, other := range rows {
				if other.name != row.name && regexp.MustCompile(other.caller).MatchString(answer) {
					t.Errorf("what is said of %s can be taken for %s:\n%s", row.name, other.name, answer)
				}
			}
			a.Kill()
		})
	}

	t.Run("expired at the start", func(t *testing.T) {
		a := c.AddClient("expired-at-start")
		harness.Configure(t, a, harness.Keys{"encrypt": harness.GossipKey}, harness.TLSFiles, harness.VerifyKeys(true, true, true))
		harness.PutTLSFiles(t, a, harness.IssueUntil(t, good, time.Now().Add(-time.Hour), "client.dc1.consul"), good)
		harness.ShortenRPCHold(a)
		harness.Must(t, a.Start())
		harness.WantLog(t, a, 0, `cert_file: cert\.pem: expired at \S+ \(now \S+\): peers that verify it will refuse it`)
		harness.WantMatch(t, "the answer", harness.AwaitRefusal(t, a), "expired")
	})
}

// handshake does what an agent does to speak TLS to an RPC port, and then reads,
// because a server's verdict comes after the client's part of the handshake.
func handshake(t testing.TB, addr string, cert *harness.Cert) error {
	t.Helper()
	raw, err := net.DialTimeout("tcp", addr, harness.Patience)
	harness.Must(t, err)
	defer raw.Close()
	raw.SetDeadline(time.Now().Add(harness.Patience))
	_, err = raw.Write([]byte{3})
	harness.Must(t, err)
	tc := &tls.Config{InsecureSkipVerify: true}
	if cert != nil {
		pair, err := cert.TLS()
		harness.Must(t, err)
		tc.Certificates = []tls.Certificate{pair}
	}
	conn := tls.Client(raw, tc)
	if err := conn.Handshake(); err != nil {
		return err
	}
	// A call of Status.Ping, in the clear inside TLS (byte 0).
	if _, err := conn.Write(append([]byte{0}, harness.PingCall...)); err != nil {
		return err
	}
	buf := make([]byte, 1)
	if _, err = conn.Read(buf); err == nil {
		return nil
	}
	if netErr, ok := errors.AsType[net.Error](err); ok && netErr.Timeout() {
		t.Fatal("neither answer nor refusal")
	}
	return err
}

// Servers that an agent with verify_server_hostname must refuse although its CA
// signed their certificates, or although they look right but are not. The server
// is a real agent; where no agent would do what the row is about, its RPC port is
// played by the test.
func TestServerRefusals(t *testing.T) {
	t.Parallel()
	good, evil := harness.MustCA(t, "good CA"), harness.MustCA(t, "evil CA")
	wrongName := func(names string) string {
		return `the peer's certificate does not have the required name "server\.dc1\.consul": presented names \[` + names + `\], `
	}
	const refusedUs = `the peer refused our certificate`
	rows := []struct {
		name   string
		cert   *harness.Cert // nil: a server that speaks no TLS
		played bool
		caller string
		server string // in the agent's log; of a played one, its error
	}{
		{"client-playing-server", harness.Issue(t, good, "client.dc1.consul", "localhost"), false,
			wrongName(`"client\.dc1\.consul" "localhost"`), refusedUs},
		{"server-of-other-datacenter", harness.Issue(t, good, "server.dc2.consul", "localhost"), false,
			wrongName(`"server\.dc2\.consul" "localhost"`), refusedUs},
		{"localhost", harness.Issue(t, good, "localhost"), false, wrongName(`"localhost"`), refusedUs},
		{"wrong-ca", harness.Issue(t, evil, "server.dc1.consul"), false,
			`the peer's certificate is not signed by our CA .*: presented names \["server\.dc1\.consul"\], .*issuer "evil CA"`, refusedUs},
		{"no-tls", nil, false,
			`the peer closed the connection during the TLS handshake: see its log for the reason`,
			`the peer uses TLS, but this agent has no certificate \(cert_file, key_file\).*set cert_file, key_file and ca_file here`},
		{"expired", harness.IssueUntil(t, good, time.Now().Add(-time.Hour), "server.dc1.consul"), true,
			`the peer's certificate has expired or is not valid yet: our clock says \S+, presented names \["server\.dc1\.consul"\]`, `bad certificate`},
		{"something-else", nil, true, `the peer does not support TLS on this port`, ``},
	}
	for _, row := range rows {
		t.Run(row.name, func(t *testing.T) {
			t.Parallel()
			c := harness.NewChecked(t)
			s := c.AddServer("s1")
			goodCert := harness.Issue(t, good, "server.dc1.consul")
			strict := []harness.Keys{{"encrypt": harness.GossipKey}, harness.TLSFiles, harness.VerifyKeys(true, true, true)}
			switch {
			case row.played:
				harness.Configure(t, s, strict...)
				harness.PutTLSFiles(t, s, goodCert, good)
			case row.cert == nil:
				harness.Configure(t, s, harness.Keys{"encrypt": harness.GossipKey})
				harness.PutTLSFiles(t, s, nil, good)
			default: // one that looks at names itself would not start
				harness.Configure(t, s, harness.Keys{"encrypt": harness.GossipKey}, harness.TLSFiles, harness.VerifyKeys(true, true, false))
				harness.PutTLSFiles(t, s, row.cert, good, evil)
			}
			front := s.IP
			if row.played {
				front = c.IP(100)
				s.Set(harness.Keys{"serf_lan": front, "serf_wan": front, "advertise_addr": front})
			}
			harness.Must(t, s.Start())

			client := c.AddClient("c1")
			harness.ShortenRPCHold(client)
			client.Alone = true
			harness.Configure(t, client, strict...)
			harness.PutTLSFiles(t, client, harness.Issue(t, good, "client.dc1.consul"), good)
			got, stop := make(chan error, 1), func() {}
			if row.played {
				stop = harness.PlayServer(t, net.JoinHostPort(front, harness.RPCPort), row.cert, got)
			}
			at, mark, serverMark := time.Now(), client.Log().Mark(), s.Log().Mark()
			harness.Must(t, client.Start("-retry-join="+front))
			harness.Must(t, c.WaitMembers())
			harness.WantMatch(t, "the answer", harness.AwaitRefusal(t, client), row.caller)
			checkMistake(t, mistake{client, mark, at, front, row.caller, same})
			if !row.played {
				checkMistake(t, mistake{s, serverMark, at, client.IP, row.server, same})
				// It was the certificate: with a good one the server is believed.
				harness.PutTLSFiles(t, s, goodCert, good)
				harness.Reload(t, s, false, strict...)
				harness.Await(t, "the server to be believed", client.RPC)
				return
			}
			select {
			case err := <-got:
				if row.cert != nil && err == nil {
					t.Error("the agent finished the handshake")
				}
				if row.server != "" {
					harness.WantMatch(t, "what the server hears", fmt.Sprint(err), row.server)
				}
			case <-time.After(harness.Patience):
				t.Error("the agent has not called")
			}
			stop()

			// The same client and the real server.
			harness.NewRecorder(t, net.JoinHostPort(front, harness.RPCPort), s.Addr(harness.RPCPort))
			harness.Await(t, "the real server to be believed", client.RPC)
		})
	}
}

// A server whose certificate makes it a client: the others do not believe it, and
// do not let it take part in Raft.
func TestServerWithAClientsCertificate(t *testing.T) {
	t.Parallel()
	good := harness.MustCA(t, "good CA")
	c := harness.NewChecked(t)
	var both [2]*harness.Agent
	for i, name := range []string{"server.dc1.consul", "client.dc1.consul"} {
		a := c.AddServer(fmt.Sprintf("s%d", i+1))
		harness.ShortenRPCHold(a)
		// One that looks at names itself would not start with a client's.
		harness.Configure(t, a, harness.Keys{"encrypt": harness.GossipKey, "bootstrap": i == 0}, harness.TLSFiles,
			harness.VerifyKeys(true, true, i == 0))
		harness.PutTLSFiles(t, a, harness.Issue(t, good, name, "localhost"), good)
		both[i] = a
	}
	at := time.Now()
	harness.Must(t, both[0].Start())
	harness.Must(t, both[1].Start())
	checkMistake(t, mistake{both[0], 0, at, both[1].IP, `the peer's certificate does not have the required name "server\.dc1\.consul": presented names \["client\.dc1\.consul" "localhost"\].*give the server a certificate with that name`, same})
	checkMistake(t, mistake{both[1], 0, at, both[0].IP, `the peer refused our certificate .*names \["client\.dc1\.consul" "localhost"\].*it is not a server certificate, and peers with verify_server_hostname require the name server\.dc1\.consul`, same})
}
