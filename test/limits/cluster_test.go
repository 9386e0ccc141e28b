package limits

import (
	"bufio"
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	rpcclient "lictor/rpc/client"
	"lictor/test/harness"
)

// This file starts the agents, and has the ways to call them.

type object = map[string]any

// setup says which cluster a test needs.
type setup struct {
	memory    int64  // the most that one agent may take, in bytes
	everyPath bool   // adds a follower, another datacenter, and a cluster with a CA
	slow      bool   // adds the trials that take seconds
	raisedTo  int    // the settings for the sizes of values, transactions and bodies; 0 for the defaults
	origin    origin // the default is the cluster's own network
}

// origin is the network from which a test calls the HTTP API and DNS.
type origin struct {
	name     string
	network  string // the beginning of its addresses, which end in firstCaller to lastCaller
	isPublic bool
	host     func(work func()) // runs work on the machine that has these addresses; nil for the agents' own
}

const firstCaller, lastCaller = 200, 206

// dialer returns a function that connects from the address with the number from.
func (o origin) dialer(from int) func(ctx context.Context, network, addr string) (net.Conn, error) {
	ip := net.ParseIP(fmt.Sprint(o.network, from))
	return func(ctx context.Context, network, addr string) (conn net.Conn, err error) {
		dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: ip}}
		if network == "udp" {
			dialer.LocalAddr = &net.UDPAddr{IP: ip}
		}
		if o.host == nil {
			return dialer.DialContext(ctx, network, addr)
		}
		o.host(func() { conn, err = dialer.DialContext(ctx, network, addr) })
		return conn, err
	}
}

// cluster has a leader and a client. With everyPath, it has each kind of connection that callers share: from the client to the leader,
// from the follower to the leader, and from there to the server of another datacenter.
type cluster struct {
	*harness.Cluster
	setup
	t                                *testing.T
	client, leader, follower, remote *harness.Agent
	// authority is a cluster of its own, because join tokens need encryption.
	authority *harness.Agent
	apart     []*harness.Agent // authority, and any other agent that is a cluster of its own
	// pool calls servers as a client agent of Consul does, which leaves the limits to them.
	pool     *rpcclient.Pool
	loginKey *ecdsa.PrivateKey // signs the tokens for the auth method "jwt"
	names    atomic.Int64

	emptySnapshots map[entrance][]byte // of each datacenter, from before the trials
	stored         []storedObject
}

const rootToken = "root"

func startCluster(t *testing.T, s setup) *cluster {
	if harness.Race {
		t.Skip("with the race detector, the largest requests outlast their timeouts, and memory cannot be judged; make test-long runs it")
	}
	c := &cluster{Cluster: harness.NewChecked(t), setup: s, t: t, emptySnapshots: map[entrance][]byte{}}
	c.leader, c.client = c.AddServer("s1"), c.AddClient("c1")
	c.origin.network = cmp.Or(c.origin.network, strings.TrimSuffix(c.IP(0), "0"))
	c.Dial = c.origin.dialer(lastCaller)
	ca := harness.MustCA(t, "CA")
	harness.PutTLSFiles(t, c.client, harness.Issue(t, ca, "localhost"), ca)
	c.client.Set(object{"ports": object{"https": 8501}, "tls": object{"https": harness.TLSFiles}})
	others, datacenters := []*harness.Agent{c.client}, []string{""}
	if s.everyPath {
		c.follower, c.remote = c.AddServer("s2"), c.AddServer("remote")
		c.remote.Set(object{"bootstrap": true, "datacenter": "dc2", "retry_join_wan": []string{c.leader.IP}})
		c.authority = harness.NewChecked(t).AddServer("authority")
		c.authority.Flags("-authority")
		c.apart = append(c.apart, c.authority)
		others, datacenters = append(others, c.follower, c.remote, c.authority), append(datacenters, "dc2")
	}
	c.leader.Set(object{"bootstrap": true})
	c.client.Set(object{"leave_on_terminate": false}) // for checkStoredData
	c.configure(c.leader)
	harness.Must(t, c.leader.Start())
	for _, a := range others {
		c.configure(a)
		harness.Must(t, a.Launch())
	}
	for _, a := range others {
		harness.Must(t, a.Ready())
	}
	c.pool = rpcclient.NewPool(rpcclient.PoolConfig{LocalAddr: netip.MustParseAddr(c.client.IP)})
	t.Cleanup(func() { c.pool.Close() })
	for _, api := range c.apis() {
		c.awaitWrites(api)
	}
	var err error
	c.loginKey, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	harness.Must(t, err)
	for _, dc := range datacenters {
		api := entrance{c.client, dc}
		harness.Await(t, "an auth method", func() error { return api.send("PUT", "acl/auth-method", c.authMethod("jwt")) })
		harness.Must(t, api.send("PUT", "acl/auth-method", c.authMethod("rules"))) // for selectors that would slow down logins
		harness.Must(t, api.send("PUT", "acl/binding-rule", object{"AuthMethod": "jwt", "BindType": "service", "BindName": "web"}))
		harness.Must(t, api.send("PUT", "catalog/register", object{"Node": "external", "Address": "10.0.0.1"}))
		c.emptySnapshots[api] = c.save(api)
	}
	if s.everyPath {
		c.awaitWrites(entrance{c.follower, "dc2"})
		harness.Await(t, "the CA", func() error { return entrance{agent: c.authority}.send("PUT", "authority/join-token", "") })
	}
	return c
}

