package random_test

import (
	"errors"
	"fmt"
	"net/url"
	"slices"
	"testing"

	"lictor/test/consul"
	"lictor/test/harness"
)

// TestEvents fires events with random filters at agents with random services. The same events must arrive.
func TestEvents(t *testing.T) {
	t.Parallel()
	p := newPair(t, nil, eventReasons)
	p.rounds(10, func() {
		for _, service := range []object{{"Name": "web"}, {"Name": "shop", "ID": "shop-canary"}, {"Name": "sql", "ID": "Primary"}} {
			service["Tags"] = some(p.dice, tags...)
			p.prepare(put("/v1/agent/service/register", service))
		}
		queries := map[string]string{} // by the name of the event
		for i := range 30 {
			filters := url.Values{
				"node":    {pick(p.dice, "", "", "", "serv", "^server$", "SERVER", "other")},
				"service": {pick(p.dice, "", "web", "shop", "^shop$", "canary$", "sql", "Primary", "primary", "web|canary", ".", "consul")},
			}
			if filters.Get("service") != "" && p.oneIn(2) {
				filters.Set("tag", pick(p.dice, "blue", "v1", "^V1$", ".*", "udp|green"))
			}
			name := fmt.Sprint("event-", p.round, "-", i)
			queries[name] = filters.Encode()
			p.prepare(put("/v1/event/fire/"+name+"?"+queries[name], nil))
		}
		last := fmt.Sprint("last-", p.round)
		p.prepare(put("/v1/event/fire/"+last, nil))
		atConsul, atLictor := both(p, func(s *side) ([]event, error) { return s.eventsUntil(last) })
		for name, query := range queries {
			arrived := slices.Contains(atLictor, event{name})
			p.compare(query, slices.Contains(atConsul, event{name}), arrived)
			p.tally.add("event", map[bool]string{true: "arrived", false: "filtered"}[arrived])
		}
	})
	p.tally.need(t, "arrived", 1.0/4)
	p.tally.need(t, "filtered", 1.0/4)
}

type event struct{ Name string }

// eventsUntil waits for the event last, and returns all events of the agent. A single agent handles its events in order.
func (s *side) eventsUntil(last string) (events []event, err error) {
	err = harness.Poll("the event "+last, func() error {
		if err := s.GetJSON("/v1/event/list", &events); err != nil || slices.Contains(events, event{last}) {
			return err
		}
		return errors.New("it has not arrived")
	})
	return events, err
}

var eventReasons = []consul.Reason{
	{
		Request: `.*service=(sql|%5Eshop%24)(&.*)?`, Consul: "false", Lictor: "true",
		Why: "the service filter of an event matches only IDs in Consul, and also names in Lictor",
	},
}
