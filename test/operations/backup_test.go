package operations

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
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"

	"lictor/rpc/wire"
	"lictor/test/harness"
	"lictor/test/harness/expect"
)

const s3Key, s3Secret = "AKIATESTACCESSKEY123", "the-secret-key-of-the-test"

// seaweed returns the program of SeaweedFS. make test-backup names it.
func seaweed(t *testing.T) string {
	weed := os.Getenv("LICTOR_TEST_SEAWEEDFS")
	if weed == "" {
		t.Skip("make test-backup runs it")
	}
	return weed
}

// startS3 starts a server with the bucket "backups" on an address of the cluster, and returns its URL.
func startS3(t *testing.T, c *harness.Cluster) string {
	weed, dir, ip := seaweed(t), t.TempDir(), c.IP(200)
	users := fmt.Sprintf(`{"identities":[{"name":"lictor","credentials":[{"accessKey":%q,"secretKey":%q}],"actions":["Admin","Read","Write","List"]}]}`, s3Key, s3Secret)
	harness.Must(t, os.WriteFile(filepath.Join(dir, "s3.json"), []byte(users), 0o600))
	log, err := os.Create(filepath.Join(dir, "log"))
	harness.Must(t, err)
	cmd := exec.Command(weed, "-logtostderr", "server", "-dir=.", "-ip="+ip, "-master.telemetry=false", "-master.volumeSizeLimitMB=16", "-volume.max=100", "-volume.minFreeSpace=0",
		"-filer", "-filer.localSocket=filer.sock", "-s3", "-s3.config=s3.json", "-s3.localSocket=s3.sock", "-s3.port.iceberg=0")
	// The parts of SeaweedFS call each other through sockets in /tmp, whose names have only the gRPC port. With the same
	// ports, one server takes the sockets of another. No other test gets a port that is taken on 127.0.0.1.
	for _, part := range []string{"master", "volume", "filer", "s3"} {
		taken, err := net.Listen("tcp", "127.0.0.1:0")
		harness.Must(t, err)
		port := taken.Addr().(*net.TCPAddr).Port
		cmd.Args = append(cmd.Args, fmt.Sprintf("-%s.port.grpc=%d", part, port))
		t.Cleanup(func() {
			os.Remove(fmt.Sprintf("/tmp/seaweedfs-%s-grpc-%d.sock", part, port))
			taken.Close()
		})
	}
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = dir, []string{"HOME=" + dir, "TMPDIR=" + dir, "AWS_EC2_METADATA_DISABLED=true"}, log, log
	harness.Must(t, cmd.Start())
	t.Cleanup(func() {
		cmd.Process.Kill()
		cmd.Wait()
		log.Close()
		if text, _ := os.ReadFile(log.Name()); t.Failed() {
			t.Logf("SeaweedFS:\n%s", text[max(0, len(text)-3000):])
		}
	})
	for _, port := range []string{"9333", "8888", "8333"} { // each has a time limit of its own
		harness.Await(t, "SeaweedFS to listen on "+port, func() error {
			resp, err := http.Get("http://" + ip + ":" + port + "/status")
			if err == nil {
				resp.Body.Close()
			}
			return err
		})
	}
	resp, err := http.Post("http://"+ip+":8888/buckets/backups/", "", nil) // a bucket is a folder
	harness.Must(t, err)
	resp.Body.Close()
	return "http://" + ip + ":8333"
}

// backupAfterNow waits for a backup that has everything that was written so far, and returns the list.
func backupAfterNow(t *testing.T, a *harness.Agent, flags ...string) (list wire.BackupList) {
	t.Helper()
	seen := map[string]bool{} // the first may be old, and the second may have begun before
	harness.Await(t, "a new backup", func() error {
		list = wire.BackupList{}
		r, err := a.CLI(a.Dir, append([]string{"snapshot", "list", "-json"}, flags...)...)
		if json.Unmarshal([]byte(r.Stdout), &list) == nil && list.Latest != "" {
			seen[list.Latest] = true
		}
		if len(seen) < 3 {
			return fmt.Errorf("want three backups, have seen %d; the last response is %+v, %v", len(seen), r, err)
		}
		return nil
	})
	return list
}

