package advice

import (
	"crypto/ed25519"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/miekg/dns"

	"lictor/test/harness"
)

// aclOperator follows advice about ACL tokens on one agent.
type aclOperator struct {
	t         *testing.T
	c         *harness.Cluster
	a         *harness.Agent
	tokenFile string       // "" for no token
	acl       harness.Keys // the agent's acl block
}

func newACLOperator(t *testing.T, c *harness.Cluster, a *harness.Agent) *aclOperator {
	if a.Server {
		a.Set(harness.Keys{"bootstrap_expect": 1})
	}
	return &aclOperator{t: t, c: c, a: a, acl: harness.Keys{}}
}

// as returns an operator who has the token in a file.
func (o aclOperator) as(tokenFile string) *aclOperator {
	o.tokenFile = tokenFile
	return &o
}

// await repeats a command until it has the exit status code and its output matches want. It returns the output.
func (o *aclOperator) await(code int, want string, line ...string) (out string) {
	o.t.Helper()
	args := strings.Fields(strings.Join(line, " "))
	words := 0
	for words < len(args) && regexp.MustCompile(`^(acl|kv|get|put|token|policy|create|update|delete|read|list|bootstrap|whoami|report|suggest|`+
		`set-agent-token|templated-policy|auth-method|snapshot|save|restore|catalog|nodes)$`).MatchString(args[words]) {
		words++
	}
	flags := []string{"-http-addr=" + o.a.Addr(harness.HTTPPort)}
	if o.tokenFile != "" {
		flags = append(flags, "-token-file="+o.tokenFile)
	}
	args = append(append(args[:words:words], flags...), args[words:]...)
	harness.Await(o.t, fmt.Sprintf("%q to exit with %d and print %q", args, code, want), func() error {
		r, err := o.c.CLI(o.c.Dir, args...)
		if out = r.Stdout + r.Stderr; err == nil && (r.Code != code || !regexp.MustCompile(want).MatchString(out)) {
			err = fmt.Errorf("exit status %d: %s", r.Code, out)
		}
		return err
	})
	return out
}

// follow runs the command "lictor NAME" of a message.
func (o *aclOperator) follow(message, name string, replacements ...string) string {
	o.t.Helper()
	return o.await(0, "", advisedCommand(o.t, message, name, replacements...)...)
}

// set writes a setting such as acl.tokens.agent, or removes it if value is nil.
func (o *aclOperator) set(key string, value any) {
	block, names := o.acl, strings.Split(strings.TrimPrefix(key, "acl."), ".")
	if len(names) == 2 {
		block = harness.Keys{}
		o.acl[names[0]] = block
	}
	if name := names[len(names)-1]; value == nil {
		delete(block, name)
	} else {
		block[name] = value
	}
	harness.Configure(o.t, o.a, harness.Keys{"acl": o.acl})
}

// restart starts the agent with its present settings, and returns the mark at which the new log begins.
func (o *aclOperator) restart() (mark int) {
	o.t.Helper()
	if !o.a.Exited() {
		_, err := o.a.Stop(syscall.SIGTERM)
		harness.Must(o.t, err)
	}
	mark = o.a.Log().Mark()
	harness.Must(o.t, o.a.Launch())
	return mark
}

// logged waits for a line of the log.
func (o *aclOperator) logged(mark int, fragment string) string {
	o.t.Helper()
	line, err := o.a.Log().Wait(mark, ".*"+fragment+".*")
	harness.Must(o.t, err)
	return line
}

func (o *aclOperator) neverLogged(mark int, fragment string) {
	o.t.Helper()
	if log := o.a.Log().Since(mark); strings.Contains(log, fragment) {
		o.t.Errorf("the log still says %q:\n%s", fragment, log)
	}
}

func (o *aclOperator) write(name, text string) string {
	harness.Must(o.t, os.WriteFile(filepath.Join(o.c.Dir, name), []byte(text), 0o600))
	return name
}

func (o *aclOperator) secret(file string) string {
	b, err := os.ReadFile(filepath.Join(o.c.Dir, file))
	harness.Must(o.t, err)
	return strings.TrimSpace(string(b))
}

const unknownSecret = "11111111-2222-3333-4444-555555555555"

// createNodeToken matches the command for the token of a node, among the steps after the bootstrap.
const createNodeToken = `acl token create -node-identity=\S+`

const aclSetting = `[Ss]et "?(acl\.[a-z_.]+[a-z])`

