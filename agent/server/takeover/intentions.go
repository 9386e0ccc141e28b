package takeover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// This file has the read-only methods for the intentions that Consul has left. Since Consul 1.9, intentions are the sources in
// config entries of the kind service-intentions. Before that, each intention is an object of its own, which is called a
// legacy intention.

// intentionFieldOf maps the field names of a source to the field names of an intention.
var intentionFieldOf = map[string]string{
	"LegacyID": "ID", "LegacyMeta": "Meta", "LegacyCreateTime": "CreatedAt", "LegacyUpdateTime": "UpdatedAt",
	"Name": "SourceName", "Peer": "SourcePeer", "SamenessGroup": "SourceSamenessGroup", "Type": "SourceType",
	"Description": "Description", "Action": "Action", "Permissions": "Permissions", "Precedence": "Precedence",
}

// allIntentions returns all intentions, sorted by precedence: if several match a connection, the first one applies.
func allIntentions(s *state.Store, ws state.WatchSet) (uint64, []*wire.Intention, error) {
	var sources []wire.Fields
	_, entries := publicEntries(s, ws, wire.ServiceIntentions)
	for _, e := range entries {
		sources = append(sources, sourcesOf(e)...)
	}
	return legacyIntentionsWith(s, ws, sources)
}

// legacyIntentions is like allIntentions, for those that are objects of their own.
func legacyIntentions(s *state.Store, ws state.WatchSet) (uint64, []*wire.Intention, error) {
	return legacyIntentionsWith(s, ws, nil)
}

func legacyIntentionsWith(s *state.Store, ws state.WatchSet, sources []wire.Fields) (uint64, []*wire.Intention, error) {
	var all []wire.Fields
	idx, legacy := s.ConsulObjects(ws, state.KindIntention)
	for _, k := range legacy {
		all = append(all, fieldsOf(k))
	}
	all = append(all, sources...)
	out := make([]*wire.Intention, len(all))
	for i, fields := range all {
		out[i] = &wire.Intention{SourceNS: wire.DefaultNamespace, DestinationNS: wire.DefaultNamespace}
		if err := fields.Into(out[i]); err != nil {
			return idx, nil, fmt.Errorf("an intention cannot be read: %w", err)
		}
	}
	slices.SortFunc(out, func(a, b *wire.Intention) int {
		return cmp.Or(cmp.Compare(b.Precedence, a.Precedence), cmp.Compare(a.SourcePeer, b.SourcePeer),
			cmp.Compare(a.SourceName, b.SourceName), cmp.Compare(a.DestinationName, b.DestinationName))
	})
	return idx, out, nil
}

// sourcesOf returns the intentions in a config entry.
func sourcesOf(e wire.ConfigEntry) (all []wire.Fields) {
	sources, _ := e.Fields["Sources"].([]any)
	for _, s := range sources {
		source, _ := s.(map[string]any)
		fields := wire.Fields{"DestinationName": e.Name}
		for _, name := range []string{"Meta", "JWT", "CreateIndex", "ModifyIndex"} {
			fields[name] = e.Fields[name]
		}
		for sourceField, intentionField := range intentionFieldOf {
			if source[sourceField] != nil {
				fields[intentionField] = source[sourceField]
			}
		}
		all = append(all, fields)
	}
	return all
}

// seesIntention reports whether the caller may read the intentions between two services. The right for either service is enough.
// Report mode records only the check of the destination, because Rules().Allow, unlike May, records nothing.
func seesIntention(a *call.Asker, source, destination string) bool {
	return hasOperatorRead(a) || a.Rules().Allow(acl.Intention, source, acl.Read) || a.May(acl.Intention, destination, acl.Read)
}

func seesIntentions(a *call.Asker, _ *wire.IntentionQuery) bool {
	return hasOperatorRead(a) || a.SeesSome(acl.Intention)
}

var intentionList = call.Lists(
	func(r *wire.IndexedIntentions) *[]*wire.Intention { return &r.Intentions },
	func(a *call.Asker, i *wire.Intention) bool { return seesIntention(a, i.SourceName, i.DestinationName) },
)

// listIntentions replies with all intentions, or only with the legacy ones if the request asks for that. DataOrigin says in
// which form the cluster stores its intentions.
func listIntentions(s *state.Store, ws state.WatchSet, req *wire.IntentionQuery, reply *wire.IndexedIntentions) (idx uint64, err error) {
	reply.DataOrigin = "legacy"
	if _, legacy := s.ConsulObjects(nil, state.KindIntention); len(legacy) == 0 && !req.Legacy {
		reply.DataOrigin = "config"
	}
	list := allIntentions
	if req.Legacy {
		list = legacyIntentions
	}
	idx, reply.Intentions, err = list(s, ws)
	return idx, err
}

