package access

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/hashicorp/go-msgpack/v2/codec"

	"lictor/agent/acl/introtoken/tokentest"
	"lictor/rpc/wire"
	"lictor/test/harness"
)

// This file has the ways to withdraw a right, and withdrawn_answers_test.go the ways to answer. Each pair is tried at a server and
// at a client of the primary and of a secondary datacenter, and from one datacenter to the other. The long tests add a
// secondary datacenter with token replication.

// Each answer has the word "vault" for a caller with wideRules, and not for one with narrowRules.
const (
	wideRules = `node_prefix "" { policy = "read" } service_prefix "" { policy = "write" } key_prefix "" { policy = "read" }
		event_prefix "" { policy = "read" } agent_prefix "" { policy = "read" } session_prefix "" { policy = "read" } acl = "read"`
	narrowRules = `node_prefix "" { policy = "read" } service_prefix "" { policy = "write" } key_prefix "" { policy = "read" }
		event_prefix "" { policy = "read" } node "vault" { policy = "deny" } service "vault" { policy = "deny" }
		key_prefix "vault" { policy = "deny" } event "vault" { policy = "deny" }`
)

// grant is a right that a caller has, with the way to withdraw it.
type grant struct {
	token      string // that the caller sends
	agentToken string // the default token of the agents, for DNS and pages; the same as token if it is ""
	queryToken string // that the prepared queries have
	withdraw   func()
}

type withdrawal struct {
	name  string
	grant func(w *vaults) grant
	// hits reports whether the withdrawal concerns a way to answer at a place. If it is nil, it concerns all.
	hits func(answerWay, askedAt) bool
	// everybody means that waiting queries of other tokens may end, too.
	everybody bool
}

var tokenDeleted = withdrawal{name: "the token is deleted", grant: func(w *vaults) grant {
	token := w.token(harness.Keys{"Policies": w.policy()})
	return grant{token: token.SecretID, withdraw: func() { w.do(w.east, "DELETE", "acl/token/"+token.AccessorID, nil, nil) }}
}}

var policyNarrowed = withdrawal{name: "the policy denies one name", grant: func(w *vaults) grant {
	policy := w.policy()
	return grant{token: w.token(harness.Keys{"Policies": policy}).SecretID,
		withdraw: func() { w.changePolicy(policy, harness.Keys{"Rules": narrowRules}) }}
}}