// The messages lead from a cluster without access control to one with tokens, and back.
func TestACLFirstDay(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	nobody, client := newACLOperator(t, c, c.AddServer("s1")), newACLOperator(t, c, c.AddClient("c1"))
	harness.Must(t, nobody.a.Start())
	client.set("acl.enabled", true)
	client.set("acl.default_policy", "deny")
	harness.Must(t, client.a.Launch())

	// The server has no access control.
	client.await(1, "Permission denied", "acl set-agent-token default x")
	key := advised(t, client.logged(0, "the servers have no access control"), aclSetting)
	if other := advised(t, nobody.await(1, "To turn on", "acl bootstrap"), aclSetting); other != key {
		t.Errorf("the client advises %s, and the command %s", key, other)
	}
	nobody.set(key, true)
	mark := nobody.restart()
	warning := nobody.logged(mark, "turns access control on")
	nobody.set(advised(t, warning, aclSetting), advised(t, warning, `to "(\w+)"`))
	mark = nobody.restart()
	line := nobody.logged(mark, "no management token yet")
	nobody.neverLogged(mark, "turns access control on")

	// The steps that follow the bootstrap.
	next := nobody.await(0, "Next", append(advisedCommand(t, line, "acl bootstrap"), "-token-sink-file=root")...)
	root := nobody.as(advised(t, next, `LICTOR_HTTP_TOKEN_FILE=(\S+)`))
	for _, o := range []*aclOperator{root, client.as(root.tokenFile)} {
		file := o.a.Name + ".token"
		o.follow(next, createNodeToken, "NODE", o.a.Name, "DATACENTER", "dc1", "FILE", file)
		o.follow(next, "acl set-agent-token agent", "FILE", file)
		o.as(file).await(0, o.a.Name, "catalog nodes")
	}
	hidden := nobody.as("s1.token").await(0, "Some results are missing", "catalog nodes")
	if out := nobody.as("s1.token").follow(hidden, "acl whoami"); !strings.Contains(out, "s1") {
		t.Errorf("whoami does not show the node identity:\n%s", out)
	}
	root.follow(next, "acl token create -description=DNS")
	root.follow(next, "acl set-agent-token dns @dns.token")
	harness.Await(t, "DNS to find a node", func() error {
		m, err := dns.Exchange(new(dns.Msg).SetQuestion("c1.node.consul.", dns.TypeA), root.a.Addr("8600"))
		if err == nil && len(m.Answer) == 0 {
			err = fmt.Errorf("the answer is %v", m)
		}
		return err
	})
	root.follow(next, "acl policy create")

	// Mistakes with tokens.
	advised(t, nobody.await(1, "Permission denied", "kv put a b"), "Specify a token with -token-file")
	root.await(0, "Success", "kv put a b")
	mistake := root.await(1, "not its ID", "acl token read -accessor-id="+root.secret("root"))
	rootID := advised(t, root.follow(mistake, "acl whoami"), `AccessorID: (\S+)`)
	root.await(0, rootID, "acl token read -accessor-id="+rootID)
	advised(t, root.await(0, "No tokens are listed", "acl token list -unused-for=1m"), "Use a longer duration for -unused-for")
	root.await(0, "^$", "acl token list -unused-for=10m")
	example := root.await(0, "Example", "acl templated-policy read -name=builtin/service")
	root.await(0, "AccessorID", advised(t, example, `usage: lictor (.*)`), "-token-sink-file=web.token")

	// The token of an agent is deleted.
	mark = root.a.Log().Mark()
	root.await(0, "", "acl token delete -accessor-id="+advised(t, root.as("s1.token").await(0, "", "acl whoami"), `AccessorID: (\S+)`))
	root.await(0, "", "acl set-agent-token dns @web.token") // makes the agent check its tokens
	root.follow(next, createNodeToken, "NODE", "s1", "DATACENTER", "dc1", "FILE", "new.token")
	root.follow(root.logged(mark, "do not know a token"), "acl set-agent-token [a-z]+", "FILE", "new.token")
	root.logged(mark, "know the token of this agent again")

	// The management token is lost.
	flag := advised(t, nobody.await(1, "is lost", "acl bootstrap"), `with (-\w+) as root`)
	old := nobody.await(0, "Delete any", "acl bootstrap", flag, "-token-sink-file=root2")
	root2 := nobody.as("root2")
	if list := root2.follow(root2.logged(mark, "old ones are still valid"), "acl token list"); !strings.Contains(list, rootID) {
		t.Errorf("the list lacks the old management token:\n%s", list)
	}
	root2.follow(old, "acl token delete", "ID", advised(t, old, `ID\): (\S+)`))
	root.await(1, "does not exist", "kv get a")

	// The acl block is removed.
	nobody.set("acl.enabled", nil)
	nobody.set("acl.default_policy", nil)
	refusal := nobody.logged(nobody.restart(), "To turn the protection off")
	nobody.a.Wait()
	nobody.set(advised(t, refusal, aclSetting+" = false"), false)
	nobody.restart()
	nobody.await(0, "b", "kv get a")
}

