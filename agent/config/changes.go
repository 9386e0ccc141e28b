package config

import (
	"fmt"

	"lictor/version"
)

// A warning either concerns only the operator, or it means that programs get something else from Lictor than from a Consul with the same
// files. This file lists the warnings of the second kind, which stop a takeover. They show only in the files. differences.go has the
// settings that a running Consul reports.
//
// TestEveryWarningIsClassified fails for a new warning until it has a change here, or a reason why programs do not notice it.

// change is what a warning means for programs.
type change struct {
	Difference
	// applies reports whether programs notice the change if Lictor replaces this release of Consul. Nil means always.
	applies func(c *Config, release string) bool
}

// exemptionChanges are the changes for the old keys that exempt one protocol from verify_incoming.
var exemptionChanges = map[string]change{
	"verify_incoming_https": {
		Difference{"verify_incoming_https", "HTTPS would refuse programs without a certificate",
			"To keep Consul's behavior, add: tls { https { verify_incoming = false } }"},
		func(c *Config, release string) bool {
			return honorsExemptions(release) && len(c.Listeners.HTTPS) > 0 && c.TLS.HTTPS.VerifyIncoming
		},
	},
	"verify_incoming_rpc": {
		Difference{"verify_incoming_rpc", "The server would refuse agents without a certificate",
			"To keep Consul's behavior, add: tls { internal_rpc { verify_incoming = false } }"},
		func(c *Config, release string) bool {
			return honorsExemptions(release) && c.Node.Server && c.TLS.InternalRPC.VerifyIncoming
		},
	},
}

// honorsExemptions reports whether a release lets verify_incoming_https and verify_incoming_rpc override verify_incoming. Older ones
// ignore them as Lictor does, and Lictor cannot tell for which release a file was written.
func honorsExemptions(release string) bool { return version.Compare(release, "1.12") >= 0 }

var (
	closedInterface = change{Difference: Difference{"addresses",
		"Consul falls back to client_addr, and Lictor would not listen", "Correct the template, or remove the key"}}
	replacedAddress = change{Difference: Difference{"service.address",
		"Lookups would return a service with the node's address", "Write the address that programs should use, or remove the key"}}
	replacedID = change{Difference: Difference{"service.id",
		"Programs would not find a service or check by its ID", "Choose another ID"}}
	unknownFeature = change{Difference: Difference{"unknown-key",
		"Lictor would ignore a setting that it does not know", "Remove the key if nothing depends on it"}}
)

// foundChange is a change, and the warning that says where it comes from.
type foundChange struct {
	change
	warning string
}

// warnOfChange adds a warning about something that programs would notice after a takeover.
func (p *problems) warnOfChange(c change, format string, args ...any) {
	p.warnf(format, args...)
	p.changes = append(p.changes, foundChange{c, fmt.Sprintf(format, args...)})
}

// ChangesFrom returns the warnings of c that programs would notice if Lictor replaced this release of Consul. They do not keep a server
// from starting.
func (c *Config) ChangesFrom(release string) (found []Difference) {
	for _, f := range c.builder.changes {
		if f.applies == nil || f.applies(c, release) {
			found = append(found, Difference{f.Key, fmt.Sprintf("%s (%s)", f.Effect, f.warning), f.Advice})
		}
	}
	return found
}
