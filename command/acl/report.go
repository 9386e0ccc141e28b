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
	"lictor/internal/text/plural"
	"lictor/rpc/wire"
)

// In report mode, the agents record each permission that a caller uses, and whether access control would refuse it. One such
// record is a "use" (wire.ACLUse). This file has the two commands that read the records: acl report and acl suggest.

var aclReportCommand = &cli.Command{
	Name:    "acl report",
	Summary: "Show which requests would be refused before you enforce access control",
	About: "With acl.mode = \"report\", agents check every request but refuse none. This command lists the requests that they would " +
		"refuse, with the rule that would permit each one. Callers are listed by token, or by address if they have no token. The " +
		"command also asks every agent which permissions it will need later: for its node, services and checks, and for its programs' " +
		"sessions, locks and blocking queries. These entries show the current time and are not counted as requests. If nothing new " +
		"appears while all your programs run, acl.mode = \"enforce\" will not break them. To see only recent entries, use -since.",
	Details: "The caller \"no token, agent ...\" is an agent, or a program behind an agent that runs Consul or lacks acl.enabled. " +
		"The caller \"no token, 127.0.0.1 on web-1\" is a program on the same machine as agent web-1.\n\n" +
		"Each server keeps up to 4096 combinations of caller, resource and level in memory, refused ones first, and forgets them " +
		"when it restarts or report mode begins. If a combination has more than 64 names, the report shows prefixes.",
	Example: "acl report\nacl report -since=1h",
	Reaches: cli.TheServers,
	Define: func(fs *flag.FlagSet) cli.Action {
		all := fs.Bool("all", false, "Also list permitted requests.")
		since := registerSince(fs)
		return func(in *cli.Invocation) int {
			asked := time.Now()
			r, err := readReport(in)
			if err != nil {
				return in.Fail("%s", err)
			}
			if len(r.Uses) == 0 {
				return in.Print("The report is empty. Agents record requests only while acl.mode is \"report\".")
			}
			return in.Print(reportText(recentUses(r.Uses, asked, *since), *all, isComplete(&r)))
		}
	},
}

func registerSince(fs *flag.FlagSet) *time.Duration {
	return cli.DurationFlag(fs, "since", 0, "Include only activity within the last `duration`, such as 1h.")
}

// recentUses returns the uses that were last seen within d before asked, or all uses if d is 0. The time that the servers took to answer
// does not count, because the needs of agents would be too old by then.
func recentUses(uses []wire.ACLUse, asked time.Time, d time.Duration) []wire.ACLUse {
	if d == 0 {
		return uses
	}
	return slices.DeleteFunc(uses, func(u wire.ACLUse) bool { return asked.Sub(u.Last) > d })
}

// readReport asks the servers for the report, and warns if it is incomplete.
func readReport(in *cli.Invocation) (r wire.ACLReportReply, err error) {
	if _, err := in.API().Raw().Query("/v1/acl/report", &r, in.QueryOptions()); err != nil {
		return r, fmt.Errorf("Error reading the report: %w", err)
	}
	if len(r.Missing) > 0 {
		in.UI.Warn("These servers did not respond, so their records are missing: " + cli.Escape(strings.Join(r.Missing, ", ")))
	}
	if n := len(r.MissingAgents); n > 0 {
		const named = 10
		names := strings.Join(r.MissingAgents[:min(n, named)], ", ")
		if n > named {
			names += fmt.Sprintf(" and %d more", n-named)
		}
		in.UI.Warn("These agents did not report which permissions they will need. They may be down, " +
			"or run Consul or an earlier release of Lictor: " + cli.Escape(names))
		in.UI.Warn("If an agent is gone for good, force-leave it. For the others, check manually that their services and checks " +
			"have tokens.")
	}
	if r.UnknownSessions > 0 {
		in.UI.Warn(fmt.Sprintf("No agent in report mode has created or renewed %s, so their tokens are unknown. /v1/session/list shows "+
			"all sessions.", plural.Count(r.UnknownSessions, "session")))
	}
	if r.Dropped > 0 {
		in.UI.Warn(fmt.Sprintf("The servers had no room to record %s from other callers.", plural.Count(r.Dropped, "request")))
	}
	return r, nil
}

