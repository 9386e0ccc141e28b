package limit

import (
	"maps"
	"slices"
)

// Description is what "lictor health" says about a limit that has refused something.
type Description struct {
	// Text says what happened, and Advice what to do. NODE stands for the name of the agent.
	Text, Advice string
	// HarmsOthers means that the limit refuses requests that have nothing wrong with them, so the agent counts as unhealthy. Any
	// other limit refuses only the request that exceeds it.
	HarmsOthers bool
}

var descriptions = map[Name]Description{}

// onLoad defines a limit that harms others. effect completes the sentence "NODE has reached the limit NAME, and".
func onLoad(name Name, effect, advice string) Name {
	descriptions[name] = Description{
		Text: "NODE has reached the limit " + string(name) + ", and " + effect + ".", Advice: advice, HarmsOthers: true,
	}
	return name
}

// onRequest defines a limit that refuses only the request that exceeds it.
func onRequest(name Name) Name {
	descriptions[name] = Description{
		Text:   "NODE has refused a request that exceeds the limit " + string(name) + ".",
		Advice: "If the caller is one of your programs, look up " + string(name) + " in docs/reference/limits.md.",
	}
	return name
}

// onCache defines the limit on the memory of a cache. It refuses nothing, but an outage would show what the cache has evicted.
func onCache(name Name, content string) Name {
	descriptions[name] = Description{
		Text:   "NODE has reached the limit " + string(name) + ", and has evicted " + content + " that it could serve without servers.",
		Advice: "Give NODE more memory, or find the program that asks for so many different things.",
	}
	return name
}

// Describe returns the description of a limit. known is false for a name that only another release has.
func (n Name) Describe() (_ Description, known bool) {
	d, known := descriptions[n]
	return d, known
}

// Names returns all limits, sorted.
func Names() []Name { return slices.Sorted(maps.Keys(descriptions)) }
