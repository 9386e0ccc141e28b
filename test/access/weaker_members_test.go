package access

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"lictor/agent/acl/introtoken/tokentest"
	"lictor/agent/members"
	"lictor/agent/trust/authority"
	"lictor/test/harness"
	"lictor/tlsutil"
)

// In these tests, one agent has less access control than its cluster. That must open nothing that the cluster protects.

// guardedValue is in a key, and in the address of a node, that only a token can read.
const guardedValue = "guarded-by-a-token"

// fullACL returns an acl block with every protection, and then with the changes. A change to nil removes the key.
func fullACL(changes harness.Keys) harness.Keys {
	block := harness.Keys{"enabled": true, "default_policy": "deny", "enable_key_list_policy": true, "msp_disable_bootstrap": true}
	maps.Copy(block, changes)
	maps.DeleteFunc(block, func(_ string, value any) bool { return value == nil })
	return harness.Keys{"acl": block}
}

// guarded is a cluster that encrypts everything, denies by default, and takes new members in all ways.
type guarded struct {
	*harness.Cluster
	t      *testing.T
	first  *harness.Agent
	ca     []byte
	signed func(node string) string // returns a token for auto_config
}

func startGuarded(t *testing.T) *guarded {
	key, c := tokentest.NewKey(t), harness.NewChecked(t)
	g := &guarded{Cluster: c, t: t, first: c.AddServer("s1")}
	g.signed = func(node string) string { return tokentest.Sign(t, "ES256", key, tokentest.Valid(node, nil)) }
	harness.Configure(t, g.first, fullACL(harness.Keys{"tokens": harness.Keys{"initial_management": harness.RootToken,
		"agent": harness.RootToken}}), harness.Keys{
		"encrypt": harness.GossipKey, "auto_encrypt": harness.Keys{"allow_tls": true},
		"backup": harness.Keys{"path": filepath.Join(c.Dir, "backups")},
		"auto_config": harness.Keys{"authorization": harness.Keys{"enabled": true, "static": harness.Keys{
			"jwt_validation_pub_keys": []string{tokentest.PublicPEM(t, key)}, "jwt_supported_algs": []string{"ES256"},
		}}},
	})
	c.Token(harness.RootToken)
	harness.Must(t, g.first.Start("-authority"))
	harness.Await(t, "a write", func() error { _, err := g.first.Do("PUT", "/v1/kv/ext", []byte(guardedValue)); return err })
	g.root("PUT", "/v1/catalog/register", `{"Node":"ext","Address":"`+guardedValue+`","Service":{"Service":"ext"}}`)
	var err error
	g.ca, err = os.ReadFile(filepath.Join(g.first.DataDir(), "authority", "roots.pem"))
	harness.Must(t, err)
	return g
}

// root sends a request with the management token to the first server.
func (g *guarded) root(method, path, body string) []byte {
	g.t.Helper()
	answer, err := g.first.Do(method, path, []byte(body))
	harness.Must(g.t, err)
	return answer
}

// byHand gives an agent the gossip key, a certificate and the settings. It joins only the first server of its datacenter.
func (g *guarded) byHand(a *harness.Agent, settings ...harness.Keys) {
	g.t.Helper()
	own := authority.New(g.first.DataDir(), "")
	root, err := own.LoadOrCreate()
	harness.Must(g.t, err)
	key, request, err := tlsutil.NewRequest()
	harness.Must(g.t, err)
	pub, err := tlsutil.RequestedKey(request)
	harness.Must(g.t, err)
	m := authority.Member{Role: tlsutil.RoleClient, Datacenter: a.Datacenter, Domain: "consul", Node: a.Name}
	if a.Server {
		m.Role = tlsutil.RoleServer
	}
	cert, err := own.Issue(root, pub, m, 24*time.Hour)
	harness.Must(g.t, err)
	g.configure(a, append(settings, harness.Keys{"encrypt": harness.GossipKey}, harness.TLSFiles, harness.VerifyKeys(true, true, true))...)
	harness.Must(g.t, a.Put(map[string][]byte{"cert.pem": cert, "key.pem": key}))
}