func TestBackupInS3OutlivesTheCluster(t *testing.T) {
	expect.NotApproved(t, "age")
	t.Parallel()
	c := harness.NewChecked(t)
	endpoint := startS3(t, c)
	bucket := s3.New(s3.Options{
		BaseEndpoint: &endpoint, Region: "us-east-1", Credentials: credentials.NewStaticCredentialsProvider(s3Key, s3Secret, ""),
	})
	harness.Await(t, "the bucket to get versions", func() error {
		on := &types.VersioningConfiguration{Status: types.BucketVersioningStatusEnabled}
		_, err := bucket.PutBucketVersioning(t.Context(), &s3.PutBucketVersioningInput{Bucket: new("backups"), VersioningConfiguration: on})
		return err
	})
	//lint:ignore SA1019 operators have such keys
	key, err := age.GenerateX25519Identity()
	harness.Must(t, err)
	const oldToken, newToken = "0a0a0a0a-1111-4111-8111-111111111111", "0b0b0b0b-2222-4222-8222-222222222222"
	asOld, asNew := "-token="+oldToken, "-token="+newToken
	start := func(a *harness.Agent, token, secret string) {
		none := filepath.Join(a.Dir, "none")
		a.Alone = true
		a.Env("AWS_ACCESS_KEY_ID="+s3Key, "AWS_SECRET_ACCESS_KEY="+secret, "AWS_EC2_METADATA_DISABLED=true", "AWS_CONFIG_FILE="+none, "AWS_SHARED_CREDENTIALS_FILE="+none)
		harness.Configure(t, a, harness.Keys{
			"bootstrap_expect": 1,
			"acl":              harness.Keys{"enabled": true, "default_policy": "deny", "tokens": harness.Keys{"initial_management": token}},
			"backup": harness.Keys{"interval": "1s", "keep": 3, "encrypt_to": key.Recipient().String(),
				"s3": harness.Keys{"bucket": "backups", "endpoint": endpoint, "region": "us-east-1", "prefix": "the site/a+b"}},
		})
		c.Token(token)
		harness.Must(t, a.Start())
	}

	old := c.AddServer("old")
	start(old, oldToken, s3Secret)
	harness.AwaitOutput(t, old, 0, "", "kv", "put", asOld, "db/password", "swordfish")
	early := backupAfterNow(t, old, asOld).Latest
	versionsOf := func(prefix string) int {
		all, err := bucket.ListObjectVersions(t.Context(), &s3.ListObjectVersionsInput{Bucket: new("backups"), Prefix: new("the site/a+b/" + prefix)})
		harness.Must(t, err)
		return len(all.Versions) + len(all.DeleteMarkers)
	}
	harness.Await(t, "keep to delete all versions of "+early, func() error {
		if left, all := versionsOf(early), versionsOf(""); left > 0 || all == 0 {
			return fmt.Errorf("%d of %d versions are of it", left, all)
		}
		return nil
	})
	harness.AwaitOutput(t, old, 1, "Permission denied", "snapshot", "list")
	old.Kill()

	a := c.AddServer("new")
	start(a, newToken, "a-wrong-secret")
	said := harness.AwaitOutput(t, a, 2, "check the credentials", "health", asNew)
	self, err := a.Get("/v1/agent/self")
	harness.Must(t, err)
	a.Kill()
	start(a, newToken, s3Secret)
	harness.AwaitOutput(t, a, 2, "snapshot restore latest", "health", asNew)
	if list := harness.AwaitOutput(t, a, 0, "another cluster", "snapshot", "list", asNew); strings.Contains(list, "this cluster") {
		t.Fatalf("the empty cluster has made a backup:\n%s", list)
	}
	harness.Must(t, a.Put(map[string][]byte{"key.txt": []byte(key.String() + "\n")}))
	harness.AwaitOutput(t, a, 1, "it is encrypted", "snapshot", "restore", asNew, "latest")
	harness.AwaitOutput(t, a, 1, "Nothing was changed", "snapshot", "restore", asNew, "-identity=key.txt", "latest")
	harness.AwaitOutput(t, a, 0, "Restored snapshot", "snapshot", "restore", asNew, "-identity=key.txt", "-yes", "latest")
	c.Token(oldToken)
	harness.AwaitOutput(t, a, 0, "swordfish", "kv", "get", asOld, "db/password")
	harness.AwaitOutput(t, a, 0, "this cluster", "snapshot", "list", asOld)
	list := backupAfterNow(t, a, asOld)
	last := slices.IndexFunc(list.Backups, func(b wire.Backup) bool { return b.Cluster != list.Cluster })
	if last < 0 {
		t.Fatalf("the backups of the lost cluster are gone: %+v", list)
	}

	file, err := a.Get("/v1/snapshot/backup/" + list.Backups[last].Name)
	harness.Must(t, err)
	harness.Must(t, a.Put(map[string][]byte{"copy.age": file}))
	harness.AwaitOutput(t, a, 0, "KVS", "snapshot", "inspect", "-identity=key.txt", "copy.age")
	for _, secret := range []string{s3Key, s3Secret, "a-wrong-secret"} {
		if strings.Contains(said+string(self)+a.Log().Since(0), secret) {
			t.Errorf("the agent has shown %s", secret)
		}
	}
}

