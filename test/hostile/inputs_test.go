package hostile

import (
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"lictor/test/harness"
)

// What an agent is sent by outsiders (docs/reference/security.md), one row each. An agent in the
// clear and one that is encrypted get every row; both live through all of them,
// and what they hold does not grow by what an outsider claims.

// vmMost is how far the address space may grow over all rows together: below
// the least that one row claims. An allocation shows there even if it is never
// touched and even after it was freed.
const vmMost = 768 << 20

// raceFactor is how much more address space the same heap takes under the race
// detector, which keeps four bytes of its own for each.
const raceFactor = 5

// heapMost is how far the agent's own heap figure may be, in the end, above what
// it was before.
const heapMost = 64 << 20

type hostileRow struct {
	name    string
	network string   // "tcp", "udp" or "unix"
	ports   []string // of "unix": files in the agent's folder
	send    func(conn net.Conn) error
	times   int // how many connections at once; 0 is one
	// closes: the agent must end the connection by itself.
	closes bool
	// slow: that takes as long as a deadline of the agent. Rows like that run
	// side by side with the others.
	slow bool
}

// localSocket is the local RPC's file in an agent's folder.
const localSocket = "rpc.sock"

// hostileAgent starts an agent that is going to be attacked: one in the clear, or
// one that is encrypted and asks for a key on its local RPC too.
func hostileAgent(t *testing.T, encrypted bool, more ...harness.Keys) (*harness.Cluster, *harness.Agent) {
	t.Helper()
	c := harness.NewChecked(t)
	a := c.AddServer("victim")
	ca := harness.MustCA(t, "CA")
	harness.PutTLSFiles(t, a, harness.Issue(t, ca, "server.dc1.consul", "localhost"), ca)
	harness.Must(t, a.Put(nil)) // its folder, for the socket
	cfg := []harness.Keys{{
		"ports":     harness.Keys{"https": 8501},
		"addresses": harness.Keys{"rpc": a.IP + " unix://" + filepath.Join(a.Dir, localSocket)},
		// For its heap profile, which collects garbage first: what is left then is
		// what the attacks have left behind.
		"enable_debug": true,
		"limits": harness.Keys{
			"rpc_handshake_timeout": "1s", "https_handshake_timeout": "1s",
			"rpc_max_conns_per_client": 40, "http_max_conns_per_client": 60,
		},
	}, harness.TLSFiles}
	if encrypted {
		cfg = append(cfg, harness.Keys{"encrypt": harness.GossipKey, "rpc_auth_key": "hostile-rpc-auth-key"},
			harness.VerifyKeys(true, true, true))
	}
	harness.Configure(t, a, append(cfg, more...)...)
	harness.Must(t, a.Start())
	return c, a
}

func TestHostileInputsInTheClear(t *testing.T) { hostileInputs(t, false) }
func TestHostileInputsEncrypted(t *testing.T)  { hostileInputs(t, true) }

