package health

import (
	"strings"

	"lictor/internal/limit"
	"lictor/rpc/wire"
)

// limitPrefix begins the symptom of a limit, and the name of the limit follows.
const limitPrefix = "limit:"

// shortSymptoms are the symptoms of the limits that all releases know.
var shortSymptoms = map[limit.Name]Symptom{limit.RPCRate: "rate", limit.RequestLimits: "requests", limit.HTTPConnsPerClient: "conns"}

// AtLimit returns the symptom of an agent whose limit has refused something.
func AtLimit(name limit.Name) Symptom {
	if short, ok := shortSymptoms[name]; ok {
		return short
	}
	return Symptom(limitPrefix + name)
}

// limit is the reverse of AtLimit. It returns "" for any other symptom.
func (s Symptom) limit() limit.Name {
	for name, short := range shortSymptoms {
		if s == short {
			return name
		}
	}
	if name, ok := strings.CutPrefix(string(s), limitPrefix); ok {
		return limit.Name(name)
	}
	return ""
}

// rule returns the problem for a symptom. known is false for a symptom that only another release has.
func (s Symptom) rule() (_ symptomRule, known bool) {
	if d, known := s.limit().Describe(); known {
		kind := wire.ProblemOverLimit
		if d.HarmsOthers {
			kind = wire.ProblemLimit
		}
		return symptomRule{kind, d.Text, d.Advice}, true
	}
	rule, known := symptomRules[s]
	return rule, known
}

// isAnnounced reports whether a client agent tells the cluster about the symptom. A single bad request is not worth a tag update.
func (s Symptom) isAnnounced() bool {
	rule, _ := s.rule()
	return rule.kind != wire.ProblemOverLimit
}
