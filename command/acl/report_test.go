package acl

import (
	"slices"
	"strings"
	"testing"
	"time"

	"lictor/agent/acl"
	"lictor/command/clitest"
	"lictor/rpc/wire"
)

func TestReportSaysWhichRuleIsMissing(t *testing.T) {
	last := time.Date(2026, 1, 2, 3, 4, 5, 0, time.Local)
	uses := []wire.ACLUse{
		{Accessor: wire.ACLAnonymousAccessor, From: "10.0.0.7", Resource: "key", Name: "app/", Prefix: true, Access: "read", Count: 70, Last: last},
		{Accessor: tokenID, Resource: "operator", Access: "read", Allowed: true, Count: 1, Last: last},
	}
	want := "Caller              Requests  Last                 Rule that permits it\n" +
		"no token, 10.0.0.7  70        2026-01-02 03:04:05  key_prefix \"app/\" { policy = \"read\" }"
	if got := reportText(uses, false, true); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
	if got := reportText(uses, true, true); !strings.Contains(got, tokenID) || !strings.Contains(got, "permitted") {
		t.Errorf("with -all:\n%s", got)
	}
	if got := reportText(uses[1:], false, true); got != "Nothing would be refused." {
		t.Errorf("without refusals: %s", got)
	}
	if got := recentUses(slices.Clone(uses), time.Now(), time.Hour); len(got) != 0 {
		t.Errorf("nobody has done anything for an hour, but the report has %+v", got)
	}
	if got := acl.Suggest(uses); len(got) != 2 || got[0].Rules != "key_prefix \"app/\" { policy = \"read\" }\n" {
		t.Errorf("suggestions %+v", got)
	}
}

// The caller can be copied from the report.
func TestSuggestForACallerOfTheReport(t *testing.T) {
	report := `{"Uses":[{"Accessor":"` + wire.ACLAnonymousAccessor + `","From":"10.0.0.7","Resource":"key","Name":"app/","Prefix":true,"Access":"read","Count":70}]}`
	clitest.RunAPICases(t, []clitest.APICase{{
		Args: []string{"acl", "suggest", "-for=" + callerName(wire.ACLAnonymousAccessor, "10.0.0.7", "")}, Answers: map[string]string{"GET /v1/acl/report": report},
		Out: "key_prefix \"app/\" { policy = \"read\" }\n",
	}})
}

func TestSuggestForOneMachine(t *testing.T) {
	use := func(node, key string) string {
		return `{"Accessor":"` + wire.ACLAnonymousAccessor + `","From":"127.0.0.1","Node":"` + node + `","Resource":"key","Name":"` + key + `","Access":"read"}`
	}
	answers := map[string]string{"GET /v1/acl/report": `{"Uses":[` + use("north", "blog") + "," + use("south", "pay") + `]}`}
	const blog, pay = "key \"blog\" { policy = \"read\" }\n", "key \"pay\" { policy = \"read\" }\n"
	clitest.RunAPICases(t, []clitest.APICase{
		{Name: "node", Args: []string{"acl", "suggest", "-for=north"}, Answers: answers, Out: blog},
		{Name: "place", Args: []string{"acl", "suggest", "-for=127.0.0.1 on south"}, Answers: answers, Out: pay},
		{Name: "full name", Args: []string{"acl", "suggest", "-for=no token, 127.0.0.1 on south"}, Answers: answers, Out: pay},
		{Name: "address", Args: []string{"acl", "suggest", "-for=127.0.0.1"}, Answers: answers, Out: blog + "\n" + pay,
			ErrOut: `~2 callers. To choose one, use its full name, as in -for="no token, 127.0.0.1 on north"`},
	})
}

func TestIncompleteReportPromisesNothing(t *testing.T) {
	var cases []clitest.APICase
	for gap, warning := range map[string]string{
		`"Missing":["s2"]`: "~did not respond", `"MissingAgents":["c1"]`: "~earlier release of Lictor: c1", `"UnknownSessions":2`: "~2 sessions",
	} {
		cases = append(cases, clitest.APICase{
			Name: gap, Args: clitest.Words("acl report"), Answers: map[string]string{"GET /v1/acl/report": `{"Uses":[{"Allowed":true}],` + gap + `}`},
			Out: "The report shows no refusals, but it is incomplete.\n", ErrOut: warning,
		})
	}
	clitest.RunAPICases(t, cases)
}

// The servers wait for agents that do not answer. The needs of the other agents stay in the report, however short -since is.
func TestSlowReportKeepsTheNeeds(t *testing.T) {
	asked := time.Now().Add(-time.Minute)
	if got := recentUses([]wire.ACLUse{{Last: asked.Add(time.Millisecond)}}, asked, time.Second); len(got) != 1 {
		t.Errorf("got %v", got)
	}
}