func hostileInputs(t *testing.T, encrypted bool) {
	t.Parallel()
	_, a := hostileAgent(t, encrypted)
	harness.Must(t, a.RPC()) // warm, so that the figures below are of a running agent
	small := heap(t, a)
	_, vm, err := a.RSS()
	harness.Must(t, err)
	most := int64(vmMost)
	if harness.Race {
		most *= raceFactor
	}
	pid := a.Pid()
	// The leader begins some of its duties only after the first answers.
	before := held(t, a)
	harness.Await(t, "the agent to have started everything", func() error {
		last := before
		if before = held(t, a); before != last {
			return fmt.Errorf("it has %+v now, and had %+v", before, last)
		}
		return nil
	})
	rows := slices.Concat(gossipRows(), rpcRows(encrypted), localRows(encrypted), apiRows())
	var slow sync.WaitGroup
	for _, row := range rows {
		if row.slow {
			slow.Go(func() { attack(t, a, row) })
		}
	}
	for _, row := range rows {
		if row.slow {
			continue
		}
		t.Run(row.name, func(t *testing.T) {
			attack(t, a, row)
			if _, err := a.Get("/v1/agent/self"); err != nil {
				t.Fatalf("the agent does not answer any more: %v", err)
			}
			_, v, err := a.RSS()
			harness.Must(t, err)
			t.Logf("the address space has grown by %d MiB", (v-vm)>>20)
			if v > vm+most {
				t.Errorf("the address space is %d MiB, it was %d MiB", v>>20, vm>>20)
			}
		})
	}
	slow.Wait()
	if a.Pid() != pid || pid == 0 {
		t.Error("the process is not the one that was started")
	}
	harness.Await(t, "the heap to be as small as before", func() error {
		if now := heap(t, a); now > small+heapMost {
			return fmt.Errorf("it is %d MiB, it was %d MiB", now>>20, small>>20)
		}
		return nil
	})
	harness.Await(t, "files and goroutines to be as many as before", func() error {
		now := held(t, a)
		if now.files > before.files || now.goroutines > before.goroutines {
			return fmt.Errorf("they are %+v, they were %+v", now, before)
		}
		return nil
	})
	members, err := a.Members(false)
	harness.Must(t, err)
	if len(members) != 1 {
		t.Errorf("outsiders have become members: %v", members)
	}
	if status, err := a.Stop(syscall.SIGTERM); err != nil || status != 0 {
		t.Errorf("stop: status %d, %v", status, err)
	}
}

// holding is what connections cost an agent.
type holding struct{ files, goroutines int }

func held(t testing.TB, a *harness.Agent) (h holding) {
	t.Helper()
	profile, err := a.Get("/debug/pprof/goroutine?debug=1")
	harness.Must(t, err)
	if _, err := fmt.Sscanf(string(profile), "goroutine profile: total %d", &h.goroutines); err != nil {
		t.Fatalf("%.100s: %v", profile, err)
	}
	h.files, err = a.Files()
	harness.Must(t, err)
	return h
}

// attack runs one row against every port it names.
func attack(t *testing.T, a *harness.Agent, row hostileRow) {
	t.Helper()
	var wg sync.WaitGroup
	for _, port := range row.ports {
		for range max(1, row.times) {
			wg.Go(func() {
				addr := a.Addr(port)
				if row.network == "unix" {
					addr = filepath.Join(a.Dir, port)
				}
				conn, err := net.DialTimeout(row.network, addr, harness.Patience)
				if err != nil {
					t.Errorf("dial %s %s: %v", row.network, port, err)
					return
				}
				defer conn.Close()
				conn.SetDeadline(time.Now().Add(harness.Patience))
				// The agent may well close before all is sent: that is an answer.
				err = row.send(conn)
				if _, ok := errors.AsType[*ourError](err); ok {
					t.Errorf("%s: port %s: %v", row.name, port, err)
				}
				if row.closes {
					_, err := io.Copy(io.Discard, conn)
					if netErr, ok := errors.AsType[net.Error](err); ok && netErr.Timeout() {
						t.Errorf("%s: port %s: the connection is still open", row.name, port)
					}
				}
			})
		}
	}
	wg.Wait()
}