var otherWithdrawals = []withdrawal{
	tokenDeleted,
	{name: "the token loses its policy", grant: func(w *vaults) grant {
		token := w.token(harness.Keys{"Policies": w.policy()})
		return grant{token: token.SecretID, withdraw: func() { w.do(w.east, "PUT", "acl/token/"+token.AccessorID, harness.Keys{}, nil) }}
	}},
	{name: "the holder logs out", grant: func(w *vaults) grant {
		_, secret := w.login()
		return grant{token: secret, withdraw: func() { w.do(w.east, "POST", "acl/logout?token="+secret, nil, nil) }}
	}},
	{name: "the auth method is deleted", grant: func(w *vaults) grant {
		method, secret := w.login()
		return grant{token: secret, withdraw: func() { w.do(w.east, "DELETE", "acl/auth-method/"+method, nil, nil) }}
	}},
	{name: "the policy is deleted", grant: func(w *vaults) grant {
		policy := w.policy()
		withdraw := func() { w.do(w.east, "DELETE", "acl/policy/"+policy[0].ID, nil, nil) }
		return grant{token: w.token(harness.Keys{"Policies": policy}).SecretID, withdraw: withdraw}
	}},
	{name: "the role loses its policy", grant: func(w *vaults) grant {
		role := w.role()
		withdraw := func() { w.do(w.east, "PUT", "acl/role/"+role[0].ID, harness.Keys{"Name": role[0].Name}, nil) }
		return grant{token: w.token(harness.Keys{"Roles": role}).SecretID, withdraw: withdraw}
	}},
	{name: "the role is deleted", grant: func(w *vaults) grant {
		role := w.role()
		withdraw := func() { w.do(w.east, "DELETE", "acl/role/"+role[0].ID, nil, nil) }
		return grant{token: w.token(harness.Keys{"Roles": role}).SecretID, withdraw: withdraw}
	}},
	{name: "the anonymous token loses its policy", grant: func(w *vaults) grant {
		path := "acl/token/" + wire.ACLAnonymousAccessor
		w.do(w.east, "PUT", path, harness.Keys{"Policies": w.policy()}, nil)
		return grant{withdraw: func() { w.do(w.east, "PUT", path, harness.Keys{}, nil) }}
	}},
	{name: "the agents get another token for DNS", hits: func(way answerWay, _ askedAt) bool { return way.dns }, grant: func(w *vaults) grant {
		withdraw := func() { w.setAgentTokens("dns", w.token(harness.Keys{}).SecretID) }
		return grant{agentToken: w.token(harness.Keys{"Policies": w.policy()}).SecretID, withdraw: withdraw}
	}},
	{name: "a reload gives the agents another default token", grant: func(w *vaults) grant {
		return grant{agentToken: w.token(harness.Keys{"Policies": w.policy()}).SecretID, withdraw: func() {
			w.defaultToken = w.token(harness.Keys{}).SecretID
			w.setMode("enforce", w.agents...)
		}}
	}},
	{name: "the policy of the anonymous token denies one name", grant: func(w *vaults) grant {
		policy := w.policy()
		w.do(w.east, "PUT", "acl/token/"+wire.ACLAnonymousAccessor, harness.Keys{"Policies": policy}, nil)
		return grant{withdraw: func() { w.changePolicy(policy, harness.Keys{"Rules": narrowRules}) }}
	}},
	{name: "the visitor logs out of the pages", hits: func(way answerWay, _ askedAt) bool { return way.loggedIn }, grant: func(w *vaults) grant {
		return grant{token: w.token(harness.Keys{"Policies": w.policy()}).SecretID, agentToken: w.token(harness.Keys{}).SecretID, withdraw: func() {
			for _, logOut := range w.logouts {
				harness.Must(w.t, logOut())
			}
		}}
	}},
	{name: "the token of a prepared query is deleted", hits: isQuery, grant: func(w *vaults) grant {
		token := w.token(harness.Keys{"Policies": w.policy()})
		return grant{queryToken: token.SecretID, withdraw: func() { w.do(w.east, "DELETE", "acl/token/"+token.AccessorID, nil, nil) }}
	}},
	{name: "a prepared query loses its token", hits: isQuery, grant: func(w *vaults) grant {
		return grant{queryToken: w.token(harness.Keys{"Policies": w.policy()}).SecretID, withdraw: func() { w.makeQueries("") }}
	}},
	{name: "a prepared query with a token is deleted", hits: isQuery, grant: func(w *vaults) grant {
		return grant{queryToken: w.token(harness.Keys{"Policies": w.policy()}).SecretID, withdraw: w.deleteQueries}
	}},
	{name: "report mode ends on the servers", everybody: true, hits: serversDecide, grant: func(w *vaults) grant {
		w.setMode("report", w.servers...)
		return grant{withdraw: func() { w.setMode("enforce", w.servers...) }}
	}},
	{name: "a snapshot is restored with its tokens", everybody: true, grant: func(w *vaults) grant {
		token := w.token(harness.Keys{})
		snapshot, err := w.east.Get("/v1/snapshot")
		harness.Must(w.t, err)
		w.do(w.east, "PUT", "acl/token/"+token.AccessorID, harness.Keys{"Policies": w.policy()}, nil)
		return grant{token: token.SecretID, withdraw: func() {
			_, err := w.east.Do("PUT", "/v1/snapshot?acl", snapshot)
			harness.Must(w.t, err)
		}}
	}},
}

