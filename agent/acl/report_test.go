package acl

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"lictor/rpc/wire"
)

func observed(r *Report, accessor, rules string, t testing.TB) *Caller {
	parsed, err := Parse(rules)
	if err != nil {
		t.Fatal(err)
	}
	c := NewCaller(accessor, Merge(Deny, parsed))
	c.Observe = r.Observer()
	return c
}

func TestReportModeRefusesOnlyWhatConcernsTokens(t *testing.T) {
	var r Report
	if r.Observer() != nil {
		t.Error("a report observes before it has started")
	}
	r.Start()
	c := observed(&r, "t", `key "a" { policy = "read" }`, t)
	if !c.May(Key, "a", Read) || !c.May(Key, "b", Write) {
		t.Error("report mode refuses something")
	}
	if c.May(ACL, "", Write) {
		t.Error("everybody could make a token in report mode")
	}
	uses, dropped := r.Uses()
	if len(uses) != 3 || dropped != 0 || uses[0].Allowed || uses[1].Allowed || !uses[2].Allowed || uses[2].Name != "a" {
		t.Errorf("the report has %+v", uses)
	}
}

// A client agent takes its report, and sends it to the servers, while programs go on.
func TestTakeLosesNoUse(t *testing.T) {
	const uses = 20_000
	var r Report
	r.Start()
	c, done := observed(&r, "t", ``, t), make(chan struct{})
	go func() {
		defer close(done)
		for range uses {
			c.May(Key, "a", Read)
		}
	}()
	taken := 0
	for running := true; running; {
		select {
		case <-done:
			running = false
		default:
		}
		for _, use := range r.Take() {
			taken += int(use.Count)
		}
	}
	if taken != uses {
		t.Errorf("%d of %d uses were taken", taken, uses)
	}
}

func TestReportStaysSmall(t *testing.T) {
	var r Report
	r.Start()
	c := observed(&r, "t", ``, t)
	for i := range 10_000 {
		c.May(Key, fmt.Sprintf("app/%d/config/%d", i%7, i), Read)
		c.May(Node, fmt.Sprintf("n%d", i), Read)
	}
	for i := range 2 * maxUseGroups {
		r.Add(wire.ACLUse{Accessor: fmt.Sprint(i), Resource: "key", Access: "read", Count: 1})
	}
	uses, dropped := r.Uses()
	total := 0
	for _, u := range uses {
		total += u.Count
	}
	if len(uses) > maxUseGroups+2*(maxUseNames+usePrefixes) || total+dropped != 20_000+2*maxUseGroups {
		t.Errorf("%d rows for %d uses, %d dropped", len(uses), total, dropped)
	}
}

// A suggested policy permits everything that its caller did.
func TestSuggestionsPermitWhatWasDone(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 300 {
		var r Report
		r.Start()
		c := observed(&r, "t", ``, t)
		var did []Permission
		for range 1 + random.IntN(200) {
			p := Permission{Key, strings.Repeat("a/", random.IntN(3)) + fmt.Sprint(random.IntN(40)), [...]Level{Read, List, Write}[random.IntN(3)]}
			if random.IntN(4) == 0 {
				p = Permission{Service, "web-" + fmt.Sprint(random.IntN(20)), [...]Level{Read, Write}[random.IntN(2)]}
			}
			c.May(p.Resource, p.Name, p.Level)
			did = append(did, p)
		}
		c.May(Operator, "", Read)
		uses, _ := r.Uses()
		got := Suggest(uses)
		if len(got) != 1 || got[0].Refused != len(did)+1 {
			t.Fatalf("suggestions %+v", got)
		}
		rules, err := Parse(got[0].Rules)
		if err != nil {
			t.Fatalf("%v\n%s", err, got[0].Rules)
		}
		may := Merge(Deny, rules)
		for _, p := range append(did, Permission{Operator, "", Read}) {
			if !may.Allow(p.Resource, p.Name, p.Level) {
				t.Fatalf("%s is not permitted by\n%s", p, got[0].Rules)
			}
		}
	}
}

func TestReportLimitsPrefixes(t *testing.T) {
	const total = 3 * maxUsePrefixes * maxUseNames / 8
	for name, use := range map[string]func(int) wire.ACLUse{
		"names":    func(i int) wire.ACLUse { return wire.ACLUse{Name: fmt.Sprintf("app/%d/%d", i/8, i), Count: 1} },
		"prefixes": func(i int) wire.ACLUse { return wire.ACLUse{Name: fmt.Sprintf("app/%d/", i), Prefix: true, Count: 1} },
	} {
		var r Report
		for i := range total {
			r.Add(use(i))
		}
		uses, _ := r.Uses()
		if len(uses) != 1 || uses[0].Name != "app/" || !uses[0].Prefix || uses[0].Count != total {
			t.Errorf("%s: %d uses, the first is %+v", name, len(uses), uses[0])
		}
	}
}

// The permitted uses of 5,000 agents, or their old refusals, leave room for a new refusal.
func TestFullReportKeepsTheLatestRefusal(t *testing.T) {
	for _, othersAllowed := range []bool{true, false} {
		var r Report
		now := time.Now()
		for i := range 3 * maxUseGroups {
			if i == 2*maxUseGroups {
				r.Add(wire.ACLUse{Accessor: "latest", Count: 1, Last: now})
			}
			other := wire.ACLUse{Accessor: fmt.Sprint(i), Allowed: othersAllowed, Count: 1, Last: now.Add(-time.Hour)}
			if othersAllowed {
				other.Last = now.Add(time.Second)
			}
			r.Add(other)
		}
		if uses, _ := r.Uses(); !slices.ContainsFunc(uses, func(u wire.ACLUse) bool { return u.Accessor == "latest" }) {
			t.Errorf("others allowed: %v: the refusal is not among %d uses", othersAllowed, len(uses))
		}
	}
}

func TestUnknownTokenWouldBeRefused(t *testing.T) {
	var r Report
	r.Start()
	c := r.Watch(NewCaller(wire.ACLAnonymousAccessor, Merge(Write, nil))).AsUnknown()
	c.From = Sender(netip.IPv6Loopback(), "north")
	if !c.May(Key, "a", Read) {
		t.Error("report mode refuses")
	}
	if uses, _ := r.Uses(); len(uses) != 1 || uses[0].Allowed || uses[0].From != "::1" || uses[0].Node != "north" {
		t.Errorf("got %+v", uses)
	}
}

func TestWaitingRequestStaysInReport(t *testing.T) {
	var r Report
	r.Start()
	c := r.Watch(NewCaller("t", Merge(Deny, nil)))
	c.May(Key, "a", Read)
	release := c.KeepInReport()
	r.Take()
	if uses := r.Take(); len(uses) != 1 || uses[0].Name != "a" || uses[0].Count != 0 {
		t.Errorf("while the request waits: %+v", uses)
	}
	release()
	if uses := r.Take(); len(uses) != 0 {
		t.Errorf("after the wait: %+v", uses)
	}
}