// Of the connections that outsiders open, exactly as many stay as the limit
// says: from one address, in all, and of those that have not said who they are.
// Of the others the log tells, or the answer where there is one; another address is
// still served; and there is room again when they are gone.
func TestConnectionCaps(t *testing.T) {
	t.Parallel()
	// Silence is not what ends a connection here.
	c, a := hostileAgent(t, false, harness.Keys{"limits": harness.Keys{
		"rpc_handshake_timeout": "10m", "https_handshake_timeout": "10m",
		"rpc_max_conns_per_client": 100, "http_max_conns_per_client": 60,
	}})
	// These are not settings.
	// The API keeps some places for operators, and this test is one.
	const apiPlaces = 60 + 16
	const rpcPending, localTotal, gossipTotal = 512, 128, 1024
	ping := append([]byte{0}, harness.PingCall...)
	gossipPing := harness.Bytes(0, 0x82, str("SeqNo"), 1, str("Node"), str("victim.dc1"))
	shake := harness.Bytes(0x82, str("Command"), str("handshake"), str("Seq"), 0, 0x81, str("Version"), 1)
	get := harness.Bytes("GET /v1/agent/version HTTP/1.1\r\nHost: localhost\r\n\r\n")
	for _, row := range []struct {
		name, port string
		addresses  int // that the connections come from, in turn
		most       int
		ask        []byte // what a connection that was kept answers
		answer     string // how the answer begins; "" is any
		tls        bool
		// oneByOne: each is asked before the next one is opened. Otherwise
		// all are silent until the last one has been refused.
		oneByOne bool
		again    []byte // what one that has been asked is asked once more
		newest   bool   // the newest are kept; otherwise the first
		log      string // what the agent says of the others; "" where it is told them
		told     string // what they are told
	}{
		{name: "rpc per client", port: harness.RPCPort, addresses: 1, most: 100, ask: ping, newest: true, log: `connection refused: from=FROM:\d+ reason="too many connections from this address \(limits\.rpc_max_conns_per_client\)"`},
		{name: "rpc pending", port: harness.RPCPort, addresses: 10, most: rpcPending, ask: ping, newest: true, log: `connection refused: .*reason="too many connections that have not sent a request yet"`},
		{name: "http per client", port: harness.HTTPPort, addresses: 1, most: apiPlaces, ask: get, answer: "HTTP/1.1 200", told: "HTTP/1.1 429 .*limits.http_max_conns_per_client"},
		{name: "https per client", port: harness.HTTPSPort, addresses: 1, most: apiPlaces, ask: get, answer: "HTTP/1.1 200", tls: true},
		{name: "local rpc total", port: harness.LocalPort, addresses: 1, most: localTotal, ask: shake, again: shake, oneByOne: true, log: `connection refused: too many: limit=128`},
		{name: "gossip of one address", port: harness.WANPort, addresses: 1, most: gossipTotal, ask: gossipPing, newest: true, log: `gossip stream refused: peer=FROM:\d+ reason="too many gossip streams are open"`},
		{name: "gossip total", port: harness.WANPort, addresses: 20, most: gossipTotal, ask: gossipPing, newest: true, log: `gossip stream refused: .*reason="too many gossip streams are open"`},
	} {
		t.Run(row.name, func(t *testing.T) {
			mark := a.Log().Mark()
			const over = 50
			open := make([]net.Conn, row.most+over)
			defer func() {
				for _, conn := range open {
					if conn != nil {
						conn.Close()
					}
				}
			}()
			ask := func(conn net.Conn, question []byte) bool {
				conn.SetDeadline(time.Now().Add(harness.Patience)) // opening all of them may take longer
				if row.tls {
					conn = tls.Client(conn, &tls.Config{InsecureSkipVerify: true})
				}
				if _, err := conn.Write(question); err != nil {
					return false
				}
				b := make([]byte, 4096) // all of the answer: the next one is not to be taken for it
				n, err := io.ReadAtLeast(conn, b, max(len(row.answer), 1))
				return err == nil && strings.HasPrefix(string(b[:n]), row.answer)
			}
			dial := func(i int) {
				from := &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(c.IP(200 + i%row.addresses))}, Timeout: harness.Patience}
				conn, err := from.Dial("tcp", a.Addr(row.port))
				if err != nil {
					t.Error(err)
					return
				}
				open[i] = conn
				if row.oneByOne {
					ask(conn, row.ask)
				}
			}
			for i := range open {
				dial(i)
			}
			if t.Failed() {
				return
			}
			// Connections are judged in the order in which they come: once the last
			// one that has to go is closed, all have been judged.
			out := len(open) - 1
			if row.newest {
				out = over - 1
			}
			open[out].SetDeadline(time.Now().Add(harness.Patience))
			last, err := io.ReadAll(open[out])
			if netErr, ok := errors.AsType[net.Error](err); ok && netErr.Timeout() {
				t.Fatal("the last connection is still open")
			}
			if row.told != "" {
				harness.WantMatch(t, "what the last one is told", string(last), `(?s)`+row.told)
			}
			question := row.ask
			if row.oneByOne {
				question = row.again
			}
			var kept atomic.Int64
			inBatches(len(open), 50, func(i int) {
				if ask(open[i], question) {
					kept.Add(1)
				}
			})
			if int(kept.Load()) != row.most {
				t.Errorf("%d of %d connections were kept, want %d", kept.Load(), len(open), row.most)
			}
			if row.log != "" {
				harness.WantLog(t, a, mark, strings.ReplaceAll(row.log, "FROM", c.IP(200)))
			}
			if row.addresses == 1 || row.port == harness.RPCPort { // others are served all the same
				if _, err := a.Get("/v1/status/peers"); err != nil {
					t.Errorf("another address is not served: %v", err)
				}
				if err := handshakeFrom(c.IP(100), a.Addr(harness.RPCPort)); err != nil {
					t.Errorf("another address is not served: %v", err)
				}
			}
			for _, conn := range open {
				conn.Close()
			}
			open = nil
			harness.Await(t, "room for the first address", func() error {
				from := &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(c.IP(200))}, Timeout: harness.Patience}
				conn, err := from.Dial("tcp", a.Addr(row.port))
				if err != nil {
					return err
				}
				defer conn.Close()
				if !ask(conn, row.ask) {
					return errors.New("there is none")
				}
				return nil
			})
		})
	}
}

