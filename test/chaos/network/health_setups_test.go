//go:build linux && network

package network

import (
	"crypto"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"lictor/test/harness"
)

// workingSetup is a cluster as the manual describes it. Nothing in it is broken.
type workingSetup struct {
	name   string
	in     recipe
	strict bool // encryption verify has to pass
}

var workingSetups = []workingSetup{
	{"dev", dev, true},
	{"one-server", build(setup{oneServer: true}, start), false},
	{"plain", plain, false},
	{"by-hand", byHand, true},
	{"join-tokens", withJoinTokens, true},
	{"after-secure", plain.then(secure), true},
	{"auto-encrypt", build(setup{}, autoEncrypt, start), true},
	{"auto-config", build(setup{}, autoConfig, start), true},
	{"https-only", build(setup{}, encryptByHand, onlyHTTPS, start), true},
	{"acl", withTokens.then(secure), true},
	{"acl-without-agent-tokens", build(withACL, everyAgent(`acl { tokens { agent = "" } }`), start), false},
	{"acl-allow", build(setup{}, everyAgent(`acl { enabled = true, default_policy = "allow" }`), start), false},
	{"acl-report", build(setup{}, everyAgent(`acl { enabled = true, default_policy = "deny", mode = "report" }`), start), false},
	{"permissive-limits", build(setup{}, everyServer(`limits { request_limits { mode = "permissive", write_rate = 0.2 } }`), start), false},
	{"two-datacenters", federated.then(secure), true},
	{"acl-replication", replicating, false},
	{"area", withArea, false},
	{"backups", withBackups, false},
	{"audit-log", withAuditLog, false},
	{"after-restore", withJoinTokens.then(operator("snapshot", "save", "saved"), operator("snapshot", "restore", "saved")), true},
	{"after-key-rotation", withJoinTokens.then(operator("keyring", "-rotate")), true},
	{"after-ca-rotation", withJoinTokens.then(operator("authority", "rotate"), operator("authority", "rotate", "-finish")), true},
	{"after-client-eviction", withJoinTokens.then(on(aClient, evict)), true},
	{"after-server-eviction", withJoinTokens.then(on(aFollower, evict)), true},
	{"after-leaves", byHand.then(on(aClient, leave), on(theLeader, leave)), true},
	{"after-rolling-restart", withJoinTokens.then(rollingRestart), true},
	{"after-join-at-http-port", dev.then(joinAtHTTPPort), true},
}

// The clusters that several rows use.
var (
	dev            = build(setup{oneServer: true}, startDev)
	plain          = build(setup{}, start)
	byHand         = build(setup{}, encryptByHand, start)
	withJoinTokens = build(encrypted, (*cluster).startWithJoinTokens)
	withTokens     = build(withACL, start, nodeIdentities)
	withSmallDisks = build(setup{}, smallDisks, start)
	withBackups    = build(setup{}, backups, start)
	withAuditLog   = build(setup{}, auditLog, start)
	federated      = build(twoDatacenters, start)
	replicating    = build(setup{twoDatacenters: true, acl: true}, replication, start)
	withArea       = build(setup{twoDatacenters: true, noWANPool: true}, everyAgent(`ports { serf_wan = -1 }`), start, createArea)
)

// recipe says how a cluster is made.
type recipe struct {
	setup
	steps []step
}

type step func(*cluster)

func build(s setup, steps ...step) recipe { return recipe{s, steps} }

func (r recipe) then(steps ...step) recipe { return recipe{r.setup, slices.Concat(r.steps, steps)} }

var (
	start  = (*cluster).startPlaintext
	secure = operator("secure", "-yes")
)

func everyAgent(hcl string) step  { return func(c *cluster) { c.set(hcl, c.Agents()...) } }
func everyServer(hcl string) step { return func(c *cluster) { c.set(hcl, c.servers...) } }

// operator runs a command on the first server.
func operator(args ...string) step {
	return func(c *cluster) { c.repeatUntilOK(c.servers[0], args...) }
}

func on(who role, do action) step {
	return func(c *cluster) {
		c.findLeader()
		do(c, who(c))
	}
}

func startDev(c *cluster) {
	c.wire()
	a := c.servers[0]
	a.Bare = true
	a.Flags("-dev", "-node="+a.Name, "-config-dir="+settingsDir)
	c.launch(a)
}

const (
	gossipKey       = `encrypt = "` + harness.GossipKey + `"` + "\n"
	verifiesServers = `ca_file = "ca.pem", verify_outgoing = true, verify_server_hostname = true` + "\n"
	hasCertificate  = `cert_file = "cert.pem", key_file = "key.pem", verify_incoming = true` + "\n"
)

// certify gives an agent a certificate for its role, and trust in its CA alone.
func (c *cluster) certify(a *harness.Agent, ca *harness.CA, lifetime time.Duration) {
	cert := harness.IssueUntil(c.t, ca, time.Now().Add(lifetime), harness.RoleName(a.Server, a.Datacenter), "localhost")
	harness.PutTLSFiles(c.t, a, cert, ca)
}

// certificateLifetime ends before that of the harness's CAs.
const certificateLifetime = 47 * time.Hour

