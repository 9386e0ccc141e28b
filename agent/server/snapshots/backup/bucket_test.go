package backup

import (
	"bytes"
	"context"
	"crypto/fips140"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/server/snapshots/archive"
	"lictor/rpc/wire"
)

var amazonLock = &refusal{403, "AccessDenied", "Access Denied because object protected by object lock."}

// warnings collects what the leader logs as a warning or an error.
func (c *cluster) warnings() *bytes.Buffer {
	var log bytes.Buffer
	c.cfg.Log = hclog.New(&hclog.LoggerOptions{Output: &log, Level: hclog.Warn})
	return &log
}

// backUpTimes makes n backups, and returns their names.
func (c *cluster) backUpTimes(n int) (names []string) {
	c.t.Helper()
	for range n {
		note := c.backUp(c.t.Context())
		if note.Error != "" {
			c.t.Fatal(note.Error)
		}
		names = append(names, note.Newest)
	}
	return names
}

func (c *cluster) listed() (names []string) {
	c.t.Helper()
	list, err := c.list(c.t.Context(), c.s, &wire.SnapshotRequest{})
	must(c.t, err)
	for _, x := range list.Backups {
		names = append(names, x.Name)
	}
	return names
}

func wantNames(t *testing.T, what string, got, want []string) {
	t.Helper()
	if !slices.Equal(slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(want))) {
		t.Errorf("%s has %q, want %q", what, got, want)
	}
}

// lockedWithoutReason is a store that refuses to delete a locked version as if a permission were missing.
func lockedWithoutReason(header, value string) behaviour {
	return behaviour{versioned: true, retained: accessDenied, lockHeader: http.Header{"X-Amz-Object-Lock-" + header: {value}}}
}

func TestStores(t *testing.T) {
	const amazon, other = "", "http://s3.test"
	const sse, kmsKey = "X-Amz-Server-Side-Encryption", "X-Amz-Server-Side-Encryption-Aws-Kms-Key-Id"
	google := behaviour{rewritesHeaders: true, generations: true, onlyMD5: true}
	with := func(b behaviour, versioned bool, retained *refusal) behaviour {
		b.versioned, b.retained = versioned, retained
		return b
	}
	r2 := behaviour{fakeVersionIDs: true}
	alibaba := behaviour{pathStyle: &refusal{403, "SecondLevelDomainForbidden", "Please use virtual hosted style to access."}, onlyMD5: true}
	tencent := behaviour{pathStyle: &refusal{403, "PathStyleDomainForbidden", "The bucket must be addressed using COS virtual-styled domain."}}
	own := behaviour{noVirtualHosts: true, needsChecksum: true}
	for _, test := range []struct {
		name, endpoint string
		store          behaviour
		set            func(*Settings)
	}{
		{"Amazon with Object Lock", amazon, behaviour{versioned: true, needsChecksum: true, retained: amazonLock}, nil},
		{"Amazon with versions", other, behaviour{versioned: true}, nil},
		{"Amazon without versions, and the fewest permissions", other,
			behaviour{refuses: map[string]*refusal{"ListBucketVersions": accessDenied, "DeleteObjectVersion": accessDenied}}, nil},
		{"a policy that demands AES256", other, behaviour{demands: map[string]string{sse: "AES256"}},
			func(s *Settings) { s.ServerSideEncryption = "AES256" }},
		{"a policy that demands a key of KMS", other, behaviour{demands: map[string]string{sse: "aws:kms", kmsKey: "alias/b"}},
			func(s *Settings) { s.ServerSideEncryption, s.KMSKeyID = "aws:kms", "alias/b" }},
		{"a policy that demands an ACL", other, behaviour{demands: map[string]string{"X-Amz-Acl": "bucket-owner-full-control"}},
			func(s *Settings) { s.ACL = "bucket-owner-full-control" }},
		{"Google", "https://storage.test", google, nil},
		{"Google with versions", other, with(google, true, nil), nil},
		{"Google with retention", other, with(google, false, &refusal{403, "RetentionPolicyNotMet", "Object is subject to a policy"}), nil},
		{"Alibaba with versions", other, with(alibaba, true, nil), nil},
		{"Alibaba with retention", other, with(alibaba, false, &refusal{409, "FileImmutable", "The object you specified is immutable."}), nil},
		{"Tencent", other, tencent, nil},
		{"virtual hosts only, without a hint", other, behaviour{pathStyle: accessDenied}, func(s *Settings) { s.AddressingStyle = "virtual" }},
		{"Cloudflare R2", other, r2, nil},
		{"Cloudflare R2 with a lock", other, with(r2, false, &refusal{403, "ObjectLockedByBucketPolicy", "The object is locked."}), nil},
		{"Backblaze", other, behaviour{versioned: true, onlyMD5: true}, nil},
		{"MinIO with Object Lock", other, with(own, true, &refusal{400, "InvalidRequest", "Object is WORM protected"}), nil},
		{"Ceph with Object Lock", other, with(own, true, &refusal{403, "AccessDenied", "forbidden by object lock"}), nil},
		{"SeaweedFS with Object Lock", other, lockedWithoutReason("Retain-Until-Date", "2999-01-01T00:00:00.000Z"), nil},
		{"SeaweedFS with legal holds", other, lockedWithoutReason("Legal-Hold", "ON"), nil},
		{"an old Ceph behind a proxy", other, behaviour{noVirtualHosts: true, onlyMarkers: true, rewritesHeaders: true}, nil},
	} {
		t.Run(test.name, func(t *testing.T) {
			if test.store.onlyMD5 && fips140.Enforced() {
				t.Skip("MD5 is not approved by FIPS 140-3; make test-long runs it")
			}
			c := newCluster(t, "")
			store, log := c.useStandIn(test.endpoint, test.store), c.warnings()
			if test.set != nil {
				test.set(&c.s)
			}
			names := c.backUpTimes(5)
			if test.store.retained != nil {
				// The retention of the second backup ends. That of the first one goes on, as with a legal hold.
				store.change(func() {
					for _, v := range store.versions {
						v.retained = v.retained && !strings.HasSuffix(v.key, names[1])
					}
				})
				names = append(names, c.backUpTimes(1)...)
				wantNames(t, "the store", slices.Compact(store.stored()), slices.Concat(names[:1], names[2:]))
			} else {
				wantNames(t, "the store", store.stored(), names[2:])
				wantNames(t, "the list", c.listed(), names[2:])
			}
			store.change(func() {
				if store.uploads != len(names) {
					t.Errorf("%d objects were written for %d backups", store.uploads, len(names))
				}
			})
			file, err := c.fetch(t.Context(), c.s, &wire.SnapshotRequest{Name: c.latest()})
			must(t, err)
			defer file.Close()
			_, err = archive.Check(file)
			must(t, err)
			if log.Len() > 0 {
				t.Errorf("the leader has warned: %s", log)
			}
		})
	}
}

