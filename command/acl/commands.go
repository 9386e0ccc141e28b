// Package acl has the commands for access control: tokens, policies, roles, auth methods and logins. All of them that ask an
// agent use the HTTP API.
package acl

import (
	"slices"

	"lictor/command/cli"
)

// Commands returns all subcommands of acl.
func Commands() []*cli.Command {
	tokens := aclTokens()
	return slices.Concat(aclPolicies().commands(), aclRoles().commands(),
		aclAuthMethods().commands(), aclBindingRules().commands(), []*cli.Command{
			tokens.createCommand(), aclTokenReadCommand(), tokens.updateCommand(),
			tokens.deleteCommand(), aclTokenListCommand(), aclTokenCloneCommand(),
			aclBootstrapCommand, aclSetAgentTokenCommand, aclWhoamiCommand, aclCheckCommand, aclReportCommand, aclSuggestCommand,
			aclPolicyValidateCommand, templatedPolicyListCommand, templatedPolicyReadCommand, templatedPolicyPreviewCommand,
			loginCommand, logoutCommand,
		})
}
