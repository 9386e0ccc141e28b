package api

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"os"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lictor/rpc"
	"lictor/test/harness"
)

// TestLimitsAsStated tries each number in limits.md and in unlistedLimits, and one more, on each path that reaches it. Then it sends
// the costliest texts many times at once, with all rights and with none. Meanwhile, honest callers write over the same
// connections, and none of them may fail.
func TestLimitsAsStated(t *testing.T) {
	harness.Long(t)
	if harness.Race {
		t.Skip("make test-long runs it: with the race detector, the largest requests outlast their timeouts, and memory cannot be judged")
	}
	t.Parallel()
	c := startLimitsCluster(t)
	before := map[*harness.Agent]int64{}
	for _, a := range c.Running() {
		before[a] = peakMemory(t, a)
	}
	stopWriters := c.startHonestWriters()
	defer stopWriters()

	rows, stated, cases := c.rows(), append(statedLimits(t), unlistedLimits...), 0
	for name := range rows {
		if !slices.ContainsFunc(stated, func(s statedLimit) bool { return s.name == name }) {
			t.Errorf("limits.md has no row %q", name)
		}
	}
	for _, limit := range stated {
		row, known := rows[limit.name]
		if !known || len(row) != max(len(limit.numbers), 1) {
			t.Errorf("limits.md has the row %q with the numbers %v, and the test tries %d", limit.name, limit.numbers, len(row))
			continue
		}
		for i, trials := range row {
			for _, path := range slices.Sorted(maps.Keys(trials)) {
				cases++
				limit.try(t, i, path, trials[path])
			}
		}
	}
	for name, send := range c.costlyRequests() {
		cases++
		var callers sync.WaitGroup
		for range 4 {
			callers.Go(func() {
				if err := send(); !isRefusal(err) {
					t.Errorf("%s: %.300v, want a refusal", name, err)
				}
			})
		}
		callers.Wait()
	}
	const mostMemory = 150 << 20
	for a, peak := range before {
		more := peakMemory(t, a) - peak
		t.Logf("%s took %d MiB more", a.Name, more>>20)
		if more > mostMemory {
			t.Errorf("%s took %d MiB more memory", a.Name, more>>20)
		}
	}
	t.Logf("%d cases", cases+c.tryFloods())

	stopWriters()
	for _, server := range []*harness.Agent{c.leader, c.follower, c.remote} {
		if line := regexp.MustCompile(`.*WARN.* (connection|stream) closed.*`).FindString(server.Log().String()); line != "" {
			t.Errorf("%s: %s", server.Name, line)
		}
	}
}

// statedLimit is a row of limits.md.
type statedLimit struct {
	name    string
	numbers []int
	status  string // of the HTTP API above the limit; "" if the row names none
}

// unlistedLimits are the limits that ordinary requests do not reach, and that the manual leaves to the error messages.
var unlistedLimits = []statedLimit{
	{"the keys that a transaction lists (`get-tree`)", []int{65536}, "409"}, // beyond the number of stored keys

	// Levels of nesting, which an agent counts before it parses a text.
	{"settings in the `Proxy` of a service", []int{16}, ""},
	{"JSON in the token of a login, or of an agent with `auto_config`", []int{32}, ""},
	{"the rules of a policy", []int{32}, ""},
	// Levels, classes such as \pL, and repeated characters, in all expressions together.
	{"the regular expressions of a filter, a selector, a template or an event", []int{32, 64, 16000}, ""},

	// Calls between agents share a connection, and one that exceeds a limit must not harm the others. The first limit grows to the
	// largest configured size of a body, plus a quarter of a MiB.
	{"a call with a value, a transaction, a registration, a prepared query or objects of access control", []int{1 << 20}, "413"},
	{"any other call", []int{80 << 10}, "413"},
	{"the names and values in a call", []int{131072, 32}, ""}, // their number, and their levels
}

