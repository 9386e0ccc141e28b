package acl

import (
	"cmp"
	"flag"
	"fmt"
	"slices"
	"strings"
	"time"

	"lictor/agent/acl"
	"lictor/command/cli"
	"lictor/internal/plural"
	"lictor/rpc/wire"
)

// In report mode, the agents record each permission that a caller uses, and whether access control would refuse it. One such
// record is a "use" (wire.ACLUse). This file has the two commands that read the records: acl report and acl suggest.

var aclReportCommand = &cli.Command{
	Name:    "acl report",
	Summary: "Show who would be refused what, before access control refuses anything",
	About: "With acl.mode = \"report\", the agents decide about every request, and refuse none. " +
		"This command lists what they would refuse, " +
		"by token or, for callers without one, by address, with the rule that would permit it. " +
		"If nothing new appears while all programs run, acl.mode = \"enforce\" will not break them. To see only what is new, use -since.",
	Details: "The caller \"no token, agent ...\" is an agent, or a program behind an agent that runs Consul or lacks acl.enabled.\n\n" +
		"Clients send their records every 10 seconds. Each server keeps up to 4096 combinations of caller, resource and level " +
		"in memory, and forgets them when it restarts or report mode begins. Above 64 names in a combination, the report " +
		"shows prefixes.",
	Example: "acl report\nacl report -since=1h",
	Reaches: cli.TheServers,
	Define: func(fs *flag.FlagSet) cli.Action {
		all := fs.Bool("all", false, "Also list what is permitted.")
		since := registerSince(fs)
		return func(in *cli.Invocation) int {
			r, err := readReport(in)
			if err != nil {
				return in.Fail("%s", err)
			}
			if len(r.Uses) == 0 {
				return in.Print("The report is empty. The agents report only what they do while acl.mode is \"report\".")
			}
			return in.Print(reportText(recentUses(r.Uses, *since), *all))
		}
	},
}

func registerSince(fs *flag.FlagSet) *time.Duration {
	return cli.DurationFlag(fs, "since", 0, "Leave out what nobody has done within this `duration`, such as 1h.")
}

// recentUses returns the uses that were last seen within d, or all uses if d is 0.
func recentUses(uses []wire.ACLUse, d time.Duration) []wire.ACLUse {
	if d == 0 {
		return uses
	}
	return slices.DeleteFunc(uses, func(u wire.ACLUse) bool { return time.Since(u.Last) > d })
}

// readReport asks the servers for the report, and warns if it is incomplete.
func readReport(in *cli.Invocation) (r wire.ACLReportReply, err error) {
	if _, err := in.API().Raw().Query("/v1/acl/report", &r, in.QueryOptions()); err != nil {
		return r, fmt.Errorf("Error reading the report: %w", err)
	}
	if len(r.Missing) > 0 {
		in.UI.Warn("These servers did not answer, and what they have seen is missing: " + cli.Escape(strings.Join(r.Missing, ", ")))
	}
	if r.Dropped > 0 {
		in.UI.Warn(fmt.Sprintf("The servers had no room for %s of other callers.", plural.Count(r.Dropped, "request")))
	}
	return r, nil
}

func reportText(uses []wire.ACLUse, showPermitted bool) string {
	header := []string{"Caller", "Requests", "Last", "Rule that permits it"}
	if showPermitted {
		header = append(header, "Now")
	}
	rows := [][]string{header}
	for _, u := range uses {
		if u.Allowed && !showPermitted {
			continue
		}
		rule := acl.Rule{Resource: acl.ParseResource(u.Resource), Name: u.Name, Prefix: u.Prefix, Level: acl.ParseLevel(u.Access)}
		row := []string{callerName(u.Accessor, u.From), fmt.Sprint(u.Count), u.Last.Local().Format(time.DateTime), rule.String()}
		if showPermitted {
			verdict := "refused"
			if u.Allowed {
				verdict = "permitted"
			}
			row = append(row, verdict)
		}
		rows = append(rows, row)
	}
	if len(rows) == 1 {
		return "Nothing would be refused."
	}
	return cli.Table(rows)
}

// callerName names a caller in a report.
func callerName(accessor, addr string) string {
	if accessor == wire.ACLAnonymousAccessor {
		return "no token, " + cmp.Or(addr, "unknown address")
	}
	return accessor
}

var aclSuggestCommand = &cli.Command{
	Name:    "acl suggest",
	Summary: "Write policies that permit what each caller did",
	About: "Prints a small policy for each caller that the agents saw in report mode (acl.mode = \"report\"). " +
		"Each policy permits everything that the " +
		"caller did. If a caller uses many objects, the rules are for the prefixes of their names: read them before you use them.",
	Example: "acl suggest\nacl suggest -for=10.0.0.7 >app.hcl\nacl policy create -name=app -rules=@app.hcl",
	Reaches: cli.TheServers,
	Define: func(fs *flag.FlagSet) cli.Action {
		since := registerSince(fs)
		only := fs.String("for", "",
			"Print only the rules for one caller, as acl report names it: "+
				"the AccessorID of a token, or the address of a program without one.")
		return func(in *cli.Invocation) int {
			r, err := readReport(in)
			if err != nil {
				return in.Fail("%s", err)
			}
			return suggest(in, acl.Suggest(recentUses(r.Uses, *since)), *only)
		}
	},
}

// suggest prints the suggested policy of each caller below a heading. If caller is not "", it prints just the rules of that
// caller.
func suggest(in *cli.Invocation, suggestions []acl.Suggestion, caller string) int {
	var text []string
	for _, s := range suggestions {
		switch {
		case caller == "":
			text = append(text, fmt.Sprintf("# %s: %s would be refused now\n%s",
				cli.Escape(callerName(s.Accessor, s.From)), plural.Count(s.Refused, "request"), cli.EscapeCode(s.Rules)))
		case caller == s.Accessor || caller == s.From || caller == callerName(s.Accessor, s.From):
			text = append(text, cli.EscapeCode(s.Rules))
		}
	}
	if len(text) == 0 {
		return in.Fail("The report has no such caller. It begins when acl.mode is set to \"report\".")
	}
	return in.Print(strings.TrimSuffix(strings.Join(text, "\n"), "\n"))
}
