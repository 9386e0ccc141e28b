package command

import (
	"errors"
	"flag"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"

	"lictor/rpc/wire"
)

// The API module drops the fields that say when a token was last used. So the commands that show them
// read tokens without its functions.
type (
	usedToken struct {
		api.ACLToken
		wire.ACLTokenUse
	}
	usedTokenExpanded struct {
		api.ACLTokenExpanded
		wire.ACLTokenUse
	}
	usedTokenEntry struct {
		api.ACLTokenListEntry
		wire.ACLTokenUse
	}
)

// tokenPath is followed by the ID of a token, or by "self".
const tokenPath = "/v1/acl/token/"

func describeUsedToken(d *description, t *api.ACLToken, u wire.ACLTokenUse) {
	describeTokenHead(d, t)
	switch {
	case !u.LastUsed.IsZero():
		d.row("Last Used", fmt.Sprint(u.LastUsed))
	case !u.UsesKnownSince.IsZero():
		d.row("Last Used", fmt.Sprintf("not since %s", u.UsesKnownSince))
	}
	d.rights(tokenRights(t))
}

// age is the value of a flag for a duration. It also accepts days, such as 30d.
type age time.Duration

func (a *age) String() string { return time.Duration(*a).String() }

func (a *age) Set(text string) error {
	days, isDays := strings.CutSuffix(text, "d")
	n, err := strconv.ParseUint(days, 10, 16)
	d := time.Duration(n) * 24 * time.Hour
	if !isDays {
		d, err = time.ParseDuration(text)
	}
	if err != nil || d <= 0 {
		return errors.New("give a time such as 30d or 12h")
	}
	*a = age(d)
	return nil
}

func aclTokenListCommand() *command {
	k := aclTokens()
	about := "Lists the tokens of the cluster, without their secrets unless you give -show-secrets. With -unused-for, it lists only those that you can probably delete, because nobody has used them for that time. " +
		"Uses are recorded to about an hour."
	return k.command("list", "List the tokens", about, "-unused-for=30d", func(fs *flag.FlagSet) action {
		out := aclFormatFlags(fs)
		out.registerShow(fs)
		var unused age
		fs.Var(&unused, "unused-for", "List only tokens that were not used for this `time`, such as 30d or 12h.")
		return func(in *invocation) int {
			var tokens []usedTokenEntry
			if _, err := in.api().Raw().Query("/v1/acl/tokens", &tokens, in.query()); err != nil {
				return in.fail("Failed to retrieve the token list: %s", err)
			}
			if unused > 0 {
				var problems []string
				tokens, problems = unusedTokens(tokens, time.Now().Add(-time.Duration(unused)))
				for _, p := range problems {
					in.ui.Warn(p)
				}
			}
			hidden := false
			for i := range tokens {
				hidden = out.hidesSecrets() && hideSecret(&tokens[i].SecretID) || hidden
			}
			if hidden {
				out.noteHidden(in)
			}
			if out.format == "json" {
				return in.printJSON(tokens, aclIndent)
			}
			for _, e := range tokens {
				d := &description{meta: out.meta}
				describeUsedToken(d, asObject[api.ACLToken](e.ACLTokenListEntry), e.ACLTokenUse)
				in.ui.Output(d.String())
			}
			return 0
		}
	})
}

// unusedTokens returns the tokens that were not used since a time. If nobody can tell that about some
// of them, problems say why.
func unusedTokens(all []usedTokenEntry, since time.Time) (unused []usedTokenEntry, problems []string) {
	unused = []usedTokenEntry{}
	var unknown, recent int
	var begun time.Time // since when the uses of the recent ones are known
	for _, t := range all {
		last, ok := t.UnusedSince()
		switch {
		case t.AccessorID == wire.ACLAnonymousAccessor: // nobody can delete it
		case ok && !last.After(since):
			unused = append(unused, t)
		case t.CreateTime.After(since) || t.LastUsed.After(since):
		case ok:
			recent++
			begun = t.UsesKnownSince
		default:
			unknown++
		}
	}
	if recent > 0 {
		problems = append(problems, fmt.Sprintf("Left out, because the servers record uses only since %s: %d not used since then.", formatTime(begun), recent))
	}
	if unknown > 0 {
		problems = append(problems, fmt.Sprintf("Left out, because this datacenter does not know their uses: %d. If it copies its tokens from the primary datacenter, ask there, with -datacenter.", unknown))
	}
	return unused, problems
}
