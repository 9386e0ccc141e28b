package watches

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"

	"github.com/hashicorp/consul/api"

	"lictor/internal/sleep"
)

// Query says which data a watch reads. The datacenter and the token are those of the client that reads it.
type Query struct {
	Type        string
	Key         string
	Prefix      string
	Service     string
	ServiceID   string
	Tags        []string // all must match; nil if the parameter is not given
	PassingOnly bool
	State       string // of checks
	Name        string // of events
	Filter      string
	Stale       bool
}

// Version identifies a state of the data. A query blocks while the data has that version. The zero Version never blocks.
type Version struct {
	Index uint64
	Hash  string // replaces Index for the type agent_service, whose data has no Raft index
}

// String returns the text that a handler gets as CONSUL_INDEX.
func (v Version) String() string { return cmp.Or(v.Hash, strconv.FormatUint(v.Index, 10)) }

// Kind describes one value of Query.Type. Parameters have the names that they have in a configuration file.
type Kind struct {
	Parameters []string // the parameters that may be given, besides datacenter and token
	Required   string   // the parameter that must be given, or ""
	AgentOnly  bool     // the command "watch" does not offer this type

	// unordered means that a lower index may belong to newer data. The index of events is derived from the ID of the last
	// event.
	unordered bool
	read      func(q Query, c *api.Client, opts *api.QueryOptions) (any, Version, error)
}

// Kinds has the types of watches by name. It must not be changed.
var Kinds = map[string]Kind{
	"key":           {read: readKey, Parameters: []string{"key", "stale"}, Required: "key"},
	"keyprefix":     {read: readKeyPrefix, Parameters: []string{"prefix", "stale"}, Required: "prefix"},
	"services":      {read: readServices, Parameters: []string{"filter", "stale"}},
	"nodes":         {read: readNodes, Parameters: []string{"filter", "stale"}},
	"service":       {read: readService, Parameters: []string{"service", "tag", "passingonly", "filter", "stale"}, Required: "service"},
	"checks":        {read: readChecks, Parameters: []string{"service", "state", "filter", "stale"}},
	"event":         {read: readEvents, Parameters: []string{"name"}, unordered: true},
	"connect_roots": {read: readRoots, AgentOnly: true},
	"agent_service": {read: readAgentService, Parameters: []string{"service_id"}, AgentOnly: true},
}

// Read returns the data and its version. It blocks while the data still has knownVersion, but not beyond the server's time limit.
// q.Type must be in Kinds.
func (q Query) Read(ctx context.Context, c *api.Client, knownVersion Version) (any, Version, error) {
	opts := &api.QueryOptions{AllowStale: q.Stale, Filter: q.Filter, WaitIndex: knownVersion.Index, WaitHash: knownVersion.Hash}
	return Kinds[q.Type].read(q, c, opts.WithContext(ctx))
}

// HasServiceAndState reports whether q selects checks in two ways, which no route of the API can do.
func (q Query) HasServiceAndState() bool {
	return q.Type == "checks" && q.Service != "" && q.State != ""
}

// check returns an error if the parameters of q do not fit its type.
func (q Query) check() error {
	kind := Kinds[q.Type]
	given := map[string]bool{
		"key": q.Key != "", "prefix": q.Prefix != "", "service": q.Service != "", "service_id": q.ServiceID != "", "tag": q.Tags != nil,
		"passingonly": q.PassingOnly, "state": q.State != "", "name": q.Name != "", "filter": q.Filter != "", "stale": q.Stale,
	}
	if kind.Required != "" && !given[kind.Required] {
		return fmt.Errorf("must specify a single %s to watch", kind.Required)
	}
	if q.HasServiceAndState() {
		return errors.New("cannot specify service and state")
	}
	var invalid []string
	for name, isGiven := range given {
		if isGiven && !slices.Contains(kind.Parameters, name) {
			invalid = append(invalid, name)
		}
	}
	if len(invalid) > 0 {
		slices.Sort(invalid)
		return fmt.Errorf("invalid parameters: %v", invalid)
	}
	return nil
}

// indexed converts the results of a call of the client library to those of Query.Read.
func indexed(data any, meta *api.QueryMeta, err error) (any, Version, error) {
	if err != nil {
		return nil, Version{}, err
	}
	return data, Version{Index: meta.LastIndex}, nil
}

func readKey(q Query, c *api.Client, opts *api.QueryOptions) (any, Version, error) {
	return indexed(c.KV().Get(q.Key, opts))
}

func readKeyPrefix(q Query, c *api.Client, opts *api.QueryOptions) (any, Version, error) {
	return indexed(c.KV().List(q.Prefix, opts))
}

func readServices(_ Query, c *api.Client, opts *api.QueryOptions) (any, Version, error) {
	services, meta, err := c.Catalog().Services(opts)
	for _, tags := range services {
		slices.Sort(tags) // servers of Consul send the tags in any order, which would look like a change
	}
	return indexed(services, meta, err)
}

func readNodes(_ Query, c *api.Client, opts *api.QueryOptions) (any, Version, error) {
	return indexed(c.Catalog().Nodes(opts))
}

func readService(q Query, c *api.Client, opts *api.QueryOptions) (any, Version, error) {
	return indexed(c.Health().ServiceMultipleTags(q.Service, q.Tags, q.PassingOnly, opts))
}

func readChecks(q Query, c *api.Client, opts *api.QueryOptions) (any, Version, error) {
	if q.Service != "" {
		return indexed(c.Health().Checks(q.Service, opts))
	}
	return indexed(c.Health().State(cmp.Or(q.State, api.HealthAny), opts))
}

// readEvents returns only the events after the one that opts.WaitIndex stands for, or all events if the agent does not have that one.
func readEvents(q Query, c *api.Client, opts *api.QueryOptions) (any, Version, error) {
	events, meta, err := c.Event().List(q.Name, opts)
	// After an error, a Loop keeps the index of events, so a busy agent would refuse each further attempt as a blocking query.
	// The agent keeps only the latest events, so poll for them.
	status, _ := errors.AsType[api.StatusError](err)
	if status.Code == http.StatusTooManyRequests && opts.WaitIndex != 0 && sleep.For(opts.Context(), firstRetry) {
		poll := *opts
		poll.WaitIndex = 0
		events, meta, err = c.Event().List(q.Name, &poll)
	}
	if opts.WaitIndex != 0 {
		lastSeen := slices.IndexFunc(events, func(e *api.UserEvent) bool { return c.Event().IDToIndex(e.ID) == opts.WaitIndex })
		events = events[lastSeen+1:]
	}
	return indexed(events, meta, err)
}

func readRoots(_ Query, c *api.Client, opts *api.QueryOptions) (any, Version, error) {
	return indexed(c.Agent().ConnectCARoots(opts))
}

func readAgentService(q Query, c *api.Client, opts *api.QueryOptions) (any, Version, error) {
	service, _, err := c.Agent().Service(q.ServiceID, opts)
	if err != nil {
		return nil, Version{}, err
	}
	return service, Version{Hash: service.ContentHash}, nil
}
