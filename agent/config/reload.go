package config

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// Reloaded returns the configuration for a running agent that reloads. It has the values of
// next, except for keys that need a restart, which keep the values of old. changed are the
// keys that the reload applies, and restart are the keys whose new values need a restart.
// It returns an error if the mixture is not valid, or if next has new faults. It does not modify old or next.
func Reloaded(old, next *Config) (c *Config, changed, restart []string, err error) {
	if err := next.newFaults(old); err != nil {
		return nil, nil, nil, err
	}
	changed, restart = Diff(old, next)
	// The agent itself has written the addresses. One that lictor secure has made a member had none.
	if (old.joinsAsMember() || old.builder.tree.get("retry_join") == nil) && next.joinsAsMember() {
		restart = slices.DeleteFunc(restart, func(key string) bool { return key == "retry_join" })
	}
	b := next.builder.with(old, restart...)
	c = b.build()
	if len(b.errs) > 0 {
		return nil, nil, nil, fmt.Errorf("the new settings cannot be combined with the current values of those that need a restart (%s); restart the agent: %w", strings.Join(restart, ", "), errors.Join(b.errs...))
	}
	// A value may only be written in another way, as the membership does it with the domain.
	writtenAnew := func(from *Config) func(string) bool {
		return func(key string) bool {
			other := b.with(from, key)
			return other.build().sameAs(c) && len(other.errs) == 0
		}
	}
	changed, restart = slices.DeleteFunc(changed, writtenAnew(old)), slices.DeleteFunc(restart, writtenAnew(next))
	c.settings, c.builder = b.flatten(), b
	c.RunTime.Files, c.RunTime.Dirs, c.Faults, c.Warnings, c.Outdated = next.RunTime.Files, next.RunTime.Dirs, next.Faults, next.Warnings, next.Outdated

	// Other agents know the addresses that this machine had at the start.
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

// sameAs reports whether a running agent does the same with c and with o.
func (c *Config) sameAs(o *Config) bool {
	x, y := *c, *o
	if x.Member.File != "" && x.Member.File == y.Member.File { // a member does not use the rest any more
		x.Member, y.Member = Member{}, Member{}
	}
	return reflect.DeepEqual(&x, &y)
}

// with returns a builder for a running agent. It has the values of b, except for keys, which have those
// of c.
func (b *builder) with(c *Config, keys ...string) *builder {
	tree := clone(b.tree)
	for _, key := range keys {
		switch n, text := c.builder.tree.get(key), c.builder.resolved[key]; {
		case text != "": // keep the address that a template returned
			tree.put(key, newString(text, place{file: "the running agent"}))
		case n != nil:
			tree.put(key, clone(n))
		default:
			tree.drop(key)
		}
	}
	return &builder{problems: &problems{}, tree: tree, defaults: b.defaults, env: b.env, dev: b.dev, joining: b.joining, sources: b.sources, running: true}
}