// The credentials are those of the machine's role, from a stand-in for the metadata service.
func TestBackupInS3GoesOnWithANewLeader(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	endpoint := startS3(t, c)
	metadata := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Aws-Ec2-Metadata-Token-Ttl-Seconds", "600")
		if !strings.HasSuffix(r.URL.Path, "/security-credentials/backups") {
			fmt.Fprint(w, "backups") // as the token, and as the name of the role
			return
		}
		json.NewEncoder(w).Encode(harness.Keys{"Code": "Success", "AccessKeyId": s3Key, "SecretAccessKey": s3Secret,
			"Expiration": time.Now().Add(time.Hour)})
	}))
	defer metadata.Close()
	for _, name := range []string{"s1", "s2", "s3"} {
		a := c.AddServer(name)
		none := filepath.Join(a.Dir, "none")
		a.Env("AWS_EC2_METADATA_SERVICE_ENDPOINT="+metadata.URL, "AWS_EC2_METADATA_DISABLED=false", "AWS_ACCESS_KEY_ID=", "AWS_CONFIG_FILE="+none, "AWS_SHARED_CREDENTIALS_FILE="+none)
		harness.Configure(t, a, harness.Keys{"bootstrap_expect": 3,
			"backup": harness.Keys{"interval": "1s", "keep": 100, "s3": harness.Keys{"bucket": "backups", "endpoint": endpoint}}})
	}
	harness.Must(t, c.StartAll())
	a := c.Agents()[0]
	backupAfterNow(t, a)
	harness.AwaitOutput(t, a, 0, "| Backups | plaintext within the machine | all 3 members |", "encryption", "report")
	harness.AwaitOutput(t, a, 0, "Failure Tolerance: 1", "operator", "autopilot", "state")

	harness.LeaderOf(t, c).Kill()
	a = c.Running()[0]
	harness.AwaitOutput(t, a, 0, "", "kv", "put", "key", "under the new leader")
	file, err := a.Get("/v1/snapshot/backup/" + backupAfterNow(t, a).Latest)
	harness.Must(t, err)
	harness.Must(t, a.Put(map[string][]byte{"copy.snap": file}))
	harness.AwaitOutput(t, a, 0, "KVS", "snapshot", "inspect", "copy.snap")
}

// Only a follower has the backups, and a reload gives the leader its block.
func TestBackupInTheFolderOfAnotherServer(t *testing.T) {
	seaweed(t) // it needs no bucket, and is too slow for make test-agents
	t.Parallel()
	c := harness.NewChecked(t)
	block := func(dir string) harness.Keys {
		return harness.Keys{"backup": harness.Keys{"interval": "1s", "keep": 3, "path": filepath.Join(c.Dir, dir)}}
	}
	old := c.AddServer("old")
	harness.Configure(t, old, harness.Keys{"bootstrap": true}, block("copied"))
	harness.Must(t, old.Start())
	harness.AwaitOutput(t, old, 0, "", "kv", "put", "key", "from before")
	backupAfterNow(t, old)
	old.Kill()

	leader, follower := c.AddServer("leader"), c.AddServer("follower")
	harness.Configure(t, leader, harness.Keys{"bootstrap": true})
	harness.Configure(t, follower, block("copied"))
	harness.Must(t, leader.Start())
	harness.AwaitOutput(t, leader, 1, "no server has a backup block", "snapshot", "list")
	harness.Must(t, follower.Start())
	harness.AwaitOutput(t, leader, 0, "follower", "snapshot", "list")
	harness.Configure(t, leader, harness.Keys{"bootstrap": true}, block("empty"))
	harness.AwaitOutput(t, leader, 0, "backup.path", "reload")
	harness.AwaitOutput(t, follower, 2, "snapshot restore latest", "health")
	harness.AwaitOutput(t, follower, 0, "Restored snapshot", "snapshot", "restore", "-yes", "latest")
	harness.AwaitOutput(t, follower, 0, "from before", "kv", "get", "key")
	harness.AwaitOutput(t, follower, 0, "this cluster", "snapshot", "list")
}