// Versions protect a backup that somebody has deleted, until keep would have deleted it. Those of other clusters stay.
func TestKeepDeletesOnlyOldVersionsOfItsOwn(t *testing.T) {
	c := newCluster(t, "")
	store := c.useStandIn("http://s3.test", behaviour{versioned: true})
	names := c.backUpTimes(3)
	foreign := strings.Replace(names[0], c.machine.State().Backups().Cluster, "000000000000", 1)
	store.change(func() {
		for _, name := range []string{foreign, names[0] + partial} {
			store.add(&version{key: c.s.Prefix + name, data: []byte("old")})
		}
		for _, name := range []string{foreign, names[0] + partial, names[0], names[1], names[2]} {
			store.add(&version{key: c.s.Prefix + name, marker: true})
		}
	})
	newest := c.backUpTimes(1)[0]
	wantNames(t, "the store", store.stored(), []string{foreign, foreign, names[1], names[1], names[2], names[2], newest})
	wantNames(t, "the list", c.listed(), []string{newest})
}

func TestKeepWithoutPermissionsForVersions(t *testing.T) {
	for _, permission := range []string{"ListBucketVersions", "DeleteObjectVersion"} {
		c := newCluster(t, "")
		lockHasEnded := lockedWithoutReason("Retain-Until-Date", "2001-01-01T00:00:00Z")
		lockHasEnded.refuses = map[string]*refusal{permission: accessDenied}
		c.useStandIn("http://s3.test", lockHasEnded)
		log := c.warnings()
		c.s.Keep = 1
		names := c.backUpTimes(2)
		wantNames(t, "the list", c.listed(), names[1:])
		if !strings.Contains(log.String(), "s3:"+permission) {
			t.Errorf("the log does not name %s: %s", permission, log)
		}
	}
}