// withdrawalsOfEachKind has one withdrawal for each way in which an agent learns of it.
var withdrawalsOfEachKind = []withdrawal{
	policyNarrowed,
	{name: "the policy is limited to the other datacenter", hits: fromWest, grant: func(w *vaults) grant {
		policy := w.policy()
		withdraw := func() { w.changePolicy(policy, harness.Keys{"Rules": wideRules, "Datacenters": []string{"dc1"}}) }
		return grant{token: w.token(harness.Keys{"Policies": policy}).SecretID, withdraw: withdraw}
	}},
	{name: "the policy of a prepared query denies one name", hits: isQuery, grant: func(w *vaults) grant {
		policy := w.policy()
		return grant{queryToken: w.token(harness.Keys{"Policies": policy}).SecretID,
			withdraw: func() { w.changePolicy(policy, harness.Keys{"Rules": narrowRules}) }}
	}},
	{name: "the agents get another default token", grant: func(w *vaults) grant {
		withdraw := func() { w.setAgentTokens("default", w.token(harness.Keys{}).SecretID) }
		return grant{agentToken: w.token(harness.Keys{"Policies": w.policy()}).SecretID, withdraw: withdraw}
	}},
	{name: "report mode ends", everybody: true, grant: func(w *vaults) grant {
		w.setMode("report", w.agents...)
		return grant{withdraw: func() { w.setMode("enforce", w.agents...) }}
	}},
}

// withdrawalsWithReplication concern only the datacenter that has copies of the tokens.
var withdrawalsWithReplication = []withdrawal{
	{name: "a local token is deleted", hits: inNorth, grant: func(w *vaults) grant {
		policy := w.policy()
		harness.Await(w.t, "the copy of a policy", func() error { _, err := w.north.Get("/v1/acl/policy/" + policy[0].ID); return err })
		var token wire.ACLToken
		w.do(w.north, "PUT", "acl/token", harness.Keys{"Policies": policy, "Local": true}, &token)
		return grant{token: token.SecretID, withdraw: func() { w.do(w.north, "DELETE", "acl/token/"+token.AccessorID, nil, nil) }}
	}},
	{name: "a token gets another identity with the same hash", hits: dnsInNorth, grant: func(w *vaults) grant {
		token := w.token(harness.Keys{"ServiceIdentities": webAsService})
		withdraw := func() {
			w.do(w.east, "PUT", "acl/token/"+token.AccessorID, harness.Keys{"NodeIdentities": webAsNode}, nil)
		}
		return grant{token: token.SecretID, withdraw: withdraw}
	}},
	{name: "a role gets another identity with the same hash", hits: dnsInNorth, grant: func(w *vaults) grant {
		role := make([]wire.ACLLink, 1)
		w.do(w.east, "PUT", "acl/role", harness.Keys{"Name": newName(), "ServiceIdentities": webAsService}, &role[0])
		return grant{token: w.token(harness.Keys{"Roles": role}).SecretID, withdraw: func() {
			w.do(w.east, "PUT", "acl/role/"+role[0].ID, harness.Keys{"Name": role[0].Name, "NodeIdentities": webAsNode}, nil)
		}}
	}},
	{name: "a policy gets other datacenters with the same hash", hits: inNorth, grant: func(w *vaults) grant {
		policy := w.policy()
		limitTo := func(dcs ...string) { w.changePolicy(policy, harness.Keys{"Rules": wideRules, "Datacenters": dcs}) }
		limitTo("dc3", "b")
		return grant{token: w.token(harness.Keys{"Policies": policy}).SecretID, withdraw: func() { limitTo("dc3b") }}
	}},
	{name: "the secondary restores a snapshot with a deleted token", everybody: true, hits: inNorth, grant: func(w *vaults) grant {
		g := tokenDeleted.grant(w)
		return grant{token: g.token, withdraw: func() {
			snapshot, err := w.north.Get("/v1/snapshot")
			harness.Must(w.t, err)
			g.withdraw()
			harness.Await(w.t, "the copy of a token to be deleted", func() error {
				_, err := w.north.Get("/v1/kv/vault?token=" + g.token)
				return wantHidden(err == nil, nil)
			})
			_, err = w.north.Do("PUT", "/v1/snapshot?acl", snapshot)
			harness.Must(w.t, err)
		}}
	}},
}

// A service identity may read all nodes, and a node identity only its own.
var (
	webAsService = []harness.Keys{{"ServiceName": "web", "Datacenters": []string{"dc3"}}}
	webAsNode    = []harness.Keys{{"NodeName": "web", "Datacenter": "dc3"}}
)

var expiry = withdrawal{name: "the token expires", grant: func(w *vaults) grant {
	lifetime := "62s" // no token lives less than a minute
	if harness.Race {
		lifetime = "2m" // all answers have to be opened before the token expires
	}
	token := w.token(harness.Keys{"Policies": w.policy(), "ExpirationTTL": lifetime})
	// Real time: the lifetime of the token.
	return grant{token: token.SecretID, withdraw: func() { time.Sleep(time.Until(*token.ExpirationTime)) }}
}}