// getIntention returns one intention: the one between the source and the destination in req.Exact, or else the one with
// req.IntentionID. A request by ID for an intention that the caller may not see finds nothing.
func getIntention(
	a *call.Asker, s *state.Store, ws state.WatchSet, req *wire.IntentionQuery, reply *wire.IndexedIntentions,
) (uint64, error) {
	servicePair := req.Exact
	if servicePair != nil && !seesIntention(a, servicePair.SourceName, servicePair.DestinationName) {
		return 0, a.Deny(acl.Intention, servicePair.DestinationName, acl.Read)
	}
	idx, all, err := allIntentions(s, ws)
	i := slices.IndexFunc(all, func(i *wire.Intention) bool {
		if servicePair != nil {
			return i.SourceName == servicePair.SourceName && fromSameCluster(i, servicePair) && i.DestinationName == servicePair.DestinationName
		}
		return i.ID != "" && wire.SameName(i.ID, req.IntentionID) && seesIntention(a, i.SourceName, i.DestinationName)
	})
	if i < 0 {
		return idx, cmp.Or(err, call.ErrNothing)
	}
	reply.Intentions = all[i : i+1]
	return idx, nil
}

// fromSameCluster reports whether an intention and a request agree on the peer and the sameness group of the source.
func fromSameCluster(i *wire.Intention, servicePair *wire.IntentionEnds) bool {
	return i.SourcePeer == servicePair.SourcePeer && i.SourceSamenessGroup == servicePair.SourceSamenessGroup
}

// matchesName reports whether the name in an intention matches a service.
func matchesName(name, service string) bool { return name == "*" || name == service }

// matchesSource reports whether the source of i matches a service of this cluster.
func matchesSource(i *wire.Intention, service string) bool {
	return i.SourcePeer == "" && i.SourceSamenessGroup == "" && matchesName(i.SourceName, service)
}

// maxMatches limits the number of services in one request. Each has its own list in the reply.
const maxMatches = 128

func checkMatch(req *wire.IntentionQuery) error {
	switch m := req.Match; {
	case m == nil, m.Type != wire.BySource && m.Type != wire.ByDestination:
		return errors.New("Match.Type must be 'source' or 'destination'")
	case len(m.Entries) > maxMatches:
		return fmt.Errorf("the request names %d services, and at most %d are allowed", len(m.Entries), maxMatches)
	}
	return nil
}

func mayMatch(a *call.Asker, req *wire.IntentionQuery) error {
	for _, service := range req.Match.Entries {
		if err := requireEntry(a, wire.ServiceIntentions, service.Name); err != nil {
			return err
		}
	}
	return nil
}

func matchIntentions(s *state.Store, ws state.WatchSet, req *wire.IntentionQuery, reply *wire.IntentionMatches) (uint64, error) {
	idx, all, err := allIntentions(s, ws)
	reply.Matches = make([][]*wire.Intention, len(req.Match.Entries))
	for n, service := range req.Match.Entries {
		for _, i := range all {
			bySource := req.Match.Type == wire.BySource && matchesSource(i, service.Name)
			byDestination := req.Match.Type == wire.ByDestination && matchesName(i.DestinationName, service.Name)
			if bySource || byDestination {
				reply.Matches[n] = append(reply.Matches[n], i)
			}
		}
	}
	return idx, err
}

var errNoCheck = errors.New("Check must be specified on args")

// mayCheck requires the same right as reading the service-defaults of the destination, which is service:read.
func mayCheck(a *call.Asker, req *wire.IntentionQuery) error {
	if req.Check == nil {
		return errNoCheck
	}
	return requireEntry(a, "service-defaults", req.Check.DestinationName)
}

// checkIntention says whether Consul would let one service call another one. An intention with rules for HTTP requests
// (Permissions) has no action, and so does not allow a connection.
func (e *Manager) checkIntention(_ context.Context, req *wire.IntentionQuery, reply *wire.IntentionVerdict) error {
	if req.Check == nil {
		return errNoCheck
	}
	if t := req.Check.SourceType; t != "" && t != "consul" {
		return fmt.Errorf("unsupported SourceType: %.64q", t)
	}
	_, all, err := allIntentions(e.cfg.State(), nil)
	reply.Allowed = e.cfg.AllowsByDefault
	first := slices.IndexFunc(all, func(i *wire.Intention) bool {
		return fromSameCluster(i, req.Check) && matchesName(i.SourceName, req.Check.SourceName) &&
			matchesName(i.DestinationName, req.Check.DestinationName)
	})
	if first >= 0 {
		reply.Allowed = all[first].Action == "allow"
	}
	return err
}
