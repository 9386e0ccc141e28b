package rehearsal

import (
	"encoding/json"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
)

// This file repeats questions with filters. The fields of the objects are compared without filters, so here only the selection counts.

const filteredLists = "filtered lists"

// filters have selectors of each shape: a field, a nested field, a list, a map, and a path through a list. Consul has all of them from
// release 1.7 on.
var filters = map[*kind][]string{
	nodes:   {`Node matches "[a-m0-4]$"`, `lan in TaggedAddresses`},
	checks:  {`Status != passing`, `ServiceTags is not empty`},
	catalog: {`ServicePort != 0 and ServiceMeta is empty`, `primary not in ServiceTags`},
	health: {
		`Checks.Status == passing`, `Checks.CheckID != serfHealth`, `not (Checks.Status == critical)`, `Checks.ServiceTags is empty`,
		`Service.Tags is empty or Node.Node matches "[a-m0-4]$"`,
	},
}

// maxFiltered is how many questions of one kind are repeated with filters. It bounds the load on a cluster with many services.
const maxFiltered = 10

// withFilters returns some of the questions again, each with each filter of its kind.
func withFilters(questions []question) (filtered []question) {
	taken := map[*kind]int{}
	for _, q := range slices.SortedFunc(slices.Values(questions), func(a, b question) int { return strings.Compare(a.path, b.path) }) {
		if taken[q.kind]++; taken[q.kind] > maxFiltered {
			continue
		}
		for _, filter := range filters[q.kind] {
			filtered = append(filtered, question{selection(q, filter), q.path, "filter=" + url.QueryEscape(filter)})
		}
	}
	return filtered
}

// selection returns the kind of the answer to q with a filter. The whole answer is one object, which says what the filter has selected.
func selection(q question, filter string) *kind {
	return &kind{
		name: filteredLists, hasUnindexedParts: true, id: func(object) string { return q.path + "?filter=" + filter },
		objects: func(answer any) []object {
			ids := slices.Sorted(maps.Keys(q.kind.byID(answer)))
			return []object{{"Count": json.Number(strconv.Itoa(len(ids))), "Selected": strings.Join(ids, "\n")}}
		},
	}
}
