package tlsutil

import (
	"bytes"
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

func putFile(t *testing.T, dir, name, text string) string {
	t.Helper()
	path := filepath.Join(dir, name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func eachLine(prefix, suffix string) func(string) string {
	return func(s string) string {
		return prefix + strings.ReplaceAll(strings.TrimSuffix(s, "\n"), "\n", suffix+prefix) + suffix
	}
}

func replacing(pairs ...string) func(string) string { return strings.NewReplacer(pairs...).Replace }

func inUTF16(bom, format string) func(string) string {
	return func(s string) string {
		wide := bom
		for _, c := range eachLine("", "\r\n")(s) {
			wide += fmt.Sprintf(format, c)
		}
		return wide
	}
}

// savedForms are the ways in which editors and tools save a PEM file without damage.
var savedForms = map[string]func(string) string{
	"plain":              strings.Clone,
	"BOM":                func(s string) string { return "\ufeff" + s },
	"CRLF":               eachLine("", "\r\n"),
	"CR":                 eachLine("", "\r"),
	"blank lines":        eachLine("", "\r\r\n"),
	"indented":           eachLine("  \t", " \n"),
	"no last line break": strings.TrimSpace,
	"Ctrl-Z":             func(s string) string { return s + "\x1a" },
	"text around":        func(s string) string { return "# BEGIN MANAGED BLOCK\nsubject=x\n" + s + "# END MANAGED BLOCK\n" },
	"UTF-16 LE":          inUTF16("\xff\xfe", "%c\x00"),
	"UTF-16 BE":          inUTF16("\xfe\xff", "\x00%c"),
	"UTF-16 without BOM": inUTF16("", "%c\x00"),
}

// Files in any two forms can be appended to each other.
func TestAppendedFiles(t *testing.T) {
	t.Parallel()
	root, other := mustCA(t), caFor(t, mustCA(t), "other", always)
	between := caFor(t, root, "between", always)
	leaf := leafOnly(t, mustIssue(t, between, RoleServer, "dc1"))
	dir := t.TempDir()
	for firstName, first := range savedForms {
		for secondName, second := range savedForms {
			appended := func(name string, a, b []byte) string {
				return putFile(t, dir, name, first(string(a))+second(string(b)))
			}
			m, errs := Config{}.load(rpcName, Stanza{
				CAFile: appended("ca", other.Cert, root.Cert), CertFile: appended("cert", leaf.Cert, between.Cert),
				KeyFile: appended("key", leaf.Cert, leaf.Key),
			}, time.Now())
			if errs != nil {
				t.Errorf("%s, then %s: %v", firstName, secondName, errs)
			} else if len(m.cas) != 2 || len(m.intermediates) != 1 || len(m.skippedCAs) > 0 {
				t.Errorf("%s, then %s: %d CAs, %d intermediates, skipped %v", firstName, secondName, len(m.cas), len(m.intermediates), m.skippedCAs)
			}
		}
	}
}

// A block that is not used is named with its file and line, wherever it is, and the blocks around it are used.
func TestUnusedBlocksAreNamed(t *testing.T) {
	t.Parallel()
	root, other := caFor(t, mustCA(t), "root", always), caFor(t, mustCA(t), "other", always)
	leaf := issueRaw(t, root, current.of(x509.Certificate{DNSNames: []string{"server.dc1.consul"}}))
	cert := string(other.Cert)
	for name, block := range map[string]string{
		"cut off":              cert[:200] + "\n",
		"only BEGIN":           "-----BEGIN CERTIFICATE-----\n",
		"a line is missing":    cert[:93] + cert[158:],
		"not base64":           cert[:100] + "!" + cert[101:],
		"wrong END":            replacing("END CERTIFICATE", "END KEY")(cert),
		"four dashes":          cert[1:],
		"typographic dashes":   replacing("-----", "\u2014\u2013")(cert),
		"on one line":          eachLine("", " ")(cert) + "\n",
		"escaped line breaks":  eachLine("", `\n`)(cert) + "\n",
		"commented out":        eachLine("# ", "\n")(cert),
		"BEGIN commented out":  "#" + cert,
		"with trust settings":  replacing("CERTIFICATE", "TRUSTED CERTIFICATE")(cert),
		"PKCS #7":              replacing("CERTIFICATE", "PKCS7")(cert),
		"another key":          string(other.Key),
		"another key, cut off": string(other.Key[:100]) + "\n",
	} {
		for _, key := range []string{"ca_file", "cert_file", "key_file"} {
			files := map[string]string{"ca_file": string(root.Cert), "cert_file": string(leaf.Cert), "key_file": string(leaf.Key)}
			line := fmt.Sprintf("line %d: ", 1+strings.Count(files[key], "\n"))
			files[key] += block + files[key]
			dir := t.TempDir()
			for file, text := range files {
				files[file] = putFile(t, dir, file, text)
			}
			cfg := Config{InternalRPC: Stanza{CAFile: files["ca_file"], CertFile: files["cert_file"], KeyFile: files["key_file"]}}
			warnings, err := Check(cfg, time.Now())
			if err != nil || len(warnings) != 1 || !strings.Contains(warnings[0], key+": "+files[key]+": "+line) {
				t.Errorf("%s in %s: %q, %v", name, key, warnings, err)
				continue
			}
			if strings.Contains(warnings[0], string(other.Key[40:60])) {
				t.Errorf("%s in %s: the warning has a part of the key", name, key)
			}
			if mustNew(t, cfg).Trusts(other.Cert) {
				t.Errorf("%s in %s: it is trusted", name, key)
			}
		}
	}
}

// One file may serve as cert_file and key_file. OpenSSL writes the name of the curve before a key.
func TestCombinedFileCausesNoWarning(t *testing.T) {
	ca := caFor(t, mustCA(t), "root", always)
	leaf := serverFor(t, ca, current)
	both := putFile(t, t.TempDir(), "both.pem", string(slices.Concat(leaf.Cert, encode("EC PARAMETERS", []byte{6, 0}), leaf.Key)))
	if warnings, err := Check(Config{InternalRPC: Stanza{CertFile: both, KeyFile: both}}, time.Now()); err != nil || len(warnings) > 0 {
		t.Errorf("%q, %v", warnings, err)
	}
}

// An entry of ca_path that cannot be used is an error only if its name says that it is a certificate.
func TestStrayEntriesInCAPath(t *testing.T) {
	t.Parallel()
	ca := mustCA(t)
	file := func(b []byte) func(string) error {
		return func(path string) error { return os.WriteFile(path, b, 0o600) }
	}
	for kind, create := range map[string]func(path string) error{
		"dead link": func(path string) error { return os.Symlink("gone", path) },
		"loop":      func(path string) error { return os.Symlink(filepath.Base(path), path) },
		"empty":     file(nil),
		"cut off":   file(ca.Cert[:200]),
		"too large": file(bytes.Repeat([]byte{'x'}, maxBundleBytes+1)),
	} {
		for name, isError := range map[string]bool{
			".keep": false, "README": false, "ca.pem.old": false, ".#ca.pem": false, "5ad8a5d6.0": false, "new.pem": true, "NEW.CRT": true,
		} {
			dir := t.TempDir()
			putFile(t, dir, "ca", string(ca.Cert))
			if err := create(filepath.Join(dir, name)); err != nil {
				t.Fatal(err)
			}
			cas, skipped, err := ReadCAs("", dir)
			if (err != nil) != isError || err == nil && len(cas) != 1 {
				t.Errorf("%s, %s: %d CAs, %v", name, kind, len(cas), err)
			}
			if isNamed := strings.Contains(fmt.Sprint(skipped, err), name); isNamed != (isError || kind != "empty") {
				t.Errorf("%s, %s: skipped %v, %v", name, kind, skipped, err)
			}
		}
	}
	dir := t.TempDir()
	putFile(t, dir, ".keep", "")
	if _, _, err := ReadCAs("", dir); err == nil {
		t.Error("a folder without a CA is accepted")
	}
}

// A template without a CA leaves a blank file in ca_path. Whatever its name is, the other CAs are used.
func TestBlankFileInCAPath(t *testing.T) {
	t.Parallel()
	ca := mustCA(t)
	for _, blank := range []string{"\n", " \r\n", "\ufeff"} {
		dir := t.TempDir()
		putFile(t, dir, "ca.pem", string(ca.Cert))
		putFile(t, dir, "next.pem", blank)
		if cas, skipped, err := ReadCAs("", dir); err != nil || len(cas) != 1 || !strings.Contains(fmt.Sprint(skipped), "next.pem") {
			t.Errorf("%q: %d CAs, skipped %v, %v", blank, len(cas), skipped, err)
		}
	}
}
