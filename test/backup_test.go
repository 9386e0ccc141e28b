package test

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"filippo.io/age"

	"lictor/rpc/wire"
	"lictor/test/harness"
	"lictor/test/harness/expect"
)

const s3Key, s3Secret = "AKIATESTACCESSKEY123", "the-secret-key-of-the-test"

// seaweed returns the program of SeaweedFS. make test-backup names it.
func seaweed(t *testing.T) string {
	weed := os.Getenv("LICTOR_TEST_SEAWEEDFS")
	if weed == "" {
		t.Skip("make test-backup runs this test")
	}
	return weed
}

// startS3 starts a server with the bucket "backups" on an address of the cluster, and returns its URL.
func startS3(t *testing.T, c *harness.Cluster) string {
	weed, dir, ip := seaweed(t), t.TempDir(), c.IP(200)
	users := fmt.Sprintf(`{"identities":[{"name":"lictor","credentials":[{"accessKey":%q,"secretKey":%q}],"actions":["Admin","Read","Write","List"]}]}`, s3Key, s3Secret)
	must(t, os.WriteFile(filepath.Join(dir, "s3.json"), []byte(users), 0o600))
	log, err := os.Create(filepath.Join(dir, "log"))
	must(t, err)
	cmd := exec.Command(weed, "-logtostderr", "server", "-dir=.", "-ip="+ip, "-master.telemetry=false", "-master.volumeSizeLimitMB=16", "-volume.max=100", "-volume.minFreeSpace=0",
		"-filer", "-filer.localSocket=filer.sock", "-s3", "-s3.config=s3.json", "-s3.localSocket=s3.sock", "-s3.port.iceberg=0")
	// The parts of SeaweedFS call each other through sockets in /tmp, whose names have only the gRPC port. With the same
	// ports, one server takes the sockets of another. No other test gets a port that is taken on 127.0.0.1.
	for _, part := range []string{"master", "volume", "filer", "s3"} {
		taken, err := net.Listen("tcp", "127.0.0.1:0")
		must(t, err)
		port := taken.Addr().(*net.TCPAddr).Port
		cmd.Args = append(cmd.Args, fmt.Sprintf("-%s.port.grpc=%d", part, port))
		t.Cleanup(func() {
			os.Remove(fmt.Sprintf("/tmp/seaweedfs-%s-grpc-%d.sock", part, port))
			taken.Close()
		})
	}
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = dir, []string{"HOME=" + dir, "TMPDIR=" + dir, "AWS_EC2_METADATA_DISABLED=true"}, log, log
	must(t, cmd.Start())
	t.Cleanup(func() {
		cmd.Process.Kill()
		cmd.Wait()
		log.Close()
		if text, _ := os.ReadFile(log.Name()); t.Failed() {
			t.Logf("SeaweedFS:\n%s", text[max(0, len(text)-3000):])
		}
	})
	for _, port := range []string{"9333", "8888", "8333"} { // each has a time limit of its own
		poll(t, "SeaweedFS to listen on "+port, func() error {
			resp, err := http.Get("http://" + ip + ":" + port + "/status")
			if err == nil {
				resp.Body.Close()
			}
			return err
		})
	}
	resp, err := http.Post("http://"+ip+":8888/buckets/backups/", "", nil) // a bucket is a folder
	must(t, err)
	resp.Body.Close()
	return "http://" + ip + ":8333"
}

// prints waits until a command ends with this status and prints want. It returns all that it has printed.
func prints(t *testing.T, a *harness.Agent, code int, want string, args ...string) (text string) {
	t.Helper()
	poll(t, fmt.Sprintf("%q to print %q", args, want), func() error {
		r, err := a.CLI(a.Dir, args...)
		if text = r.Stdout + r.Stderr; err != nil || r.Code != code || !strings.Contains(text, want) {
			return fmt.Errorf("exit %d (%v): %s", r.Code, err, text)
		}
		return nil
	})
	return text
}

