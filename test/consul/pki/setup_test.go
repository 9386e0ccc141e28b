package pki_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
)

// groups are the sets of holders that can have an oddity.
var groups = map[string][]string{
	leader: {leader}, follower: {follower}, client: {client}, remote: {remote}, operator: {operator},
	"servers": {leader, follower, remote},
	"all":     holderNames,
}

// choice is an oddity of some holders.
type choice struct {
	oddity
	group string
	only  stage // "" for both stages
}

// String returns the choice as "expired@client", or as "expired@client:reloaded" if only one stage has it.
func (c choice) String() string {
	return strings.TrimSuffix(fmt.Sprintf("%s@%s:%s", c.name, c.group, c.only), ":")
}

// setup is the input that both programs get. A later choice wins over an earlier one.
type setup []choice

func (s setup) String() string {
	var texts []string
	for _, c := range s {
		texts = append(texts, c.String())
	}
	return strings.Join(texts, ",")
}

// parseSetup is the reverse of String.
func parseSetup(text string) (s setup, err error) {
	for item := range strings.SplitSeq(text, ",") {
		name, rest, _ := strings.Cut(item, "@")
		group, only, _ := strings.Cut(rest, ":")
		i := slices.IndexFunc(oddities, func(o oddity) bool { return o.name == name })
		switch {
		case i < 0:
			return nil, fmt.Errorf("%q: oddities_test.go has no oddity %q", item, name)
		case groups[group] == nil:
			return nil, fmt.Errorf("%q: write one of %v after the @", item, slices.Sorted(maps.Keys(groups)))
		case !slices.Contains([]stage{"", atStart, afterReload}, stage(only)):
			return nil, fmt.Errorf("%q: write %s or %s after the colon", item, atStart, afterReload)
		}
		s = append(s, choice{oddities[i], group, stage(only)})
	}
	return s, nil
}

// plan returns the sane plan with the oddities of a stage.
func (s setup) plan(at stage) *plan {
	p := sanePlan(at)
	for _, c := range s {
		switch {
		case c.only != "" && c.only != at:
		case c.all != nil:
			c.all(p)
		default:
			for _, name := range groups[c.group] {
				c.each(p, p.holders[name])
			}
		}
	}
	// Consul 1.7 panics if a server asks it for a certificate and it has none.
	hasNone := func(name string) bool { return p.holders[name].noCertificate && !p.autoEncrypts(name) }
	if slices.ContainsFunc(agentNames, hasNone) {
		for _, h := range p.holders {
			forHTTPS := h.has("verify_incoming") || h.has("verify_incoming_https")
			maps.Copy(h.settings, object{"verify_incoming": false, "verify_incoming_rpc": false, "verify_incoming_https": forHTTPS})
		}
	}
	return p
}

// deal returns setups that have each oddity once: one to three in a setup, and in half of them a posture before those.
func deal(seed uint64) (setups []setup) {
	r := rand.New(rand.NewPCG(seed, 0))
	deck := slices.Clone(oddities)
	r.Shuffle(len(deck), func(i, j int) { deck[i], deck[j] = deck[j], deck[i] })
	for len(deck) > 0 {
		var s setup
		if r.IntN(2) == 0 {
			s = append(s, choice{oddity: pick(r, postures...), group: "all"})
		}
		n := min(pick(r, 1, 2, 2, 3, 3), len(deck))
		for _, o := range deck[:n] {
			c := choice{oddity: o, group: "all"}
			if o.each != nil {
				c.group = pick(r, leader, leader, follower, client, client, remote, operator, "servers", "servers", "all", "all")
			}
			if !o.fixed {
				c.only = pick(r, "", "", "", "", atStart, afterReload)
			}
			s = append(s, c)
		}
		setups, deck = append(setups, s), deck[n:]
	}
	return setups
}

// pick returns one of the choices. One that is listed twice is twice as likely.
func pick[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }
