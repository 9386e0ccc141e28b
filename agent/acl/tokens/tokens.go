// Package tokens is access control for an agent that does not have the tokens in its state. A Resolver asks the servers which
// rules a token has, and caches the answer. Slots has the tokens that the agent uses itself, each for one purpose. Package acl
// decides what the rules permit.
//
// Tokens that are set with the API are stored in clear text in data_dir/acl-tokens.json, which has mode 0600 and the format of
// Consul. The package does not protect them against anybody who can read the agent's files.
package tokens

import (
	"crypto/subtle"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
)

// Slot names a purpose for which an agent uses a token. The values are the keys in acl.tokens
// and in the file acl-tokens.json.
type Slot string

// The slots.
const (
	// Default is for requests without a token, and stands in for Agent, Registration and DNS if they are empty.
	Default Slot = "default"
	// Agent is for what the agent does itself, such as updating its own node in the catalog.
	Agent Slot = "agent"
	// Recovery works without the servers. Its holder may operate this agent.
	Recovery Slot = "agent_recovery"
	// Replication is for servers that copy tokens and policies from the primary datacenter.
	Replication Slot = "replication"
	// Registration is for the services and checks in configuration files.
	Registration Slot = "config_file_service_registration"
	// DNS is for answers to DNS queries.
	DNS Slot = "dns"
)

// All has the slots in the order of acl-tokens.json.
var All = []Slot{Replication, Recovery, Default, Agent, Registration, DNS}

// ParseSlot returns the slot for a name in the API, which may be an old one. It returns "" if
// there is no such slot.
func ParseSlot(name string) Slot {
	switch name {
	case "acl_token":
		return Default
	case "acl_agent_token":
		return Agent
	case "agent_master", "acl_agent_master_token", "recovery":
		return Recovery
	case "acl_replication_token":
		return Replication
	}
	if slices.Contains(All, Slot(name)) {
		return Slot(name)
	}
	return ""
}

// Options are the options of Open.
type Options struct {
	Dir     string // for acl-tokens.json; "" means that nothing is kept on disk
	Persist bool   // save the tokens from Set in Dir, so that they outlast a restart
	Log     hclog.Logger
}

// Slots has the tokens of one agent. It is safe for concurrent use. The zero value has no tokens, and keeps nothing on disk.
//
// A token comes from the configuration, or from the API, which calls Set. A token from the API overrides the configured token,
// until the configuration gets a new token for that slot. If the configured token is only removed, the token from the API stays.
type Slots struct {
	opts Options

	mu         sync.Mutex // guards the fields below, and the files
	configured map[Slot]string
	fromAPI    map[Slot]apiToken
}

// apiToken is a token that was set with the API.
type apiToken struct {
	token string // "" if the slot was cleared; it stays empty until the next reload
	since time.Time
	// configFingerprint is the fingerprint of the configured token that this token overrides. A later reload or start compares it, to
	// detect a new token in the configuration. It is "" if it is unknown, as in a file that Consul wrote.
	configFingerprint string
}

// Open returns slots with the configured tokens, and with the tokens that were set earlier and saved on disk. If the file cannot
// be read, Open logs a warning and uses the configured tokens.
func Open(configured map[Slot]string, o Options) *Slots {
	if o.Log == nil {
		o.Log = hclog.NewNullLogger()
	}
	s := &Slots{opts: o}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.fromAPI = s.load()
	s.setConfiguredLocked(configured)
	return s
}

// For returns the token to use for a purpose, and the slot that it is from. An empty slot falls back to Default, except for
// Recovery and Replication. The result "" means the anonymous token.
func (s *Slots) For(slot Slot) (secret string, sourceSlot Slot) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if t := s.tokenLocked(slot); t != "" || slot == Recovery || slot == Replication {
		return t, slot
	}
	return s.tokenLocked(Default), Default
}

// contains reports whether secret, which is not empty, is the token of any slot.
func (s *Slots) contains(secret string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(All, func(slot Slot) bool {
		return subtle.ConstantTimeCompare([]byte(s.tokenLocked(slot)), []byte(secret)) == 1
	})
}

func (s *Slots) tokenLocked(slot Slot) string {
	if t, ok := s.fromAPI[slot]; ok {
		return t.token
	}
	return s.configured[slot]
}

// Set replaces the token in a slot. An empty secret clears the slot; the configured token then
// applies again after a reload or a restart. If Set returns an error, the old token stays.
func (s *Slots) Set(slot Slot, secret string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	next := map[Slot]apiToken{}
	maps.Copy(next, s.fromAPI)
	next[slot] = apiToken{token: secret, since: time.Now(), configFingerprint: fingerprint(secret, s.configured[slot])}
	if err := s.saveLocked(next); err != nil {
		return err
	}
	s.fromAPI = next
	return nil
}

// State says where the token of a slot comes from.
type State struct {
	Slot  Slot
	API   bool      // set with the API, not in the configuration
	Since time.Time // when it was set with the API; zero if that is not known
}

// States returns the slots that have a token.
func (s *Slots) States() []State {
	s.mu.Lock()
	defer s.mu.Unlock()
	var out []State
	for _, slot := range All {
		if s.tokenLocked(slot) != "" {
			t, ok := s.fromAPI[slot]
			out = append(out, State{Slot: slot, API: ok, Since: t.since})
		}
	}
	return out
}

// Change replaces the configured tokens in a reload.
type Change struct {
	slots  *Slots
	next   map[Slot]string
	before struct {
		configured map[Slot]string
		fromAPI    map[Slot]apiToken
	}
}

// Prepare returns a Change that replaces the configured tokens with the given ones. Nothing changes until Apply is called.
func (s *Slots) Prepare(configured map[Slot]string) *Change {
	return &Change{slots: s, next: configured}
}

// Apply puts the new tokens in force.
func (c *Change) Apply() error {
	c.slots.mu.Lock()
	defer c.slots.mu.Unlock()
	c.before.configured, c.before.fromAPI = c.slots.configured, c.slots.fromAPI
	c.slots.setConfiguredLocked(c.next)
	return nil
}

// Undo brings the old tokens back after Apply. A token that was set since then is lost.
func (c *Change) Undo() error {
	c.slots.mu.Lock()
	defer c.slots.mu.Unlock()
	c.slots.configured, c.slots.fromAPI = c.before.configured, c.before.fromAPI
	return c.slots.saveLocked(c.slots.fromAPI)
}

// setConfiguredLocked replaces the configured tokens, and decides for each token from the API whether it stays.
func (s *Slots) setConfiguredLocked(configured map[Slot]string) {
	kept := map[Slot]apiToken{}
	mustSave := false
	for slot, t := range s.fromAPI {
		inConfig := configured[slot]
		currentFingerprint := fingerprint(t.token, inConfig)
		switch {
		case t.token == "": // the slot was cleared, and gets its configured token back
			continue
		case t.configFingerprint == currentFingerprint: // the configured token is unchanged
			kept[slot] = t
			continue
		}
		mustSave = true
		if configHasOtherToken := inConfig != "" && inConfig != t.token; configHasOtherToken {
			if t.configFingerprint != "" {
				s.opts.Log.Info("the token in the configuration is newer than the one that was set with the API, and replaces it", "slot", slot)
				continue
			}
			// Without a fingerprint, it is unknown which of the two tokens is newer.
			s.opts.Log.Warn("a token that was set with the API differs from the one in the configuration; "+
				"the one from the API counts until the configuration changes", "slot", slot)
		}
		t.configFingerprint = currentFingerprint
		kept[slot] = t
	}
	s.configured, s.fromAPI = maps.Clone(configured), kept
	if mustSave {
		if err := s.saveLocked(kept); err != nil {
			s.opts.Log.Error("cannot update the tokens in the data directory; an old one may be used again after a restart", "error", err)
		}
	}
}