// statedLimits returns the rows of all tables in limits.md that have a column "limit".
func statedLimits(t *testing.T) (limits []statedLimit) {
	page, err := os.ReadFile("../../docs/reference/limits.md")
	harness.Must(t, err)
	number, status := regexp.MustCompile(` (\d[\d,]*)( [KM]iB)?`), regexp.MustCompile(`\b[45]\d\d\b`)
	for _, table := range regexp.MustCompile(`(?m)^\| \| limit \|.*\n.*\n((?:\|.*\n)+)`).FindAllStringSubmatch(string(page), -1) {
		for line := range strings.Lines(table[1]) {
			cells := strings.Split(line, "|")
			limit := statedLimit{name: strings.TrimSpace(cells[1]), status: status.FindString(cells[len(cells)-2])}
			for _, m := range number.FindAllStringSubmatch(cells[2], -1) {
				n, _ := strconv.Atoi(strings.ReplaceAll(m[1], ",", ""))
				limit.numbers = append(limit.numbers, n<<map[string]int{" KiB": 10, " MiB": 20}[m[2]])
			}
			limits = append(limits, limit)
		}
	}
	return limits
}

// A trial tries a limit with the size n on one path, and returns the refusal.
type trial func(n int) error

// paths has the trials of one number by the names of their paths. A nil trial stands for a test in another package, which
// its name gives as FILE:TEST.
type paths map[string]trial

// try tries the i-th number of the row, and one more.
func (l statedLimit) try(t *testing.T, i int, path string, try trial) {
	if try == nil {
		file, test, _ := strings.Cut(path, ":")
		if text, _ := os.ReadFile("../../" + file); !strings.Contains(string(text), "func "+test+"(") {
			t.Errorf("%s: there is no test %s", l.name, path)
		}
		return
	}
	n := l.numbers[i]
	if err := try(n); err != nil {
		t.Errorf("%s, %s: %d is refused: %.300s", l.name, path, n, err)
	}
	err := try(n + 1)
	answer, overHTTP := errors.AsType[*harness.StatusError](err)
	wrongStatus := overHTTP && l.status != "" && fmt.Sprint(answer.Code) != l.status
	if !isRefusal(err) || wrongStatus {
		t.Errorf("%s, %s: %d gives %.300v, want a refusal %s", l.name, path, n+1, err, l.status)
	}
}

// isRefusal reports whether err is an answer, and not the end of a connection.
func isRefusal(err error) bool {
	return err != nil && !rpc.Lost(err) && !regexp.MustCompile(`closed the connection|EOF|no answer in time`).MatchString(err.Error())
}

// peakMemory returns the most memory that an agent has had, or 0 on a system that does not tell.
func peakMemory(t *testing.T, a *harness.Agent) (bytes int64) {
	if runtime.GOOS != "linux" {
		return 0
	}
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", a.Pid()))
	harness.Must(t, err)
	_, peak, _ := strings.Cut(string(status), "VmHWM:")
	_, err = fmt.Sscan(peak, &bytes)
	harness.Must(t, err)
	return bytes << 10
}

// limitsCluster has each kind of connection that callers share: from the client to the leader, from the follower to the
// leader, and from there to the server of another datacenter.
type limitsCluster struct {
	*harness.Cluster
	t                                *testing.T
	client, leader, follower, remote *harness.Agent
	// authority is a cluster of its own, because join tokens need encryption.
	authority *harness.Agent
	// pool calls servers as a client agent of Consul does, which leaves the limits to them.
	pool  *rpc.Pool
	names atomic.Int64
}

const rootToken = "root"

