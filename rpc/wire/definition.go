package wire

import (
	"encoding/json"
	"time"
)

// HealthCheckDefinition says what a check does. It is stored with the check for clients to
// read. The agent that runs the check has its own copy.
// The tag "also" names another key that clients may use for a field (see package decode).
type HealthCheckDefinition struct {
	HTTP                           string
	TLSServerName                  string
	TLSSkipVerify                  bool
	Header                         map[string][]string
	Method                         string
	Body                           string
	DisableRedirects               bool
	TCP                            string
	TCPUseTLS                      bool
	UDP                            string
	H2PING                         string
	H2PingUseTLS                   bool
	OSService                      string
	GRPC                           string
	GRPCUseTLS                     bool
	Interval                       time.Duration `also:"IntervalDuration"`
	Timeout                        time.Duration `also:"TimeoutDuration"`
	DeregisterCriticalServiceAfter time.Duration `also:"DeregisterCriticalServiceAfterDuration"`
	OutputMaxSize                  int
	ScriptArgs                     []string `also:"Args"`
	DockerContainerID              string
	Shell                          string
	AliasNode                      string
	AliasService                   string
	SessionName                    string
	TTL                            time.Duration
}

// Kind returns the type of the check, or "" if the definition is empty or is that of a script, Docker, alias or
// OS service check.
func (d *HealthCheckDefinition) Kind() string {
	switch {
	case d.HTTP != "":
		return "http"
	case d.TCP != "":
		return "tcp"
	case d.UDP != "":
		return "udp"
	case d.GRPC != "":
		return "grpc"
	case d.H2PING != "":
		return "h2ping"
	case d.TTL > 0:
		return "ttl"
	}
	return ""
}

// MarshalJSON writes the form of the HTTP API, which omits empty fields and has durations
// as text.
func (d HealthCheckDefinition) MarshalJSON() ([]byte, error) {
	return json.Marshal(struct {
		HTTP                           string              `json:",omitempty"`
		TLSServerName                  string              `json:",omitempty"`
		TLSSkipVerify                  bool                `json:",omitempty"`
		Header                         map[string][]string `json:",omitempty"`
		Method                         string              `json:",omitempty"`
		Body                           string              `json:",omitempty"`
		DisableRedirects               bool                `json:",omitempty"`
		TCP                            string              `json:",omitempty"`
		TCPUseTLS                      bool                `json:",omitempty"`
		UDP                            string              `json:",omitempty"`
		H2PING                         string              `json:",omitempty"`
		H2PingUseTLS                   bool                `json:",omitempty"`
		OSService                      string              `json:",omitempty"`
		GRPC                           string              `json:",omitempty"`
		GRPCUseTLS                     bool                `json:",omitempty"`
		Interval                       string              `json:",omitempty"`
		Timeout                        string              `json:",omitempty"`
		DeregisterCriticalServiceAfter string              `json:",omitempty"`
		OutputMaxSize                  int                 `json:",omitempty"`
		ScriptArgs                     []string            `json:",omitempty"`
		DockerContainerID              string              `json:",omitempty"`
		Shell                          string              `json:",omitempty"`
		AliasNode                      string              `json:",omitempty"`
		AliasService                   string              `json:",omitempty"`
		SessionName                    string              `json:",omitempty"`
		TTL                            string              `json:",omitempty"`
	}{
		d.HTTP, d.TLSServerName, d.TLSSkipVerify, d.Header, d.Method, d.Body, d.DisableRedirects,
		d.TCP, d.TCPUseTLS, d.UDP, d.H2PING, d.H2PingUseTLS, d.OSService, d.GRPC, d.GRPCUseTLS,
		durationText(d.Interval), durationText(d.Timeout), durationText(d.DeregisterCriticalServiceAfter), d.OutputMaxSize, d.ScriptArgs,
		d.DockerContainerID, d.Shell, d.AliasNode, d.AliasService, d.SessionName, durationText(d.TTL),
	})
}

// durationText returns d as text, or "" for 0, so that JSON omits the field.
func durationText(d time.Duration) string {
	if d == 0 {
		return ""
	}
	return d.String()
}
