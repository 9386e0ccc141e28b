// Package security has the commands that encrypt a cluster and keep it private: secure, encryption, keyring, authority,
// join-token, evict and tls. A command that changes the whole cluster names the agents that have missed the change.
//
// A cluster goes from plaintext to full encryption in "steps": ready (agents accept both), sending (they encrypt what they
// send) and strict (they refuse plaintext). An agent is "away" if it is down or unreachable during a change.
package security

import "lictor/command/cli"

// Commands returns the commands of this package.
func Commands() []*cli.Command {
	return []*cli.Command{
		secureCommand, evictCommand, keygenCommand, keyringCommand,
		encryptionStatusCommand, encryptionVerifyCommand, encryptionReportCommand, encryptionKitCommand,
		authorityStatusCommand, authorityMembersCommand, authorityCreateCommand,
		authorityImportCommand, authorityRotateCommand, authorityDropCrossSignaturesCommand,
		authorityRevokeCommand, authorityTrustCommand,
		joinTokenCreateCommand, joinTokenListCommand, joinTokenRevokeCommand,
		tlsCACreateCommand, tlsCertCreateCommand, tlsCertInspectCommand, tlsCertRenewCommand, tlsCheckCommand,
	}
}
