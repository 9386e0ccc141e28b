package command

import (
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"time"

	"lictor/agent/services/checks"
	"lictor/agent/services/registry"
	"lictor/rpc/wire"
)

// nameHint returns a line that suggests another command, if err says that a file does not
// exist and its name looks like the name of a service. format takes the program and that
// name.
func nameHint(err error, args []string, format string) string {
	if len(args) != 1 || !errors.Is(err, fs.ErrNotExist) || strings.ContainsAny(args[0], "./\\ ") {
		return ""
	}
	name := args[0][strings.LastIndexByte(args[0], '=')+1:] // "web" if the argument is name=web, a flag without its dash
	return "\n" + fmt.Sprintf(format, program, wire.ShellWord(name))
}

// registration is a service in the form of PUT /v1/agent/service/register.
type registration struct {
	Kind              string `json:",omitempty"`
	ID                string `json:",omitempty"`
	Name              string
	Tags              []string                       `json:",omitempty"`
	Address           string                         `json:",omitempty"`
	TaggedAddresses   map[string]wire.ServiceAddress `json:",omitempty"`
	Port              int                            `json:",omitempty"`
	SocketPath        string                         `json:",omitempty"`
	Meta              map[string]string              `json:",omitempty"`
	Weights           *wire.Weights                  `json:",omitempty"`
	EnableTagOverride bool                           `json:",omitempty"`
	Locality          *wire.Locality                 `json:",omitempty"`
	Token             string                         `json:",omitempty"` // a secret
	Checks            []checkRegistration            `json:",omitempty"`
	wire.MeshSettings
}

// checkRegistration is one check of a registration.
type checkRegistration struct {
	CheckID                        string              `json:",omitempty"`
	Name                           string              `json:",omitempty"`
	Notes                          string              `json:",omitempty"`
	Status                         string              `json:",omitempty"`
	Token                          string              `json:",omitempty"` // a secret
	ScriptArgs                     []string            `json:",omitempty"`
	Shell                          string              `json:",omitempty"`
	DockerContainerID              string              `json:",omitempty"`
	HTTP                           string              `json:",omitempty"`
	Header                         map[string][]string `json:",omitempty"`
	Method                         string              `json:",omitempty"`
	Body                           string              `json:",omitempty"`
	DisableRedirects               bool                `json:",omitempty"`
	TCP                            string              `json:",omitempty"`
	TCPUseTLS                      bool                `json:",omitempty"`
	UDP                            string              `json:",omitempty"`
	GRPC                           string              `json:",omitempty"`
	GRPCUseTLS                     bool                `json:",omitempty"`
	H2PING                         string              `json:",omitempty"`
	H2PingUseTLS                   *bool               `json:",omitempty"`
	OSService                      string              `json:",omitempty"`
	AliasNode                      string              `json:",omitempty"`
	AliasService                   string              `json:",omitempty"`
	TTL                            string              `json:",omitempty"`
	Interval                       string              `json:",omitempty"`
	Timeout                        string              `json:",omitempty"`
	TLSServerName                  string              `json:",omitempty"`
	TLSSkipVerify                  bool                `json:",omitempty"`
	OutputMaxSize                  int                 `json:",omitempty"`
	SuccessBeforePassing           int                 `json:",omitempty"`
	FailuresBeforeWarning          int                 `json:",omitempty"`
	FailuresBeforeCritical         int                 `json:",omitempty"`
	DeregisterCriticalServiceAfter string              `json:",omitempty"`
}

func registrationOf(s *registry.Service) *registration {
	r := &registration{
		Kind: s.Kind, ID: s.ID, Name: s.Service, Tags: s.Tags, Address: s.Address, TaggedAddresses: s.TaggedAddresses,
		Port: s.Port, SocketPath: s.SocketPath, Meta: s.Meta, Weights: s.Weights, EnableTagOverride: s.EnableTagOverride,
		Locality: s.Locality, Token: s.Token, MeshSettings: s.MeshSettings,
	}
	for _, d := range s.Checks {
		r.Checks = append(r.Checks, checkRegistrationOf(d))
	}
	return r
}

func checkRegistrationOf(d *checks.Definition) checkRegistration {
	c := checkRegistration{
		CheckID: d.ID, Name: d.Name, Notes: d.Notes, Status: d.Status, Token: d.Token,
		ScriptArgs: d.Args, Shell: d.Shell, DockerContainerID: d.DockerContainer,
		HTTP: d.HTTP, Header: d.Header, Method: d.Method, Body: d.Body, DisableRedirects: d.DisableRedirects,
		TCP: d.TCP, TCPUseTLS: d.TCPUseTLS, UDP: d.UDP, GRPC: d.GRPC, GRPCUseTLS: d.GRPCUseTLS, H2PING: d.H2Ping,
		OSService: d.OSService, AliasNode: d.AliasNode, AliasService: d.AliasService,
		TTL: durationText(d.TTL), Interval: durationText(d.Interval), Timeout: durationText(d.Timeout),
		TLSServerName: d.TLSServerName, TLSSkipVerify: d.TLSSkipVerify, OutputMaxSize: d.OutputMaxSize,
		SuccessBeforePassing: d.SuccessBeforePassing, FailuresBeforeWarning: d.FailuresBeforeWarning,
		FailuresBeforeCritical: d.FailuresBeforeCritical, DeregisterCriticalServiceAfter: durationText(d.DeregisterCriticalAfter),
	}
	if d.H2Ping != "" {
		c.H2PingUseTLS = &d.H2PingUseTLS // the agent's default is true, so false must be sent
	}
	return c
}

// durationText returns d in the form that the API reads, or "" for 0.
func durationText(d time.Duration) string {
	if d == 0 {
		return ""
	}
	return d.String()
}
