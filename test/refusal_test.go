package test

import (
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"regexp"
	"strings"
	"sync"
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
	poll(t, fmt.Sprintf("%s to log %q of %s", m.end.Name, m.says, m.peer), func() error {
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
		must(t, err)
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
	if line := bareEnd.FindString(m.end.Log().Since(m.mark)); line != "" {
		t.Errorf("%s logs no reason in: %s", m.end.Name, line)
	}
}

// ofPeers are the lines about traffic with peers. What an agent could not do because
// of it has lines of its own.
var ofPeers = regexp.MustCompile(`\[(WARN|ERROR)\] +agent(\.lan|\.wan|\.rpc)?: `)

// bareEnd is a line that says no more than that a connection ended.
var bareEnd = regexp.MustCompile(`(?m)^.*\[(WARN|ERROR)\].*(=|: )"?(EOF|unexpected EOF|[^"]*connection reset by peer|[^"]*broken pipe)"?$`)

// Gossip that must be refused. Each row is an agent that asks to join a server;
// both must say why, the one to who asked and both in their logs, members and
// info, in words that fit no other reason, and neither may see the other alive.
func TestGossipRefusals(t *testing.T) {
	t.Parallel()
	print := func(key string) string {
		raw, err := base64.StdEncoding.DecodeString(key)
		must(t, err)
		return gossip.Fingerprint(raw)
	}
	ours, theirs := print(guideKey), print(otherKey)
	const id = "6a3c1c5e-3b5c-4e0a-9d4e-0c6b8f1d2a37"
	c := cluster(t)
	server := func(name string, k keys) *harness.Agent {
		a := c.AddServer(name)
		a.Alone = true
		a.Set(quickProbes)
		a.Set(keys{"datacenter": k["datacenter"]})
		delete(k, "datacenter")
		config(t, a, k)
		must(t, a.Start())
		return a
	}
	s := server("s1", keys{"encrypt": guideKey, "node_id": id, "datacenter": "dc1"})
	plain := server("s2", keys{"datacenter": "dc3"})
	ready := server("s3", keys{"datacenter": "dc4", "encrypt": guideKey, "encrypt_verify_incoming": false, "encrypt_verify_outgoing": false})

	const whileChanging = `encrypt_verify_incoming = false here while the cluster is being changed`
	rows := []struct {
		name           string
		keys           keys
		to             *harness.Agent
		joiner, server string // what each end must say
		then           string // what the joiner says of packets afterwards
	}{
		{"plaintext", keys{}, s,
			`the peer accepts only encrypted gossip, and this agent has no gossip key \(key none\): set encrypt here`,
			`the peer's gossip is plaintext and this agent \(key ` + ours + `\) accepts only encrypted gossip: .*` + whileChanging, ""},
		{"wrong-key", keys{"encrypt": otherKey}, s,
			`the peer uses another gossip key than this agent: ours is ` + theirs + `; compare the fingerprints`,
			`it is encrypted with a key that this agent does not have .*: our key is ` + ours + `; compare the fingerprints`, ""},
		{"one-step-behind", keys{"encrypt": guideKey, "encrypt_verify_incoming": false, "encrypt_verify_outgoing": false}, s,
			`the peer accepts only encrypted gossip, and this agent \(key ` + ours + `\) sends plaintext: set encrypt_verify_outgoing = true here`,
			`the peer's gossip is plaintext and this agent \(key ` + ours + `\) accepts only encrypted gossip`, ""},
		{"encrypted-to-plaintext", keys{"datacenter": "dc3", "encrypt": guideKey}, plain,
			`the peer has no gossip key, and this agent encrypts \(key ` + ours + `\): set encrypt there`,
			`the peer's gossip is encrypted and this agent has no gossip key \(key none\): set encrypt here`, ""},
		{"strict-to-ready", keys{"datacenter": "dc4", "encrypt": guideKey}, ready,
			`the peer answers in plaintext, and this agent \(key ` + ours + `\) accepts only encrypted gossip: set .* there, or ` + whileChanging,
			`the peer accepts only encrypted gossip, and this agent \(key ` + ours + `\) sends plaintext: set encrypt_verify_outgoing = true here`,
			`the peer's gossip is plaintext and this agent \(key ` + ours + `\) accepts only encrypted gossip: set .* there, or ` + whileChanging},
		{"other-datacenter", keys{"encrypt": guideKey, "datacenter": "dc2"}, s,
			`Member 's1' part of wrong datacenter 'dc1'; expected 'dc2'`,
			`Member 'other-datacenter' part of wrong datacenter 'dc2'; expected 'dc1'`, ""},
		{"conflicting-id", keys{"encrypt": guideKey, "node_id": id}, s,
			`Member 's1' has conflicting node ID '` + id + `' with this agent's ID`,
			`Member 'conflicting-id' has conflicting node ID '` + id + `' with this agent's ID`, ""},
	}
	for _, row := range rows {
		t.Run(row.name, func(t *testing.T) {
			a := c.AddClient(row.name)
			a.Alone = true
			a.Set(quickProbes)
			a.Set(row.keys)
			must(t, a.Start())
			at, mark, serverMark := time.Now(), a.Log().Mark(), row.to.Log().Mark()
			r, err := a.CLI(c.Dir, "join", row.to.IP)
			must(t, err)
			if r.Code != 1 {
				t.Errorf("join: exit status %d, want 1 (%s)", r.Code, r.Stdout)
			}
			wantMatch(t, "what the joiner is told", r.Stderr, row.joiner)
			wantMatch(t, "what the joiner is told", r.Stderr, `Failed to join any nodes\.`)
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
				poll(t, "each to know that the other is no member", func() error {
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
		a.Set(keys{"encrypt": guideKey})
		must(t, a.Start("-retry-join="+s.IP))
		poll(t, "it to be a member that has announced its key", func() error {
			members, err := s.CLI(c.Dir, "members", "-detailed")
			if err == nil && !regexp.MustCompile(`key-was-changed .*enc=1:s:`+ours).MatchString(members.Stdout) {
				err = errors.New(members.Stdout)
			}
			return err
		})
		a.Kill()
		// Until it is known to have failed, the server may still log that its connection
		// to it has ended.
		poll(t, "it to be a failed member", func() error {
			members, err := s.Members(false)
			if err == nil && members[a.Name] != "failed" {
				err = errors.New(members[a.Name])
			}
			return err
		})
		must(t, removeKeyrings(a))
		a.Set(keys{"encrypt": otherKey})
		at, mark, serverMark := time.Now(), a.Log().Mark(), s.Log().Mark()
		must(t, a.Start())
		// Its own calls fail, and it refuses what the others send it.
		refuses := `it is encrypted with a key that this agent does not have .*: our key is ` + theirs
		poll(t, "it to refuse what the server sends", func() error {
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
		wantLog(t, s, serverMark, `gossip refused: peer=`+regexp.QuoteMeta(a.IP)+`:\d+ member=key-was-changed reason=`)
	})

	// A cluster with a label (of another program: this one has none) and the same
	// key.
	t.Run("label", func(t *testing.T) {
		expect.NotApproved(t, "the nonces of memberlist's own encryption, with which this test plays another program")
		conf := memberlist.DefaultLANConfig()
		conf.Name, conf.BindAddr, conf.BindPort = "labelled", c.IP(150), 8301
		key, err := base64.StdEncoding.DecodeString(guideKey)
		must(t, err)
		conf.Label, conf.SecretKey = "another-cluster", key
		conf.LogOutput = io.Discard
		other, err := memberlist.Create(conf)
		must(t, err)
		defer other.Shutdown()
		at, mark := time.Now(), s.Log().Mark()
		if n, err := other.Join([]string{s.IP}); n != 0 || err == nil {
			t.Errorf("it has joined %d", n)
		}
		// It does not dial from its own address.
		checkMistake(t, mistake{s, mark, at, "127.0.0.1", `it belongs to another cluster: its gossip carries the label "another-cluster", and this agent's \(key ` + ours + `\) has none: join the right address`, same})
		at, mark = time.Now(), s.Log().Mark()
		r, err := s.CLI(c.Dir, "join", c.IP(150))
		must(t, err)
		const silent = `the peer closed the connection without an answer: its log says why \(our key is `
		wantMatch(t, "what the joiner is told", r.Stderr, silent+ours+`\); it may belong to another cluster`)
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
	good, evil := newCA(t, "good CA"), newCA(t, "evil CA")
	c := cluster(t)
	s := c.AddServer("s1")
	config(t, s, keys{"encrypt": guideKey}, tlsFiles, verify(true, true, true))
	put(t, s, issue(t, good, "server.dc1.consul", "localhost"), good)
	must(t, s.Start())

	// An agent does not start with an expired certificate. This one's expires
	// while it runs.
	var expires time.Time
	late := c.AddClient("expired")
	impatient(late)
	config(t, late, keys{"encrypt": guideKey}, tlsFiles, verify(false, true, true))
	poll(t, "an agent to start before its certificate expires", func() error {
		expires = time.Now().Add(8 * time.Second)
		put(t, late, issueUntil(t, good, expires, "client.dc1.consul"), good)
		err := late.Start()
		if err != nil {
			late.Kill()
		}
		return err
	})

	caOnly := keys{"ca_file": "ca.pem"}
	rows := []struct {
		name           string
		keys           []keys
		cert           *harness.Cert
		cas            []*harness.CA
		caller, server string // what each end must say
	}{
		{"plain-rpc", nil, nil, nil,
			`this connection is plaintext: the server may have verify_incoming on, and verify_outgoing is off here`,
			`Non-TLS connection attempted with VerifyIncoming set.*set verify_outgoing = true on the peer`},
		{"no-certificate", []keys{caOnly, verify(false, true, true)}, nil, []*harness.CA{good},
			`the peer requires a certificate \(verify_incoming\), but we presented none.*set cert_file and key_file here`,
			`the peer presented no certificate, but verify_incoming is on.*set cert_file and key_file on the peer`},
		{"wrong-ca", []keys{tlsFiles, verify(false, true, true)}, issue(t, evil, "client.dc1.consul"), []*harness.CA{evil},
			`the peer's certificate is not signed by our CA .*: presented names \["server\.dc1\.consul" "localhost"\], .*issuer "good CA"`,
			`the peer refused our certificate .*the peer's log says why`},
		{"own-certificate-of-wrong-ca", []keys{tlsFiles, verify(false, true, true)}, issue(t, evil, "client.dc1.consul"), []*harness.CA{good, evil},
			`the peer does not know the CA of our certificate`,
			`the peer's certificate is not signed by our CA .*: presented names \["client\.dc1\.consul"\], .*issuer "evil CA"`},
		{"expired", nil, nil, nil, // the agent that was started above
			`the peer says that our certificate has expired: compare the clocks`,
			`the peer's certificate has expired or is not valid yet: our clock says \S+, presented names \["client\.dc1\.consul"\], .* to ` + expires.UTC().Format(time.RFC3339)},
	}
	for _, row := range rows {
		t.Run(row.name, func(t *testing.T) {
			// Agents call their servers by themselves, and the log has one line for
			// a reason in a while: what counts is what is said from the start on.
			a, at, serverMark := late, time.Now(), s.Log().Mark()
			mark := a.Log().Mark()
			if row.name == "expired" {
				poll(t, "the certificate to expire", func() error {
					if !time.Now().After(expires.Add(time.Second)) { // certificates know whole seconds
						return fmt.Errorf("it is good until %s", expires)
					}
					return nil
				})
				// The server looks at its connections at a reload, and every minute.
				if r, err := s.CLI(c.Dir, "reload"); err != nil || r.Code != 0 {
					t.Fatalf("reload: %+v, %v", r, err)
				}
			} else {
				a = c.AddClient(row.name)
				impatient(a)
				config(t, a, append(row.keys, keys{"encrypt": guideKey})...)
				put(t, a, row.cert, row.cas...)
				mark = a.Log().Mark()
				must(t, a.Start())
			}
			answer := refused(t, a)
			wantMatch(t, "the answer", answer, row.caller)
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
		config(t, a, keys{"encrypt": guideKey}, tlsFiles, verify(true, true, true))
		put(t, a, issueUntil(t, good, time.Now().Add(-time.Hour), "client.dc1.consul"), good)
		must(t, a.Launch())
		status, err := a.Wait()
		must(t, err)
		if status != 1 {
			t.Errorf("exit status %d, want 1", status)
		}
		wantLog(t, a, 0, `Error starting agent: cert_file: cert\.pem: expired at \S+ \(now \S+\)`)
	})
}

// handshake does what an agent does to speak TLS to an RPC port, and then reads,
// because a server's verdict comes after the client's part of the handshake.
func handshake(t testing.TB, addr string, cert *harness.Cert) error {
	t.Helper()
	raw, err := net.DialTimeout("tcp", addr, harness.Patience)
	must(t, err)
	defer raw.Close()
	raw.SetDeadline(time.Now().Add(harness.Patience))
	_, err = raw.Write([]byte{3})
	must(t, err)
	tc := &tls.Config{InsecureSkipVerify: true}
	if cert != nil {
		pair, err := cert.TLS()
		must(t, err)
		tc.Certificates = []tls.Certificate{pair}
	}
	conn := tls.Client(raw, tc)
	if err := conn.Handshake(); err != nil {
		return err
	}
	// A call of Status.Ping, in the clear inside TLS (byte 0).
	if _, err := conn.Write(append([]byte{0}, pingCall...)); err != nil {
		return err
	}
	buf := make([]byte, 1)
	if _, err = conn.Read(buf); err == nil {
		return nil
	}
	var netErr net.Error
	if errors.As(err, &netErr) && netErr.Timeout() {
		t.Fatal("neither answer nor refusal")
	}
	return err
}

// pingCall is a request of Status.Ping with an empty body.
var pingCall = append(rpcHeader("Status.Ping"), 0x80)

// rpcHeader is the msgpack of a request header.
func rpcHeader(method string) []byte {
	b := []byte{0x82, 0xa0 | 13}
	b = append(b, "ServiceMethod"...)
	b = append(b, 0xa0|byte(len(method)))
	b = append(b, method...)
	b = append(b, 0xa3, 'S', 'e', 'q', 1)
	return b
}

// Servers that an agent with verify_server_hostname must refuse although its CA
// signed their certificates, or although they look right but are not. The server
// is a real agent; where no agent would do what the row is about, its RPC port is
// played by the test.
func TestServerRefusals(t *testing.T) {
	t.Parallel()
	good, evil := newCA(t, "good CA"), newCA(t, "evil CA")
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
		{"client-playing-server", issue(t, good, "client.dc1.consul", "localhost"), false, wrongName(`"client\.dc1\.consul" "localhost"`), refusedUs},
		{"server-of-other-datacenter", issue(t, good, "server.dc2.consul", "localhost"), false, wrongName(`"server\.dc2\.consul" "localhost"`), refusedUs},
		{"localhost", issue(t, good, "localhost"), false, wrongName(`"localhost"`), refusedUs},
		{"wrong-ca", issue(t, evil, "server.dc1.consul"), false,
			`the peer's certificate is not signed by our CA .*: presented names \["server\.dc1\.consul"\], .*issuer "evil CA"`, refusedUs},
		{"no-tls", nil, false,
			`the peer closed the connection during the TLS handshake: its log says why`,
			`the peer uses TLS, but this agent has no certificate \(cert_file, key_file\).*set cert_file, key_file and ca_file here`},
		{"expired", issueUntil(t, good, time.Now().Add(-time.Hour), "server.dc1.consul"), true,
			`the peer's certificate has expired or is not valid yet: our clock says \S+, presented names \["server\.dc1\.consul"\]`, `bad certificate`},
		{"something-else", nil, true, `the peer does not support TLS on this port`, ``},
	}
	for _, row := range rows {
		t.Run(row.name, func(t *testing.T) {
			t.Parallel()
			c := cluster(t)
			s := c.AddServer("s1")
			goodCert := issue(t, good, "server.dc1.consul")
			strict := []keys{{"encrypt": guideKey}, tlsFiles, verify(true, true, true)}
			switch {
			case row.played:
				config(t, s, strict...)
				put(t, s, goodCert, good)
			case row.cert == nil:
				config(t, s, keys{"encrypt": guideKey})
				put(t, s, nil, good)
			default: // one that looks at names itself would not start
				config(t, s, keys{"encrypt": guideKey}, tlsFiles, verify(true, true, false))
				put(t, s, row.cert, good, evil)
			}
			front := s.IP
			if row.played {
				front = c.IP(100)
				s.Set(keys{"serf_lan": front, "serf_wan": front, "advertise_addr": front})
			}
			must(t, s.Start())

			client := c.AddClient("c1")
			impatient(client)
			client.Alone = true
			config(t, client, strict...)
			put(t, client, issue(t, good, "client.dc1.consul"), good)
			got, stop := make(chan error, 1), func() {}
			if row.played {
				stop = playServer(t, net.JoinHostPort(front, harness.RPCPort), row.cert, got)
			}
			at, mark, serverMark := time.Now(), client.Log().Mark(), s.Log().Mark()
			must(t, client.Start("-retry-join="+front))
			must(t, c.WaitMembers())
			wantMatch(t, "the answer", refused(t, client), row.caller)
			checkMistake(t, mistake{client, mark, at, front, row.caller, same})
			if !row.played {
				checkMistake(t, mistake{s, serverMark, at, client.IP, row.server, same})
				// It was the certificate: with a good one the server is believed.
				put(t, s, goodCert, good)
				reload(t, s, false, strict...)
				poll(t, "the server to be believed", client.RPC)
				return
			}
			select {
			case err := <-got:
				if row.cert != nil && err == nil {
					t.Error("the agent finished the handshake")
				}
				if row.server != "" {
					wantMatch(t, "what the server hears", fmt.Sprint(err), row.server)
				}
			case <-time.After(harness.Patience):
				t.Error("the agent has not called")
			}
			stop()

			// The same client and the real server.
			harness.NewRecorder(t, net.JoinHostPort(front, harness.RPCPort), s.Addr(harness.RPCPort))
			poll(t, "the real server to be believed", client.RPC)
		})
	}
}

// A server whose certificate makes it a client: the others do not believe it, and
// do not let it take part in Raft.
func TestServerWithAClientsCertificate(t *testing.T) {
	t.Parallel()
	good := newCA(t, "good CA")
	c := cluster(t)
	var both [2]*harness.Agent
	for i, name := range []string{"server.dc1.consul", "client.dc1.consul"} {
		a := c.AddServer(fmt.Sprintf("s%d", i+1))
		impatient(a)
		// One that looks at names itself would not start with a client's.
		config(t, a, keys{"encrypt": guideKey, "bootstrap": i == 0}, tlsFiles, verify(true, true, i == 0))
		put(t, a, issue(t, good, name, "localhost"), good)
		both[i] = a
	}
	at := time.Now()
	must(t, both[0].Start())
	must(t, both[1].Start())
	checkMistake(t, mistake{both[0], 0, at, both[1].IP, `the peer's certificate does not have the required name "server\.dc1\.consul": presented names \["client\.dc1\.consul" "localhost"\].*give the server a certificate with that name`, same})
	checkMistake(t, mistake{both[1], 0, at, both[0].IP, `the peer refused our certificate .*names \["client\.dc1\.consul" "localhost"\].*it is not the certificate of a server, and peers with verify_server_hostname require the name server\.dc1\.consul`, same})
}

// playServer listens on an RPC port, shows cert to who comes (nothing if nil)
// and sends the outcome of the first connection to got.
func playServer(t testing.TB, addr string, cert *harness.Cert, got chan<- error) (stop func()) {
	t.Helper()
	ln := harness.Listen(t, addr)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for {
			conn, err := ln.Accept()
			if err != nil {
				return
			}
			err = playOne(conn, cert)
			select {
			case got <- err:
			default:
			}
		}
	}()
	stop = sync.OnceFunc(func() {
		ln.Close()
		<-done
	})
	t.Cleanup(stop)
	return stop
}

func playOne(conn net.Conn, cert *harness.Cert) error {
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(10 * time.Second))
	if cert == nil {
		_, err := conn.Write([]byte("this is no TLS\r\n"))
		return err
	}
	first := make([]byte, 1)
	if _, err := conn.Read(first); err != nil {
		return err
	}
	if first[0] != 3 {
		return errors.New("it did not ask for TLS")
	}
	pair, err := cert.TLS()
	if err != nil {
		return err
	}
	tc := tls.Server(conn, &tls.Config{Certificates: []tls.Certificate{pair}})
	if err := tc.Handshake(); err != nil {
		return err
	}
	_, err = tc.Read(first) // TLS 1.3: the client's refusal may come after our part
	return err
}
