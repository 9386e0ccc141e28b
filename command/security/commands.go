// Package security has the commands that encrypt a cluster and keep it private: secure, encryption, keyring, authority,
// join-token, evict and tls. A command that changes the whole cluster names the agents that have missed the change.
package security

import "lictor/command/cli"

// Commands returns the commands of this package.
func Commands() []*cli.Command {
	return []*cli.Command{
		secureCommand, evictCommand, keygenCommand, keyringCommand,
		encryptionStatusCommand, encryptionVerifyCommand, encryptionReportCommand, encryptionKitCommand,
		authorityStatusCommand, authorityCreateCommand, authorityImportCommand, authorityRotateCommand, authorityRevokeCommand,
		joinTokenCreateCommand, joinTokenListCommand, joinTokenRevokeCommand,
		tlsCACreateCommand, tlsCertCreateCommand, tlsCertInspectCommand, tlsCertRenewCommand, tlsCheckCommand,
	}
}
