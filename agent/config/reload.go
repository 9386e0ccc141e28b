package config

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// Reloaded returns the configuration for a running agent that reloads. It has the values of next, except for keys that
// need a restart, which keep the values of old. changed are the keys that the reload applies, and restart are the keys
// whose new values need a restart. It returns an error if this combination is not valid, or if next has new faults (invalid
// settings that a starting agent would run without). It does not modify old or next.
func Reloaded(old, next *Config) (c *Config, changed, restart []string, err error) {
	if err := next.newFaults(old); err != nil {
		return nil, nil, nil, err
	}
	changed, restart = Diff(old, next)
	// A retry_join that the agent wrote into its membership file needs no restart. The old configuration may have no
	// retry_join at all, if lictor secure made the agent a member.
	hadNoOwnRetryJoin := old.retryJoinIsFromCluster() || old.builder.tree.get("retry_join") == nil
	if hadNoOwnRetryJoin && next.retryJoinIsFromCluster() {
		restart = slices.DeleteFunc(restart, func(key string) bool { return key == "retry_join" })
	}
	b := next.builder.withValuesFrom(old, restart...)
	c = b.build()
	if len(b.errs) > 0 {
		return nil, nil, nil, fmt.Errorf(
			"the new settings cannot be combined with the current values of those that need a restart (%s); restart the agent: %w",
			strings.Join(restart, ", "), errors.Join(b.errs...))
	}
	// Do not report a key whose old and new values have the same effect, such as a domain with and without the final dot. To
	// find such a key, build the configuration with the value that c does not have, and compare the result with c.
	sameEffect := func(key string, source *Config) bool {
		other := b.withValuesFrom(source, key)
		return other.build().sameAs(c) && len(other.errs) == 0
	}
	changed = slices.DeleteFunc(changed, func(key string) bool { return sameEffect(key, old) })  // c has the values of next
	restart = slices.DeleteFunc(restart, func(key string) bool { return sameEffect(key, next) }) // c has the values of old
	c.settings, c.builder = b.flatten(), b
	c.RunTime.Files, c.RunTime.Dirs = next.RunTime.Files, next.RunTime.Dirs
	c.faults, c.Faults, c.Warnings, c.Outdated = next.faults, next.Faults, next.Warnings, next.Outdated

	// Keep the addresses from startup, because other agents know this agent by them. Only client_addr may change.
	client := c.Network.Client
	c.Network = old.Network
	c.Network.Client = client
	// A reload cannot move DNS and the local RPC to another client_addr.
	if !slices.Equal(c.Listeners.DNS, old.Listeners.DNS) {
		restart = append(restart, "client_addr, for DNS")
	}
	if !slices.Equal(c.Listeners.RPC, old.Listeners.RPC) {
		restart = append(restart, "client_addr, for the local RPC")
	}
	c.Listeners.DNS, c.Listeners.RPC = old.Listeners.DNS, old.Listeners.RPC
	return c, changed, restart, nil
}

// sameAs reports whether a running agent behaves the same with c as with o.
func (c *Config) sameAs(o *Config) bool {
	x, y := *c, *o
	// The other fields of Member say how to join, so they do not matter once the agent is a member.
	if x.Member.File != "" && x.Member.File == y.Member.File {
		x.Member, y.Member = Member{}, Member{}
	}
	return reflect.DeepEqual(&x, &y)
}

// withValuesFrom returns a builder for a running agent. It takes the values of keys from c, and all other values from b.
func (b *builder) withValuesFrom(c *Config, keys ...string) *builder {
	tree := clone(b.tree)
	for _, key := range keys {
		switch n, text := c.builder.tree.get(key), strings.Join(c.builder.resolved[key], " "); {
		case text != "": // keep the address that a template returned
			tree.put(key, newString(text, place{file: "the running agent"}))
		case n != nil:
			tree.put(key, clone(n))
		default:
			tree.drop(key)
		}
	}
	return &builder{problems: &problems{}, tree: tree, defaults: b.defaults, env: b.env, dev: b.dev,
		joining: b.joining, sources: b.sources, running: true}
}
