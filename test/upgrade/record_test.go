package upgrade

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"flag"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"lictor/test/harness"
)

var archiveFlag = flag.String("archive", "", "the file that TestRecordRelease writes; see make archive-release")

// TestRecordRelease records the archive of a release for TestStoredFormatsOpen. Without -archive, it records this program and opens the
// result, so that the recorder still works when the next release needs it.
func TestRecordRelease(t *testing.T) {
	if *archiveFlag != "" {
		recordRelease(t, *archiveFlag)
		return
	}
	harness.Long(t)
	t.Parallel()
	archive := filepath.Join(t.TempDir(), "today.tar.gz")
	if t.Run("record", func(t *testing.T) { recordRelease(t, archive) }) { // a subtest, which frees the addresses when it ends
		openCluster(t, archive, harness.WrongClocks(t))
	}
}

// recordRelease takes a cluster through secure, a key rotation, and the evictions of a server and a client. Of the servers that remain,
// s1 has all data in a Raft snapshot, s2 has half of it there, and s3 has only its log.
func recordRelease(t *testing.T, archive string) {
	c := harness.NewChecked(t)
	c.Token(harness.RootToken)
	s1, s2, s3, stolenServer := c.AddServer("s1"), c.AddServer("s2"), c.AddServer("s3"), c.AddServer("stolen-server")
	client, stolenClient := c.AddClient("client"), c.AddClient("stolen-client")
	for _, a := range c.Agents() {
		tokens, keys := harness.Keys{"agent": harness.RootToken}, harness.Keys{"leave_on_terminate": false}
		if a.Server {
			tokens["initial_management"], keys["bootstrap_expect"] = harness.RootToken, 4
		}
		keys["acl"] = harness.Keys{"enabled": true, "default_policy": "deny", "enable_token_persistence": true, "tokens": tokens}
		harness.Configure(t, a, keys, harness.QuickProbes)
		a.Set(harness.LongLease)
	}
	startTogether(t, c, c.Agents()...)
	harness.AwaitVoters(t, s1, 4)
	command := func(words string, args ...string) string {
		t.Helper()
		return harness.RunWithToken(t, c, s1, harness.RootToken, words, args...)
	}

	storeData(t, client, "early")
	command("secure", "-yes")
	trust := awaitSameEncryption(t, c, fingerprints{})
	command("keyring -rotate")
	trust = awaitSameEncryption(t, c, fingerprints{Key: trust.Key})
	_, err := s2.Get("/v1/snapshot?stale")
	harness.Must(t, err)

	harness.MakeLeader(t, s1)
	for _, stolen := range []*harness.Agent{stolenServer, stolenClient} {
		stolen.Kill()
		evict(t, s1, harness.RootToken, stolen)
		trust = awaitSameEncryption(t, c, fingerprints{Key: trust.Key})
	}
	joined := c.AddClient("joined")
	harness.Configure(t, joined, harness.Keys{"leave_on_terminate": false}, harness.QuickProbes)
	harness.Must(t, joined.Start("-join-token="+joinToken(t, c, s1, harness.RootToken)))
	harness.Must(t, c.WaitMembers())
	awaitSameEncryption(t, c, fingerprints{})
	storeData(t, client, "late")

	m := manifest{Token: harness.RootToken, JoinToken: joinToken(t, c, s1, harness.RootToken), Trust: trust}
	harness.MakeLeader(t, s1)
	stopAndPack(t, archive, c, m, []*harness.Agent{stolenServer, stolenClient}, s3, map[*harness.Agent][]string{
		s1: {
			"/v1/kv/data/?recurse", "/v1/session/list", "/v1/query", "/v1/catalog/service/db", "/v1/health/checks/db",
			"/v1/acl/tokens", "/v1/acl/policy/name/early", "/v1/acl/policy/name/late", "/v1/acl/roles", "/v1/acl/binding-rules",
			"/v1/acl/auth-method/early", "/v1/acl/auth-method/late",
		},
		client: {"/v1/agent/services", "/v1/agent/checks", "/v1/catalog/service/web", "/v1/health/checks/web"},
	})
}