func startLimitsCluster(t *testing.T) *limitsCluster {
	c := &limitsCluster{Cluster: harness.New(t, t.TempDir()), t: t}
	c.leader, c.follower, c.remote, c.client = c.AddServer("s1"), c.AddServer("s2"), c.AddServer("remote"), c.AddClient("c1")
	c.authority = harness.New(t, t.TempDir()).AddServer("authority")
	for _, a := range append(c.Agents(), c.authority) {
		steady(a)
		tokens := object{"initial_management": rootToken, "default": rootToken}
		a.Set(object{"acl": object{"enabled": true, "default_policy": "deny", "tokens": tokens}, "ui_config": object{"enabled": true}})
	}
	c.leader.Set(object{"bootstrap": true})
	c.remote.Set(object{"bootstrap": true, "datacenter": "dc2", "retry_join_wan": []string{c.leader.IP}})
	harness.Must(t, c.authority.Launch("-authority"))
	harness.Must(t, c.leader.Start())
	for _, a := range []*harness.Agent{c.follower, c.remote, c.client} {
		harness.Must(t, a.Launch())
	}
	for _, a := range []*harness.Agent{c.follower, c.remote, c.client, c.authority} {
		harness.Must(t, a.Ready())
	}
	c.pool = rpc.NewPool(rpc.PoolConfig{LocalAddr: netip.MustParseAddr(c.client.IP)})
	t.Cleanup(func() { c.pool.Close() })
	method := object{"Name": "jwt", "Type": "jwt", "Config": object{
		"JWTValidationPubKeys": []string{publicKey}, "BoundAudiences": []string{"a"}, "ClaimMappings": object{"a": "a"},
	}}
	for name, api := range c.apis() {
		harness.Must(t, harness.Poll("writes "+name, func() error { return api.send("PUT", "kv/ready", "") }))
	}
	for _, api := range []entrance{{c.leader, ""}, {c.remote, ""}} {
		harness.Must(t, harness.Poll("an auth method", func() error { return api.send("PUT", "acl/auth-method", method) }))
		harness.Must(t, api.send("PUT", "catalog/register", object{"Node": "external", "Address": "10.0.0.1"}))
	}
	harness.Must(t, harness.Poll("the follower to know the other datacenter", func() error {
		return entrance{c.follower, "dc2"}.send("PUT", "kv/ready", "")
	}))
	harness.Must(t, harness.Poll("the CA", func() error { return entrance{agent: c.authority}.send("PUT", "authority/join-token", "") }))
	return c
}

// entrance is the HTTP API of an agent, and the datacenter for which it is asked.
type entrance struct {
	agent *harness.Agent
	dc    string
}

// apis returns the ways from an HTTP API to the servers.
func (c *limitsCluster) apis() map[string]entrance {
	return map[string]entrance{
		"through the client":                          {c.client, ""},
		"through the follower":                        {c.follower, ""},
		"through the client, to the other datacenter": {c.client, "dc2"},
	}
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
func (c *limitsCluster) sendRaw(from int, text string) error {
	conn, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(c.IP(from))}}).Dial("tcp", c.client.Addr(harness.HTTPPort))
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
func (c *limitsCluster) callers() map[string]caller {
	at := func(server *harness.Agent, dc string) caller {
		return func(method string, request object) error {
			request["Token"], request["Datacenter"] = rootToken, dc
			var reply any
			target := rpc.Target{Addr: server.Addr(harness.RPCPort), Datacenter: "dc1", Name: server.Name}
			if err := c.pool.Call(c.t.Context(), target, method, request, &reply); err != nil {
				return err
			}
			if fields, _ := reply.(map[string]any); fields["Errors"] != nil { // of a transaction
				return fmt.Errorf("%v", fields["Errors"])
			}
			return nil
		}
	}
	return map[string]caller{"RPC to the follower": at(c.follower, "dc1"), "RPC, to the other datacenter": at(c.leader, "dc2")}
}

// overHTTP returns a trial for each of apis. what tells the trials of one number apart.
func (c *limitsCluster) overHTTP(what string, try func(api entrance, n int) error) paths {
	all := paths{}
	for name, api := range c.apis() {
		all[what+" "+name] = func(n int) error { return try(api, n) }
	}
	return all
}

// overRPC returns a trial for each of callers.
func (c *limitsCluster) overRPC(method string, request func(n int) object) paths {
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
func (c *limitsCluster) newName() string { return fmt.Sprintf("n%06d", c.names.Add(1)) }

// startHonestWriters writes over each shared connection until stop is called. An agent never repeats a write that has lost
// its connection, so such a write fails.
func (c *limitsCluster) startHonestWriters() (stop func()) {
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