func isQuery(way answerWay, _ askedAt) bool { return way.query }

func serversDecide(way answerWay, at askedAt) bool { return !way.local || at.server }

func inNorth(_ answerWay, at askedAt) bool { return at.north }

func dnsInNorth(way answerWay, at askedAt) bool { return way.dns && inNorth(way, at) }

func fromWest(way answerWay, at askedAt) bool { return way.failover || at.west || at.north }

// When a right is withdrawn, no cache has what it has permitted, and nobody goes on waiting with it.
func TestAnswersEndWithTheirRights(t *testing.T) {
	t.Parallel()
	newVaults(t, false).try(withdrawalsOfEachKind...)
}

func TestAnswersEndWithTheirRightsHoweverWithdrawn(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	t.Run("by a write", func(t *testing.T) {
		t.Parallel()
		newVaults(t, true).try(slices.Concat(withdrawalsOfEachKind, otherWithdrawals)...)
	})
	t.Run("with replication", func(t *testing.T) { t.Parallel(); newVaults(t, true).try(withdrawalsWithReplication...) })
	t.Run("by time", func(t *testing.T) { t.Parallel(); newVaults(t, true).try(expiry) })
}

// A query that may no longer see its instances asks the datacenter of its failover. If that is down, the query fails, and a cache
// keeps its answer after a failure. But it must not keep the instances that the token has lost.
func TestAnswersEndWhileTheFailoverIsDown(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	w := newVaults(t, false)
	g := policyNarrowed.grant(w)
	w.do(w.east, "PUT", "catalog/register", harness.Keys{"Node": "vault", "Address": "10.0.0.1", "Service": harness.Keys{"Service": "safe"}}, nil)
	w.do(w.east, "POST", "query", harness.Keys{"Name": "safe", "Token": g.token,
		"Service": harness.Keys{"Service": "safe", "Failover": harness.Keys{"Datacenters": []string{"dc2"}}}}, nil)
	var open []openAnswer
	for _, at := range w.places[:2] {
		for i, cacheControl := range []string{"max-age=0, stale-if-error=3600", "max-age=3600"} {
			caller, path := asker{ctx: t.Context(), client: http.DefaultClient, at: at}, fmt.Sprint("/v1/query/safe/execute?cached&limit=", i+1)
			ended, err := repeated(path, cacheControl)(caller)
			harness.Must(t, err)
			open = append(open, openAnswer{cacheControl + " at " + at.agent.Name, ended})
		}
	}
	w.west.Kill()
	g.withdraw()
	harness.Must(t, open[0].ended()) // this request asks the leader, so nothing delays the new rights
	for _, answer := range open {
		harness.Await(t, answer.name+" to end", answer.ended)
	}
}

// The RPC port of a server sends no line of the log after the token of the stream was deleted.
func TestLogOverRPCEndsWithItsToken(t *testing.T) {
	t.Parallel()
	server, _ := startWithACLs(t)
	w := &vaults{t: t, east: server}
	token := w.token(harness.Keys{"Policies": w.policy()})
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(server.IP)}} // only servers may call the method
	conn, err := dialer.Dial("tcp", server.Addr("8300"))
	harness.Must(t, err)
	defer conn.Close()
	harness.Must(t, conn.SetDeadline(time.Now().Add(harness.Patience)))
	_, err = conn.Write([]byte{0})
	harness.Must(t, err)
	out, in := codec.NewEncoder(conn, &codec.MsgpackHandle{}), codec.NewDecoder(conn, &codec.MsgpackHandle{})
	harness.Must(t, out.Encode(harness.Keys{"ServiceMethod": wire.MethodAgentMonitor, "Seq": 1}))
	harness.Must(t, out.Encode(harness.Keys{"LogLevel": "INFO", "Token": token.SecretID}))
	readUntil := func(text string) error {
		for {
			var frame struct{ Log, Error string }
			if err := in.Decode(&frame); err != nil || strings.Contains(frame.Log, text) {
				return err
			}
			if frame.Error != "" {
				return errors.New(frame.Error)
			}
		}
	}
	harness.Must(t, readUntil("")) // the header of the reply
	w.do(server, "PUT", "agent/token/dns", harness.Keys{"Token": harness.RootToken}, nil)
	harness.Must(t, readUntil("slot=dns"))
	w.do(server, "DELETE", "acl/token/"+token.AccessorID, nil, nil)
	w.do(server, "PUT", "agent/token/agent", harness.Keys{"Token": harness.RootToken}, nil)
	if err := readUntil("slot=agent"); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the stream goes on: %v", err)
	}
}

