package checks

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"lictor/agent/config/decode"
	"lictor/rpc/wire"
)

// Body is a definition as it is written in files and requests. Its own fields shadow or complement those of Definition, for
// keys whose written form differs. Parsed converts them.
type Body struct {
	Definition
	CheckID      string
	H2PingUseTLS *bool // nil means true

	// Consul accepts negative times, which mean the same as 0.
	TTL, Interval, Timeout, DeregisterCriticalServiceAfter decode.Signed
}

// Parsed returns the definition. Only its keys and types have been checked; Validate checks the values.
func (b *Body) Parsed() *Definition {
	d := b.Definition
	d.ID = cmp.Or(b.CheckID, d.ID)
	tlsTurnedOff := b.H2PingUseTLS != nil && !*b.H2PingUseTLS
	d.H2PingUseTLS = d.H2Ping != "" && !tlsTurnedOff
	d.TTL, d.Interval = time.Duration(max(b.TTL, 0)), time.Duration(max(b.Interval, 0))
	d.Timeout, d.DeregisterCriticalAfter = time.Duration(max(b.Timeout, 0)), time.Duration(max(b.DeregisterCriticalServiceAfter, 0))
	return &d
}

// Parse reads a definition. Keys may have any spelling that Consul accepts. It checks
// only keys and types; Validate checks the values. Errors never contain values, because
// they may be secret.
func Parse(raw map[string]any) (*Definition, error) {
	var b Body
	if err := decode.Into(raw, &b); err != nil {
		return nil, err
	}
	return b.Parsed(), nil
}

// ParseStored is like Parse, but for a definition in the data directory. It ignores
// unknown keys, because another version of the agent may have written them.
func ParseStored(raw map[string]any) (*Definition, error) {
	var b Body
	if err := decode.KnownInto(raw, &b); err != nil {
		return nil, err
	}
	return b.Parsed(), nil
}

// Stored returns the definition in the form that ParseStored reads. It leaves out the
// token, which the caller stores separately.
func (d *Definition) Stored() map[string]any {
	out := map[string]any{"CheckID": d.ID, "Name": d.Name}
	set := func(key string, value any, isSet bool) {
		if isSet {
			out[key] = value
		}
	}
	for key, s := range map[string]string{
		"Notes": d.Notes, "ServiceID": d.ServiceID, "Status": d.Status, "Shell": d.Shell, "DockerContainerID": d.DockerContainer,
		"HTTP": d.HTTP, "Method": d.Method, "Body": d.Body, "TCP": d.TCP, "UDP": d.UDP, "GRPC": d.GRPC, "H2PING": d.H2Ping,
		"OSService": d.OSService, "AliasNode": d.AliasNode, "AliasService": d.AliasService, "TLSServerName": d.TLSServerName,
	} {
		set(key, s, s != "")
	}
	for key, b := range map[string]bool{
		"DisableRedirects": d.DisableRedirects, "TCPUseTLS": d.TCPUseTLS, "GRPCUseTLS": d.GRPCUseTLS, "TLSSkipVerify": d.TLSSkipVerify,
	} {
		set(key, b, b)
	}
	set("H2PingUseTLS", d.H2PingUseTLS, d.H2Ping != "")
	for key, n := range map[string]int{
		"OutputMaxSize": d.OutputMaxSize, "SuccessBeforePassing": d.SuccessBeforePassing,
		"FailuresBeforeWarning": d.FailuresBeforeWarning, "FailuresBeforeCritical": d.FailuresBeforeCritical,
	} {
		set(key, n, n != 0)
	}
	set("ScriptArgs", d.Args, len(d.Args) > 0)
	set("Header", d.Header, len(d.Header) > 0)
	// Consul writes times in nanoseconds.
	set("TTL", d.TTL, d.TTL != 0)
	set("Interval", d.Interval, d.Interval != 0)
	set("Timeout", d.Timeout, d.Timeout != 0)
	set("DeregisterCriticalServiceAfter", d.DeregisterCriticalAfter, d.DeregisterCriticalAfter != 0)
	return out
}

// ValidStatus reports whether s is the status of a check: passing, warning or critical.
func ValidStatus(s string) bool {
	return s == wire.HealthPassing || s == wire.HealthWarning || s == wire.HealthCritical
}

