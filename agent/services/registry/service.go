package registry

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"reflect"
	"regexp"
	"strings"

	"lictor/agent/config/decode"
	"lictor/agent/services/checks"
	"lictor/internal/limit"
	"lictor/rpc/wire"
)

// Service is the registration of a service, from a configuration file or from the API. It
// must not be changed after it was registered.
type Service struct {
	wire.NodeService
	Checks []*checks.Definition
	Token  string // a secret
	Source string // checks.SourceLocal or checks.SourceRemote

	// Ignored has the keys that ParseService accepted but left out, because this agent
	// does not have their features.
	Ignored []string
}

// body is the registration of a service as it is written in files and requests.
type body struct {
	ID, Name, Kind    string
	Tags              []string
	Address           string
	Port              int
	SocketPath        string
	TaggedAddresses   map[string]wire.ServiceAddress
	Meta              map[string]string
	Token             string
	EnableTagOverride bool
	Weights           *struct{ Passing, Warning *int } // nil for a weight that is not set
	Locality          *wire.Locality
	Check             *checks.Body
	Checks            []checks.Body

	wire.MeshSettings
	Connect *struct { // shadows MeshSettings.Connect
		wire.ConnectSettings
		SidecarService any // would be a service of its own, which the agent does not create
	} `keys:"any"`
}

// ParseService reads a service from a file. Keys may have any spelling that
// Consul accepts. It checks keys, types and Ports; Validate checks the other values. Errors never
// contain values, because they may be secret.
func ParseService(raw map[string]any) (*Service, error) { return parseService(raw, 1) }

// ParseServiceRequest is like ParseService, for the body of a request. As in Consul, the two differ if only the passing weight is
// set: the warning weight is then 0 in a request, and 1 in a file.
func ParseServiceRequest(raw map[string]any) (*Service, error) { return parseService(raw, 0) }

func parseService(raw map[string]any, defaultWarningWeight int) (*Service, error) {
	var b body
	if err := decode.Into(raw, &b); err != nil {
		return nil, err
	}
	if err := cmp.Or(b.MeshSettings.Check(), wire.CheckPorts(b.Ports)); err != nil {
		return nil, err
	}
	s := &Service{Token: b.Token, NodeService: wire.NodeService{
		ID: b.ID, Service: b.Name, Kind: b.Kind, Tags: b.Tags, Address: b.Address, Port: b.Port, SocketPath: b.SocketPath,
		TaggedAddresses: b.TaggedAddresses, Meta: b.Meta, EnableTagOverride: b.EnableTagOverride, Locality: b.Locality,
		MeshSettings: b.MeshSettings,
	}}
	switch w := b.Weights; {
	case w == nil:
	case w.Passing == nil:
		s.Weights = &wire.Weights{Passing: 1, Warning: *cmp.Or(w.Warning, new(1))}
	default:
		s.Weights = &wire.Weights{Passing: *w.Passing, Warning: *cmp.Or(w.Warning, &defaultWarningWeight)}
	}
	// Clients send an empty Check to mean no check. The order of the checks decides their default IDs.
	if b.Check != nil && !reflect.ValueOf(*b.Check.Parsed()).IsZero() {
		s.Checks = append(s.Checks, b.Check.Parsed())
	}
	for _, c := range b.Checks {
		s.Checks = append(s.Checks, c.Parsed())
	}
	if b.Connect != nil {
		s.Connect = &b.Connect.ConnectSettings
		if b.Connect.SidecarService != nil {
			s.Ignored = append(s.Ignored, "connect.sidecar_service")
		}
	}
	return s, nil
}

var metaKey = regexp.MustCompile(`^[A-Za-z0-9_-]+$`)

// Validate returns an error if s cannot be registered. Its errors have the texts of
// Consul's API.
func (s *Service) Validate() error {
	if s.Service == "" {
		return errors.New("Missing service name")
	}
	if wire.SameName(cmp.Or(s.ID, s.Service), wire.ConsulService) {
		return fmt.Errorf("Invalid service ID: %q is reserved for the servers", wire.ConsulService)
	}
	if !wire.PlainName(s.ID) || !wire.PlainName(s.Service) {
		return errors.New("Invalid service name: name or ID contains a control character")
	}
	if ip := net.ParseIP(s.Address); ip != nil && ip.IsUnspecified() {
		return errors.New("Invalid service address")
	}
	hasNetworkAddress := s.Address != "" || s.Port != 0
	if s.SocketPath != "" && hasNetworkAddress {
		return errors.New("Invalid service address: socket_path cannot be used together with address or port")
	}
	if w := s.Weights; w != nil {
		if w.Passing < 1 || w.Passing > 65535 {
			return errors.New("Invalid Weights: Passing must be 1 to 65535")
		}
		if w.Warning < 0 || w.Warning > 65535 {
			return errors.New("Invalid Weights: Warning must be 0 to 65535")
		}
	}
	if err := validMeta(s.Meta); err != nil {
		return fmt.Errorf("Invalid Service Meta: %w", err)
	}
	for _, d := range s.Checks {
		if d.Status != "" && !checks.ValidStatus(d.Status) {
			return errors.New("Status for checks must 'passing', 'warning', 'critical'")
		}
		if err := checks.ValidateID(d.ID); err != nil {
			return err
		}
		if err := d.Validate(); err != nil {
			return fmt.Errorf("Invalid check: %w", err)
		}
	}
	return nil
}

func validMeta(meta map[string]string) error {
	const rule = "names must be 1 to %d of A-Z, a-z, 0-9, - and _"
	for k := range meta {
		switch {
		case len(k) > wire.MaxMetaName:
			return limit.Metadata.Errorf(rule, wire.MaxMetaName)
		case !metaKey.MatchString(k):
			return fmt.Errorf(rule, wire.MaxMetaName)
		case strings.HasPrefix(k, wire.ReservedMeta):
			return errors.New(`names that begin with "consul-" are reserved`)
		}
	}
	return wire.CheckServiceMeta(meta)
}

// IDs returns the IDs that the service and its checks will have.
func (s *Service) IDs() (service string, checks []string) {
	full := s.withIDs()
	for _, d := range full.Checks {
		checks = append(checks, d.ID)
	}
	return full.ID, checks
}

// withIDs returns a copy of s with all IDs set. The default ID of a service is its name,
// and the default IDs of its checks are derived from the ID of the service. s and its
// checks are not changed.
func (s *Service) withIDs() *Service {
	c := *s
	c.ID = cmp.Or(c.ID, c.Service)
	c.Checks = make([]*checks.Definition, len(s.Checks))
	for i, given := range s.Checks {
		id := "service:" + c.ID
		if len(s.Checks) > 1 {
			id = fmt.Sprintf("service:%s:%d", c.ID, i+1)
		}
		d := *given
		d.ID = cmp.Or(d.ID, id)
		d.Name = cmp.Or(d.Name, fmt.Sprintf("Service '%s' check", c.Service))
		d.Token = cmp.Or(d.Token, c.Token)
		d.ServiceID, d.Source = c.ID, c.Source
		c.Checks[i] = &d
	}
	return &c
}