// backupAfterNow waits for a backup that has everything that was written so far, and returns the list.
func backupAfterNow(t *testing.T, a *harness.Agent, flags ...string) (list wire.BackupList) {
	t.Helper()
	seen := map[string]bool{} // the first may be old, and the second may have begun before
	poll(t, "a new backup", func() error {
		list = wire.BackupList{}
		r, err := a.CLI(a.Dir, append([]string{"snapshot", "list", "-json"}, flags...)...)
		if json.Unmarshal([]byte(r.Stdout), &list) == nil && list.Latest != "" {
			seen[list.Latest] = true
		}
		if len(seen) < 3 {
			return fmt.Errorf("%v: %+v", err, r)
		}
		return nil
	})
	return list
}

func TestBackupInS3OutlivesTheCluster(t *testing.T) {
	expect.NotApproved(t, "age")
	t.Parallel()
	c := cluster(t)
	endpoint := startS3(t, c)
	key, err := age.GenerateX25519Identity()
	must(t, err)
	const oldToken, newToken = "0a0a0a0a-1111-4111-8111-111111111111", "0b0b0b0b-2222-4222-8222-222222222222"
	asOld, asNew := "-token="+oldToken, "-token="+newToken
	start := func(a *harness.Agent, token, secret string) {
		none := filepath.Join(a.Dir, "none")
		a.Alone = true
		a.Env("AWS_ACCESS_KEY_ID="+s3Key, "AWS_SECRET_ACCESS_KEY="+secret, "AWS_EC2_METADATA_DISABLED=true", "AWS_CONFIG_FILE="+none, "AWS_SHARED_CREDENTIALS_FILE="+none)
		config(t, a, keys{
			"bootstrap_expect": 1,
			"acl":              keys{"enabled": true, "default_policy": "deny", "tokens": keys{"initial_management": token}},
			"backup": keys{"interval": "1s", "keep": 3, "encrypt_to": key.Recipient().String(),
				"s3": keys{"bucket": "backups", "endpoint": endpoint, "region": "us-east-1", "prefix": "the site/a+b"}},
		})
		c.Token(token)
		must(t, a.Start())
	}

	old := c.AddServer("old")
	start(old, oldToken, s3Secret)
	prints(t, old, 0, "", "kv", "put", asOld, "db/password", "swordfish")
	backupAfterNow(t, old, asOld)
	prints(t, old, 1, "Permission denied", "snapshot", "list")
	old.Kill()

	a := c.AddServer("new")
	start(a, newToken, "a-wrong-secret")
	said := prints(t, a, 2, "check the credentials", "health", asNew)
	self, err := a.Get("/v1/agent/self")
	must(t, err)
	a.Kill()
	start(a, newToken, s3Secret)
	prints(t, a, 2, "snapshot restore latest", "health", asNew)
	if list := prints(t, a, 0, "another cluster", "snapshot", "list", asNew); strings.Contains(list, "this cluster") {
		t.Fatalf("the empty cluster has made a backup:\n%s", list)
	}
	must(t, a.Put(map[string][]byte{"key.txt": []byte(key.String() + "\n")}))
	prints(t, a, 1, "it is encrypted", "snapshot", "restore", asNew, "latest")
	prints(t, a, 1, "Nothing was changed", "snapshot", "restore", asNew, "-identity=key.txt", "latest")
	prints(t, a, 0, "Restored snapshot", "snapshot", "restore", asNew, "-identity=key.txt", "-yes", "latest")
	c.Token(oldToken)
	prints(t, a, 0, "swordfish", "kv", "get", asOld, "db/password")
	prints(t, a, 0, "this cluster", "snapshot", "list", asOld)
	list := backupAfterNow(t, a, asOld)
	last := slices.IndexFunc(list.Backups, func(b wire.Backup) bool { return b.Cluster != list.Cluster })
	if last < 0 {
		t.Fatalf("the backups of the lost cluster are gone: %+v", list)
	}

	file, err := a.Get("/v1/snapshot/backup/" + list.Backups[last].Name)
	must(t, err)
	must(t, a.Put(map[string][]byte{"copy.age": file}))
	prints(t, a, 0, "KVs", "snapshot", "inspect", "-identity=key.txt", "copy.age")
	for _, secret := range []string{s3Key, s3Secret, "a-wrong-secret"} {
		if strings.Contains(said+string(self)+a.Log().Since(0), secret) {
			t.Errorf("the agent has shown %s", secret)
		}
	}
}

