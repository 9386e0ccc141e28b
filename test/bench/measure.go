package main

import (
	"cmp"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// A scene is a cluster with data. Each size of each scene gets a new cluster, so that one kind of data does not burden other rows.
type scene struct {
	name       string
	sizes      []int                  // the smallest first
	servers    int                    // 0 means 1
	config     object                 // replaces top-level keys in the configuration of each agent
	start      func(c *cluster) error // nil means startProduction
	load       func(c *cluster) error
	lictorOnly bool // the peer does not take part
	rows       []row
}

type sizedScene struct {
	scene
	size int
}

// An op is one operation. The number i never repeats in a cluster, and is the same for both programs.
type op func(c *cluster, i int) error

// A row has an op, whose processor time is measured, or a gauge. A row must also work if it is the only one that is selected.
type row struct {
	name      string
	start     func(c *cluster) error // runs once before the row, and is not measured
	smallOnly bool                   // the scene's size cannot matter

	op      op
	prepare op    // runs with the same i before op, and is not measured
	items   count // how many items the answer must have; see countItems
	serial  bool  // one caller; other cheap operations have several
	most    int   // the most operations in a round, if they change the scene's size or take long
	once    bool  // no warm-up, and one round of one operation
	bulk    bool  // the job grows with the scene, whatever the size of its answer

	gauge func(c *cluster) (float64, error) // runs for both programs at the same time, unless the row is serial
	unit  string                            // of the gauge, unless it is µs
}

const (
	cheap       = 2000 // µs. Costlier operations have one caller, because concurrent ones could share an answer.
	mostInRound = 2000
)

func (s sizedScene) newResult(r row) result {
	return result{Scene: s.name, Size: s.size, Row: r.name, Unit: cmp.Or(r.unit, microseconds), Bulk: r.bulk}
}

// run sets up a cluster of each program, and reports the result of each row. It returns an error only if the set-up fails.
func (s sizedScene) run(programs []string, report func(result)) error {
	if s.lictorOnly {
		programs = programs[:1]
	}
	began := time.Now()
	clusters := make([]*cluster, len(programs))
	for i, program := range programs {
		clusters[i] = &cluster{program: program, isPeer: i > 0, network: i + 1, size: s.size, servers: cmp.Or(s.servers, 1), config: s.config}
		defer clusters[i].stop()
	}
	err := inParallel(len(clusters), len(clusters), func(i int) error {
		if err := s.setUp(clusters[i]); err != nil {
			return fmt.Errorf("%s: %w\n%s", programs[i], err, clusters[i].lastLogLines())
		}
		return nil
	})
	if err != nil {
		return err
	}
	inParallel(len(clusters), len(clusters), func(i int) error { clusters[i].measureIdle(); return nil })
	log.Printf("%s/%d: loaded after %.0f s", s.name, s.size, time.Since(began).Seconds())
	for _, r := range s.rows {
		res := s.newResult(r)
		res.Programs = r.measure(clusters)
		if err := res.failure(); err != nil {
			log.Printf("%v\n%s", err, clusters[0].lastLogLines())
		} else if *profileDir != "" {
			if err := r.profile(clusters[0], res.name()); err != nil {
				res.Programs[0].Error = "profile: " + err.Error()
			}
		}
		report(res)
	}
	return nil
}

func (s scene) setUp(c *cluster) (err error) {
	if err := c.prepare(); err != nil {
		return err
	}
	if s.start == nil {
		s.start = (*cluster).startProduction
	}
	if err := s.start(c); err != nil || s.load == nil {
		return err
	}
	return s.load(c)
}

// A trial is one program's part in a row. After an error, the other program goes on alone.
type trial struct {
	*cluster
	samples []figure
	remark  string
	err     error
}

func (t *trial) try(step func(c *cluster) error) {
	if t.err == nil {
		t.err = step(t.cluster)
	}
}

// measure returns a figure for each cluster.
func (r row) measure(clusters []*cluster) (figures []figure) {
	var trials []*trial
	for _, c := range clusters {
		trials = append(trials, &trial{cluster: c})
		c.nextOp = max(clusters[0].nextOp, clusters[len(clusters)-1].nextOp) // they differ after an error or a profile
	}
	if r.start != nil {
		inParallel(len(trials), len(trials), func(i int) error { trials[i].try(r.start); return nil })
	}
	if r.gauge != nil {
		r.readGauges(trials)
	} else {
		r.takeTurns(trials)
	}
	for _, t := range trials {
		figures = append(figures, t.median())
	}
	return figures
}

func (r row) readGauges(trials []*trial) {
	atOnce := len(trials)
	if r.serial {
		atOnce = 1
	}
	inParallel(len(trials), atOnce, func(i int) error {
		trials[i].try(func(c *cluster) error {
			value, err := r.gauge(c)
			trials[i].samples = []figure{{Cost: value}}
			return err
		})
		return nil
	})
}

// takeTurns gives both programs the same operations, and changes their order in each round.
func (r row) takeTurns(trials []*trial) {
	n, callers, turns := 1, 1, 1
	if !r.once {
		cost := r.warmUp(trials)
		n, turns = min(max(int(float64(budget.Microseconds())/cost), 1), cmp.Or(r.most, mostInRound)), *rounds
		if cost < cheap && !r.serial {
			callers = *cheapCallers
		}
	}
	for round := range turns {
		for k := range trials {
			t := trials[(k+round)%len(trials)]
			t.try(func(c *cluster) error {
				f, err := r.batch(c, n, callers)
				t.samples = append(t.samples, f)
				return err
			})
		}
	}
}

// warmUp fills the caches, verifies an answer, and estimates the cost of the operation in the costlier program.
// A wrong number of items is an error only for the measured program. The peer may have other rules, and its figure gets a remark.
func (r row) warmUp(trials []*trial) (cost float64) {
	for _, n := range []int{1, 4, 40} {
		cost = 1
		for _, t := range trials {
			t.try(func(c *cluster) error {
				verify := n == 1 && r.items != nil
				c.keepAnswers.Store(verify)
				f, err := r.batch(c, min(n, cmp.Or(r.most, n)), 1)
				c.keepAnswers.Store(false)
				cost = max(cost, f.Cost)
				if err != nil || !verify {
					return err
				}
				if got, want := countItems(*c.lastAnswer.Load()), r.items(c.size); got != want {
					t.remark = fmt.Sprintf("%d items instead of %d", got, want)
					if !c.isPeer {
						return errors.New("the answer has " + t.remark)
					}
				}
				return nil
			})
		}
		if *short || cost*float64(n) > 10*cheap {
			break
		}
	}
	return cost
}

// median returns the figure of the middle round.
func (t *trial) median() figure {
	program := filepath.Base(t.program)
	if t.err != nil {
		return figure{Program: program, Error: t.err.Error()}
	}
	slices.SortFunc(t.samples, func(a, b figure) int { return cmp.Compare(a.Cost, b.Cost) })
	f := t.samples[len(t.samples)/2]
	f.Program, f.Remark = program, t.remark
	for _, s := range t.samples {
		f.Rounds = append(f.Rounds, s.Cost)
	}
	return f
}

// batch runs n operations, and returns the mean cost, including whatever the agents do right afterwards.
func (r row) batch(c *cluster, n, callers int) (figure, error) {
	first := c.nextOp
	c.nextOp += n
	if r.prepare != nil {
		if err := inParallel(n, callers, func(i int) error { return r.prepare(c, first+i) }); err != nil {
			return figure{}, err
		}
	}
	c.settle()
	before := c.read()
	err := inParallel(n, callers, func(i int) error { return r.op(c, first+i) })
	c.settle()
	return c.figureSince(before, n), err
}

// inParallel calls f for 0 to n-1. Each caller stops at its first error.
func inParallel(n, callers int, f func(i int) error) error {
	var next atomic.Int64
	var wg sync.WaitGroup
	errs := make([]error, callers)
	for k := range callers {
		wg.Go(func() {
			for errs[k] == nil {
				i := int(next.Add(1)) - 1
				if i >= n {
					return
				}
				errs[k] = f(i)
			}
		})
	}
	wg.Wait()
	return cmp.Or(errs...)
}

var notInFileName = regexp.MustCompile(`[^a-zA-Z0-9]+`)

// profile repeats the operation while each agent writes a CPU profile. For a row about memory, it saves a profile of each heap.
func (r row) profile(c *cluster, name string) error {
	if err := os.MkdirAll(*profileDir, 0o755); err != nil {
		return err
	}
	save := func(kind, path string) error {
		return inParallel(len(c.agents), len(c.agents), func(i int) error {
			a := c.agents[i]
			reply, err := c.do(manage(request{agent: a, path: path, keep: true}))
			if err != nil {
				return err
			}
			file := fmt.Sprintf("%s.%s.%s", notInFileName.ReplaceAllString(name, "-"), a.name, kind)
			return os.WriteFile(filepath.Join(*profileDir, file), reply.body, 0o644)
		})
	}
	if r.unit == mebibytes || r.once {
		return save("heap", "/debug/pprof/heap?gc=1")
	}
	done := make(chan error, 1)
	go func() { done <- save("cpu", fmt.Sprintf("/debug/pprof/profile?seconds=%.0f", profileTime.Seconds())) }()
	for r.op != nil && len(done) == 0 {
		if _, err := r.batch(c, cmp.Or(r.most, 50), 1); err != nil {
			return err
		}
	}
	return <-done
}
