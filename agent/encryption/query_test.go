package encryption_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/encryption"
	"lictor/agent/members"
	"lictor/rpc/wire"
)

// simulated is a pool in simulated time. A query needs up to a second to reach an agent. The agent that asks has a small receive buffer.
type simulated struct {
	asker  *encryption.Gatherer
	names  []string
	agents []*encryption.Gatherer
	report func(name string) *wire.EncryptionReport

	loss    float64 // share of the answers
	isMute  func(name string, query int) bool
	isOlder bool // the agents ignore the payload

	mu       sync.Mutex // guards the fields below
	random   *rand.Rand
	drained  time.Time // when the receive buffer will be empty
	queries  int
	answers  int
	overflow int // answers that found the buffer full
}

const (
	bufferedAnswers = 100
	timePerAnswer   = 200 * time.Microsecond
)

func strictReport(string) *wire.EncryptionReport {
	return &wire.EncryptionReport{
		LAN:          wire.EncryptionGossip{Posture: "strict", Key: keyA, VerifyIncoming: true, VerifyOutgoing: true},
		RPC:          wire.EncryptionRPC{Posture: "strict", VerifyOutgoing: true, VerifyServerHostname: true},
		Certificates: []wire.EncryptionCertificate{{Kind: "rpc", Role: "client", NotAfter: time.Now().AddDate(1, 0, 0)}},
		PlainPorts:   &wire.EncryptionPlainPorts{},
	}
}

func simulate(agents int, tag members.Encryption) *simulated {
	s := &simulated{report: strictReport, isMute: func(string, int) bool { return false }, random: rand.New(rand.NewPCG(1, 2))}
	var list []serf.Member
	for i := range agents {
		s.names = append(s.names, fmt.Sprintf("web-%05d.rack-7.example.com", i))
		list = append(list, announcing(s.names[i], members.RoleClient, tag, serf.StatusAlive))
	}
	pool := newFakePool(list...)
	pool.timeout = time.Minute
	for _, name := range s.names {
		s.agents = append(s.agents, encryption.New(encryption.Config{Node: name, LAN: pool, Self: func() *wire.EncryptionReport { return s.report(name) }}))
	}
	s.asker = s.agents[0]
	s.asker.SendWith(s.query)
	return s
}

func (s *simulated) query(payload []byte, params *serf.QueryParam) (<-chan serf.NodeResponse, func(), error) {
	if len(payload)+len(fmt.Sprint(params.FilterNodes)) > 700 {
		return nil, nil, errors.New("the query is too large for Serf")
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.queries++
	if s.isOlder {
		payload = nil
	}
	answers, closed := make(chan serf.NodeResponse, len(s.agents)), false
	for i, name := range s.names {
		isAsked := len(params.FilterNodes) == 0 || slices.Contains(params.FilterNodes, name)
		if !isAsked || s.isMute(name, s.queries) {
			continue
		}
		respond := func(b []byte) error {
			s.mu.Lock()
			defer s.mu.Unlock()
			if s.arrives() && !closed {
				answers <- serf.NodeResponse{From: name, Payload: b}
			}
			return nil
		}
		// Gossip reaches most agents in the same round.
		delay := pick(s.random, 200, 400, 400, 400, 400, 600, 1000) * int(time.Millisecond)
		time.AfterFunc(time.Duration(delay), func() { s.agents[i].Answer(encryption.QueryName, payload, respond) })
	}
	return answers, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		closed = true
		close(answers)
	}, nil
}

// arrives counts an answer, and reports whether the asker gets it.
func (s *simulated) arrives() bool {
	s.answers++
	queued := max(time.Until(s.drained), 0)
	if queued >= bufferedAnswers*timePerAnswer {
		s.overflow++
		return false
	}
	s.drained = time.Now().Add(queued + timePerAnswer)
	return s.random.Float64() >= s.loss
}

// gather returns the verdict and how long it took, when all answers that are on their way have been sent.
func (s *simulated) gather(t *testing.T) (wire.EncryptionVerdict, time.Duration) {
	start := time.Now()
	all, err := s.asker.Rows(t.Context())
	if err != nil || len(all) != len(s.agents) {
		t.Fatalf("%d rows, %v", len(all), err)
	}
	took := time.Since(start)
	time.Sleep(time.Minute)
	synctest.Wait()
	t.Logf("%d agents: %s, %d queries, %d answers, %d of them overflowed", len(s.agents), took, s.queries, s.answers, s.overflow)
	return encryption.Judge(all, time.Now()), took
}