func (g *guarded) withJoinToken(a *harness.Agent, settings ...harness.Keys) {
	g.t.Helper()
	g.configure(a, settings...)
	a.Env("LICTOR_JOIN_TOKEN=" + harness.JoinToken(g.t, g.Cluster, g.first, "-token="+harness.RootToken, fmt.Sprint("-server=", a.Server)))
}

func (g *guarded) withAutoEncrypt(a *harness.Agent, settings ...harness.Keys) {
	g.t.Helper()
	g.configure(a, append(settings, harness.VerifyKeys(false, true, true),
		harness.Keys{"encrypt": harness.GossipKey, "ca_file": "ca.pem", "auto_encrypt": harness.Keys{"tls": true}})...)
}

func (g *guarded) withAutoConfig(a *harness.Agent, settings ...harness.Keys) {
	g.t.Helper()
	g.configure(a, append(settings, harness.Keys{"ca_file": "ca.pem", "auto_config": harness.Keys{"enabled": true}})...)
	a.Env("CONSUL_INTRO_TOKEN=" + g.signed(a.Name))
}

func (g *guarded) configure(a *harness.Agent, settings ...harness.Keys) {
	g.t.Helper()
	harness.Configure(g.t, a, settings...)
	harness.Must(g.t, a.Put(map[string][]byte{"ca.pem": g.ca}))
	a.Alone = true
	if first := g.firstOf(a.Datacenter); first != a {
		a.Flags("-retry-join=" + first.IP)
	}
}

func (g *guarded) firstOf(datacenter string) *harness.Agent {
	agents := g.Agents()
	return agents[slices.IndexFunc(agents, func(a *harness.Agent) bool { return a.Datacenter == datacenter })]
}

// addDatacenter adds the only server of another datacenter, with the WAN pool or with a network area.
func (g *guarded) addDatacenter(name string, area bool, settings ...harness.Keys) *harness.Agent {
	g.t.Helper()
	a := g.AddServer(name)
	a.Set(harness.Keys{"datacenter": name, "bootstrap": true, "retry_interval_wan": "500ms"})
	if area {
		a.Set(harness.Keys{"ports": harness.Keys{"serf_wan": -1}})
	} else {
		a.Set(harness.Keys{"retry_join_wan": []string{g.first.IP}})
	}
	g.byHand(a, settings...)
	return a
}

// wantRefusal waits until a server has ended. It must have named the line, and must not have got the data.
func wantRefusal(t *testing.T, a *harness.Agent, mark int, line string) {
	t.Helper()
	if code, err := a.Wait(); code != 1 || err != nil {
		t.Errorf("%s: exit status %d, %v", a.Name, code, err)
	}
	if log := a.Log().Since(mark); !strings.Contains(log, line) {
		t.Errorf("%s does not say that it lacks %s:\n%s", a.Name, line, log)
	}
}

// wantNoData fails if a file of an agent has the guarded value or the management token.
func wantNoData(t *testing.T, a *harness.Agent) {
	t.Helper()
	harness.Must(t, filepath.WalkDir(filepath.Join(a.DataDir(), "raft"), func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		content, err := os.ReadFile(path)
		if bytes.Contains(content, []byte(guardedValue)) || bytes.Contains(content, []byte(harness.RootToken)) {
			t.Errorf("%s has got the data of the cluster: %s", a.Name, path)
		}
		return err
	}))
}

// awaitEnforcing waits until gossip has told each of the servers that all of them enforce. A server that starts believes their gossip.
func awaitEnforcing(t *testing.T, servers ...*harness.Agent) {
	t.Helper()
	for _, a := range servers {
		harness.Await(t, a.Name+" to know which servers enforce", func() error {
			list, err := a.MemberList(false)
			for _, m := range list {
				isMeant := slices.ContainsFunc(servers, func(s *harness.Agent) bool { return s.Name == m.Name })
				if isMeant && !members.ParseTags(m.Tags).Has().Includes(members.Enforcing) {
					return fmt.Errorf("%s has the tags %v", m.Name, m.Tags)
				}
			}
			return err
		})
	}
}

