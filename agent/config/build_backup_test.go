package config

import (
	"strings"
	"testing"
	"time"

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
	} {
		if _, err := load(block); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "SECRET") {
			t.Errorf("%s: got %v, want %q", block, err, want)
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