// Each agent answers about once, no answer overflows, and those that are lost are repeated.
func TestLargePoolIsGathered(t *testing.T) {
	sizes := []int{100, 1000}
	if !testing.Short() {
		sizes = append(sizes, 5000)
	}
	for _, agents := range sizes {
		synctest.Test(t, func(t *testing.T) {
			s := simulate(agents, strictTag("client"))
			s.loss = 0.02
			v, took := s.gather(t)
			// Chance decides on the number of queries: among 5,000 agents, one may lose its answer three times.
			const spread, perQuery = 2 * time.Second, time.Second + encryption.AnswerGap
			if !v.Strict || took > spread+time.Duration(s.queries)*perQuery || s.overflow > 0 || s.answers > agents*3/2 {
				t.Errorf("silent: %v", v.Silent)
			}
		})
	}
}

// Only the silent agent is asked again, even among agents that ignore the payload. It is named, and its strict tag is not believed.
func TestSilentAgentIsNamed(t *testing.T) {
	// The slowest answers arrive just when the first repeat is due. If they come first, they postpone it.
	const limit = 5*time.Second + encryption.AnswerGap
	for _, older := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			s := simulate(100, strictTag("client"))
			s.isOlder, s.isMute = older, func(name string, _ int) bool { return name == s.names[7] }
			v, took := s.gather(t)
			if v.Strict || len(v.Silent) != 1 || v.Silent[0].Node != s.names[7] || took > limit || s.answers > 120 {
				t.Errorf("%+v", v)
			}
		})
	}
}

// The cluster takes its steps between the first answers and the last ones. That is no damage. Damage that lasts is reported.
func TestStepsDuringAQuery(t *testing.T) {
	plain := &wire.EncryptionReport{LAN: wire.EncryptionGossip{Posture: "plain"}, RPC: wire.EncryptionRPC{Posture: "plain"}}
	for _, c := range []struct {
		agents   int
		isLate   bool // one agent misses the first query
		isBroken bool // one agent stays plain
	}{{5, true, false}, {5, true, true}, {200, false, false}, {200, true, false}, {200, false, true}} {
		synctest.Test(t, func(t *testing.T) {
			s, start := simulate(c.agents, strictTag("client")), time.Now()
			stepAfter := 500 * time.Millisecond
			if c.isLate {
				stepAfter = 1100 * time.Millisecond
				s.isMute = func(name string, _ int) bool { return name == s.names[3] && time.Since(start) < time.Second }
			}
			s.report = func(name string) *wire.EncryptionReport {
				staysPlain := c.isBroken && name == s.names[1]
				if staysPlain || time.Since(start) < stepAfter {
					return plain
				}
				return strictReport(name)
			}
			v, _ := s.gather(t)
			aboutOthers := slices.ContainsFunc(v.Damage, func(f wire.EncryptionFinding) bool { return f.Node != s.names[1] })
			if v.Strict == c.isBroken || (len(v.Damage) > 0) != c.isBroken || aboutOthers {
				t.Errorf("%+v: %+v", c, v)
			}
		})
	}
}

// In a large pool, each report is cut, and a tag may still say that plain HTTP is open.
func TestReportOverridesOldTag(t *testing.T) {
	https := []wire.EncryptionListener{{Kind: "https", Addr: "10.0.0.1:8501"}}
	for name, c := range map[string]struct {
		report wire.EncryptionReport
		isOpen bool
	}{
		"the first listener is there": {wire.EncryptionReport{API: https, PlainPorts: &wire.EncryptionPlainPorts{}}, false},
		"all listeners are cut":       {wire.EncryptionReport{PlainPorts: &wire.EncryptionPlainPorts{}}, true},
	} {
		tag := strictTag("client")
		tag.PlainAPI, c.report.Cut = true, true
		pool := newFakePool(announcing("c1", members.RoleClient, tag, serf.StatusAlive))
		g := encryption.New(encryption.Config{Node: "c1", LAN: pool, Self: func() *wire.EncryptionReport { return &c.report }})
		if g.Self().PlainAPI != c.isOpen {
			t.Errorf("%s: open is %t", name, !c.isOpen)
		}
	}
}

// A page gets the last reports at once. However often it looks, the agents are asked only when those are old.
func TestLatestReports(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if simulate(5, strictTag("client")).asker.Latest() != nil {
			t.Error("a small pool does not go by its tags")
		}
		s := simulate(200, strictTag("client"))
		go s.asker.Run(t.Context())
		if c := s.asker.Latest().Conclude(); c.Mood == encryption.Good {
			t.Errorf("nobody has answered: %+v", c)
		}
		time.Sleep(time.Hour)
		first := s.asker.Latest()
		if c := first.Conclude(); c.Mood != encryption.Good || time.Since(first.Asked) != time.Hour {
			t.Errorf("asked at %s: %+v", first.Asked, c)
		}
		for range 100 {
			time.Sleep(200 * time.Millisecond)
			s.asker.Latest()
		}
		if age := time.Since(s.asker.Latest().Asked); age != 20*time.Second {
			t.Errorf("the reports are %s old", age)
		}
	})
}

