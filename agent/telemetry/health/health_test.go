package health

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"lictor/internal/limit"
	"lictor/rpc/wire"
)

var start = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

func withSymptoms(name string, symptoms ...Symptom) Agent {
	a := Agent{Name: name}
	for _, s := range symptoms {
		a.Symptoms = append(a.Symptoms, Observation{Symptom: s})
	}
	return a
}

func TestProblemsOfTheCluster(t *testing.T) {
	t.Parallel()
	outage := func(d time.Duration, err error) Outage {
		return Outage{}.After(start, start, err).After(start.Add(d), start.Add(d), err)
	}
	refuses := func(v *View, traffic, node string, r Refusal) {
		r.Traffic, r.Peer, r.Node, r.Accepted, r.Reason, r.Fix = traffic, "192.0.2.9", node, true, "unknown CA: set ca_file", "set ca_file"
		v.Found = Agent{Name: "s1", Refusals: []Refusal{r}}.Problems()
	}
	announces := func(v *View, symptoms ...Symptom) { v.Clients = []Agent{withSymptoms("c1", symptoms...)} }
	for name, row := range map[string]struct {
		change     func(*View)
		want, says string
	}{
		"one server":                 {func(v *View) { v.Others = nil }, "", ""},
		"one server of three":        {func(v *View) { v.Others, v.BootstrapExpect = nil, 3 }, "no-spare", "three servers"},
		"two servers":                {func(v *View) { v.Others = v.Others[:1] }, "no-spare", "three servers"},
		"a rolling restart":          {func(v *View) { v.Elections = 3 }, "", ""},
		"five elections":             {func(v *View) { v.Elections = 5 }, "elections", ""},
		"two slow writes":            {func(v *View) { v.Writes.Slow = 3 * time.Second }, "", ""},
		"only slow writes":           {func(v *View) { v.Writes.Slow = slowLimit }, "slow-writes s1", ""},
		"an election elsewhere":      {func(v *View) { v.Datacenters = []Datacenter{{"dc2", outage(5*time.Second, wire.ErrNoLeader)}} }, "", ""},
		"no leader elsewhere":        {func(v *View) { v.Datacenters = []Datacenter{{"dc2", outage(time.Minute, wire.ErrNoLeader)}} }, "datacenter", "no leader"},
		"no replication token":       {func(v *View) { v.Replication = &Replication{"dc2", outage(time.Minute, wire.ErrACLNotFound)} }, "replication", "set-agent-token"},
		"an unknown primary":         {func(v *View) { v.Replication = &Replication{"dc2", outage(time.Minute, wire.ErrNoPath)} }, "replication", "retry_join_wan"},
		"a refused member":           {func(v *View) { refuses(v, "rpc", "c1", Refusal{Alive: true}) }, "refused c1", "s1 advises: set ca_file"},
		"curl on a member":           {func(v *View) { refuses(v, "rpc", "c1", Refusal{Alive: true, SaysItWorks: true}) }, "outsider c1", "192.0.2.9"},
		"an evicted machine":         {func(v *View) { refuses(v, "rpc", "c1", Refusal{}) }, "outsider c1", ""},
		"a port scanner":             {func(v *View) { refuses(v, "gossip", "", Refusal{}) }, "outsider", ""},
		"a member's wrong key":       {func(v *View) { refuses(v, "gossip", "c1", Refusal{Failed: true}) }, "refused c1", ""},
		"a client of a lost cluster": {func(v *View) { announces(v, OtherCluster) }, "disconnected c1", "first restore"},
		"a symptom of tomorrow":      {func(v *View) { announces(v, "new") }, "", ""},
		"a cause with 3 effects":     {func(v *View) { announces(v, Refused, Disconnected, Unsynced) }, "refused c1", ""},
		"under a leader of Consul":   {func(v *View) { v.Self.Leads = false; announces(v, Unsynced) }, "unsynced c1", ""},
		"a cut link": {func(v *View) {
			cut := outage(time.Minute, wire.ErrRemoteDCUnreachable)
			v.Datacenters, v.Replication = []Datacenter{{"dc2", cut}, {"dc3", cut}}, &Replication{"dc2", cut}
		}, "datacenter, datacenter, replication", "when dc2 is reachable again"},
		"a lost server": {func(v *View) {
			v.Others[0].Silent, v.Records.Lost = time.Minute, &wire.Losses{Servers: []wire.LostServer{{Node: "s2"}}}
		}, "lost s2", "no other server may fail"},
		"the other records": {func(v *View) {
			v.Records = Records{nil, &wire.BackupTrouble{}, []wire.UnprotectedServer{{Node: "s2"}}, []wire.FailingSink{{Node: "c1"}}}
		}, "backup, audit c1, unprotected s2", ""},
	} {
		t.Run(name, func(t *testing.T) {
			v := healthyView()
			row.change(&v)
			wantProblems(t, v.Problems(), row.want, row.says)
		})
	}
	for symptom, rule := range symptomRules {
		v := healthyView()
		announces(&v, symptom)
		wantProblems(t, v.Problems(), string(rule.kind)+" c1", "c1")
	}
}