// isComplete reports whether r would show every refusal. Dropped uses do not matter, because the servers keep the latest refusals.
func isComplete(r *wire.ACLReportReply) bool {
	return len(r.Missing)+len(r.MissingAgents)+r.UnknownSessions == 0
}

func reportText(uses []wire.ACLUse, showPermitted, complete bool) string {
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
		row := []string{callerName(u.Accessor, u.From, u.Node), fmt.Sprint(u.Count), u.Last.Local().Format(time.DateTime), rule.String()}
		if showPermitted {
			verdict := "refused"
			if u.Allowed {
				verdict = "permitted"
			}
			row = append(row, verdict)
		}
		rows = append(rows, row)
	}
	switch {
	case len(rows) > 1:
		return cli.Table(rows)
	case complete:
		return "Nothing would be refused."
	}
	return "The report shows no refusals, but it is incomplete."
}

// callerName names a caller in a report.
func callerName(accessor, addr, node string) string {
	switch {
	case accessor == wire.ACLAnonymousAccessor:
		return "no token, " + cmp.Or(place(addr, node), "unknown address")
	case addr != "": // the servers do not know the token
		return accessor + ", " + place(addr, node)
	}
	return accessor
}

// place says where a caller is.
func place(addr, node string) string {
	if node == "" {
		return addr
	}
	return addr + " on " + node
}

var aclSuggestCommand = &cli.Command{
	Name:    "acl suggest",
	Summary: "Suggest policies based on what each caller did",
	About: "Prints a small policy for each caller that the agents saw in report mode (acl.mode = \"report\"). Each policy " +
		"permits everything that the caller did. If a caller uses many objects, the rules match name prefixes, so review them " +
		"before you use them.",
	Example: "acl suggest\nacl suggest -for=10.0.0.7 >app.hcl\nacl policy create -name=app -rules=@app.hcl",
	Reaches: cli.TheServers,
	Define: func(fs *flag.FlagSet) cli.Action {
		since := registerSince(fs)
		only := fs.String("for", "",
			"Print only the rules for one caller, as acl report names it: the AccessorID of a token, the address of a program "+
				"without a token, or the node of a program that calls from 127.0.0.1.")
		return func(in *cli.Invocation) int {
			asked := time.Now()
			r, err := readReport(in)
			if err != nil {
				return in.Fail("%s", err)
			}
			return suggest(in, acl.Suggest(recentUses(r.Uses, asked, *since)), *only)
		}
	},
}

// suggest prints the suggested policy of each caller below a heading. If caller is not "", it prints just the rules of that
// caller.
func suggest(in *cli.Invocation, suggestions []acl.Suggestion, caller string) int {
	var text, matched []string
	for _, s := range suggestions {
		name := callerName(s.Accessor, s.From, s.Node)
		switch {
		case caller == "":
			text = append(text, fmt.Sprintf("# %s: %s would be refused now\n%s",
				cli.Escape(name), plural.Count(s.Refused, "request"), cli.EscapeCode(s.Rules)))
		case slices.Contains([]string{name, s.Accessor, s.From, s.Node, place(s.From, s.Node), callerName(s.Accessor, s.From, "")}, caller):
			text, matched = append(text, cli.EscapeCode(s.Rules)), append(matched, name)
		}
	}
	if len(matched) > 1 {
		in.UI.Warn(cli.Escape(fmt.Sprintf("These are the combined rules for %s. To choose one, use its full name, as in -for=%q",
			plural.Count(len(matched), "caller"), matched[0])))
	}
	if len(text) == 0 {
		return in.Fail("The report contains no such caller. Recording starts when acl.mode is set to \"report\".")
	}
	return in.Print(strings.TrimSuffix(strings.Join(text, "\n"), "\n"))
}
