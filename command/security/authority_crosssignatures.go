package security

import (
	"io"

	"lictor/command/cli"
	"lictor/rpc/wire"
)

var authorityDropCrossSignaturesCommand = &cli.Command{
	Name:    "authority drop-cross-signatures",
	Summary: "Stop serving programs that trust only an earlier CA",
	About: "After the CA has changed, each certificate carries cross-signatures, with which programs that trust an earlier CA still " +
		"verify it. This command drops them. Run it when all programs have the current CA. The agents then renew their certificates, and " +
		"the join tokens that name an earlier CA are revoked.\n" +
		"Run this command on a server, as root or as the agent's user, or use the server's HTTPS API with an operator certificate.",
	Reaches: cli.TheAPI,
	Action: func(in *cli.Invocation) int {
		var reply wire.CAChangeReply
		if _, err := in.API().Raw().Write("/v1/authority/drop-cross-signatures", nil, &reply, nil); err != nil && err != io.EOF {
			return in.Fail("Error dropping the cross-signatures: %s", in.Reason(err))
		}
		in.UI.Output("New certificates carry no cross-signature. Programs need the current CA to verify them.")
		tellJoinTokens(in, &reply)
		return 0
	},
}

// tellJoinTokens says what a change of the CAs means for the join tokens.
func tellJoinTokens(in *cli.Invocation, reply *wire.CAChangeReply) {
	if len(reply.OpenTokens) > 0 {
		in.UI.Warn("\nThese join tokens keep working: " + in.Env.Terminal().SomeOf(reply.OpenTokens) + ".\n" +
			"They name the old CA, as will all tokens until the rotation is finished. If its key may be stolen, revoke them: " +
			cli.Program + " join-token revoke ID")
	}
	if len(reply.RevokedTokens) > 0 {
		in.UI.Warn("\nThese join tokens named an earlier CA, and are revoked: " + in.Env.Terminal().SomeOf(reply.RevokedTokens) + ".\n" +
			"To create another: " + cli.Program + " join-token create")
	}
}

// crossSignaturesText returns the part of "authority status" about the earlier CAs that programs can still use.
func crossSignaturesText(signatures []wire.CrossSignature) string {
	rows := [][]string{{"Cross-signed by", "Expires"}}
	for _, s := range signatures {
		rows = append(rows, []string{s.Issuer, cli.FormatTime(s.NotAfter)})
	}
	return cli.Table(rows) + "\nPrograms that trust one of these CAs keep working until then."
}