// vaults is a cluster of two or three datacenters with the same data. dc1 is the primary. dc2 has no copies of the tokens. dc3 has
// copies, and its agents use neither streams nor dns_config.use_cache.
type vaults struct {
	t                 *testing.T
	east, west, north *harness.Agent // the servers of dc1, dc2 and dc3; north may be nil
	servers, agents   []*harness.Agent
	places            []askedAt
	ways              []answerWay
	defaultToken      string         // in the configuration files
	logouts           []func() error // one for each visitor of the pages
}

// newVaults starts the cluster. If large is set, the cluster has dc3, and moreAnswerWays are tried too.
func newVaults(t *testing.T, large bool) *vaults {
	c := harness.NewChecked(t)
	c.Token(harness.RootToken)
	w := &vaults{t: t, east: c.AddServer("east"), west: c.AddServer("west")}
	eastClient, westClient := c.AddClient("east-client"), c.AddClient("west-client")
	w.servers, w.ways = []*harness.Agent{w.east, w.west}, answerWays
	w.places = []askedAt{
		{agent: w.east, server: true}, {agent: eastClient},
		{agent: w.west, server: true, west: true}, {agent: westClient, west: true},
		{agent: w.east, server: true, west: true, dc: "dc2"}, {agent: eastClient, west: true, dc: "dc2"},
	}
	w.west.Set(harness.Keys{"datacenter": "dc2", "retry_join_wan": []string{w.east.IP}, "retry_interval_wan": "200ms"})
	westClient.Set(harness.Keys{"datacenter": "dc2"})
	if large {
		w.addNorth(c)
		w.ways = slices.Concat(answerWays, moreAnswerWays)
	}
	w.agents = c.Agents()
	for _, a := range w.agents {
		w.configure(a, "enforce")
		harness.Must(t, a.Launch())
	}
	for _, a := range w.agents {
		harness.Must(t, a.Ready())
	}
	for _, a := range w.agents {
		harness.Await(t, a.Name+" to take a service", func() error {
			_, err := a.Do("PUT", "/v1/agent/service/register", []byte(`{"Name":"vault"}`))
			return err
		})
		harness.Await(t, a.Name+" to reach dc2", func() error { _, err := a.Do("PUT", "/v1/kv/ready?dc=dc2", nil); return err })
	}
	addresses := map[string]string{"vault": "10.0.0.1", "open": "10.0.0.2"}
	register := func(at *harness.Agent, node, service string) {
		w.do(at, "PUT", "catalog/register", harness.Keys{"Node": node, "Address": addresses[node],
			"Service": harness.Keys{"Service": service, "Port": 1}, "Check": harness.Keys{"Name": service, "ServiceID": service, "Status": "warning"}}, nil)
	}
	for _, server := range w.servers {
		register(server, "vault", "db")
		register(server, "open", "db")
		register(server, "open", "vault")
		w.do(server, "PUT", "session/create", harness.Keys{"Node": "vault", "NodeChecks": []string{}}, nil)
		w.do(server, "PUT", "kv/vault", "x", nil)
		w.do(server, "PUT", "kv/vault-large", strings.Repeat("x", 32<<10), nil)
	}
	register(w.west, "vault", "only-west")
	w.do(w.east, "PUT", "acl/role", harness.Keys{"Name": "vault"}, nil)
	for _, a := range w.agents { // an agent does not get the events from before its join
		w.do(a, "PUT", "event/fire/vault?node=^"+a.Name+"$", nil, nil)
	}
	return w
}