// encryptServers gives all agents their files, and lets the servers use them.
func encryptServers(c *cluster) {
	c.ca = harness.MustCA(c.t, "CA")
	for _, a := range c.Agents() {
		c.certify(a, c.ca, certificateLifetime)
	}
	c.set(gossipKey+verifiesServers+hasCertificate, c.servers...)
}

func encryptByHand(c *cluster) {
	encryptServers(c)
	c.set(gossipKey+verifiesServers+hasCertificate, c.clients...)
}

func autoEncrypt(c *cluster) {
	encryptServers(c)
	c.set(`auto_encrypt { allow_tls = true }`, c.servers...)
	c.set(gossipKey+verifiesServers+`auto_encrypt { tls = true }`, c.clients...)
}

func autoConfig(c *cluster) {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	harness.Must(c.t, err)
	public, err := x509.MarshalPKIXPublicKey(key.Public())
	harness.Must(c.t, err)
	encode := base64.RawURLEncoding.EncodeToString
	claims := fmt.Appendf(nil, `{"iss":"test","aud":"dc1","nbf":%d,"exp":%d}`, time.Now().Unix(), time.Now().Add(time.Hour).Unix())
	jwt := encode([]byte(`{"alg":"RS256"}`)) + "." + encode(claims)
	hash := sha256.Sum256([]byte(jwt))
	signature, err := key.Sign(rand.Reader, hash[:], crypto.SHA256)
	harness.Must(c.t, err)

	encryptServers(c)
	c.set(fmt.Sprintf(`connect { enabled = true }
		auto_config { authorization {
			enabled = true
			static { jwt_validation_pub_keys = [%q], bound_issuer = "test", bound_audiences = ["dc1"] }
		} }`, pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: public})), c.servers...)
	c.set(verifiesServers+fmt.Sprintf(`auto_config { enabled = true, intro_token = %q, server_addresses = [%q] }`,
		jwt+"."+encode(signature), c.servers[0].IP), c.clients...)
}

func onlyHTTPS(c *cluster) {
	c.set(`ports { http = -1, https = 8501 }`, c.Agents()...)
	c.APICert(filepath.Join(c.clients[0].Dir, "cert.pem"), filepath.Join(c.clients[0].Dir, "key.pem"))
	c.env = append(c.env,
		"LICTOR_HTTP_ADDR=https://127.0.0.1:8501", "LICTOR_CACERT=ca.pem", "LICTOR_CLIENT_CERT=cert.pem", "LICTOR_CLIENT_KEY=key.pem")
}

// nodeIdentities leaves each agent only the rights that the guide gives it.
func nodeIdentities(c *cluster) {
	for _, a := range c.Agents() {
		c.giveToken(a, "agent")
	}
}

func replication(c *cluster) {
	c.set(`primary_datacenter = "dc1"`, c.Agents()...)
	c.set(fmt.Sprintf(`acl { enable_token_replication = true, tokens { replication = %q } }`, managementToken), c.remote)
}

func createArea(c *cluster) {
	c.repeatUntilOK(c.servers[0], "operator", "area", "create", "-peer-datacenter=dc2")
	c.repeatUntilOK(c.remote, "operator", "area", "create", "-peer-datacenter=dc1", "-retry-join="+c.servers[0].IP)
}

// mountDisk makes a folder of an agent a small disk of its own, and returns its path.
func (c *cluster) mountDisk(a *harness.Agent, folder string) string {
	dir := filepath.Join(a.Dir, folder)
	harness.Must(c.t, os.MkdirAll(dir, 0o700))
	harness.Must(c.t, syscall.Mount("none", dir, "tmpfs", 0, "size=64m,mode=700"))
	c.t.Cleanup(func() {
		c.Close()
		harness.Must(c.t, syscall.Unmount(dir, syscall.MNT_DETACH))
	})
	return dir
}

func smallDisks(c *cluster) {
	for _, a := range c.Agents() {
		c.mountDisk(a, "data")
	}
	c.set(`raft_min_free_disk_mb = 8, raft_logstore { wal { segment_size_mb = 4 } }`, c.servers...)
}

func backups(c *cluster) {
	for _, s := range c.servers {
		c.set(fmt.Sprintf(`backup { interval = "5s", path = %q }`, c.mountDisk(s, "backups")), s)
	}
}

func auditLog(c *cluster) {
	for _, a := range c.Agents() {
		c.set(fmt.Sprintf(`audit {
			enabled = true
			sink "file" { type = "file", format = "json", path = "%s/audit.json", delivery_guarantee = "enforced", rotate_duration = "24h" }
		}`, c.mountDisk(a, "audit")), a)
	}
}

func rollingRestart(c *cluster) {
	for _, a := range c.Agents() {
		_, err := a.Stop(syscall.SIGTERM)
		harness.Must(c.t, err)
		c.launch(a)
		c.awaitWhole()
	}
}

// joinAtHTTPPort makes a typing mistake, which breaks nothing.
func joinAtHTTPPort(c *cluster) {
	if out, err := c.lictor(c.servers[0], "join", "127.0.0.1:"+harness.HTTPPort); err == nil {
		c.t.Fatalf("the join has succeeded:\n%s", out)
	}
}
