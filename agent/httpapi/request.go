package httpapi

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"lictor/agent/httpapi/listener"
	"lictor/agent/httpapi/reads"
	"lictor/agent/telemetry/audit"
	"lictor/internal/limit"
)

// Request is an HTTP request with its parsed query parameters.
type Request struct {
	*http.Request
	Credential
	row    *compiledRoute // the route of the request
	Params Params
	Head   bool              // the client has sent HEAD, and Method was changed to GET
	Waits  bool              // serveWaiting runs the handler, and watches the rights of the request
	memory requestMemory     // the memory that the request has reserved
	Pacing *reads.PacingSlot // its place among the blocking queries for the same path, which are paced together; may be nil
	Audit  *audit.Entry      // nil without an audit log

	// KeptUntil is set for a request that waits. In report mode, its refusals stay in the report until this context ends.
	KeptUntil context.Context
	// rightsStamp identifies the rights with which this agent first authorized the request: see acl.Caller.Stamp. It is 0 if this
	// agent has not looked at the token.
	rightsStamp uint64
	// Resumed is set if the request is handled for the second time, after it was parked: it has waited for a change in the listener,
	// without a running handler. It is zero for other requests.
	Resumed listener.Resumed
}

// Params are the query parameters of a request, in their order. Names are case-sensitive.
// If a parameter is given twice, the first value is used.
type Params []Param

type Param struct{ Name, Value string }

// maxParams is the maximum number of parameters in a request.
const maxParams = 256

var errManyParams = limit.URLParameters.Errorf("more than %d parameters; send several requests", maxParams)

// parseParams parses a query string. Unlike net/url, it returns an error if any parameter
// is invalid, and does not skip it.
func parseParams(raw string) (Params, error) {
	if raw == "" {
		return nil, nil
	}
	p := make(Params, 0, min(strings.Count(raw, "&")+1, maxParams))
	for raw != "" {
		var pair string
		pair, raw, _ = strings.Cut(raw, "&")
		if pair == "" {
			continue
		}
		if strings.Contains(pair, ";") {
			return nil, errors.New("a semicolon is not a valid separator; write it as %3B")
		}
		if len(p) == maxParams {
			return nil, errManyParams
		}
		name, value, _ := strings.Cut(pair, "=")
		name, err := url.QueryUnescape(name)
		if err != nil {
			return nil, err
		}
		value, err = url.QueryUnescape(value)
		if err != nil {
			return nil, err
		}
		p = append(p, Param{name, value})
	}
	return p, nil
}

// lookup returns the value of a parameter, and whether it was given, even without a value.
func (p Params) lookup(name string) (value string, given bool) {
	for i := range p {
		if p[i].Name == name {
			return p[i].Value, true
		}
	}
	return "", false
}

func (p Params) Has(name string) bool {
	_, given := p.lookup(name)
	return given
}

func (p Params) Get(name string) string {
	value, _ := p.lookup(name)
	return value
}

// All returns the values of a parameter that may be given several times.
func (p Params) All(name string) []string {
	var values []string
	for i := range p {
		if p[i].Name == name {
			values = append(values, p[i].Value)
		}
	}
	return values
}

// Without returns the parameters that have other names. It changes p.
func (p Params) Without(names ...string) Params {
	return slices.DeleteFunc(p, func(one Param) bool { return slices.Contains(names, one.Name) })
}

// Flag returns whether a parameter is on. "?wan" and "?wan=1" are on, "?wan=false" is
// off.
func (p Params) Flag(name string) bool {
	v, given := p.lookup(name)
	return given && v != "0" && !strings.EqualFold(v, "false")
}

// Bool returns the value of a parameter that must be a boolean. A parameter without a
// value is true.
func (p Params) Bool(name string) (bool, error) {
	v, given := p.lookup(name)
	if v == "" {
		return given, nil
	}
	b, err := strconv.ParseBool(v)
	if err != nil {
		return false, Errorf(http.StatusBadRequest, "Invalid value for ?%s", name)
	}
	return b, nil
}

