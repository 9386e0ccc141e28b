package random_test

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
)

// author chooses the steps of a history by what Consul shows, and writes Consul's results into them. After an error, it does nothing.
type author struct {
	dice
	*player
	err error

	// A history has either aliases, or checks of the node. An alias of Consul does not follow those at once.
	usesAliases bool

	// The last definitions, by ID. Programs send them again, also after a deregistration.
	services map[string]serviceDefinition
	checks   map[string]checkDefinition
	file     fileDefinition

	kinds   map[string][]string // the kinds that each check ID may have
	tokens  map[string]int      // the number of the token with which each service registers; 0 for the management token
	serial  int                 // the last number that was given to a token, a report or a version
	expires string              // the ID of a check that must be critical before the next step ends
}

func newAuthor(d dice, p *player) *author {
	return &author{
		dice: d, player: p, usesAliases: d.oneIn(3),
		services: map[string]serviceDefinition{}, checks: map[string]checkDefinition{}, kinds: map[string][]string{}, tokens: map[string]int{},
	}
}

func (a *author) nextSerial() int {
	a.serial++
	return a.serial
}

// do adds a step to the history.
func (a *author) do(s step) {
	if a.err == nil {
		a.err = a.record(s)
	}
}

func (a *author) record(s step) error {
	r, err := a.perform(s)
	if err != nil {
		return err
	}
	settled, err := a.settle(s)
	if a.isLate(s) {
		return errLate
	}
	if err != nil {
		return fmt.Errorf("wait for Consul to settle: %w", err)
	}
	s.Answer, s.Changes = r.answer, settled.changesSince(a.view)
	s.Pending = a.pendingChecks(settled)
	a.played[len(a.played)-1], a.view = s, settled
	return a.compareAtOnce(s, r) // Lictor need not be quicker than Consul
}

// pendingChecks returns the checks that the agent had to run between the last view and the next one.
func (a *author) pendingChecks(next view) (ids []string) {
	before, after := a.view.all(inAgent+checks), next.all(inAgent+checks)
	anyChange := !maps.EqualFunc(before, after, maps.Equal)
	for _, id := range slices.Sorted(maps.Keys(after)) {
		_, judged := a.verdict(next, after[id])
		changed := before[id]["Status"] != after[id]["Status"] || before[id]["Notes"] != after[id]["Notes"]
		if judged && changed || after[id]["Notes"] == alias && anyChange {
			ids = append(ids, id)
		}
	}
	return ids
}

// settle waits until each check that runs has its result and the catalog has the agent's state, and returns the view.
func (a *author) settle(s step) (view, error) {
	err := a.await(s, func() error {
		v, err := a.client.readChecks()
		if err != nil {
			return err
		}
		all := v.all(inAgent + checks)
		for _, id := range slices.Sorted(maps.Keys(all)) {
			if want, judged := a.verdict(v, all[id]); judged && all[id]["Status"] != want {
				return fmt.Errorf("the check %s is not %s: %v", id, want, all[id])
			}
		}
		if a.expires != "" && all[a.expires]["Status"] != critical {
			return errors.New("the TTL has not run out")
		}
		if v, err = a.client.readView(); err != nil {
			return err
		}
		if unsent := v.unsent(); len(unsent) > 0 {
			return fmt.Errorf("the catalog lacks these changes: %v", unsent)
		}
		return nil
	})
	if a.expires = ""; err != nil {
		return nil, err
	}
	return a.client.readView()
}

// verdict returns the status that the agent is going to give a check. judged is false if the agent leaves the status alone.
func (a *author) verdict(v view, check fact) (status string, judged bool) {
	switch check["Notes"] {
	case openPort:
		return passing, true
	case closedPort:
		return critical, true
	case webPage:
		return pageStatuses[int(a.page.Load())], true
	case alias:
		return aliasVerdict(v), true
	}
	return "", false
}

var pageStatuses = map[int]string{http.StatusOK: passing, http.StatusTooManyRequests: warning, http.StatusServiceUnavailable: critical}

// aliasVerdict returns the worst status of the checks of aliasTarget.
func aliasVerdict(v view) string {
	worst := passing
	for _, check := range v.all(inAgent + checks) {
		if check["ServiceID"] == aliasTarget && slices.Index(bestToWorst, check["Status"]) > slices.Index(bestToWorst, worst) {
			worst = check["Status"]
		}
	}
	return worst
}

// checksWhere returns the sorted IDs of the agent's checks that match.
func (a *author) checksWhere(match func(check fact) bool) []string {
	all := a.view.all(inAgent + checks)
	maps.DeleteFunc(all, func(_ string, check fact) bool { return !match(check) })
	return slices.Sorted(maps.Keys(all))
}