// The servers are lost with their disks. The backup and the key of age are all that is left.
func TestBackupInAFolderHasTheKeyOfTheCA(t *testing.T) {
	seaweed(t) // it needs no bucket, and is too slow for make test-agents
	expect.NotApproved(t, "age")
	t.Parallel()
	c := harness.NewChecked(t)
	//lint:ignore SA1019 operators have such keys
	key, err := age.GenerateX25519Identity()
	harness.Must(t, err)
	folder := filepath.Join(c.Dir, "backups")
	block := harness.Keys{"backup": harness.Keys{"interval": "1s", "keep": 100, "path": folder, "encrypt_to": key.Recipient().String()}}
	found := func(a *harness.Agent) {
		a.Alone = true
		a.Set(block)
		harness.Must(t, a.Start("-authority", "-bootstrap-expect=1"))
	}
	old := c.AddServer("old")
	found(old)
	harness.AwaitOutput(t, old, 0, "", "kv", "put", "key", "from before")
	latest := filepath.Join(folder, backupAfterNow(t, old).Latest)
	ca, err := old.Get("/v1/connect/ca/roots?pem=true")
	harness.Must(t, err)
	harness.AwaitOutput(t, old, 0, "Saved", "snapshot", "save", "plain.snap")
	harness.AwaitOutput(t, old, 1, "it is not encrypted", "snapshot", "ca-key", "plain.snap")
	old.Kill()

	a := c.AddServer("new")
	harness.Must(t, a.Put(map[string][]byte{"key.txt": []byte(key.String() + "\n")}))
	file := filepath.Join(a.DataDir(), "authority", "ca-key.pem")
	harness.Must(t, os.MkdirAll(filepath.Dir(file), 0o700))
	_, err = c.OK(a.Dir, "snapshot", "ca-key", "-identity=key.txt", "-out="+file, latest)
	harness.Must(t, err)
	found(a)
	said := harness.AwaitOutput(t, a, 0, "Restored snapshot", "snapshot", "restore", "-identity=key.txt", "-yes", "latest")
	harness.AwaitOutput(t, a, 0, "from before", "kv", "get", "key")
	if now, err := a.Get("/v1/connect/ca/roots?pem=true"); string(now) != string(ca) || strings.Contains(said, "its own CA") {
		t.Errorf("the new cluster has another CA (%v): %s", err, said)
	}
}

func TestBackupInAStandbyBringsItsTokens(t *testing.T) {
	seaweed(t) // it needs no bucket, and is too slow for make test-agents
	t.Parallel()
	c := harness.NewChecked(t)
	const root, app = "0a0a0a0a-1111-4111-8111-111111111111", "0b0b0b0b-2222-4222-8222-222222222222"
	const accessor, asRoot = "0c0c0c0c-3333-4333-8333-333333333333", "-token=" + root
	c.Token(root)
	original, standby := c.AddServer("original"), c.AddServer("standby")
	for _, a := range c.Agents() {
		a.Alone = true
		harness.Configure(t, a, harness.Keys{"bootstrap": true,
			"acl": harness.Keys{"enabled": true, "default_policy": "deny", "tokens": harness.Keys{"initial_management": root}}})
		harness.Must(t, a.Start())
		harness.AwaitOutput(t, a, 0, "", "kv", "put", asRoot, "key", "value")
	}
	file := filepath.Join(c.Dir, "nightly.snap")
	const restored = "The tokens and policies were restored from the snapshot"
	harness.AwaitOutput(t, original, 0, "Saved", "snapshot", "save", asRoot, file)
	harness.AwaitOutput(t, standby, 0, restored, "snapshot", "restore", asRoot, file)
	harness.AwaitOutput(t, original, 0, "", "acl", "token", "create", asRoot, "-policy-name=global-management", "-accessor="+accessor, "-secret="+app)
	harness.AwaitOutput(t, original, 0, "Saved", "snapshot", "save", asRoot, file)
	harness.AwaitOutput(t, standby, 0, "restore it with -acl", "snapshot", "restore", asRoot, file)
	harness.AwaitOutput(t, standby, 0, restored, "snapshot", "restore", asRoot, "-acl", file)
	harness.AwaitOutput(t, standby, 0, "value", "kv", "get", "-token="+app, "key")

	harness.AwaitOutput(t, original, 0, "", "acl", "token", "delete", asRoot, "-accessor-id="+accessor)
	harness.AwaitOutput(t, original, 0, "Not restored: 1 token.", "snapshot", "restore", asRoot, file)
	harness.AwaitOutput(t, original, 1, "ACL not found", "kv", "get", "-token="+app, "key")
	harness.AwaitOutput(t, original, 0, "Restored snapshot", "snapshot", "restore", asRoot, "-acl", file)
	harness.AwaitOutput(t, original, 0, "value", "kv", "get", "-token="+app, "key")
}
