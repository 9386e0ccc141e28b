package encryption

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"lictor/internal/text/plural"
)

// A finding about one agent often names other agents, such as all that refuse its gossip. Building that list for each agent would
// take quadratic time. So each list is built once, and a finding uses only its length and its first names.

// named is an agent, a member or a label.
type named interface{ name() string }

// label makes a string implement named.
type label string

func (l label) name() string { return string(l) }

// maxListed is the largest group whose names all appear in a text.
const maxListed = 4

// group represents a list of any length by its first elements and its length.
type group[A named] struct {
	first []A // at least maxListed elements, or the whole list
	size  int
}

func groupOf[A named](list []A) group[A] { return group[A]{list, len(list)} }

// names returns the names as a phrase. It shortens long lists.
func (g group[A]) names() string {
	listed := g.size
	if listed > maxListed {
		listed = maxListed - 1
	}
	var out []string
	for _, a := range g.first[:listed] {
		out = append(out, a.name())
	}
	if listed < g.size {
		out = append(out, fmt.Sprintf("%d more", g.size-listed))
	}
	if len(out) < 2 {
		return strings.Join(out, "")
	}
	return strings.Join(out[:len(out)-1], ", ") + " and " + out[len(out)-1]
}

// subject returns the names, followed by the form of a verb that agrees with them.
func (g group[A]) subject(singular, pluralForm string) string {
	return g.names() + " " + plural.Pick(g.size, singular, pluralForm)
}

func agentNames[A named](list []A) string { return groupOf(list).names() }

func subject[A named](list []A, singular, pluralForm string) string {
	return groupOf(list).subject(singular, pluralForm)
}

// without returns the members of list except m. list is sorted by agent.index. A group needs only its first maxListed members, so a
// long list is never copied.
func without(list []*member, m *member) group[*member] {
	position, found := slices.BinarySearchFunc(list, m.index, func(o *member, index int) int { return cmp.Compare(o.index, index) })
	switch {
	case !found:
		return groupOf(list)
	case position >= maxListed: // the members before m are enough
		return group[*member]{list[:position], len(list) - 1}
	}
	head := list[:min(len(list), maxListed+1)] // one more than the group needs, because m is among them
	return group[*member]{slices.Concat(head[:position], head[position+1:]), len(list) - 1}
}

// firstMatches returns the first members of list that match, as many as a group needs.
func firstMatches(list []*member, match func(*member) bool) (first []*member) {
	for _, m := range list {
		if len(first) == maxListed {
			break
		}
		if match(m) {
			first = append(first, m)
		}
	}
	return first
}

// hosts has the agents at each address. Behind NAT, several agents may share an address.
type hosts map[string][]*agent

func (h hosts) add(a *agent) {
	if a.Node != "" {
		h[a.host()] = append(h[a.host()], a)
	}
}
