package acl

import (
	"flag"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"

	"lictor/command/cli"
	"lictor/rpc/wire"
)

// The types of the API module lack the fields that say when a token was last used. Commands that show these fields send raw
// requests, and decode the answers into the types below.
type (
	tokenWithUse struct {
		api.ACLToken
		wire.ACLTokenUse
	}
	expandedTokenWithUse struct {
		api.ACLTokenExpanded
		wire.ACLTokenUse
	}
	tokenEntryWithUse struct {
		api.ACLTokenListEntry
		wire.ACLTokenUse
	}
)

// token is like asObject, whose detour through JSON would double the cost of a list with thousands of tokens.
func (e *tokenEntryWithUse) token() *api.ACLToken {
	return &api.ACLToken{
		AccessorID: e.AccessorID, SecretID: e.SecretID, Name: e.Name, Description: e.Description, Local: e.Local,
		Policies: e.Policies, Roles: e.Roles, ServiceIdentities: e.ServiceIdentities, NodeIdentities: e.NodeIdentities,
		TemplatedPolicies: e.TemplatedPolicies, AuthMethod: e.AuthMethod, AuthMethodNamespace: e.AuthMethodNamespace,
		CreateTime: e.CreateTime, ExpirationTime: e.ExpirationTime, Hash: e.Hash, CreateIndex: e.CreateIndex, ModifyIndex: e.ModifyIndex,
		Namespace: e.Namespace, Partition: e.Partition,
	}
}

// tokensPerWrite is how many tokens of a list are printed with one system call.
const tokensPerWrite = 100

// tokenPath is followed by the ID of a token, or by "self".
const tokenPath = "/v1/acl/token/"

func describeTokenWithUse(d *description, t *api.ACLToken, u wire.ACLTokenUse) {
	describeTokenHead(d, t)
	switch {
	case !u.LastUsed.IsZero():
		d.row("Last Used", fmt.Sprint(u.LastUsed))
	case !u.UsesKnownSince.IsZero():
		d.row("Last Used", fmt.Sprintf("no record since %s (a use can take five minutes to show)", u.UsesKnownSince))
	}
	d.rights(tokenRights(t))
}

func aclTokenListCommand() *cli.Command {
	k := aclTokens()
	about := "Lists the tokens of the cluster. On a terminal, secrets are hidden unless you pass -show-secrets. With " +
		"-unused-for, the command lists only tokens that nobody has used for that long, which you can probably delete. The time " +
		"of last use is accurate to about an hour.\n\n" +
		"A use can take up to five minutes to show. The tokens of a running agent, and of its services and checks, count as " +
		"used. Usage records are reset when access control is turned off or tokens are restored, and every five minutes while " +
		"another datacenter runs Consul."
	return k.command("list", "List the tokens", about, "-unused-for=30d", func(fs *flag.FlagSet) cli.Action {
		out := aclFormatFlags(fs)
		out.registerShow(fs)
		unused := cli.DurationFlag(fs, "unused-for", 0, "List only tokens that have not been used for this `duration`, such as 30d or 12h.")
		return func(in *cli.Invocation) int {
			if in.Given("unused-for") && *unused <= 0 {
				return in.Misuse("-unused-for: specify a duration such as 30d or 12h")
			}
			var tokens []tokenEntryWithUse
			if _, err := in.API().Raw().Query("/v1/acl/tokens", &tokens, in.QueryOptions()); err != nil {
				return in.Fail("Failed to retrieve the token list: %s", err)
			}
			if *unused > 0 {
				var problems []string
				tokens, problems = unusedTokens(tokens, *unused)
				for _, p := range problems {
					in.UI.Warn(p)
				}
			}
			if out.hidesSecrets(in) {
				for i := range tokens {
					hideSecret(&tokens[i].SecretID)
				}
			}
			if out.format == "json" {
				return in.PrintJSON(tokens, aclIndent)
			}
			for batch := range slices.Chunk(tokens, tokensPerWrite) {
				texts := make([]string, len(batch))
				for i, e := range batch {
					d := &description{meta: out.meta}
					describeTokenWithUse(d, e.token(), e.ACLTokenUse)
					texts[i] = d.String()
				}
				in.UI.Output(strings.Join(texts, "\n"))
			}
			return 0
		}
	})
}

// unusedTokens returns the tokens that were not used for the time d. It leaves out the tokens for which the servers cannot
// tell, and returns warnings that say why.
func unusedTokens(all []tokenEntryWithUse, d time.Duration) (unused []tokenEntryWithUse, warnings []string) {
	unused = []tokenEntryWithUse{}
	if d <= wire.ACLUseDelay {
		return unused, []string{"No tokens are listed, because a use can take five minutes to show. Use a longer duration for -unused-for."}
	}
	cutoff := time.Now().Add(-d)
	var unknown int              // tokens whose uses this datacenter does not record
	var recordedTooBriefly int   // tokens without a recorded use, whose recording began after cutoff
	var recordingStart time.Time // when that recording began
	for _, t := range all {
		unusedSince, isRecorded := t.UnusedSince() // the last use or, if there is none, the start of the recording
		switch {
		case t.AccessorID == wire.ACLAnonymousAccessor: // the anonymous token cannot be deleted
		case t.CreateTime.After(cutoff): // the token is new
		case t.LastUsed.Add(wire.ACLUseStep + wire.ACLUseDelay).After(cutoff): // later uses within the step are not recorded
		case isRecorded && !unusedSince.After(cutoff):
			unused = append(unused, t)
		case isRecorded:
			recordedTooBriefly++
			recordingStart = t.UsesKnownSince
		default:
			unknown++
		}
	}
	if recordedTooBriefly > 0 {
		warnings = append(warnings, fmt.Sprintf("Not listed, because the servers have only recorded usage since %s: %d not used "+
			"since then.",
			cli.FormatTime(recordingStart), recordedTooBriefly))
	}
	if unknown > 0 {
		warnings = append(warnings,
			fmt.Sprintf("Not listed, because this datacenter has no usage records for them: %d. If it replicates tokens from "+
				"the primary datacenter, query the primary with -datacenter.",
				unknown))
	}
	return unused, warnings
}