func (w *vaults) addNorth(c *harness.Cluster) {
	w.north = c.AddServer("north")
	client := c.AddClient("north-client")
	for _, a := range []*harness.Agent{w.north, client} {
		a.Set(harness.Keys{"datacenter": "dc3", "use_streaming_backend": false})
	}
	w.north.Set(harness.Keys{"retry_join_wan": []string{w.east.IP}, "retry_interval_wan": "200ms"})
	w.servers = append(w.servers, w.north)
	w.places = append(w.places, askedAt{agent: w.north, server: true, north: true}, askedAt{agent: client, north: true})
}

func (w *vaults) configure(a *harness.Agent, mode string) {
	tokens := harness.Keys{"agent": harness.RootToken, "default": w.defaultToken}
	north := strings.HasPrefix(a.Name, "north")
	all := harness.Keys{
		"primary_datacenter": "dc1", "dns_config": harness.Keys{"use_cache": !north}, "ui_config": harness.Keys{"enabled": true},
		"limits": harness.Keys{"http_max_conns_per_client": 1000},
		"acl": harness.Keys{"enabled": true, "default_policy": "deny", "mode": mode, "token_ttl": "500ms", "tokens": tokens,
			"enable_token_replication": north},
	}
	switch a {
	case w.east:
		all["bootstrap_expect"], all["connect"], tokens["initial_management"] = 1, harness.Keys{"enabled": true}, harness.RootToken
	case w.west, w.north:
		all["bootstrap_expect"], tokens["replication"] = 1, harness.RootToken
	}
	harness.Configure(w.t, a, all)
}

func (w *vaults) setMode(mode string, agents ...*harness.Agent) {
	for _, a := range agents {
		w.configure(a, mode)
		if out, err := a.CLI(a.Dir, "reload", "-allow-lower-security"); err != nil || out.Code != 0 {
			w.t.Fatalf("reload of %s: %+v, %v", a.Name, out, err)
		}
	}
}

func (w *vaults) setAgentTokens(slot, secret string) {
	for _, a := range w.agents {
		w.do(a, "PUT", "agent/token/"+slot, harness.Keys{"Token": secret}, nil)
	}
}

// do sends a request with the management token. body and into may be nil.
func (w *vaults) do(a *harness.Agent, method, path string, body, into any) {
	w.t.Helper()
	var sent []byte
	if body != nil {
		sent, _ = json.Marshal(body)
	}
	out, err := a.Do(method, "/v1/"+path, sent)
	if err == nil && into != nil {
		err = json.Unmarshal(out, into)
	}
	if err != nil {
		w.t.Fatalf("%s %s at %s: %v", method, path, a.Name, err)
	}
}

func newName() string { return strings.ToLower(rand.Text()) }

// policy makes a policy with wideRules.
func (w *vaults) policy() []wire.ACLLink {
	made := make([]wire.ACLLink, 1)
	w.do(w.east, "PUT", "acl/policy", harness.Keys{"Name": newName(), "Rules": wideRules}, &made[0])
	return made
}

func (w *vaults) changePolicy(policy []wire.ACLLink, fields harness.Keys) {
	fields["Name"] = policy[0].Name
	w.do(w.east, "PUT", "acl/policy/"+policy[0].ID, fields, nil)
}

// role makes a role with wideRules.
func (w *vaults) role() []wire.ACLLink {
	made := make([]wire.ACLLink, 1)
	w.do(w.east, "PUT", "acl/role", harness.Keys{"Name": newName(), "Policies": w.policy()}, &made[0])
	return made
}

func (w *vaults) token(fields harness.Keys) (made wire.ACLToken) {
	w.do(w.east, "PUT", "acl/token", fields, &made)
	return made
}

// login makes an auth method, and gets a token with wideRules from it.
func (w *vaults) login() (method, secret string) {
	method, key := newName(), tokentest.NewKey(w.t)
	w.do(w.east, "PUT", "acl/auth-method", harness.Keys{"Name": method, "Type": "jwt", "TokenLocality": "global", "Config": harness.Keys{
		"JWTValidationPubKeys": []string{tokentest.PublicPEM(w.t, key)}, "JWTSupportedAlgs": []string{"ES256"},
	}}, nil)
	w.do(w.east, "PUT", "acl/binding-rule", harness.Keys{"AuthMethod": method, "BindType": "role", "BindName": w.role()[0].Name}, nil)
	jwt := tokentest.Sign(w.t, jose.ES256, key, tokentest.Claims{"sub": "me", "iat": time.Now().Unix(), "exp": time.Now().Add(time.Hour).Unix()})
	var made wire.ACLToken
	w.do(w.east, "POST", "acl/login", harness.Keys{"AuthMethod": method, "BearerToken": jwt}, &made)
	return method, made.SecretID
}

