package members

import (
	"slices"
	"strings"

	"github.com/hashicorp/serf/serf"

	"lictor/rpc/wire"
)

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