// Pairs returns the values of a parameter in the form "key:value", or nil if there are
// none.
func (p Params) Pairs(name string) map[string]string {
	var m map[string]string
	for _, pair := range p.All(name) {
		if m == nil {
			m = map[string]string{}
		}
		k, v, _ := strings.Cut(pair, ":")
		m[k] = v
	}
	return m
}

// DC returns the requested datacenter in lower case, or "" for this agent's own.
func (r *Request) DC() string {
	return strings.ToLower(cmp.Or(r.Params.Get("datacenter"), r.Params.Get("dc")))
}

// isLocal reports whether a requested datacenter is that of this agent.
func (a *API) isLocal(dc string) bool { return dc == "" || dc == a.cfg.Data.Datacenter }

// Name returns the part of the path after the route's path, decoded once. It may have slashes and percent signs.
func (r *Request) Name() string { return strings.TrimPrefix(r.URL.Path, r.row.path) }

// localOnly returns the value of ?local-only. Unlike other flags, the parameter is off if it has no value.
func (r *Request) localOnly() (bool, error) {
	local, err := strconv.ParseBool(cmp.Or(r.Params.Get("local-only"), "false"))
	if err != nil {
		return false, Errorf(http.StatusBadRequest, "Error parsing local-only: %.100s", err)
	}
	return local, nil
}

// These are the texts that clients of Consul look for in the refusal of a namespace or a partition.
const (
	noNamespaces = "Namespaces are a Consul Enterprise feature"
	noPartitions = "Partitions are a Consul Enterprise feature"
)

// refuseUnsupported returns an error if the request names a namespace, partition, peer or
// sameness group. This agent has only the default namespace and partition, and ignoring
// the parameter would return other data than the client has asked for.
func refuseUnsupported(p Params, h http.Header) error {
	for _, row := range [...]struct{ header, reason string }{{"X-Consul-Namespace", noNamespaces}, {"X-Consul-Partition", noPartitions}} {
		if v := h[row.header]; len(v) > 0 && v[0] != "" && v[0] != "default" {
			return Errorf(http.StatusBadRequest, "Invalid header %s: %s", row.header, row.reason)
		}
	}
	for i := range p {
		v := p[i].Value
		if v == "" {
			continue
		}
		switch p[i].Name {
		case "ns", "namespace":
			if v != "default" {
				return Errorf(http.StatusBadRequest, "Invalid query parameter: %q - %s", p[i].Name, noNamespaces)
			}
		case "partition", "ap":
			if v != "default" {
				return Errorf(http.StatusBadRequest, "Invalid query parameter: %q - %s", p[i].Name, noPartitions)
			}
		case "peer", "sg", "sameness-group":
			return Errorf(http.StatusBadRequest, "Invalid query parameter: %q: this agent has no cluster peering", p[i].Name)
		}
	}
	return nil
}

// waitTime returns how long a blocking query may wait: ?wait, within the limits. Zero and less mean the default.
func (a *API) waitTime(r *Request) (time.Duration, error) {
	wait, err := time.ParseDuration(cmp.Or(r.Params.Get("wait"), "0"))
	if err != nil {
		return 0, Errorf(http.StatusBadRequest, "Invalid wait time")
	}
	return min(cmp.Or(max(wait, 0), a.cfg.Data.DefaultQueryTime), a.cfg.Data.MaxQueryTime), nil
}

// blockingParams returns ?index, or 0 if it was not given, and the waitTime.
func (a *API) blockingParams(r *Request) (index uint64, wait time.Duration, err error) {
	index, err = strconv.ParseUint(cmp.Or(r.Params.Get("index"), "0"), 10, 64)
	if err != nil {
		return 0, 0, Errorf(http.StatusBadRequest, "Invalid index")
	}
	wait, err = a.waitTime(r)
	return index, wait, err
}
