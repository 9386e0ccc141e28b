package backup

import (
	"bytes"
	"compress/gzip"
	"context"
	"crypto/fips140"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"filippo.io/age"

	"lictor/agent/server/snapshots/archive"
)

func (c *cluster) newestFile() []byte {
	file, err := os.ReadFile(filepath.Join(c.s.Path, c.machine.State().Backups().Newest))
	must(c.t, err)
	return file
}

func newIdentity(t *testing.T) *age.X25519Identity {
	if fips140.Enforced() {
		t.Skip("age uses algorithms that FIPS 140-3 does not approve; make test-long runs it")
	}
	//lint:ignore SA1019 operators have such keys
	id, err := age.GenerateX25519Identity()
	must(t, err)
	return id
}

// What we rely on in age: an identity gets all stanzas of the header, also those of unknown types.
// Why: the key of the CA must not be in the decrypted snapshot.
func TestTheKeyOfTheCA(t *testing.T) {
	first, second, outsider := newIdentity(t), newIdentity(t), newIdentity(t)
	hybrid, err := age.GenerateHybridIdentity()
	must(t, err)
	secret := []byte("the private key of the CA")
	wantSnapshotWithoutKey := func(snapshot []byte) {
		t.Helper()
		_, err := archive.Check(bytes.NewReader(snapshot))
		must(t, err)
		z, err := gzip.NewReader(bytes.NewReader(snapshot))
		must(t, err)
		if all, _ := io.ReadAll(z); bytes.Contains(all, secret) {
			t.Error("the snapshot has the key")
		}
	}
	c := newCluster(t, t.TempDir())
	c.cfg.CAKey = func() (CAKey, error) { return CAKey{"id", secret}, nil }
	c.backUpTimes(1)
	wantSnapshotWithoutKey(c.newestFile())

	for public, privates := range map[string][]age.Identity{
		first.Recipient().String() + "\n" + second.Recipient().String(): {first, second},
		hybrid.Recipient().String():                                     {hybrid},
	} {
		c.s.EncryptTo = public
		c.backUpTimes(1)
		file := c.newestFile()
		for _, private := range privates {
			if got, err := ReadCAKey(bytes.NewReader(file), outsider, private); !bytes.Equal(got, secret) {
				t.Errorf("got %q, %v", got, err)
			}
			plain, err := age.Decrypt(bytes.NewReader(file), private)
			must(t, err)
			snapshot, err := io.ReadAll(plain)
			must(t, err)
			wantSnapshotWithoutKey(snapshot)
		}
		if _, err := ReadCAKey(bytes.NewReader(file), outsider); err == nil || bytes.Contains(file, secret) {
			t.Error("an outsider can read the key")
		}
	}

	log := c.warnings()
	c.cfg.CAKey = func() (CAKey, error) { return CAKey{}, errors.New("this server lacks it") }
	c.s.EncryptTo = first.Recipient().String()
	c.backUpTimes(1)
	if _, err := ReadCAKey(bytes.NewReader(c.newestFile()), first); !errors.Is(err, ErrNoCAKey) || !strings.Contains(log.String(), "lacks it") {
		t.Errorf("without the key: %v, and the log has %q", err, log)
	}
}

func TestANewCAIsBackedUpAtOnce(t *testing.T) {
	id := newIdentity(t)
	synctest.Test(t, func(t *testing.T) {
		c, begin := newCluster(t, t.TempDir()), time.Now()
		c.s.EncryptTo, c.s.Keep = id.Recipient().String(), 9
		c.Use(c.s)
		c.cfg.CAKey = func() (CAKey, error) {
			if time.Since(begin) < 10*time.Minute {
				return CAKey{"old", []byte("old")}, nil
			}
			return CAKey{"new", []byte("new")}, nil
		}
		ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
		defer cancel()
		c.Lead(ctx)
		if got, err := ReadCAKey(bytes.NewReader(c.newestFile()), id); string(got) != "new" || len(namesIn(t, c.s.Path)) != 2 {
			t.Errorf("got %q and %v, and the folder has %q", got, err, namesIn(t, c.s.Path))
		}
	})
}
