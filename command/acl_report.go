package command

import (
	"cmp"
	"flag"
	"fmt"
	"slices"
	"strings"
	"time"

	"lictor/agent/acl"
	"lictor/plural"
	"lictor/rpc/wire"
)

var aclReportCommand = &command{
	name:     "acl report",
	synopsis: "Show who would be refused what, before access control refuses anything",
	about: "With acl.mode = \"report\", the agents decide about every request, and refuse none. This command lists what they would refuse, " +
		"by token or, for callers without one, by address, with the rule that would permit it. " +
		"If nothing new appears while all programs run, acl.mode = \"enforce\" will not break them. To see only what is new, use -since.",
	example: "acl report\nacl report -since=1h",
	reaches: theServers,
	define: func(fs *flag.FlagSet) action {
		all := fs.Bool("all", false, "Also list what is permitted.")
		since := registerSince(fs)
		return func(in *invocation) int {
			r, err := readReport(in)
			if err != nil {
				return in.fail("%s", err)
			}
			if len(r.Uses) == 0 {
				return in.print("The report is empty. The agents report only what they do while acl.mode is \"report\".")
			}
			return in.print(reportText(lately(r.Uses, *since), *all))
		}
	},
}

func registerSince(fs *flag.FlagSet) *time.Duration {
	return fs.Duration("since", 0, "Leave out what nobody has done within this `duration`, such as 1h.")
}

// lately returns the uses whose last time is at most d ago, or all if d is 0.
func lately(uses []wire.ACLUse, d time.Duration) []wire.ACLUse {
	if d == 0 {
		return uses
	}
	return slices.DeleteFunc(uses, func(u wire.ACLUse) bool { return time.Since(u.Last) > d })
}

// readReport asks the servers for the report, and warns if it is incomplete.
func readReport(in *invocation) (r wire.ACLReportReply, err error) {
	if _, err := in.api().Raw().Query("/v1/acl/report", &r, in.query()); err != nil {
		return r, fmt.Errorf("Error reading the report: %w", err)
	}
	if len(r.Missing) > 0 {
		in.ui.Warn("These servers did not answer, and what they have seen is missing: " + clean(strings.Join(r.Missing, ", ")))
	}
	if r.Dropped > 0 {
		in.ui.Warn(fmt.Sprintf("The servers had no room for %s of other callers.", plural.Count(r.Dropped, "request")))
	}
	return r, nil
}

func reportText(uses []wire.ACLUse, all bool) string {
	header := []string{"Caller", "Requests", "Last", "Rule that permits it"}
	if all {
		header = append(header, "Now")
	}
	rows := [][]string{header}
	for _, u := range uses {
		if u.Allowed && !all {
			continue
		}
		rule := acl.Rule{Resource: acl.ParseResource(u.Resource), Name: u.Name, Prefix: u.Prefix, Level: acl.ParseLevel(u.Access)}
		row := []string{callerName(u.Accessor, u.From), fmt.Sprint(u.Count), u.Last.Local().Format(time.DateTime), rule.String()}
		if all {
			now := "refused"
			if u.Allowed {
				now = "permitted"
			}
			row = append(row, now)
		}
		rows = append(rows, row)
	}
	if len(rows) == 1 {
		return "Nothing would be refused."
	}
	return table(rows)
}

// callerName names a caller in a report.
func callerName(accessor, from string) string {
	if accessor == wire.ACLAnonymousAccessor {
		return "no token, " + cmp.Or(from, "unknown address")
	}
	return accessor
}

var aclSuggestCommand = &command{
	name:     "acl suggest",
	synopsis: "Write policies that permit what each caller did",
	about: "Prints a small policy for each caller that the agents saw in report mode (acl.mode = \"report\"). Each policy permits everything that the " +
		"caller did. If a caller uses many objects, the rules are for the prefixes of their names: read them before you use them.",
	example: "acl suggest\nacl suggest -for=10.0.0.7 >app.hcl\nacl policy create -name=app -rules=@app.hcl",
	reaches: theServers,
	define: func(fs *flag.FlagSet) action {
		since := registerSince(fs)
		only := fs.String("for", "", "Print only the rules for one caller, as acl report names it: the AccessorID of a token, or the address of a program without one.")
		return func(in *invocation) int {
			r, err := readReport(in)
			if err != nil {
				return in.fail("%s", err)
			}
			return suggest(in, acl.Suggest(lately(r.Uses, *since)), *only)
		}
	},
}

func suggest(in *invocation, all []acl.Suggestion, only string) int {
	var text []string
	for _, s := range all {
		switch {
		case only == "":
			text = append(text, fmt.Sprintf("# %s: %s would be refused now\n%s", clean(callerName(s.Accessor, s.From)), plural.Count(s.Refused, "request"), cleanCode(s.Rules)))
		case only == s.Accessor || only == s.From || only == callerName(s.Accessor, s.From):
			text = append(text, cleanCode(s.Rules))
		}
	}
	if len(text) == 0 {
		return in.fail("The report has no such caller. It begins when acl.mode is set to \"report\".")
	}
	return in.print(strings.TrimSuffix(strings.Join(text, "\n"), "\n"))
}