// The credentials are those of the machine's role, from a stand-in for the metadata service.
func TestBackupInS3GoesOnWithANewLeader(t *testing.T) {
	t.Parallel()
	c := cluster(t)
	endpoint := startS3(t, c)
	metadata := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Aws-Ec2-Metadata-Token-Ttl-Seconds", "600")
		if !strings.HasSuffix(r.URL.Path, "/security-credentials/backups") {
			fmt.Fprint(w, "backups") // as the token, and as the name of the role
			return
		}
		json.NewEncoder(w).Encode(keys{"Code": "Success", "AccessKeyId": s3Key, "SecretAccessKey": s3Secret, "Expiration": time.Now().Add(time.Hour)})
	}))
	defer metadata.Close()
	for _, name := range []string{"s1", "s2", "s3"} {
		a := c.AddServer(name)
		none := filepath.Join(a.Dir, "none")
		a.Env("AWS_EC2_METADATA_SERVICE_ENDPOINT="+metadata.URL, "AWS_EC2_METADATA_DISABLED=false", "AWS_ACCESS_KEY_ID=", "AWS_CONFIG_FILE="+none, "AWS_SHARED_CREDENTIALS_FILE="+none)
		config(t, a, keys{"bootstrap_expect": 3, "backup": keys{"interval": "1s", "keep": 100, "s3": keys{"bucket": "backups", "endpoint": endpoint}}})
	}
	must(t, c.StartAll())
	a := c.Agents()[0]
	backupAfterNow(t, a)
	prints(t, a, 0, "| Backups | plaintext within the machine | all 3 members |", "encryption", "report")
	prints(t, a, 0, "Failure Tolerance: 1", "operator", "autopilot", "state")

	leaderOf(t, c).Kill()
	a = c.Running()[0]
	prints(t, a, 0, "", "kv", "put", "key", "under the new leader")
	file, err := a.Get("/v1/snapshot/backup/" + backupAfterNow(t, a).Latest)
	must(t, err)
	must(t, a.Put(map[string][]byte{"copy.snap": file}))
	prints(t, a, 0, "KVs", "snapshot", "inspect", "copy.snap")
}

// Only a follower has the backups, and a reload gives the leader its block.
func TestBackupInTheFolderOfAnotherServer(t *testing.T) {
	seaweed(t) // it needs no bucket, and is too slow for make test
	t.Parallel()
	c := cluster(t)
	block := func(dir string) keys {
		return keys{"backup": keys{"interval": "1s", "keep": 3, "path": filepath.Join(c.Dir, dir)}}
	}
	old := c.AddServer("old")
	config(t, old, keys{"bootstrap": true}, block("copied"))
	must(t, old.Start())
	prints(t, old, 0, "", "kv", "put", "key", "from before")
	backupAfterNow(t, old)
	old.Kill()

	leader, follower := c.AddServer("leader"), c.AddServer("follower")
	config(t, leader, keys{"bootstrap": true})
	config(t, follower, block("copied"))
	must(t, leader.Start())
	prints(t, leader, 1, "no server has a backup block", "snapshot", "list")
	must(t, follower.Start())
	prints(t, leader, 0, "follower", "snapshot", "list")
	config(t, leader, keys{"bootstrap": true}, block("empty"))
	prints(t, leader, 0, "backup.path", "reload")
	prints(t, follower, 2, "snapshot restore latest", "health")
	prints(t, follower, 0, "Restored snapshot", "snapshot", "restore", "-yes", "latest")
	prints(t, follower, 0, "from before", "kv", "get", "key")
	prints(t, follower, 0, "this cluster", "snapshot", "list")
}
