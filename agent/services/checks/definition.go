package checks

import "time"

// Definition describes one check, from a configuration file or from the API. The fields that
// are set decide its kind; see Kind. Numbers that are 0 get their defaults. A Definition must not
// be changed after it was registered. The tags are for package decode.
type Definition struct {
	ID        string // ID of the check; if empty, it is Name, or derived from the ID of the service
	Name      string
	Notes     string
	ServiceID string
	Status    string // status until the first result; "" means critical
	Token     string // a secret
	Source    string `json:"-"` // SourceLocal or SourceRemote
	// Fault says why the definition in a file cannot be used. Such a check never runs and is always critical,
	// because its service would count as healthy if the check were dropped.
	Fault string `json:"-"`

	Args             []string `also:"ScriptArgs"`
	Shell            string
	DockerContainer  string `json:"DockerContainerID"`
	HTTP             string
	Header           map[string][]string
	Method           string
	Body             string
	DisableRedirects bool
	TCP              string
	TCPUseTLS        bool
	UDP              string
	GRPC             string // host:port or unix:name, which /service may follow
	GRPCUseTLS       bool
	H2Ping           string
	H2PingUseTLS     bool
	OSService        string
	AliasNode        string
	AliasService     string
	TTL              time.Duration

	Interval      time.Duration
	Timeout       time.Duration
	TLSServerName string
	TLSSkipVerify bool
	OutputMaxSize int // bytes

	SuccessBeforePassing    int
	FailuresBeforeWarning   int
	FailuresBeforeCritical  int
	DeregisterCriticalAfter time.Duration `json:"DeregisterCriticalServiceAfter"`
}

// Where a definition came from.
const (
	SourceLocal  = "local"  // configuration files
	SourceRemote = "remote" // the API
)

// Kinds of checks, with the names that the API uses.
const (
	KindScript    = "script"
	KindDocker    = "docker"
	KindHTTP      = "http"
	KindTCP       = "tcp"
	KindUDP       = "udp"
	KindGRPC      = "grpc"
	KindH2Ping    = "h2ping"
	KindOSService = "os_service"
	KindTTL       = "ttl"
	KindAlias     = "alias"
)

// Kinds returns the kinds whose fields are set. Only the first one runs: Consul chooses in the same order.
func (d *Definition) Kinds() []string {
	var out []string
	add := func(kind string, set bool) {
		if set {
			out = append(out, kind)
		}
	}
	add(KindHTTP, d.HTTP != "")
	add(KindTCP, d.TCP != "")
	add(KindUDP, d.UDP != "")
	add(KindGRPC, d.GRPC != "")
	add(KindDocker, d.DockerContainer != "" && len(d.Args) > 0)
	add(KindScript, d.DockerContainer == "" && len(d.Args) > 0)
	add(KindH2Ping, d.H2Ping != "")
	add(KindOSService, d.OSService != "")
	add(KindAlias, d.AliasNode != "" || d.AliasService != "")
	add(KindTTL, d.TTL > 0)
	return out
}

// Kind returns the kind of the check, or "" if none is set.
func (d *Definition) Kind() string {
	if kinds := d.Kinds(); len(kinds) > 0 {
		return kinds[0]
	}
	return ""
}

// RunsPrograms reports whether the check runs a program that its author chose. An agent
// allows that only if it is configured to.
func (d *Definition) RunsPrograms() bool { return len(d.Args) > 0 }