func (c *cluster) configure(a *harness.Agent) {
	tokens := object{"initial_management": rootToken, "default": rootToken}
	a.Set(harness.SteadyLeader)
	a.Set(object{"acl": object{"enabled": true, "default_policy": "deny", "tokens": tokens}, "ui_config": object{"enabled": true}})
	a.Set(object{"dns_config": object{"allow_stale": false}}) // a trial asks for what it has just written
	a.Set(object{"telemetry": metricsForTrials})
	if a != c.authority {
		a.Set(object{"encrypt": harness.GossipKey})
	}
	if n := c.raisedTo; n > 0 {
		a.Set(object{"limits": object{"kv_max_value_size": n, "txn_max_req_len": n, "http_max_request_body_size": n}})
	}
	// The garbage collector gets less than the cap, because the program's code counts too.
	const program = 64 << 20
	a.Env(fmt.Sprint("GOMEMLIMIT=", c.memory-program))
}

func (c *cluster) awaitWrites(api entrance) {
	harness.Await(c.t, "writes to work", func() error { return api.send("PUT", "kv/ready", "") })
}

// authMethod returns an auth method that accepts the signatures of loginKey.
func (c *cluster) authMethod(name string) object {
	der, err := x509.MarshalPKIXPublicKey(c.loginKey.Public())
	harness.Must(c.t, err)
	return object{"Name": name, "Type": "jwt", "Config": object{
		"JWTValidationPubKeys": []string{string(pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der}))},
		"JWTSupportedAlgs":     []string{"ES256"}, "BoundAudiences": []string{"a"}, "ClaimMappings": object{"a": "a"},
	}}
}

// run runs work as a subtest, which fails if an agent exceeds its cap on memory. Meanwhile, c.t is that subtest.
func (c *cluster) run(name string, work func()) {
	parent := c.t
	defer func() { c.t = parent }()
	parent.Run(name, func(t *testing.T) {
		c.t = t
		for _, a := range c.Running() {
			harness.ResetPeakMemory(t, a)
		}
		defer c.checkPeakMemory() // also if work ends the subtest
		work()
	})
}

func (c *cluster) checkPeakMemory() {
	var highest int64
	for _, a := range c.Running() {
		peak := harness.PeakMemory(c.t, a)
		if peak > c.memory {
			c.t.Errorf("%s took %d MiB, and its cap is %d MiB", a.Name, peak>>20, c.memory>>20)
		}
		highest = max(highest, peak)
	}
	c.t.Logf("the highest peak is %d MiB", highest>>20)
}

// ifSlow returns the trials if the cluster runs those that take seconds.
func (c *cluster) ifSlow(trials paths) paths {
	if !c.slow {
		return nil
	}
	return trials
}

// The endings of the names of paths that tell readBack where an object is.
const (
	toOtherDatacenter = "to the other datacenter"
	inAFile           = "in a file"
)

// entrance is the HTTP API of an agent, and the datacenter for which it is asked.
type entrance struct {
	agent *harness.Agent
	dc    string
}

// apis returns the ways from an HTTP API to the servers.
func (c *cluster) apis() map[string]entrance {
	all := map[string]entrance{"through the client": {c.client, ""}}
	if c.everyPath {
		all["through the follower"] = entrance{c.follower, ""}
		all["through the client, "+toOtherDatacenter] = entrance{c.client, "dc2"}
	}
	return all
}

// send sends a request to /v1/path. body is a string, or a value for JSON.
func (e entrance) send(method, path string, body any) error {
	_, err := e.ask(method, "/v1/"+path, body)
	return err
}

