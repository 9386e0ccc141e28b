package config

import (
	"crypto/fips140"
	"io"
	"net/netip"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"filippo.io/age"
)

// Backup has the settings of the stanza "backup". Backups are off if it has neither a path nor a bucket.
type Backup struct {
	Interval  time.Duration
	Keep      int
	EncryptTo string // public keys for the encryption tool age (age-encryption.org), one on each line

	Path string

	Bucket, Endpoint, Region string
	Prefix                   string // "", or it ends with a slash
	AddressingStyle          string // "", "path" or "virtual"

	ServerSideEncryption, KMSKeyID, ACL string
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
		Interval: time.Hour, Keep: 30, EncryptTo: b.recipients(), Path: b.str("backup.path"),
		Bucket: b.str("backup.s3.bucket"), Endpoint: b.str("backup.s3.endpoint"), Region: b.str("backup.s3.region"),
		AddressingStyle: b.str("backup.s3.addressing_style"), ACL: b.str("backup.s3.acl"),
		ServerSideEncryption: b.str("backup.s3.server_side_encryption"), KMSKeyID: b.str("backup.s3.kms_key_id"),
	}
	if c.KMSKeyID != "" && c.ServerSideEncryption == "" {
		c.ServerSideEncryption = "aws:kms"
	}
	if prefix := strings.Trim(b.str("backup.s3.prefix"), "/"); prefix != "" {
		c.Prefix = prefix + "/"
	}
	b.read("backup.interval", &c.Interval)
	b.read("backup.keep", &c.Keep)
	b.checkBackup(c)
	if dataDir := b.str("data_dir"); c.Path != "" && dataDir != "" && isInside(c.Path, dataDir) {
		b.warnf("%s: the folder is inside data_dir, so emptying data_dir for a restore deletes the backups: "+
			"move them to a folder such as /var/lib/lictor-backups", b.keyAt("backup.path"))
	}
	return c
}

// isInside reports whether path is dir or is below it. It follows symlinks only in dir: path may be on a network disk that
// hangs, which must not stop an agent from starting.
func isInside(path, dir string) bool {
	absolute, _ := filepath.Abs(dir) // after an error here or in the next line, Rel fails
	resolved, _ := filepath.EvalSymlinks(absolute)
	return slices.ContainsFunc([]string{absolute, resolved}, func(dir string) bool {
		relative, err := filepath.Rel(dir, path)
		return err == nil && filepath.IsLocal(relative)
	})
}

// checkBackup validates the backup settings. Its errors quote no value, because a secret may have been written into the
// wrong key.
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
		refuse("backup", "has both path and s3: set only one of them")
	case c.Path == "" && c.Bucket == "":
		b.needsf("backup.path", `%s: does not say where the backups go: set path = "FOLDER", or s3 { bucket = "NAME" }`, b.keyAt("backup"))
	case c.Path != "" && !filepath.IsAbs(c.Path):
		refuse("backup.path", "must be an absolute path")
	case strings.ContainsAny(c.Bucket, "/ "):
		refuse("backup.s3.bucket", "must be just the bucket name: put the address in endpoint, and a folder in prefix")
	}
	if !slices.Contains([]string{"", "path", "virtual"}, c.AddressingStyle) {
		refuse("backup.s3.addressing_style", `must be "path" or "virtual"`)
	}
	if !slices.Contains([]string{"", "AES256", "aws:kms", "aws:kms:dsse"}, c.ServerSideEncryption) {
		refuse("backup.s3.server_side_encryption", `must be "AES256", "aws:kms" or "aws:kms:dsse"`)
	}
	if c.KMSKeyID != "" && c.ServerSideEncryption == "AES256" {
		refuse("backup.s3.kms_key_id", `needs server_side_encryption = "aws:kms"`)
	}
	// The other S3 ACLs would let outsiders read the backups, which have the secrets of all tokens.
	if !slices.Contains([]string{"", "private", "bucket-owner-read", "bucket-owner-full-control"}, c.ACL) {
		refuse("backup.s3.acl", `must be "private", "bucket-owner-read" or "bucket-owner-full-control"`)
	}
	if c.Endpoint != "" {
		u, err := url.Parse(c.Endpoint)
		if err != nil || !slices.Contains([]string{"http", "https"}, u.Scheme) || u.Host == "" ||
			u.User != nil || u.RawQuery != "" || u.Fragment != "" {
			refuse("backup.s3.endpoint", `must be a URL such as "https://s3.example.com", without credentials`)
		} else if u.Scheme == "http" && c.EncryptTo == "" && !isLoopbackHost(u.Hostname()) {
			b.warnf("%s: the backups, with all keys and tokens, cross the network in plaintext: use https, or set backup.encrypt_to",
				b.keyAt("backup.s3.endpoint"))
		}
	}
}

func isLoopbackHost(host string) bool {
	ip, _ := netip.ParseAddr(host)
	return ip.IsLoopback() || host == "localhost"
}

// recipients returns the public keys in backup.encrypt_to, one on each line. Its errors quote no value, because the
// operator may have written a private key there.
func (b *builder) recipients() string {
	const key = "backup.encrypt_to"
	n := b.tree.get(key)
	if n == nil {
		return ""
	}
	if fips140.Enabled() {
		b.errorf("%s: age uses algorithms that FIPS 140-3 mode excludes: let the bucket or the disk encrypt the backups", b.keyAt(key))
		return ""
	}
	var lines []string
	var all []age.Recipient
	for i, item := range n.items() {
		text := strings.TrimSpace(item.str)
		//lint:ignore SA1019 configurations with classical keys must keep working
		recipients, err := age.ParseRecipients(strings.NewReader(text))
		if err != nil {
			at := b.keyAt(key)
			if n.kind == listNode {
				at = n.itemAt(key, i)
			}
			b.errorf(`%s: must be an age public key, which begins with "age1", or a list of such keys. To get one: age-keygen -y KEY-FILE`,
				at)
			return ""
		}
		lines, all = append(lines, text), append(all, recipients...)
	}
	// Try an encryption: the library age refuses a mixture of key types, because a classical key would defeat the post-quantum
	// protection.
	if _, err := age.Encrypt(io.Discard, all...); err != nil && len(all) > 0 {
		b.errorf(`%s: age cannot encrypt to these keys; either all of them must be post-quantum keys ("age1pq1..."), or none`, b.keyAt(key))
	}
	return strings.Join(lines, "\n")
}