// inBatches calls f with each number below n, so many at a time.
func inBatches(n, size int, f func(i int)) {
	for from := 0; from < n; from += size {
		var batch sync.WaitGroup
		for i := from; i < min(from+size, n); i++ {
			batch.Go(func() { f(i) })
		}
		batch.Wait()
	}
}

// handshakeFrom makes one call in plaintext from an address.
func handshakeFrom(ip, addr string) error {
	d := &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(ip)}, Timeout: harness.Patience}
	conn, err := d.Dial("tcp", addr)
	if err != nil {
		return err
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(harness.Patience))
	if _, err := conn.Write(append([]byte{0}, harness.PingCall...)); err != nil {
		return err
	}
	_, err = conn.Read(make([]byte, 1))
	return err
}

// Every answer of the API, errors too, says what it is and that it is nothing
// else.
func TestAPIAnswersAreTyped(t *testing.T) {
	t.Parallel()
	_, a := hostileAgent(t, false)
	for _, path := range []string{"/", "/v1/agent/self", "/v1/nonsense", "/v1/agent/join/%3Cscript%3E", "/v1/agent/members?wan=%3Cscript%3E",
		"/v1/agent/monitor?loglevel=%3Cscript%3E", "/v1/event/list", "/v1/agent//self", "/v1/agent/%2e%2e/self", "/v1/operator/keyring?relay-factor=%3Cscript%3E"} {
		for _, method := range []string{http.MethodGet, http.MethodPut, http.MethodDelete} {
			req, err := http.NewRequest(method, "http://"+a.Addr(harness.HTTPPort)+path, nil)
			harness.Must(t, err)
			resp, err := http.DefaultTransport.RoundTrip(req)
			harness.Must(t, err)
			body, _ := io.ReadAll(io.LimitReader(resp.Body, 1<<20))
			resp.Body.Close()
			what := fmt.Sprintf("%s %s (%d)", method, path, resp.StatusCode)
			if resp.Header.Get("X-Content-Type-Options") != "nosniff" {
				t.Errorf("%s: no nosniff", what)
			}
			ct := resp.Header.Get("Content-Type")
			if ct == "" && len(body) > 0 {
				t.Errorf("%s: no Content-Type", what)
			}
			if strings.Contains(ct, "html") && bytes.Contains(body, []byte("<script>")) {
				t.Errorf("%s: the request comes back as %s", what, ct)
			}
		}
	}
}