// An agent that is refused leads with the advice for its refusal, and not with that for a broken network.
func TestRefusalExplainsTheSilence(t *testing.T) {
	t.Parallel()
	refusedBy := func(peer string) wire.Problems {
		fault := wire.EncryptionTrouble{Traffic: "gossip", Peer: peer, Fix: "set encrypt"}
		return Agent{Name: "s1", Refusals: []Refusal{{EncryptionTrouble: fault}}}.Problems()
	}
	wantProblems(t, NoAnswer{Err: wire.ErrNoServers, Own: refusedBy("192.0.2.2")}.Problems()[:1], "no-server!", "set encrypt")
	for peer, says := range map[string]string{"192.0.2.2": "set encrypt", "192.0.2.9": "can reach it"} {
		v := healthyView()
		v.Self.Addr, v.Others[0].Leads, v.Found = "192.0.2.1:8300", true, refusedBy(peer)
		v.Others[0].InGossip = true
		wantProblems(t, v.Leaderless(), "cut-off s1!", says)
	}
}

func TestListStaysShort(t *testing.T) {
	t.Parallel()
	v := healthyView()
	for i := range 1000 {
		v.Clients = append(v.Clients, withSymptoms(fmt.Sprint("c", i), Unsynced))
	}
	v.Clients = append(v.Clients, withSymptoms("z", DeadToken))
	got := Merge(v.Problems())
	if len(got) != maxPerKind+1 || !got[maxPerKind-1].More || got[maxPerKind].Node != "z" {
		t.Errorf("%+v", got)
	}
}

func TestProblemKeepsItsBeginning(t *testing.T) {
	t.Parallel()
	var h History
	for minute, wantMinute := range []int{0, 0, -1, 3, 3} {
		var problems wire.Problems
		if wantMinute >= 0 {
			problems = wire.Problems{{Kind: wire.ProblemDisk, Node: "s1"}}
		}
		for _, p := range h.Date(problems, start.Add(time.Duration(minute)*time.Minute)) {
			if p.Since != timestamp(start.Add(time.Duration(wantMinute)*time.Minute)) {
				t.Errorf("in minute %d: since %s", minute, p.Since)
			}
		}
	}
}

func TestSymptomEndsWithItsCause(t *testing.T) {
	t.Parallel()
	var s Symptoms
	want := func(after time.Duration, symptoms ...Symptom) {
		t.Helper()
		got := s.At(start.Add(after))
		if !slices.EqualFunc(got, symptoms, func(o Observation, s Symptom) bool { return o.Symptom == s && o.Since == start }) {
			t.Errorf("after %s: %v, want %v", after, got, symptoms)
		}
	}
	for _, at := range []time.Time{start, start.Add(Round)} {
		s.Set(Unsynced, at, errors.New("denied"))
		s.Occurred(AtLimit(limit.RPCRate), at, nil)
	}
	want(Round, AtLimit(limit.RPCRate))
	want(settleTime, AtLimit(limit.RPCRate), Unsynced)
	want(eventTime+Round, AtLimit(limit.RPCRate), Unsynced)
	want(time.Hour, Unsynced)
	s.Set(Unsynced, start, nil)
	want(time.Hour)
}

// However many agents have a symptom, the leader soon hears of it, and gossip carries few announcements.
func TestFewAgentsAnnounce(t *testing.T) {
	t.Parallel()
	const gossipRounds = 2 // until the others see an announcement
	own := withSymptoms("c", Disconnected)
	for _, row := range []struct{ pool, sick int }{{5, 1}, {5, 2}, {90, 87}, {5000, 1}, {5000, 50}, {5000, 500}, {5000, 4997}} {
		random, agents := rand.New(rand.NewPCG(1, 2)), make([]Announcement, row.sick)
		announcers := make([]int, gossipRounds) // in each round
		for round := range 10 {
			seen, count := slices.Repeat([]Agent{own}, announcers[round]), 0
			for i := range agents {
				count += len(agents[i].Next(own.Symptoms, seen, row.pool, random.Float64()))
			}
			announcers = append(announcers, count)
		}
		after12s := announcers[gossipRounds+int(12*time.Second/Round)]
		if after12s < min(row.sick, enoughAnnouncers) || slices.Max(announcers) > 150 {
			t.Errorf("%+v: %v", row, announcers)
		}
		for i := range agents {
			if left := agents[i].Next(nil, nil, row.pool, 0); len(left) > 0 {
				t.Fatalf("a repaired agent announces %v", left)
			}
		}
	}
}

// The record of lost servers, and findings of the last leader, outlive the quorum. Their advice must not.
func TestNoAdviceNeedsAMissingLeader(t *testing.T) {
	t.Parallel()
	for _, kind := range []wire.ProblemKind{
		wire.ProblemNoLeader, wire.ProblemCutOff, wire.ProblemKeptOut, wire.ProblemNoMajority, wire.ProblemNotReady,
	} {
		reported := append(withSymptoms("c1", CAExpiring, NotSaved).Problems(),
			wire.Problem{Kind: kind, StopsWrites: true, Text: "No leader.", Advice: "Start s2.", Others: []string{"s2"}},
			wire.Problem{Kind: wire.ProblemDataDiffers, Node: "s1", Text: "s1 has other data.", Advice: "Delete its data."},
			lostProblem(wire.LostServer{Node: "s3"}, ""))
		var read wire.Failing
		read.SetLost(wire.Losses{Servers: []wire.LostServer{{Node: "s3"}, {Node: "s4", Back: true}}, MayFail: 1})
		read.SetProblems(Combine(reported, &read))
		var advice []string
		for _, p := range read.Problems {
			advice = append(advice, p.Advice)
		}
		const later = "Fix this when the cluster has a leader again."
		want := []string{"Start s2.", later, "Check the data_dir disk on c1.", later}
		if !slices.Equal(advice, want) || read.Lost != nil || len(read.Nodes) > 0 {
			t.Errorf("with %s, the advice is %q, and the lost servers are %v and %v", kind, advice, read.Lost, read.Nodes)
		}
	}
}
