package config

import (
	"crypto/fips140"
	"net/netip"
	"net/url"
	"path/filepath"
	"strings"
	"time"

	"filippo.io/age"
)

// Backup has the settings of the stanza "backup". Backups are off if it has neither a path nor a bucket.
type Backup struct {
	Interval  time.Duration
	Keep      int
	EncryptTo string

	Path string

	Bucket, Endpoint, Region string
	Prefix                   string // "", or it ends with a slash
}

func (b *builder) backup() (c Backup) {
	if !b.isSet("backup") {
		return c
	}
	if !b.boolean("server", false) {
		b.warnf("%s: only servers make backups", b.keyAt("backup"))
		return c
	}
	c = Backup{
		Interval: time.Hour, Keep: 30, EncryptTo: strings.TrimSpace(b.str("backup.encrypt_to")), Path: b.str("backup.path"),
		Bucket: b.str("backup.s3.bucket"), Endpoint: b.str("backup.s3.endpoint"), Region: b.str("backup.s3.region"),
	}
	if prefix := strings.Trim(b.str("backup.s3.prefix"), "/"); prefix != "" {
		c.Prefix = prefix + "/"
	}
	b.read("backup.interval", &c.Interval)
	b.read("backup.keep", &c.Keep)
	b.checkBackup(c)
	return c
}

// checkBackup quotes no value, because people write secrets into the wrong key.
func (b *builder) checkBackup(c Backup) {
	refuse := func(key, why string) { b.errorf("%s: %s", b.keyAt(key), why) }
	if c.Interval < time.Second {
		refuse("backup.interval", `must be at least "1s"`)
	}
	if c.Keep < 1 {
		refuse("backup.keep", "must be at least 1")
	}
	switch {
	case c.Path != "" && b.isSet("backup.s3"):
		refuse("backup", "has both path and s3: give one of them")
	case c.Path == "" && c.Bucket == "":
		refuse("backup", `does not say where the backups go: give path = "FOLDER", or s3 { bucket = "NAME" }`)
	case c.Path != "" && !filepath.IsAbs(c.Path):
		refuse("backup.path", "must be an absolute path")
	case strings.ContainsAny(c.Bucket, "/ "):
		refuse("backup.s3.bucket", "must be only the name of the bucket: the address goes to endpoint, and a folder to prefix")
	}
	if c.Endpoint != "" {
		u, err := url.Parse(c.Endpoint)
		if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" || u.User != nil || u.RawQuery != "" || u.Fragment != "" {
			refuse("backup.s3.endpoint", `must be a URL such as "https://s3.example.com", without credentials`)
		} else if ip, _ := netip.ParseAddr(u.Hostname()); u.Scheme == "http" && c.EncryptTo == "" && !ip.IsLoopback() && u.Hostname() != "localhost" {
			b.warnf("%s: the backups, with all keys and tokens, cross the network in plaintext: use https, or set backup.encrypt_to", b.keyAt("backup.s3.endpoint"))
		}
	}
	if !b.isSet("backup.encrypt_to") {
		return
	}
	if fips140.Enabled() {
		refuse("backup.encrypt_to", "age uses algorithms that FIPS 140-3 mode excludes: let the bucket or the disk encrypt the backups")
	} else if keys, err := age.ParseRecipients(strings.NewReader(c.EncryptTo)); err != nil || len(keys) != 1 {
		refuse("backup.encrypt_to", `must be one public key of age, which begins with "age1". To get it: age-keygen -y KEY-FILE`)
	}
}
