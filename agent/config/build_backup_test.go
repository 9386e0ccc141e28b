package config

import (
	"crypto/fips140"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"filippo.io/age"

	"lictor/test/harness/expect"
)

func TestBackup(t *testing.T) {
	load := func(block string) (*Config, error) {
		return loadText(t, "a.hcl", "server = true\nbackup {\n"+block+"\n}")
	}
	c, err := load(`s3 { bucket = "b" prefix = "/a/b" }`)
	if want := (Backup{Interval: time.Hour, Keep: 30, Bucket: "b", Prefix: "a/b/"}); err != nil || c.Server.Backup != want {
		t.Errorf("got %+v and %v, want %+v", c, err, want)
	}
	c, err = load(`s3 { bucket = "b" addressing_style = "virtual" kms_key_id = "k" acl = "private" }`)
	want := Backup{Interval: time.Hour, Keep: 30, Bucket: "b", AddressingStyle: "virtual", ServerSideEncryption: "aws:kms", KMSKeyID: "k", ACL: "private"}
	if err != nil || c.Server.Backup != want {
		t.Errorf("got %+v and %v, want %+v", c, err, want)
	}
	for block, want := range map[string]string{
		`keep = 3`:                            "does not say where",
		`path = "/b" s3 { bucket = "b" }`:     "both path and s3",
		`path = "b"`:                          "absolute",
		`path = "/b" keep = 0`:                "backup.keep",
		`path = "/b" interval = "0s"`:         "backup.interval",
		`path = "/b" encrypt_to = ""`:         "backup.encrypt_to",
		`path = "/b" encrypt_to = "A-SECRET"`: "backup.encrypt_to",
		`s3 { bucket = "s3://b" }`:            "backup.s3.bucket",
		`s3 { bucket = "b" endpoint = "https://me:A-SECRET@127.0.0.1" }`: "without credentials",

		`s3 { bucket = "b" addressing_style = "host" }`:                          "backup.s3.addressing_style",
		`s3 { bucket = "b" acl = "public-read" }`:                                "backup.s3.acl",
		`s3 { bucket = "b" server_side_encryption = "A-SECRET" }`:                "backup.s3.server_side_encryption",
		`s3 { bucket = "b" server_side_encryption = "AES256" kms_key_id = "k" }`: "backup.s3.kms_key_id",
	} {
		if _, err := load(block); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "SECRET") {
			t.Errorf("%s: got %v, want %q", block, err, want)
		}
	}
}

func TestBackupsInsideDataDir(t *testing.T) {
	dir, err := filepath.EvalSymlinks(t.TempDir())
	link := filepath.Join(t.TempDir(), "link")
	if err != nil || os.Symlink(dir, link) != nil {
		t.Skip("this machine has no symlinks")
	}
	for path, want := range map[string]bool{
		link: true, link + "/a/b/": true, dir + "/backups": true, link + "-backups": false, link + "/../backups": false,
	} {
		c, err := loadText(t, "a.hcl", fmt.Sprintf("server = true backup { path = %q }", path), "-data-dir="+link)
		if err != nil {
			t.Fatal(err)
		}
		if strings.Contains(fmt.Sprint(c.Warnings), "inside data_dir") != want {
			t.Errorf("%s: the warnings are %q", path, c.Warnings)
		}
	}
}

func TestBackupRecipients(t *testing.T) {
	if fips140.Enabled() {
		t.Skip("age uses algorithms that FIPS 140-3 does not approve; make test-long runs it")
	}
	//lint:ignore SA1019 operators have such keys
	classic, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	hybrid, err := age.GenerateHybridIdentity()
	if err != nil {
		t.Fatal(err)
	}
	other := classic.Recipient().String()
	for _, tc := range []struct{ value, later, want, refused string }{
		{value: fmt.Sprintf("%q", ageKey), want: ageKey},
		{value: fmt.Sprintf("[%q, %q]", ageKey, other), want: ageKey + "\n" + other},
		{value: fmt.Sprintf("[%q]", ageKey), later: fmt.Sprintf("backup { encrypt_to = [%q] }", other), want: other},
		{value: fmt.Sprintf("[%q, %q]", ageKey, classic), refused: `"backup.encrypt_to[1]": must be an age public key`},
		{value: fmt.Sprintf("[%q, %q]", ageKey, hybrid.Recipient()), refused: "post-quantum"},
	} {
		c, err := loadText(t, "a.hcl", `server = true backup { path = "/b" encrypt_to = `+tc.value+` }`, "-hcl", tc.later)
		switch said := fmt.Sprint(err); {
		case strings.Contains(said, "AGE-SECRET-KEY"):
			t.Errorf("the error has a private key")
		case tc.refused != "":
			if !strings.Contains(said, tc.refused) {
				t.Errorf("%v, want %q", err, tc.refused)
			}
		case err != nil:
			t.Errorf("%s: got %v, want no error", tc.value, err)
		case c.Server.Backup.EncryptTo != tc.want || len(c.Faults) > 0:
			t.Errorf("%s: the keys are %q, faults %q", tc.value, c.Server.Backup.EncryptTo, c.Faults)
		}
	}
}

func TestBackupInFIPSMode(t *testing.T) {
	expect.WithFIPSOnly(t, func(t *testing.T) {
		_, err := loadText(t, "a.hcl", `server = true backup { path = "/b" encrypt_to = "age1" }`)
		if err == nil || !strings.Contains(err.Error(), "FIPS 140-3 mode excludes") {
			t.Errorf("encrypt_to: %v", err)
		}
	})
}
