// Package acl parses the rules of policies, and decides with them whether a Caller may do something. It does not know which rules
// a token has: package access finds them in the state of a server, and package tokens asks a server.
//
// A policy is a text with rules (see Parse). The rules of all policies of a token are merged once (see Merge), and a lookup in the
// result takes nanoseconds. The package does no I/O.
//
// Every check fails closed: a nil Caller may do nothing, and an unknown resource or level is denied.
package acl

import (
	"fmt"
	"strings"
)

// Resource is a kind of object that rules protect.
type Resource uint8

// The resources. A rule for a named resource (see Named) has the name of an object, or a prefix of
// names. A rule for sessions has the name of their node.
const (
	_ Resource = iota
	ACL
	Agent
	Event
	Intention // set by the key "intentions" in a rule for services
	Key
	Keyring
	Mesh
	Node
	Operator
	Peering
	Query
	Service
	Session
	endOfResources
)

// resource has the facts about a Resource.
type resource struct {
	name  string
	named bool // rules have the name of an object, or a prefix of names
	// ignoresCase means that the names of the objects are case-insensitive, so that a rule for "web" also applies to "WEB".
	ignoresCase bool
	// parent is the resource whose rule applies if this resource has no rule.
	parent Resource
}

var resources = [endOfResources]resource{
	ACL:       {name: "acl"},
	Agent:     {name: "agent", named: true, ignoresCase: true},
	Event:     {name: "event", named: true},
	Intention: {name: "intention", named: true, ignoresCase: true},
	Key:       {name: "key", named: true},
	Keyring:   {name: "keyring"},
	Mesh:      {name: "mesh", parent: Operator},
	Node:      {name: "node", named: true, ignoresCase: true},
	Operator:  {name: "operator"},
	Peering:   {name: "peering", parent: Operator},
	Query:     {name: "query", named: true, ignoresCase: true},
	Service:   {name: "service", named: true, ignoresCase: true},
	Session:   {name: "session", named: true, ignoresCase: true},
}

// ParseResource returns the resource with a name such as "key", or 0 if there is none.
func ParseResource(name string) Resource {
	for r := Resource(1); r < endOfResources; r++ {
		if strings.EqualFold(resources[r].name, name) {
			return r
		}
	}
	return 0
}

func (r Resource) valid() bool { return r > 0 && r < endOfResources }

// Named reports whether rules for the resource have the name of an object.
func (r Resource) Named() bool { return r < endOfResources && resources[r].named }

func (r Resource) String() string {
	if !r.valid() {
		return fmt.Sprintf("resource %d", uint8(r))
	}
	return resources[r].name
}

// Level is how much a rule permits. Each level after Deny includes the ones before it.
type Level uint8

// The levels.
const (
	Unset Level = iota // there is no rule
	Deny
	Read
	List // only for keys: read them, and list the keys below a prefix
	Write
)

var levels = [...]string{Unset: "", Deny: "deny", Read: "read", List: "list", Write: "write"}

// ParseLevel returns the level with a name such as "read", or Unset if there is none.
func ParseLevel(name string) Level {
	for l := Deny; l <= Write; l++ {
		if strings.EqualFold(levels[l], name) {
			return l
		}
	}
	return Unset
}

func (l Level) String() string {
	if int(l) >= len(levels) {
		return fmt.Sprintf("level %d", uint8(l))
	}
	return levels[l]
}

// includes reports whether l permits everything that wantedLevel permits.
func (l Level) includes(wantedLevel Level) bool {
	return wantedLevel > Deny && wantedLevel <= Write && l >= wantedLevel
}

// Permission is something that a token may or may not do.
type Permission struct {
	Resource Resource
	Name     string // "" for a resource without names
	Level    Level
}

// String returns the permission in the form that denials have: 'key:read' on "app/db".
func (p Permission) String() string {
	if !p.Resource.Named() {
		return fmt.Sprintf("'%s:%s'", p.Resource, p.Level)
	}
	return fmt.Sprintf("'%s:%s' on %q", p.Resource, p.Level, p.Name)
}
