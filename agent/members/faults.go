package members

import (
	"slices"
	"strings"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/telemetry/health"
	"lictor/rpc/wire"
)

// AnnouncesFault reports whether a member says in its tags that something is wrong with it.
func AnnouncesFault(m serf.Member) bool {
	return m.Tags[symptomsTag] != "" || m.Tags[failingSinkTag] != ""
}

// SetSymptoms sets the field Symptoms.
func (t *Tags) SetSymptoms(symptoms []health.Symptom) {
	var names []string
	for _, s := range symptoms {
		names = append(names, string(s))
	}
	t.Symptoms = strings.Join(names, ",")
}

// HasSymptom reports whether the agent announces a symptom.
func (t Tags) HasSymptom(s health.Symptom) bool {
	return slices.Contains(strings.Split(t.Symptoms, ","), string(s))
}

// WithSymptoms returns the live members that announce symptoms.
func WithSymptoms(lan []serf.Member) (list []health.Agent) {
	for _, m := range lan {
		if m.Tags[symptomsTag] == "" || m.Status != serf.StatusAlive {
			continue
		}
		agent := health.Agent{Name: m.Name}
		for name := range strings.SplitSeq(m.Tags[symptomsTag], ",") {
			agent.Symptoms = append(agent.Symptoms, health.Observation{Symptom: health.Symptom(name)})
		}
		list = append(list, agent)
	}
	return list
}

// FailingSinks returns the enforced audit sinks that live members announce as failing, sorted by node.
func FailingSinks(lan []serf.Member) (list []wire.FailingSink) {
	for _, m := range lan {
		if name := m.Tags[failingSinkTag]; name != "" && m.Status == serf.StatusAlive {
			list = append(list, wire.FailingSink{Node: m.Name, Sink: name})
		}
	}
	slices.SortFunc(list, func(a, b wire.FailingSink) int { return strings.Compare(a.Node, b.Node) })
	return list
}