// The messages about acl.tokens.initial_management, report mode and snapshots.
func TestACLSettings(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	nobody := newACLOperator(t, c, c.AddServer("s1"))
	for key, value := range (harness.Keys{"enabled": true, "default_policy": "deny", "mode": "report", "msp_disable_bootstrap": true}) {
		nobody.set(key, value)
	}
	harness.Must(t, nobody.a.Launch())
	key := advised(t, nobody.await(1, "msp_disable_bootstrap", "acl bootstrap"), `with (acl\.[a-z_.]+[a-z])`)
	nobody.set(key, harness.RootToken)
	mark := nobody.restart()
	root := nobody.as(nobody.write("root", harness.RootToken))
	nobody.await(0, "", "kv put a b")
	if report := root.follow(root.logged(mark, "nothing is refused"), "acl report"); !strings.Contains(report, `key "a"`) {
		t.Errorf("the report lacks the write:\n%s", report)
	}

	root.await(0, "", "acl set-agent-token default", unknownSecret)
	nobody.await(0, "", "kv put other b")
	both := root.await(0, "combined rules for 2 callers", "acl suggest -for=127.0.0.1")
	if rules := harness.RunWithToken(t, c, root.a, harness.RootToken, "acl suggest", "-for="+advised(t, both, `-for="(.*?)"`)); strings.Contains(rules, "other") {
		t.Errorf("the rules are still those of both callers:\n%s", rules)
	}

	// The initial token is deleted, and comes back.
	root.await(0, "", "acl token create -policy-name=global-management -token-sink-file=root2")
	root2 := nobody.as("root2")
	deleteInitial := func() {
		root2.await(0, "", "acl token delete -accessor-id="+advised(t, root.await(0, "Initial", "acl whoami"), `AccessorID: (\S+)`))
	}
	deleteInitial()
	warning := root.logged(root.restart(), "created another management token")
	root.set(advised(t, warning, `secret in (acl\.[a-z_.]+);.* remove the setting`), nil)
	deleteInitial()
	mark = root.restart()
	root2.await(0, "", "kv put a c")
	root2.await(0, "", "acl token create -service-identity=web -token-sink-file=web")
	root2.await(0, "", "snapshot save backup.snap")
	root.neverLogged(mark, "created another management token")

	// A restore brings back a deleted token only if it is told to.
	root2.await(0, "", "acl token delete -accessor-id="+advised(t, nobody.as("web").await(0, "", "acl whoami"), `AccessorID: (\S+)`))
	notes := root2.await(0, "", "snapshot restore backup.snap")
	root2.await(0, "", "snapshot restore", advised(t, notes, `restore it with (-\w+)`), "backup.snap")
	nobody.as("web").await(0, "web", "acl token read -self")

	// A cluster without access control restores the snapshot.
	c2 := harness.NewChecked(t)
	other := newACLOperator(t, c2, c2.AddServer("s2"))
	harness.Must(t, other.a.Start())
	other.await(0, "", "kv put ready 1")
	other.set(advised(t, other.await(0, "", "snapshot restore", filepath.Join(c.Dir, "backup.snap")), aclSetting+" = true"), true)
	other.restart()
	other.as(filepath.Join(c.Dir, "root2")).await(0, "c", "kv get a")
	other.await(1, "Permission denied", "kv get a")
}

// The messages of a secondary datacenter whose primary lacks access control, and which does not replicate tokens.
func TestACLSecondaryDatacenter(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	east, west := newACLOperator(t, c, c.AddServer("east")), newACLOperator(t, c, c.AddServer("west"))
	west.a.Set(harness.Keys{"datacenter": "dc2", "primary_datacenter": "dc1", "retry_join_wan": []string{east.a.IP}, "retry_interval_wan": "500ms"})
	west.set("acl.enabled", true)
	west.set("acl.tokens.replication", harness.RootToken)
	west.tokenFile = west.write("root", harness.RootToken)
	harness.Must(t, east.a.Start())
	harness.Must(t, west.a.Launch())
	messages := []string{
		west.await(1, "has no access control, and so no tokens", "kv put a b"),
		west.await(1, "the primary datacenter has no access control", "acl token read -self"),
		west.logged(0, "on the servers of dc1, the primary datacenter"),
	}
	for _, message := range messages {
		east.set(advised(t, message, aclSetting), true)
	}
	east.set("acl.tokens.initial_management", harness.RootToken)
	east.restart()
	west.await(0, "Success", "kv put a b")
	west.await(0, "Initial Management", "acl token read -self")

	const localToken = "acl token create -local -service-identity=web"
	public, _, err := ed25519.GenerateKey(nil)
	harness.Must(t, err)
	der, err := x509.MarshalPKIXPublicKey(public)
	harness.Must(t, err)
	config := fmt.Sprintf(`{"JWTValidationPubKeys": [%q], "BoundAudiences": ["lictor"]}`, pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der}))
	authMethods := "acl auth-method create -name=ci -type=jwt -config=@" + west.write("ci.json", config)
	for _, command := range []string{localToken, authMethods} {
		west.set(advised(t, west.await(1, "enable_token_replication", command), aclSetting), true)
	}
	west.restart()
	west.await(0, "AccessorID", localToken)
	west.await(0, "", authMethods)
	west.await(0, "Initial Management", "acl token list")
}
