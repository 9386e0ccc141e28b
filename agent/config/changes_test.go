package config

import (
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// changeSamples has a row for each call of warnOfChange: a part of its source, a file with the warning, and the corrected file.
var changeSamples = []struct{ call, key, file, corrected string }{
	{`warnOfChange(exemption`, "verify_incoming_https", exemptsHTTPS, exemptsHTTPS + `, tls { https { verify_incoming = false } }`},
	{`warnOfChange(exemption`, "verify_incoming_rpc", exemptsRPC + `, server = true`,
		exemptsRPC + `, server = true, tls { internal_rpc { verify_incoming = false } }`},
	{`closedInterface`, "addresses", `addresses { http = "{{ GetAllInterfaces | include \"name\" \"none0\" | attr \"address\" }}" }`, `addresses {}`},
	{`replacedAddress`, "service.address", `service { name = "a", address = "0.0.0.0" }`, `service { name = "a" }`},
	{`replacedID`, "service.id", `service { name = "a", id = "consul" }`, `service { name = "a", id = "a" }`},
	{`unknownFeature`, "unknown-key", `dns_config { of_a_later_release = 1 }`, `dns_config {}`},
}

const (
	verifiesAll  = `ca_file = "a", cert_file = "b", key_file = "c", verify_incoming = true`
	exemptsHTTPS = verifiesAll + `, verify_incoming_https = false, ports { https = 8501 }`
	exemptsRPC   = verifiesAll + `, verify_incoming_rpc = false`
)

// otherWarnings has a part of the source of each other warning, one in each line, by the reason why it needs no change.
var otherWarnings = map[string]string{
	"the rehearsal finds it in another way: see knownDifferences, unnoticedKeys, the examination of the snapshot, and findIgnoredCAs": `
		"%s: key %q has no effect"
		is deprecated, and has no effect
		this server denies what no rule permits
		there is no remote execution
		the servers issue certificates from their own CA
		Lictor has no service mesh
		the audit log does not record RPCs
		the variable %s is set
		takes its place; rename the file
		the agent trusts the other CAs
		an agent may not start`,
	"Consul does the same with these files": `
		the agent advertises %s
		cloud auto-join: %s
		provider %s has %s
		it finds only machines whose
		so it counts as %s
		the API, DNS and the local RPC are off
		HTTPS is off, because it has no certificate
		the socket is relative
		cannot be looked up by DNS; use letters, digits, - and _", n.place
		cannot be looked up by DNS; use letters, digits, - and _", b.keyAt
		it must begin and end with a letter
		targetErr, keepsCritical
		a check has several kinds
		several checks have the id
		is empty, which is the same as no key
		skipped, because the file name
		is deprecated; use %q. The agent ignores it
		is deprecated; use %q",
		its addresses are added to
		is ignored, because %q is set at
		was removed from Consul, and has no effect
		the agent ignores the one at
		an empty or missing value removes
		"stray "+s.path
		because \"acl.enabled\" is not true
		"audit.enabled" is not set
		RPC uses the auto_encrypt certificate
		as long as that is valid for RPC
		set \"cert_file\" and \"key_file\"", b.keyAt(allowKey)
		set \"cert_file\" and \"key_file\"", b.keyAt(enabled)
		has no effect on a client agent
		neither \"read_rate\" nor
		is not set; set that to %q
		does not begin with + or -
		is not an IP address, and is ignored
		the inherited "ca_file" takes precedence
		is empty, which means TLSv1_2
		has no effect with TLSv1_3
		checks use those of tls.internal_rpc
		blocks only the paths below it
		this agent has no such path`,
	"no working program depends on it": `
		p.report(ignoredKey, f, "%s has no effect%s"
		b.keyAt(caConfig+key)
		is not a DNS name, and is ignored
		is more than 1h
		this process can open only
		a server that finds a raft.db
		warn(&settings, e.key`,
	"it is advice about security or availability, and the setting works as in Consul": `
		can look up any name there
		can do anything that no rule denies
		this server also accepts agents without a certificate
		a cluster of 2 servers
		tolerates as many failures
		can run programs on this machine
		sends plaintext and refuses plaintext
		the keys are fetched from
		any token from this issuer
		a token is valid for any node name
		versions below TLSv1_2
		allows old versions of TLS
		"CA %.64q expires in
		"CA %.64q: %w%s"
		"%s expires in %s; %s"
		warn(&settings, "key_file"
		is not an address of this machine`,
	"it concerns -dev, another command, or a setting that only Lictor has": `
		a check outside a service is not registered
		so this agent does not use the default for
		the agent writes to a temporary folder
		the agent writes nothing to disk
		this -dev agent permits everything
		so it stops if retry_join
		so it cannot federate
		this -dev agent sends
		which encrypts without it
		only servers make backups
		the folder is inside data_dir
		cross the network in plaintext
		but the cluster is at step
		nothing is refused
		no server knows how old the key is
		because \"encrypt\" is set`,
}

// warningSource matches the code that creates a warning of the validate command.
var warningSource = regexp.MustCompile(`^(\w\.)?(warnf?|warnOnce|warnOfChange|unprotectedf)\(|` +
	`^\w\.report(Once)?\((.*, )?(ignoredKey|repeatedValue|questionableProtection),|` +
	`^append\(warnings, fmt\.|^return \[\]string\{fmt\.Sprintf|^const prefix = "an agent`)

// sourcesOfWarnings returns the source of each warning of the validate command.
func sourcesOfWarnings(t *testing.T) (found []string) {
	files, _ := filepath.Glob("*.go")
	files = append(files, "discover/keys.go", "../httpapi/block_endpoints.go", "../../tlsutil/warnings.go", "../../command/agent/validate.go")
	for _, name := range files {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, text, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		ast.Inspect(file, func(n ast.Node) bool {
			switch n.(type) {
			case *ast.CallExpr, *ast.ReturnStmt, *ast.DeclStmt:
				source := string(text[n.Pos()-file.FileStart : n.End()-file.FileStart])
				if onlyForwards := strings.HasSuffix(source, "(format, args...)"); warningSource.MatchString(source) && !onlyForwards {
					found = append(found, source)
				}
			}
			return true
		})
	}
	return found
}

// Whoever adds a warning must say whether programs notice it after a takeover.
func TestEveryWarningIsClassified(t *testing.T) {
	t.Parallel()
	var parts []string
	for _, lines := range otherWarnings {
		for line := range strings.Lines(strings.TrimSpace(lines)) {
			parts = append(parts, strings.TrimSpace(line))
		}
	}
	for _, sample := range changeSamples {
		parts = append(parts, sample.call)
	}
	sources := sourcesOfWarnings(t)
	for _, source := range sources {
		if !slices.ContainsFunc(parts, func(part string) bool { return strings.Contains(source, part) }) {
			t.Errorf("use warnOfChange with a row in changeSamples, or give a reason in otherWarnings: %s", source)
		}
	}
	for _, part := range parts {
		if matches := slices.DeleteFunc(slices.Clone(sources), func(s string) bool { return !strings.Contains(s, part) }); len(matches) != 1 {
			t.Errorf("%s must match one warning, and matches %q", part, matches)
		}
	}
}

func stoppingKeys(t *testing.T, release, file string) (keys []string) {
	t.Helper()
	for _, d := range Differences(InForce{ReleaseKey: {release}}, mustLoad(t, file)) {
		if d.Stops() {
			keys = append(keys, d.Key)
		}
	}
	return keys
}

// Each change stops a takeover, and its advice ends that. None keeps a server from starting.
func TestWarningsThatProgramsNotice(t *testing.T) {
	t.Parallel()
	for _, sample := range changeSamples {
		if got := stoppingKeys(t, "1.14.4", sample.file); !slices.Equal(got, []string{sample.key}) {
			t.Errorf("%s: %q stop a takeover", sample.file, got)
		}
		if got := stoppingKeys(t, "1.14.4", sample.corrected); got != nil {
			t.Errorf("%s: %q stop a takeover", sample.corrected, got)
		}
		if mustLoad(t, sample.file).StartBlockers("1.14.4") != nil {
			t.Errorf("%s: a server would not start", sample.file)
		}
	}
}

func TestWarningsThatChangeNothingHere(t *testing.T) {
	t.Parallel()
	for _, row := range []struct{ release, file string }{
		{"1.11.11", exemptsHTTPS},
		{"1.11.11", exemptsRPC + `, server = true`},
		{"1.14.4", verifiesAll + `, verify_incoming_https = false`}, // HTTPS is off
		{"1.14.4", exemptsRPC},                                      // a client has no RPC port
		{"1.14.4", exemptsHTTPS + `, tls { https { verify_incoming = true } }`},
		{"1.14.4", `dns_config { of_a_later_release = false }`},
		{"1.14.4", `service { name = "a", namespace = "default" }`},
		{"1.14.4", `check { name = "a", tcp = "a", interval = "9s" }`},
		{"1.14.4", `server = true, bootstrap_expect = 2, connect { enabled = true }, ports { grpc = 8502 }, enable_script_checks = true`},
	} {
		if got := stoppingKeys(t, row.release, row.file); got != nil {
			t.Errorf("%s, %s: %q stop a takeover", row.release, row.file, got)
		}
	}
}