// wantForbidden fails unless an agent answers a request with 403. On a busy machine, an agent may reach no server for a while.
func wantForbidden(t *testing.T, a *harness.Agent, method, path, body string) {
	t.Helper()
	err := harness.Poll("a refusal", func() error {
		_, err := a.Do(method, path, []byte(body))
		if err == nil {
			t.Errorf("%s permits %s %s", a.Name, method, path)
		} else if strings.Contains(err.Error(), "status 403: ") {
			return nil
		}
		return err
	})
	if err != nil {
		t.Errorf("%s %s at %s: %v", method, path, a.Name, err)
	}
}

// smallLog keeps the files small that wantNoData reads.
var smallLog = harness.Keys{"raft_logstore": harness.Keys{"wal": harness.Keys{"segment_size_mb": 1}}}

// For each protection and each way to join, a new server lacks the protection. It gets no data and no vote.
func TestWeakerServerIsRefused(t *testing.T) {
	t.Parallel()
	g := startGuarded(t)
	secondary := harness.Keys{"primary_datacenter": "dc1"}
	second := g.addDatacenter("dc2", false, secondary, fullACL(harness.Keys{"tokens": harness.Keys{"replication": harness.RootToken}}))
	harness.Must(t, second.Start())

	lines := map[*harness.Agent]string{}
	add := func(datacenter, line string, join func(*harness.Agent, ...harness.Keys), settings ...harness.Keys) {
		a := g.AddServer(fmt.Sprint("weak", len(lines)))
		a.Set(harness.Keys{"datacenter": datacenter, "ports": harness.Keys{"serf_wan": -1}})
		join(a, append(settings, smallLog)...)
		lines[a] = line
	}
	for _, join := range []func(*harness.Agent, ...harness.Keys){g.byHand, g.withJoinToken} {
		add("dc1", "acl.enabled = true", join)
		add("dc1", "acl.enabled = true", join, fullACL(harness.Keys{"enabled": false}))
		add("dc1", `acl.mode = "enforce"`, join, fullACL(harness.Keys{"mode": "report"}))
		add("dc1", `acl.default_policy = "deny"`, join, fullACL(harness.Keys{"default_policy": "allow"}))
		add("dc1", "acl.enable_key_list_policy = true", join, fullACL(harness.Keys{"enable_key_list_policy": nil}))
		add("dc1", "acl.msp_disable_bootstrap = true", join, fullACL(harness.Keys{"msp_disable_bootstrap": nil}))
	}
	add("dc2", "primary_datacenter = ", g.byHand, fullACL(nil))
	add("dc2", "acl.down_policy = ", g.byHand, secondary, fullACL(harness.Keys{"down_policy": "allow"}))

	for a := range lines {
		harness.Must(t, a.Launch())
	}
	for a, line := range lines {
		wantRefusal(t, a, 0, line)
		wantNoData(t, a)
	}
	// This one starts alone, because it seems stricter to the others.
	mistyped := g.AddServer("mistyped")
	g.byHand(mistyped, smallLog, harness.Keys{"primary_datacenter": "dcl"}, fullACL(harness.Keys{"down_policy": "allow"}))
	harness.Must(t, mistyped.Launch())
	wantRefusal(t, mistyped, 0, `primary_datacenter = "dc1"`)
	wantNoData(t, mistyped)
	for _, a := range []*harness.Agent{g.first, second} {
		var peers []string
		if harness.Must(t, a.GetJSON("/v1/status/peers", &peers)); len(peers) != 1 {
			t.Errorf("the servers of %s are %v", a.Datacenter, peers)
		}
	}
}

