package health

import (
	"cmp"
	"fmt"
	"strings"

	"lictor/internal/text/shell"
	"lictor/rpc/wire"
)

// Records has the facts that wire.Failing also shows in fields of their own.
type Records struct {
	Lost        *wire.Losses
	Backup      *wire.BackupTrouble
	Unprotected []wire.UnprotectedServer
	AuditSinks  []wire.FailingSink
}

// Combine returns one list from the problems that a server has reported, and the Records in a later read of the catalog. Those take
// precedence. They are also there if the server has no leader.
func Combine(reported wire.Problems, read *wire.Failing) wire.Problems {
	if read.CatalogNotRead {
		return Merge(reported)
	}
	recorded := Records{read.Lost, read.Backup, read.Unprotected, read.AuditSinks}.problems()
	for i, p := range recorded {
		recorded[i].Since = cmp.Or(p.Since, sinceIn(reported, p))
	}
	return Merge(reported.WithoutOwnField(), recorded)
}

func (r Records) problems() (found wire.Problems) {
	if r.Lost != nil {
		for _, s := range r.Lost.Servers {
			found = append(found, lostProblem(s, r.Lost.Margin()))
		}
	}
	if r.Backup != nil {
		found = append(found, backupProblem(r.Backup))
	}
	for _, s := range r.Unprotected {
		found = append(found, wire.Problem{
			Kind: wire.ProblemUnprotected, Node: s.Node,
			Text:   fmt.Sprintf("%s %s. Its configuration is missing: %s", s.Node, s.Complaint(), strings.Join(s.Lacks, ", ")),
			Advice: "Give " + s.Node + " the same settings as the other servers, and restart it.",
		})
	}
	for _, s := range r.AuditSinks {
		found = append(found, wire.Problem{
			Kind: wire.ProblemAudit, Node: s.Node,
			Text:   fmt.Sprintf("%s is refusing all requests because it cannot write to its enforced audit sink %q.", s.Node, s.Sink),
			Advice: "See its log for the reason.",
		})
	}
	return found
}

func lostProblem(s wire.LostServer, margin string) wire.Problem {
	p := wire.Problem{
		Kind: wire.ProblemLost, Node: s.Node, Since: s.Since,
		Text:   fmt.Sprintf("%s has been lost since %s; %s.", s.Node, cmp.Or(s.Since, "-"), margin),
		Advice: "Start it again, or start a new server. If it will not come back: lictor force-leave " + shell.Argument(s.Node),
	}
	if s.Back {
		p.Text, p.Advice = s.Node+" is back, but is not a voter yet; "+margin+".", "Wait until it has caught up."
	}
	return p
}

func backupProblem(b *wire.BackupTrouble) wire.Problem {
	last := "No backup has succeeded yet"
	if b.LastGood != "" {
		last = "The last successful backup was at " + b.LastGood
	}
	return wire.Problem{
		Kind: wire.ProblemBackup, Since: b.LastGood, Detail: b.Error,
		Text:   last + "; one is due every " + b.Interval + ".",
		Advice: "Fix the cause, which is also in the leader's log. The leader retries automatically.",
	}
}