// storeData writes objects of each kind through a client agent. Their names contain name.
func storeData(t *testing.T, client *harness.Agent, name string) {
	t.Helper()
	type object = harness.Keys
	type identifiers struct{ ID, SecretID string }
	send := func(method, path string, body any) (created identifiers) {
		t.Helper()
		text, err := json.Marshal(body)
		harness.Must(t, err)
		response, err := client.Do(method, path, text)
		if err != nil {
			t.Fatalf("%s %s: %v", method, path, err)
		}
		_ = json.Unmarshal(response, &created) // most responses are no objects
		return created
	}
	put := func(path string, body any) identifiers { t.Helper(); return send(http.MethodPut, path, body) }
	harness.AwaitLeader(t, client)
	harness.Await(t, "the management token", func() error { _, err := client.Get("/v1/acl/token/self"); return err })

	link := []object{{"Name": name}}
	put("/v1/acl/policy", object{"Name": name, "Rules": `key_prefix "data/" { policy = "read" } service "web" { policy = "write" }`})
	put("/v1/acl/role", object{"Name": name, "Policies": link, "ServiceIdentities": []object{{"ServiceName": "db"}}})
	put("/v1/acl/token", object{"Description": "expires", "Policies": link, "ExpirationTTL": "24h"})
	token := put("/v1/acl/token", object{"Roles": link, "NodeIdentities": []object{{"NodeName": client.Name, "Datacenter": "dc1"}}})
	put("/v1/agent/token/default", object{"Token": token.SecretID})
	publicKey, jwt := newJWT(t)
	put("/v1/acl/auth-method", object{"Name": name, "Type": "jwt", "Config": object{
		"JWTValidationPubKeys": []string{publicKey}, "JWTSupportedAlgs": []string{"ES256"}, "BoundAudiences": []string{"lictor"},
	}})
	put("/v1/acl/binding-rule", object{"AuthMethod": name, "BindType": "role", "BindName": name})
	send(http.MethodPost, "/v1/acl/login", object{"AuthMethod": name, "BearerToken": jwt})

	node := "external-" + name
	put("/v1/catalog/register", object{
		"Node": node, "Address": "192.0.2.1", "NodeMeta": object{"rack": name},
		"Service": object{"ID": "db-" + name, "Service": "db", "Port": 5432, "Tags": []string{name}, "Meta": object{"version": "17"}},
		"Check":   object{"CheckID": "replication", "Name": "replication", "ServiceID": "db-" + name, "Status": "warning", "Output": "lags"},
	})
	send(http.MethodPost, "/v1/query", object{"Name": name, "Service": object{"Service": "db", "Tags": []string{name}}})

	session := put("/v1/session/create", object{"Name": name, "Node": node, "NodeChecks": []string{"replication"}, "TTL": "24h"})
	keys := "/v1/kv/data/" + name
	put(keys+"/lock?acquire="+session.ID, "holder")
	put(keys+"/flags?flags=42", "first")
	put(keys+"/flags?flags=43", "second")
	put(keys+"/deleted", "gone")
	send(http.MethodDelete, keys+"/deleted", nil)
	put("/v1/txn", []object{{"KV": object{"Verb": "set", "Key": "data/" + name + "/binary", "Value": []byte{0, 0xc1, 0xff}}}})

	put("/v1/agent/service/register", object{
		"ID": "web-" + name, "Name": "web", "Port": 8080, "Tags": []string{name}, "Meta": object{"version": "2"},
		"Checks": []object{
			{"CheckID": "ttl-" + name, "Name": "ttl", "TTL": "24h"},
			{"CheckID": "tcp-" + name, "Name": "tcp", "TCP": client.Addr(harness.HTTPPort), "Interval": "1s"},
		},
	})
	put("/v1/agent/check/update/ttl-"+name, object{"Status": "passing", "Output": "alive"})
	put("/v1/agent/check/register", object{"Name": "disk-" + name, "TTL": "24h", "Notes": "of the node"})
	put("/v1/agent/check/update/disk-"+name, object{"Status": "warning", "Output": "nearly full"})
	put("/v1/agent/service/register", object{"Name": "paused-" + name})
	put("/v1/agent/service/maintenance/paused-"+name+"?enable=true&reason=repair", nil)
	harness.Await(t, "passing checks in the catalog", func() error {
		var instances []struct{ Checks []any }
		if err := client.GetJSON("/v1/health/service/web?tag="+name, &instances); err != nil {
			return err
		}
		var checks []struct{ CheckID, Status string }
		err := client.GetJSON("/v1/health/checks/web?filter=Status!=passing", &checks)
		if err != nil || len(instances) != 1 || len(checks) > 0 {
			return fmt.Errorf("%d instances, and the checks %v do not pass (error: %v)", len(instances), checks, err)
		}
		return nil
	})
}