// Three servers turn access control on as the guide says, and off again. One of them comes back in each state with a
// configuration that is behind.
func TestServerComesBackWithLessAccessControl(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	s1, s2, s3 := c.AddServer("s1"), c.AddServer("s2"), c.AddServer("s3")
	common := harness.Keys{"bootstrap_expect": 3, "reload_allow_lower_security": true}
	mode := func(mode string) harness.Keys {
		return harness.Keys{"acl": harness.Keys{"enabled": true, "default_policy": "deny", "mode": mode,
			"tokens": harness.Keys{"initial_management": harness.RootToken}}}
	}
	writes := func(a *harness.Agent, value string) {
		t.Helper()
		harness.Await(t, "a write at "+a.Name, func() error { _, err := a.Do("PUT", "/v1/kv/ext", []byte(value)); return err })
	}
	stop := func(a *harness.Agent) {
		t.Helper()
		_, err := a.Stop(syscall.SIGINT)
		harness.Must(t, err)
	}
	restart := func(settings harness.Keys, servers ...*harness.Agent) {
		t.Helper()
		for _, a := range servers {
			harness.Configure(t, a, common, smallLog, settings)
			if a.Pid() != 0 {
				stop(a)
			}
			harness.Must(t, a.Return())
			writes(a, "open")
		}
	}
	reload := func(settings harness.Keys, servers ...*harness.Agent) {
		t.Helper()
		for _, a := range servers {
			harness.Configure(t, a, common, smallLog, settings)
			harness.Await(t, "a reload of "+a.Name, func() error { _, err := a.Do("PUT", "/v1/agent/reload", nil); return err })
		}
	}
	refuses := func(settings harness.Keys, line string) {
		t.Helper()
		mark := s3.Log().Mark()
		harness.Configure(t, s3, common, smallLog, settings)
		harness.Must(t, s3.Launch())
		wantRefusal(t, s3, mark, line)
	}
	health := func(want string) {
		t.Helper()
		harness.Await(t, "health to say: "+want, func() error {
			r, err := c.CLI(c.Dir, "health", "-http-addr="+s1.Addr(harness.HTTPPort), "-token="+harness.RootToken)
			if err == nil && !strings.Contains(r.Stdout, want) {
				err = fmt.Errorf("%+v", r)
			}
			return err
		})
	}
	for _, a := range c.Agents() {
		a.Set(harness.SteadyLeader)
		harness.Configure(t, a, common, smallLog)
	}
	harness.Must(t, c.StartAll())
	writes(s1, "open")

	c.Token("a program has it already")
	restart(mode("report"), s1, s2, s3)
	c.Token(harness.RootToken)
	reload(mode("enforce"), s1)
	health(`s3 permits what the other servers refuse. Its configuration is missing: acl.mode = "enforce"`)
	harness.WantLog(t, s1, 0, `a server has less access control than the others.*server=s3`)
	stop(s3)
	reload(mode("enforce"), s2)
	awaitEnforcing(t, s1, s2)
	refuses(mode("report"), `acl.mode = "enforce"`) // it was away
	restart(mode("enforce"), s3)
	health("Everything is healthy")

	stop(s3)
	refuses(nil, "acl.enabled = true") // it has lost the block
	harness.Must(t, os.Remove(filepath.Join(s3.DataDir(), "raft", "access-control.json")))
	refuses(nil, "Nothing was changed") // and its data is from a release without that file
	writes(s1, guardedValue)
	harness.Must(t, os.RemoveAll(filepath.Join(s3.DataDir(), "raft")))
	refuses(nil, "acl.enabled = true") // and its data, but the leader still has it in the Raft configuration
	wantNoData(t, s3)
	restart(mode("enforce"), s3)
	harness.AwaitIdentity(t, s3) // a server without data may not turn access control off

	reload(mode("report"), s1, s2)
	restart(harness.Keys{"acl": harness.Keys{"enabled": false}}, s3)
	restart(nil, s1, s2, s3)
	c.Token("")
	writes(s3, "open")
}

// apiPaths returns the paths that stand in the source of the HTTP API, with the name "ext" where one follows.
func apiPaths(t *testing.T) (paths []string) {
	files, err := filepath.Glob("../../agent/httpapi/*.go")
	harness.Must(t, err)
	literal := regexp.MustCompile(`"(/v1/[a-z/-]+)"`)
	for _, file := range slices.DeleteFunc(files, func(f string) bool { return strings.HasSuffix(f, "_test.go") }) {
		text, err := os.ReadFile(file)
		harness.Must(t, err)
		for _, m := range literal.FindAllStringSubmatch(string(text), -1) {
			paths = append(paths, regexp.MustCompile(`/$`).ReplaceAllString(m[1], "/ext"))
		}
	}
	slices.Sort(paths)
	if paths = slices.Compact(paths); len(paths) < 120 {
		t.Fatalf("found only %d paths", len(paths))
	}
	return paths
}

