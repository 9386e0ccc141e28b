package wire

import (
	"errors"
	"math"
	"reflect"

	"lictor/internal/limit"
)

// MeshSettings are the settings of a service that only Consul's service mesh uses. Lictor
// stores them and returns them to clients, and acts only on Ports. Most services
// have none. The tag keys:"any" lets clients send unknown keys in a field (see package decode).
// A codec tag with the name of its field overrides omitempty: for Consul, an empty list or map differs from none.
type MeshSettings struct {
	Proxy   *ProxySettings   `json:",omitempty" codec:",omitempty" keys:"any"`
	Connect *ConnectSettings `json:",omitempty" codec:",omitempty" keys:"any"`
	Ports   []ServicePort    `json:",omitempty" codec:",omitempty" keys:"any"`
	AI      *AISettings      `json:",omitempty" codec:",omitempty" keys:"any" bexpr:"-"`
}

// Equal reports whether both have the same settings.
func (m MeshSettings) Equal(o MeshSettings) bool {
	if m.IsEmpty() && o.IsEmpty() {
		return true
	}
	return reflect.DeepEqual(m, o)
}

// IsEmpty reports whether the service has none of the settings.
func (m MeshSettings) IsEmpty() bool {
	return m.Proxy == nil && m.Connect == nil && len(m.Ports) == 0 && m.AI == nil
}

// Native reports whether the service takes part in the mesh without a proxy.
func (m MeshSettings) Native() bool { return m.Connect.IsNative() }

// maxFreeFormDepth is how deep free-form settings, such as Proxy.Config, may be nested.
const maxFreeFormDepth = 16

// MaxStoredDepth limits the nesting of replies, log entries and snapshots. It is high enough for anything that Consul's
// servers store: Consul's agents accept JSON with 10,000 levels. With a lower limit, one such service would make whole lists
// unreadable.
const MaxStoredDepth = 10_000 + 64

var errFreeForm = limit.Nesting.Errorf("Invalid Service.Proxy: its settings are nested too deep (at most %d levels), "+
	"or hold a value that has no form in JSON", maxFreeFormDepth)

// Check returns an error if the settings could be stored, but not read back.
func (m MeshSettings) Check() error {
	hasTemperature := m.AI != nil && m.AI.InferenceModel != nil && m.AI.InferenceModel.Defaults != nil
	if hasTemperature && !fitsJSON(m.AI.InferenceModel.Defaults.Temperature, 0) {
		return errors.New("Invalid Service.AI: its Temperature has no form in JSON")
	}
	if m.Proxy == nil {
		return nil
	}
	ok := fitsJSON(m.Proxy.Config, maxFreeFormDepth)
	for _, u := range m.Proxy.Upstreams {
		ok = ok && fitsJSON(u.Config, maxFreeFormDepth)
	}
	for _, e := range m.Proxy.EnvoyExtensions {
		ok = ok && fitsJSON(e.Arguments, maxFreeFormDepth)
	}
	if !ok {
		return errFreeForm
	}
	return nil
}

// fitsJSON reports whether value can be written as JSON and has at most maxDepth levels of nesting.
func fitsJSON(value any, maxDepth int) bool {
	switch v := value.(type) {
	case nil, bool, string, []byte, int, int64, uint64:
		return true
	case float32:
		return fitsJSON(float64(v), maxDepth)
	case float64:
		return !math.IsNaN(v) && !math.IsInf(v, 0)
	case []any:
		for _, item := range v {
			if maxDepth == 0 || !fitsJSON(item, maxDepth-1) {
				return false
			}
		}
		return true
	case map[string]any:
		for _, item := range v {
			if maxDepth == 0 || !fitsJSON(item, maxDepth-1) {
				return false
			}
		}
		return true
	}
	return false
}

// AISettings is the "ai" block of a service. It describes the service's role in a mesh of language models and their tools.
type AISettings struct {
	Role           string `json:",omitempty"`
	InferenceModel *struct {
		Protocol, Path string `json:",omitempty"`
		Defaults       *struct {
			MaxTokens   int     `json:",omitempty"`
			Temperature float64 `json:",omitempty"`
		} `json:",omitempty"`
	} `json:",omitempty"`
	MCPServer *struct {
		Transport, Path, ProtocolVersion string `json:",omitempty"`
	} `json:",omitempty"`
	Agent *AIAgent `json:",omitempty"`
}

// AIAgent has the settings of a service that calls models and tools.
type AIAgent struct {
	Inference *struct {
		Specialization []string `json:",omitempty" codec:"Specialization"`
		Vendor         string   `json:",omitempty"`
	} `json:",omitempty"`
	MCP *struct {
		Port int `json:",omitempty"`
		HITL *struct {
			Port            int    `json:",omitempty"`
			ApprovalTimeout string `json:",omitempty"`
		} `json:",omitempty"`
	} `json:",omitempty"`
	RateLimits *struct {
		ToolCallsPerMinute, ToolCallsPerHour int `json:",omitempty"`
	} `json:",omitempty"`
	Interceptor *struct {
		Port int `json:",omitempty"`
	} `json:",omitempty"`
}