func (e entrance) ask(method, path string, body any) ([]byte, error) {
	text, isText := body.(string)
	if !isText {
		b, _ := json.Marshal(body)
		text = string(b)
	}
	if e.dc != "" {
		path, query, _ := strings.Cut(path, "?")
		return e.agent.Do(method, path+"?dc="+e.dc+"&"+query, []byte(text))
	}
	return e.agent.Do(method, path, []byte(text))
}

// sendRaw sends bytes to the API of the client from the address with the number from, on a connection that stays open.
func (c *cluster) sendRaw(from int, text string) error {
	conn, err := c.origin.dialer(from)(c.t.Context(), "tcp", c.client.Addr(harness.HTTPPort))
	harness.Must(c.t, err)
	c.t.Cleanup(func() { conn.Close() })
	conn.SetDeadline(time.Now().Add(harness.Patience))
	conn.Write([]byte(text)) // the agent may refuse before it has read all
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		return err
	}
	if body, _ := io.ReadAll(resp.Body); resp.StatusCode != http.StatusOK {
		return &harness.StatusError{Code: resp.StatusCode, Body: string(body)}
	}
	return nil
}

// caller calls a method with the fields of a request.
type caller func(method string, request object) error

// callers returns the ways from an RPC port to the server that answers.
func (c *cluster) callers() map[string]caller {
	at := func(server *harness.Agent, dc string) caller {
		return func(method string, request object) error {
			request["Token"], request["Datacenter"] = rootToken, dc
			var reply any
			target := rpcclient.Target{Addr: server.Addr(harness.RPCPort), Datacenter: "dc1", Name: server.Name}
			if err := c.pool.Call(context.Background(), target, method, request, &reply); err != nil {
				return err
			}
			if fields, _ := reply.(map[string]any); fields["Errors"] != nil { // of a transaction
				return fmt.Errorf("%v", fields["Errors"])
			}
			return nil
		}
	}
	if !c.everyPath {
		return map[string]caller{"RPC to the leader": at(c.leader, "dc1")}
	}
	return map[string]caller{"RPC to the follower": at(c.follower, "dc1"), "RPC, " + toOtherDatacenter: at(c.leader, "dc2")}
}

// overHTTP returns a trial for each of apis. what tells the trials of one figure apart.
func (c *cluster) overHTTP(what string, try func(api entrance, n int) error) paths {
	all := paths{}
	for name, api := range c.apis() {
		all[what+" "+name] = func(n int) error { return try(api, n) }
	}
	return all
}

// overRPC returns a trial for each of callers.
func (c *cluster) overRPC(method string, request func(n int) object) paths {
	all := paths{}
	for name, call := range c.callers() {
		all[method+" by "+name] = func(n int) error { return call(method, request(n)) }
	}
	return all
}

func joined(parts ...paths) paths {
	all := paths{}
	for _, part := range parts {
		maps.Copy(all, part)
	}
	return all
}

// refusedWith returns trials that count only a refusal with the text. They are for requests that fail in any case.
func refusedWith(text string, trials paths) paths {
	all := paths{}
	for name, try := range trials {
		all[name] = func(n int) error {
			if err := try(n); !isRefusal(err) || strings.Contains(err.Error(), text) {
				return err
			}
			return nil
		}
	}
	return all
}

// newName returns a name that no object has yet.
func (c *cluster) newName() string { return fmt.Sprintf("n%06d", c.names.Add(1)) }

// lastName returns the latest result of newName.
func (c *cluster) lastName() string { return fmt.Sprintf("n%06d", c.names.Load()) }

// newLongName and lastLongName are like newName and lastName, for names of n characters.
func (c *cluster) newLongName(n int) string  { c.newName(); return c.lastLongName(n) }
func (c *cluster) lastLongName(n int) string { return c.lastName() + letters(n-len(c.lastName())) }

// startHonestWriters writes over each shared connection until stop is called. An agent never repeats a write that has lost
// its connection, so such a write fails.
func (c *cluster) startHonestWriters() (stop func()) {
	writes := map[string]func() error{}
	for name, api := range c.apis() {
		writes[name] = func() error { return api.send("PUT", "kv/honest?token="+rootToken, "1") }
	}
	for name, call := range c.callers() {
		writes[name] = func() error { return call("KVS.Apply", object{"Op": "set", "DirEnt": object{"Key": "honest"}}) }
	}
	writers := harness.NewSampler(c.t)
	for name, write := range writes {
		writers.Every(harness.Pace, name, func() error {
			if err := write(); err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
			return nil
		})
	}
	return sync.OnceFunc(func() {
		if err := writers.Stop(); err != nil {
			c.t.Errorf("the honest writes: %v", err)
		}
	})
}