// makeQueries replaces the prepared queries.
func (w *vaults) makeQueries(token string) {
	w.deleteQueries()
	for _, server := range w.servers {
		w.do(server, "POST", "query", harness.Keys{"Name": "db", "Token": token, "Service": harness.Keys{"Service": "db"}}, nil)
	}
	failover := harness.Keys{"Service": "only-west", "Failover": harness.Keys{"Datacenters": []string{"dc2"}}}
	w.do(w.east, "POST", "query", harness.Keys{"Name": "failover", "Token": token, "Service": failover}, nil)
}

func (w *vaults) deleteQueries() {
	for _, server := range w.servers {
		var all []struct{ ID string }
		w.do(server, "GET", "query", nil, &all)
		for _, q := range all {
			w.do(server, "DELETE", "query/"+q.ID, nil, nil)
		}
	}
}

// try tries each withdrawal with all ways to answer.
func (w *vaults) try(all ...withdrawal) {
	for _, how := range all {
		began := time.Now()
		cases, err := w.withdraw(how)
		if err != nil {
			harness.FailSince(w.t, began, fmt.Errorf("%s: %w", how.name, err))
		}
		w.t.Logf("%s: %d cases", how.name, cases)
	}
}

// headStart is the time in which a request must begin to wait. Nothing shows that from outside, and a request that begins after the
// withdrawal rightly goes on waiting.
const headStart = time.Second

// withdraw opens each answer that the withdrawal concerns, withdraws the right, and waits until all of them have ended.
func (w *vaults) withdraw(how withdrawal) (cases int, err error) {
	ctx, cancel := context.WithCancel(w.t.Context())
	defer cancel()
	client := &http.Client{Transport: &http.Transport{}}
	defer client.CloseIdleConnections()
	if w.defaultToken != "" { // from an earlier withdrawal
		w.defaultToken = ""
		w.setMode("enforce", w.agents...)
	}
	g := how.grant(w)
	w.logouts = nil
	w.setAgentTokens("dns", "")
	w.setAgentTokens("default", cmp.Or(g.agentToken, g.token))
	w.makeQueries(g.queryToken)

	var open []openAnswer
	var bystanders []<-chan error
	for _, way := range w.ways {
		for _, at := range w.places {
			concerned := how.hits == nil || how.hits(way, at)
			if !concerned || !way.existsAt(at) || way.needsToken && g.token == "" {
				continue
			}
			answer := openAnswer{name: fmt.Sprintf("%s at %s %s", way.name, at.agent.Name, at.dc)}
			harness.Await(w.t, how.name+": "+answer.name+" to answer before", func() (err error) {
				answer.ended, err = way.open(asker{ctx, client, at, g.token, &w.logouts})
				return err
			})
			open = append(open, answer)
		}
	}
	for _, at := range w.places {
		done, err := asker{ctx, client, at, harness.RootToken, nil}.wait("/v1/kv/vault")
		harness.Must(w.t, err)
		bystanders = append(bystanders, done)
	}
	cases = len(open)
	time.Sleep(headStart) // real time: see headStart
	g.withdraw()

	faults := []error{harness.Poll("the answers to end", func() error {
		var goOn []error
		open = slices.DeleteFunc(open, func(a openAnswer) bool {
			err := a.ended()
			if err != nil {
				goOn = append(goOn, fmt.Errorf("%s: %w", a.name, err))
			}
			return err == nil
		})
		return errors.Join(goOn...)
	})}
	for i, done := range bystanders {
		if len(done) > 0 && !how.everybody {
			faults = append(faults, fmt.Errorf("the query of another token at %s has ended, too", w.places[i].agent.Name))
		}
	}
	return cases, errors.Join(faults...)
}

// openAnswer is an answer that an agent keeps, or a request that waits. ended returns nil once it has ended.
type openAnswer struct {
	name  string
	ended func() error
}