// NativeInstances returns a new list with the instances that take part in the mesh without a proxy. These are the result of a request
// for the instances in the mesh, because Lictor has no proxies.
func NativeInstances(all []CheckServiceNode) (native []CheckServiceNode) {
	for _, instance := range all {
		if instance.Service.Native() {
			native = append(native, instance)
		}
	}
	return native
}

// IsNative reports whether c.Native is set. c may be nil.
func (c *ConnectSettings) IsNative() bool { return c != nil && c.Native }

// ConnectSettings is the "connect" block of a service.
type ConnectSettings struct {
	Native bool `json:",omitempty"`
}

// ProxySettings is the "proxy" block of a service that is a proxy or a gateway.
type ProxySettings struct {
	EnvoyExtensions        []EnvoyExtension `json:",omitempty" codec:"EnvoyExtensions"`
	DestinationServiceName string           `json:",omitempty"`
	DestinationServiceID   string           `json:",omitempty"`
	LocalServiceAddress    string           `json:",omitempty"`
	LocalServicePort       int              `json:",omitempty"`
	LocalServicePorts      []ServicePort    `json:",omitempty" codec:",omitempty"`
	LocalServiceSocketPath string           `json:",omitempty"`
	Mode                   string
	MutualTLSMode          string            `json:",omitempty"`
	TransparentProxy       *TransparentProxy `json:",omitempty"`
	Config                 map[string]any    `json:",omitempty" codec:"Config" bexpr:"-"`
	Upstreams              []ProxyUpstream   `json:",omitempty" codec:"Upstreams"`
	MeshGateway            MeshGateway
	Expose                 ExposeSettings
	AccessLogs             *AccessLogs `json:",omitempty"`
}

type MeshGateway struct {
	Mode string `json:",omitempty"`
}

type EnvoyExtension struct {
	Name          string
	Required      bool
	Arguments     map[string]any `bexpr:"-"`
	ConsulVersion string
	EnvoyVersion  string
}

type TransparentProxy struct {
	OutboundListenerPort int  `json:",omitempty"`
	DialedDirectly       bool `json:",omitempty"`
}

type ProxyUpstream struct {
	DestinationType      string `json:",omitempty"`
	DestinationNamespace string `json:",omitempty"`
	DestinationPartition string `json:",omitempty"`
	DestinationPeer      string `json:",omitempty"`
	DestinationName      string
	DestinationPort      string `json:",omitempty" codec:",omitempty"`
	Datacenter           string
	LocalBindAddress     string         `json:",omitempty"`
	LocalBindPort        int            `json:",omitempty"`
	LocalBindSocketPath  string         `json:",omitempty"`
	LocalBindSocketMode  string         `json:",omitempty"`
	Config               map[string]any `json:",omitempty" codec:"Config" bexpr:"-"`
	MeshGateway          MeshGateway
}

type ExposeSettings struct {
	Checks bool         `json:",omitempty"`
	Paths  []ExposePath `json:",omitempty" codec:"Paths"`
}

type ExposePath struct {
	ListenerPort    int    `json:",omitempty"`
	Path            string `json:",omitempty"`
	LocalPathPort   int    `json:",omitempty"`
	Protocol        string `json:",omitempty"`
	ParsedFromCheck bool
}

type AccessLogs struct {
	Enabled             bool   `json:",omitempty"`
	DisableListenerLogs bool   `json:",omitempty"`
	Type                string `json:",omitempty"`
	Path                string `json:",omitempty"`
	JSONFormat          string `json:",omitempty"`
	TextFormat          string `json:",omitempty"`
}

// Normal returns the settings in the form in which they are stored. Consul's agents send all
// fields of Proxy and Connect, also for services that have neither.
func (m MeshSettings) Normal() MeshSettings {
	if m.Proxy != nil {
		p := *m.Proxy
		p.TransparentProxy, p.AccessLogs = nilIfZero(p.TransparentProxy), nilIfZero(p.AccessLogs)
		p.LocalServicePorts = nilIfEmpty(p.LocalServicePorts)
		m.Proxy = &p
		if reflect.DeepEqual(p, ProxySettings{}) {
			m.Proxy = nil
		}
	}
	m.Connect, m.AI, m.Ports = nilIfZero(m.Connect), nilIfZero(m.AI), nilIfEmpty(m.Ports)
	return m
}

// nilIfZero returns nil if p points to a zero value.
func nilIfZero[T comparable](p *T) *T {
	if p != nil && *p == *new(T) {
		return nil
	}
	return p
}

func nilIfEmpty(ports []ServicePort) []ServicePort {
	if len(ports) == 0 {
		return nil
	}
	return ports
}