// For each way to become a member, a client agent or another datacenter has less access control than the servers. A caller
// without a token tries all routes at all agents. He reads nothing of the cluster, and changes nothing.
func TestWeakerMemberOpensNothing(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	g := startGuarded(t)
	ownToken := harness.Keys{"tokens": harness.Keys{"agent": harness.RootToken}}
	closed := []*harness.Agent{g.first} // these also refuse their own paths
	client := func(name string, join func(*harness.Agent, ...harness.Keys), settings ...harness.Keys) *harness.Agent {
		a := g.AddClient(name)
		join(a, settings...)
		return a
	}
	client("no-block", g.byHand)
	for way, join := range map[string]func(*harness.Agent, ...harness.Keys){
		"by-hand": g.byHand, "join-token": g.withJoinToken, "auto-encrypt": g.withAutoEncrypt, "auto-config": g.withAutoConfig,
	} {
		for name, block := range map[string]harness.Keys{
			"reports": {"enabled": true, "mode": "report"},
			"allows":  {"enabled": true, "default_policy": "allow", "down_policy": "allow"},
		} {
			if way == "auto-encrypt" {
				maps.Copy(block, ownToken)
			}
			client(way+"-"+name, join, harness.Keys{"acl": block})
		}
	}
	client("auto-encrypt", g.withAutoEncrypt, harness.Keys{"acl": ownToken})
	closed = append(closed, client("join-token", g.withJoinToken),
		client("Auto.Config", g.withAutoConfig, harness.Keys{"node_meta": harness.Keys{"rack": "r7"}}))
	g.addDatacenter("open", false)
	g.addDatacenter("allows-all", false, harness.Keys{"primary_datacenter": "dc1",
		"acl": harness.Keys{"enabled": true, "default_policy": "allow"}})
	g.addDatacenter("reports", false, harness.Keys{"primary_datacenter": "dc1"}, fullACL(harness.Keys{"mode": "report",
		"enable_token_replication": true, "tokens": harness.Keys{"replication": harness.RootToken}}))
	area := g.addDatacenter("area", true)
	members := g.Agents()
	noToken := client("no-token", g.withAutoEncrypt)
	for _, a := range g.Agents()[1:] {
		harness.Must(t, a.Launch())
	}
	harness.WantLog(t, noToken, 0, `no server has issued a certificate.*lacks permission 'node:write'.*acl.tokens.agent`)
	noToken.Kill()
	g.root("POST", "/v1/operator/area", `{"PeerDatacenter":"area"}`)
	harness.Must(t, area.Ready())
	harness.Await(t, "the area", func() error {
		_, err := area.Do("POST", "/v1/operator/area", []byte(`{"PeerDatacenter":"dc1","RetryJoin":["`+g.first.IP+`"]}`))
		return err
	})
	for _, a := range members {
		harness.Must(t, a.Ready())
		harness.Await(t, a.Name+" to reach the data", func() error { _, err := a.Get("/v1/kv/ext?dc=dc1"); return err })
	}
	harness.Await(t, "the agent with auto_config to write its node with a token of its own", func() error {
		node, err := g.first.Get("/v1/catalog/node/Auto.Config")
		if err == nil && !bytes.Contains(node, []byte("r7")) {
			err = fmt.Errorf("%s", node)
		}
		return err
	})
	gone := client("gone", g.byHand)
	harness.Must(t, gone.Start())

	state := func() string {
		var all strings.Builder
		for _, path := range []string{
			"/v1/kv/?recurse", "/v1/catalog/node/ext", "/v1/catalog/services", "/v1/session/list", "/v1/query", "/v1/acl/policies", "/v1/acl/roles",
			"/v1/acl/auth-methods", "/v1/operator/autopilot/configuration", "/v1/operator/area", "/v1/event/list", "/v1/connect/ca/roots", "/v1/status/peers",
		} {
			fmt.Fprintf(&all, "%s: %s\n", path, g.root("GET", path, ""))
		}
		var tokens []struct{ AccessorID string }
		var secure struct {
			Datacenters []struct{ Plan *struct{ Target, API any } }
		}
		harness.Must(t, json.Unmarshal(g.root("GET", "/v1/acl/tokens", ""), &tokens))
		harness.Must(t, json.Unmarshal(g.root("GET", "/v1/operator/secure", ""), &secure))
		fmt.Fprintln(&all, tokens, secure.Datacenters[0].Plan)
		for _, pool := range []string{"local", "remote"} {
			ring, err := g.first.Keyring(pool)
			harness.Must(t, err)
			fmt.Fprintln(&all, ring)
		}
		return all.String()
	}
	before := state()
	gone.Kill()

	// These end the agent that is asked, or its answer does not end.
	left := []string{"/v1/agent/leave", "/v1/agent/monitor", "/v1/agent/metrics/stream"}
	bodies := map[string]string{
		"/v1/operator/secure": `{"Target":"strict","API":"https"}`, "/v1/operator/keyring": `{"Key":"` + harness.OtherGossipKey + `"}`,
		"/v1/catalog/register": `{"Node":"ext","Address":"10.0.0.8"}`, "/v1/catalog/deregister": `{"Node":"ext"}`,
		"/v1/agent/service/register": `{"Name":"other"}`, "/v1/txn": `[{"KV":{"Verb":"delete","Key":"ext"}}]`,
		"/v1/query": `{"Name":"q","Service":{"Service":"ext"}}`, "/v1/operator/area": `{"PeerDatacenter":"dc9"}`,
		"/v1/acl/token": `{}`, "/v1/acl/policy": `{"Name":"p"}`, "/v1/acl/role": `{"Name":"r"}`,
		"/v1/operator/autopilot/configuration": `{"MaxTrailingLogs":1}`, "/v1/authority/join-token": `{}`,
	}
	paths := slices.DeleteFunc(apiPaths(t), func(path string) bool { return slices.Contains(left, path) })
	g.Token("")
	var callers sync.WaitGroup
	for _, a := range members {
		callers.Go(func() {
			for _, path := range paths {
				for _, method := range []string{"GET", "PUT", "POST", "DELETE"} {
					answer, _ := a.Do(method, path+"?dc=dc1&stale", []byte(bodies[path]))
					isArchive := bytes.HasPrefix(answer, []byte("\x1f\x8b"))
					if text := string(answer); isArchive || strings.Contains(text, harness.RootToken) || strings.Contains(text, guardedValue) ||
						strings.Contains(text, "Z3VhcmRlZC") {
						t.Errorf("%s %s at %s: %.300q", method, path, a.Name, text)
					}
				}
			}
			// These need no ?dc to reach the other datacenters, or act through gossip.
			var requests [][2]string
			if a.Server {
				requests = append(requests, [2]string{"PUT", "/v1/operator/secure"})
			}
			if a.Datacenter == "dc1" {
				requests = append(requests, [2]string{"PUT", "/v1/agent/force-leave/gone"})
			}
			if a.Server && a != area {
				requests = append(requests, [2]string{"PUT", "/v1/agent/force-leave/s1.dc1?wan&prune"})
			}
			if a != area {
				requests = append(requests, [2]string{"POST", "/v1/operator/keyring"}, [2]string{"PUT", "/v1/operator/keyring/rotate"},
					[2]string{"GET", "/v1/operator/keyring?local-only=true"})
			}
			if slices.Contains(closed, a) {
				requests = append(requests, [2]string{"GET", "/v1/agent/self"}, [2]string{"PUT", "/v1/agent/token/agent_recovery"})
			}
			for _, r := range requests {
				wantForbidden(t, a, r[0], r[1], bodies[r[1]])
			}
		})
	}
	callers.Wait()
	g.Token(harness.RootToken)
	if after := state(); after != before {
		t.Errorf("the state was and is\n%s\n%s", before, after)
	}
	t.Logf("%d paths with 4 methods at %d agents", len(paths), len(members))
}
