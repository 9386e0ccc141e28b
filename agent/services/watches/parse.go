package watches

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/consul/api/watch"

	"lictor/agent/config/decode"
	"lictor/agent/services/script"
)

// Definition describes one watch. It is immutable.
type Definition struct {
	Type   string
	Params map[string]any // what to watch; may contain a token
	Args   []string       // program and arguments of a script handler
	HTTP   *HTTPHandler   // nil for a script handler
}

// HTTPHandler describes the request that sends the data.
type HTTPHandler struct {
	Path          string // a URL
	Method        string
	Header        map[string][]string
	Timeout       time.Duration
	TLSSkipVerify bool
}

const defaultTimeout = 10 * time.Second

// types are the supported values of Definition.Type.
var types = []string{"agent_service", "checks", "connect_roots", "event", "key", "keyprefix", "nodes", "service", "services"}

// body is a watch as it is written in a file.
type body struct {
	Type                                                             string
	Key, Prefix, Service, ServiceID, State, Name, Filter, Datacenter string
	Token                                                            string // a secret
	Tag                                                              any    // a string or a list of strings
	Stale, PassingOnly                                               bool

	HandlerType       string
	Args              []string
	Handler           string // a line for the shell
	HTTPHandlerConfig *HTTPHandler
}

// Parse reads a watch from a configuration file and checks that it can run. Errors never
// contain values.
func Parse(raw map[string]any) (*Definition, error) {
	var b body
	if err := decode.Into(raw, &b); err != nil {
		return nil, err
	}
	if !slices.Contains(types, b.Type) {
		return nil, fmt.Errorf("type must be one of %s", strings.Join(types, ", "))
	}
	d := &Definition{Type: b.Type, Args: b.Args, Params: map[string]any{
		"key": b.Key, "prefix": b.Prefix, "service": b.Service, "service_id": b.ServiceID, "state": b.State, "name": b.Name,
		"filter": b.Filter, "datacenter": b.Datacenter, "token": b.Token, "stale": b.Stale, "passingonly": b.PassingOnly,
	}}
	maps.DeleteFunc(d.Params, func(_ string, value any) bool { return value == "" || value == false }) // these are not set
	if b.Tag != nil {
		tags := []string{}
		if tag, ok := b.Tag.(string); ok {
			tags = []string{tag}
		} else if decode.Into(b.Tag, &tags) != nil {
			return nil, errors.New(`key "tag" wants a string or a list of strings`)
		}
		d.Params["tag"] = tags
	}
	if _, err := d.plan(); err != nil {
		return nil, err
	}
	return d, d.parseHandler(&b)
}

func (d *Definition) parseHandler(b *body) error {
	if b.HandlerType == "http" {
		if len(d.Args) > 0 || b.Handler != "" {
			return errors.New("args and handler cannot be used with handler_type http")
		}
		if b.HTTPHandlerConfig == nil {
			return errors.New("handler_type http needs http_handler_config")
		}
		d.HTTP = b.HTTPHandlerConfig
		return d.HTTP.check()
	}
	if b.HandlerType != "" && b.HandlerType != "script" {
		return errors.New("handler_type must be script or http")
	}
	switch {
	case b.HTTPHandlerConfig != nil:
		return errors.New("http_handler_config needs handler_type http")
	case len(d.Args) > 0 && b.Handler != "":
		return errors.New("args and handler cannot be used together")
	case b.Handler != "":
		d.Args = script.Shell(b.Handler)
	case len(d.Args) == 0 || d.Args[0] == "":
		return errors.New("a watch needs a handler: args, or handler_type http")
	}
	return nil
}

// check fills in defaults, and returns an error if h cannot be called.
func (h *HTTPHandler) check() error {
	h.Method = cmp.Or(h.Method, http.MethodPost)
	h.Timeout = cmp.Or(h.Timeout, defaultTimeout)
	u, err := url.Parse(h.Path)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" {
		return errors.New("http_handler_config: path must be a URL that begins with http:// or https://")
	}
	if _, err := http.NewRequest(h.Method, h.Path, nil); err != nil {
		return errors.New("http_handler_config: method is not an HTTP method")
	}
	return nil
}

// plan returns the watch for the client library, which removes entries from the map that
// it gets. So it gets a copy.
func (d *Definition) plan() (*watch.Plan, error) {
	params := maps.Clone(d.Params)
	params["type"] = d.Type
	plan, err := watch.Parse(params)
	if err != nil {
		return nil, errors.New(strings.ToLower(err.Error()[:1]) + err.Error()[1:])
	}
	return plan, nil
}