func TestRefusalsOfABucket(t *testing.T) {
	for _, test := range []struct {
		permission string
		refusal
		advice string
	}{
		{"ListBucket", *accessDenied, "s3:ListBucket"},
		{"ListBucket", refusal{404, "NoSuchBucket", "The specified bucket does not exist"}, "backup.s3.bucket"},
		{"ListBucket", refusal{404, "NoSuchKey", "The specified key does not exist."}, "backup.s3.endpoint"},
		{"ListBucket", refusal{301, "PermanentRedirect", "The bucket must be addressed using the specified endpoint."}, "backup.s3.region"},
		{"ListBucket", refusal{400, "AuthorizationHeaderMalformed", "the region 'a' is wrong; expecting 'b'"}, "backup.s3.region"},
		{"ListBucket", refusal{403, "SignatureDoesNotMatch", "Access denied."}, "proxy"},
		{"ListBucket", refusal{403, "RequestTimeTooSkewed", "The difference is too large."}, "clock"},
		{"ListBucket", refusal{400, "ExpiredToken", "The provided token has expired."}, "credentials"},
		{"ListBucket", refusal{403, "SecondLevelDomainForbidden", "Please use virtual hosted style."}, "backup.s3.addressing_style"},
		{"PutObject", refusal{403, "AccessDenied", "with an explicit deny in a resource-based policy"}, "backup.s3.server_side_encryption"},
		{"PutObject", refusal{403, "AccessDenied", "User: arn:aws:iam::1:user/b is not authorized to perform: kms:GenerateDataKey"}, "kms:Decrypt"},
		{"PutObject", refusal{400, "KMS.DisabledException", "arn:aws:kms:eu-central-1:1:key/2 is disabled."}, "backup.s3.kms_key_id"},
		{"PutObject", refusal{400, "AccessControlListNotSupported", "The bucket does not allow ACLs"}, "backup.s3.acl"},
		{"PutObject", refusal{507, "XMinioStorageFull", "Storage backend has reached its minimum free drive threshold."}, "backup.keep"},
		{"PutObject", refusal{403, "cap_exceeded", "Cannot upload files, storage cap exceeded."}, "backup.keep"},
		{"GetObject", refusal{403, "AccessDenied", "not authorized to perform: kms:Decrypt"}, "kms:GenerateDataKey"},
		{"GetObject", refusal{403, "InvalidObjectState", "The operation is not valid for the object's storage class"}, "archive"},
		{"GetObject", *accessDenied, "s3:GetObject"},
	} {
		c := newCluster(t, "")
		store := c.useStandIn("http://s3.test", behaviour{refuses: map[string]*refusal{test.permission: &test.refusal}})
		said := c.backUp(t.Context()).Error
		for _, want := range []string{test.code, test.message, test.advice} {
			if !strings.Contains(said, want) {
				t.Errorf("%q lacks %q", said, want)
			}
		}
		wantNames(t, "the store", store.stored(), nil)
	}
}

func TestRefusalsShowNoSecret(t *testing.T) {
	quoting := &refusal{400, accessKey, "of " + accessKey + ", " + secretKey + ",\n" + sessionToken + ", " + sessionToken[:50] + strings.Repeat(" x", 999)}
	c := newCluster(t, "")
	c.useStandIn("http://s3.test", behaviour{refuses: map[string]*refusal{"ListBucket": quoting}})
	said := c.backUp(t.Context()).Error
	for _, unwanted := range []string{accessKey, secretKey, sessionToken[:20], "\n"} {
		if strings.Contains(said, unwanted) || !strings.Contains(said, "400 Bad Request") || len(said) > 1000 {
			t.Errorf("the note says %q", said)
		}
	}
}

// A bucket gets a backup under its final name, so a bad one must not be sent, or not stay.
func TestABadBackupDoesNotCountInABucket(t *testing.T) {
	c := newCluster(t, "")
	store := c.useStandIn("http://s3.test", behaviour{versioned: true, retained: amazonLock})
	good := c.backUpTimes(1)
	save := c.cfg.Save
	c.cfg.Save = func(context.Context) (uint64, io.ReadCloser, error) {
		return c.archived(append(c.snapshot(), 99, 0xc1))
	}
	if c.backUp(t.Context()).Error == "" {
		t.Error("a state that no restore can read was accepted")
	}
	wantNames(t, "the store", store.stored(), good)

	c.cfg.Save = save
	store.change(func() { store.damages = true })
	if said := c.backUp(t.Context()).Error; !strings.Contains(said, "read the backup back") {
		t.Errorf("the note says %q", said)
	}
	wantNames(t, "the list", c.listed(), good)
}

// The oldest backups may stay longest: they have a legal hold, or the bucket's retention period has been shortened.
func TestKeepGetsPastRetainedBackups(t *testing.T) {
	c := newCluster(t, "")
	old := make([]wire.Backup, 9000)
	for i := range old {
		old[i].Name = strconv.Itoa(i)
	}
	const expired = 1000
	for _, held := range []int{0, maxRefusals, 30, 5000} {
		removed, refused := 0, 0
		must(t, c.removeEach(t.Context(), old, func(name string) error {
			if i, _ := strconv.Atoi(name); i < held || i >= held+expired {
				refused++
				return &bucketError{message: amazonLock.message}
			}
			removed++
			return nil
		}))
		if removed < expired*9/10 || refused > 250 {
			t.Errorf("with %d held backups, %d were deleted, and %d deletions were refused", held, removed, refused)
		}
	}
}

// Object Lock keeps each upload, also one that the leader may not read back.
func TestUnreadableUploadsBecomeRare(t *testing.T) {
	c := newCluster(t, "")
	store := c.useStandIn("http://s3.test", behaviour{versioned: true, retained: amazonLock})
	c.s.Interval = 5 * time.Minute
	for _, phase := range []struct {
		lacks   string
		minutes []time.Duration
	}{{"PutObject", []time.Duration{1, 1}}, {"GetObject", []time.Duration{1, 2, 4, 5, 5}}, {"", []time.Duration{0}}, {"GetObject", []time.Duration{1}}} {
		store.change(func() { store.refuses = map[string]*refusal{phase.lacks: accessDenied} })
		c.s.Prefix += "next/" // makes a backup due
		for _, minutes := range phase.minutes {
			if got := c.step(t.Context(), c.s); got != minutes*time.Minute {
				t.Errorf("without %q, the pause is %s, want %s", phase.lacks, got, minutes*time.Minute)
			}
		}
	}
}