// Slow agents make each query take its full time. A caller still gets all reports, whoever has asked just before.
func TestRowsWaitsForAnEarlierQuery(t *testing.T) {
	for earlier, ask := range map[string]func(context.Context, *encryption.Gatherer){
		"a web page":     func(ctx context.Context, g *encryption.Gatherer) { g.Latest(); g.Run(ctx) },
		"another status": func(ctx context.Context, g *encryption.Gatherer) { g.Rows(ctx) },
		"the leader": func(ctx context.Context, g *encryption.Gatherer) {
			g.RowsOf(ctx, func(*wire.EncryptionRow) bool { return true })
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := simulate(200, strictTag("client"))
			s.asker.SendWith(func(_ []byte, _ *serf.QueryParam) (<-chan serf.NodeResponse, func(), error) {
				answers, stopped := make(chan serf.NodeResponse), make(chan struct{})
				report, err := encryption.Encode(strictReport(""))
				go func() {
					defer close(answers)
					for _, name := range s.names {
						select {
						case <-time.After(40 * time.Millisecond):
							answers <- serf.NodeResponse{From: name, Payload: report}
						case <-stopped:
							return
						}
					}
				}()
				return answers, func() { close(stopped) }, err
			})
			go ask(t.Context(), s.asker)
			time.Sleep(time.Millisecond)
			ctx, cancel := context.WithTimeout(t.Context(), encryption.RowsTimeout)
			defer cancel()
			if rows, err := s.asker.Rows(ctx); err != nil || !encryption.Judge(rows, time.Now()).Strict {
				t.Errorf("after %s: %d rows, %v", earlier, len(rows), err)
			}
		})
	}
}

// Client agents spread their self-reports, and repeat one only if it has failed.
func TestSelfReportsAreSpread(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, payload := simulate(500, strictTag("client")), []byte(fmt.Sprintf("%032dthe server", 1))
		start, times := time.Now(), make([]time.Duration, len(s.agents))
		var delivering sync.WaitGroup
		for i, g := range s.agents {
			selfReport, _ := g.SelfReport(encryption.SelfReportQuery, payload)
			delivering.Go(func() {
				g.Deliver(t.Context(), selfReport.Round, func() error {
					times[i] = time.Since(start)
					if i == 7 {
						return context.DeadlineExceeded
					}
					return nil
				})
			})
		}
		delivering.Wait()
		if spread := slices.Max(times) - slices.Min(times); spread < 100*time.Millisecond || spread > time.Second {
			t.Errorf("the self-reports came within %s", spread)
		}
		for i, g := range s.agents {
			if _, again := g.SelfReport(encryption.SelfReportQuery, payload); again != (i == 7) {
				t.Errorf("agent %d states again: %t", i, again)
			}
		}
	})
}

// The asker is so busy that it reads the answers seconds late. It waits for them, and does not make the agents answer again.
func TestLateAnswersAreNotAskedForAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := simulate(1000, strictTag("client"))
		s.asker.SendWith(func(payload []byte, params *serf.QueryParam) (<-chan serf.NodeResponse, func(), error) {
			prompt, stop, err := s.query(payload, params)
			late, end := make(chan serf.NodeResponse), time.Now().Add(params.Timeout)
			go func() {
				defer close(late)
				for r := range prompt {
					time.Sleep(7 * time.Millisecond)
					if time.Now().Before(end) {
						late <- r
					}
				}
			}()
			return late, stop, err
		})
		if v, _ := s.gather(t); !v.Strict || s.queries != 1 {
			t.Errorf("%d agents are silent", len(v.Silent))
		}
	})
}

// Hardly any agent answers that is not wanted, and the web pages do not get the partial result.
func TestOnlyWantedAgentsAnswer(t *testing.T) {
	for _, wanted := range []int{3, 200} {
		synctest.Test(t, func(t *testing.T) {
			s := simulate(1000, strictTag("client"))
			all, err := s.asker.RowsOf(t.Context(), func(r *wire.EncryptionRow) bool { return r.Node < s.names[wanted] })
			time.Sleep(time.Minute)
			synctest.Wait()
			reports := slices.DeleteFunc(all, func(r wire.EncryptionRow) bool { return r.Report == nil })
			if err != nil || len(reports) != wanted || s.answers > wanted*3/2 || !s.asker.Latest().Asked.IsZero() {
				t.Errorf("%d wanted: %d reports from %d answers, %v", wanted, len(reports), s.answers, err)
			}
		})
	}
}