// newJWT returns a new public key in PEM, and a JWT that it verifies.
func newJWT(t *testing.T) (publicKey, jwt string) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	harness.Must(t, err)
	der, err := x509.MarshalPKIXPublicKey(key.Public())
	harness.Must(t, err)
	encode, now := base64.RawURLEncoding.EncodeToString, time.Now().Unix()
	claims := fmt.Appendf(nil, `{"sub":"ci","aud":"lictor","iat":%d,"nbf":%[1]d,"exp":%d}`, now-60, now+3600)
	signed := encode([]byte(`{"alg":"ES256","typ":"JWT"}`)) + "." + encode(claims)
	hash := sha256.Sum256([]byte(signed))
	r, s, err := ecdsa.Sign(rand.Reader, key, hash[:])
	harness.Must(t, err)
	signature := append(r.FillBytes(make([]byte, 32)), s.FillBytes(make([]byte, 32))...)
	return string(pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der})), signed + "." + encode(signature)
}

// stopAndPack saves the responses to some paths and a snapshot, stops the cluster, and writes its archive. One server crashes.
func stopAndPack(t *testing.T, archive string, c *harness.Cluster, m manifest, evicted []*harness.Agent, crashes *harness.Agent,
	paths map[*harness.Agent][]string) {
	t.Helper()
	for _, a := range c.Agents() {
		config, err := os.ReadFile(filepath.Join(a.Dir, "consul.d", "agent.json"))
		harness.Must(t, err)
		saved := responses{}
		for _, path := range paths[a] {
			var body any
			harness.Must(t, a.GetJSON(path, &body))
			saved[path] = body
		}
		m.Agents = append(m.Agents, archivedAgent{
			Name: a.Name, IP: a.IP, Server: a.Server, Evicted: slices.Contains(evicted, a), Config: config, Responses: saved,
		})
	}
	snapshot, err := c.Agents()[0].Get("/v1/snapshot")
	harness.Must(t, err)

	crashes.Kill()
	running := c.Running()
	for _, a := range running {
		harness.Must(t, a.Signal(syscall.SIGTERM))
	}
	for _, a := range running {
		_, err := a.Wait()
		harness.Must(t, err)
	}
	m.Stopped = time.Now().UTC()
	pack(t, archive, c, m, snapshot)
}

// evict repeats lictor evict on a server until the gossip key is replaced. The command may still ask for new ACL tokens, with exit status 2.
func evict(t *testing.T, server *harness.Agent, token string, stolen *harness.Agent, flags ...string) {
	t.Helper()
	args := slices.Concat([]string{"evict", "-http-addr=" + server.Addr(harness.HTTPPort), "-token=" + token, "-yes"}, flags, []string{stolen.Name})
	harness.Await(t, "the eviction of "+stolen.Name, func() error {
		r, err := server.CLI(server.Dir, args...)
		if err != nil || r.Code == 1 || !strings.Contains(r.Stdout, "only the new gossip key") {
			return fmt.Errorf("exit status %d (error: %v)\n%s%s", r.Code, err, r.Stdout, r.Stderr)
		}
		return nil
	})
}

func joinToken(t *testing.T, c *harness.Cluster, server *harness.Agent, token string) string {
	t.Helper()
	return harness.JoinToken(t, c, server, "-token="+token)
}

// startTogether starts agents whose API needs a leader to resolve a token, and waits until all running agents see each other.
func startTogether(t *testing.T, c *harness.Cluster, agents ...*harness.Agent) {
	t.Helper()
	for _, a := range agents {
		harness.Must(t, a.Launch())
	}
	for _, a := range agents {
		harness.Must(t, a.Ready())
	}
	harness.Must(t, c.WaitMembers())
}