// Validate returns an error if d cannot be registered. It refuses only definitions that Consul also refuses. It
// accepts a broken definition from a file (Fault is set), because that check never runs and is always critical. It does
// not check the name, the ID and the initial status, because their rules depend on the caller.
func (d *Definition) Validate() error {
	kinds := d.Kinds()
	switch kind := d.Kind(); {
	case d.Fault != "":
		return nil
	case kind == "" && d.DockerContainer != "":
		return errors.New("args must name a program for docker checks")
	case kind == "" && d.Shell != "":
		return errors.New("shell can only be used for docker checks, with args and docker_container_id")
	case kind == "":
		return errors.New(
			"TTL must be > 0 for TTL checks, and other checks need one of args, http, tcp, udp, grpc, h2ping, alias_service and os_service")
	// As in Consul, other combinations of kinds are accepted, and only the first kind runs.
	case len(kinds) > 1 && d.TTL > 0, len(kinds) > 1 && slices.Contains(kinds, KindAlias):
		return fmt.Errorf("a check can have only one kind, and this one has several: %s", strings.Join(kinds, " and "))
	case kind == KindTTL && d.Interval > 0:
		return errors.New("interval and ttl cannot be used together")
	case kind != KindTTL && kind != KindAlias && d.Interval <= 0: // an alias check gets each change of its target at once
		return fmt.Errorf("interval must be more than zero for %s checks", kind)
	case d.OutputMaxSize < 0:
		return errors.New("output_max_size must not be negative")
	case d.FailuresBeforeWarning > max(d.FailuresBeforeCritical, 0):
		return errors.New("failures_before_warning must not be more than failures_before_critical")
	}
	return nil
}

// ValidateAlone is like Validate, but for a check that is registered by itself and not
// with its service. It also checks name, ID and initial status. Its errors have the texts
// of Consul's API. In a file, an ID is enough, and the name may be missing.
func (d *Definition) ValidateAlone() error {
	idSuffices := d.ID != "" && d.Source == SourceLocal
	switch {
	case d.Name == "" && !idSuffices:
		return errors.New("Missing check name")
	case d.Status != "" && !ValidStatus(d.Status):
		return errors.New("Bad check status")
	}
	if err := ValidateID(cmp.Or(d.ID, d.Name)); err != nil {
		return err
	}
	if err := d.Validate(); err != nil {
		return fmt.Errorf("Invalid check: %w", err)
	}
	return nil
}

// ValidateID returns an error if no check that is registered with an agent can have this ID.
func ValidateID(id string) error {
	switch {
	case !wire.PlainName(id):
		return errors.New("Invalid check: its ID contains a control character")
	case wire.SameName(id, wire.SerfHealth):
		return fmt.Errorf("Invalid check: the ID %q is reserved for the servers", wire.SerfHealth)
	}
	return nil
}

// UsableID returns id, or a substitute if id is reserved for the servers or has a control character.
func UsableID(id string) string { return usable(id, wire.SerfHealth) }

// UsableServiceID is like UsableID, for a service.
func UsableServiceID(id string) string { return usable(id, wire.ConsulService) }

func usable(id, reserved string) string {
	if wire.PlainName(id) && !wire.SameName(id, reserved) {
		return id
	}
	return url.PathEscape(id) + "-local"
}

// ValidateTarget returns an error for a target that can never be reached or run. Such a check can be
// registered, and is always critical. The error does not quote the target, which may contain a secret.
func (d *Definition) ValidateTarget() error {
	hostPort := func(key, addr string) error {
		if _, port, err := net.SplitHostPort(addr); err != nil || port == "" {
			return fmt.Errorf("%s must be host:port", key)
		}
		return nil
	}
	switch d.Kind() {
	case KindScript, KindDocker:
		if slices.ContainsFunc(d.Args, func(s string) bool { return strings.ContainsRune(s, 0) }) || d.Args[0] == "" {
			return errors.New("args must begin with a program and must not contain NUL bytes")
		}
	case KindHTTP:
		u, err := url.Parse(d.HTTP)
		if err != nil || !slices.Contains([]string{"http", "https"}, u.Scheme) || u.Host == "" {
			return errors.New("http must be a URL that begins with http:// or https://")
		}
		if _, err := http.NewRequest(d.Method, d.HTTP, nil); err != nil {
			return errors.New("method is not an HTTP method")
		}
		for name, values := range d.Header {
			if name == "" || strings.ContainsAny(name, " :\r\n\x00") ||
				slices.ContainsFunc(values, func(v string) bool { return strings.ContainsAny(v, "\r\n\x00") }) {
				return errors.New("header has a name or a value that HTTP does not allow")
			}
		}
	case KindTCP:
		return hostPort("tcp", d.TCP)
	case KindUDP:
		return hostPort("udp", d.UDP)
	case KindGRPC:
		addr, _ := splitGRPC(d.GRPC)
		return hostPort("grpc", addr)
	case KindH2Ping:
		return hostPort("h2ping", d.H2Ping)
	case KindOSService:
		if strings.HasPrefix(d.OSService, "-") || strings.ContainsAny(d.OSService, " \r\n\x00/") {
			return errors.New("os_service must be the name of a service")
		}
	}
	return nil
}

// splitGRPC splits a target of the form host:port/service.
func splitGRPC(target string) (addr, service string) {
	addr, service, _ = strings.Cut(target, "/")
	return addr, service
}
