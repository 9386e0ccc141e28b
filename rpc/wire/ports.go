package wire

import (
	"errors"
	"slices"
	"strings"
)

// ServicePort is one of several ports of an instance.
type ServicePort struct {
	Name    string
	Port    int
	Default bool
}

// MainPort returns the port for callers that know only one: Port, or else the default one of Ports.
func (s *NodeService) MainPort() int { return mainPort(s.Port, s.Ports) }

// MainPort is like NodeService.MainPort.
func (s *ServiceNode) MainPort() int { return mainPort(s.ServicePort, s.ServicePorts) }

// PortsDisagree reports whether the service has a Port, and another default one in Ports. The two fields exclude each other, but a client
// may send back an answer, which has the default port in both.
func (s *NodeService) PortsDisagree() bool {
	return len(s.Ports) > 0 && s.MainPort() != mainPort(0, s.Ports)
}

func mainPort(port int, ports []ServicePort) int {
	if port != 0 {
		return port
	}
	for _, p := range ports {
		if p.Default {
			return p.Port
		}
	}
	return 0
}

// CheckPorts returns an error unless each port has a number and a name of its own, and one is the default.
func CheckPorts(ports []ServicePort) error {
	names := map[string]bool{}
	for _, p := range ports {
		switch {
		case strings.TrimSpace(p.Name) == "":
			return errors.New("Ports.Name cannot be empty")
		case p.Port <= 0:
			return errors.New("Ports.Port must be non-zero")
		case names[p.Name]:
			return errors.New("Ports.Name has to be unique")
		}
		names[p.Name] = true
	}
	isDefault := func(p ServicePort) bool { return p.Default }
	switch first := slices.IndexFunc(ports, isDefault); {
	case len(ports) == 0:
	case first < 0:
		return errors.New("one of the Ports must be marked as Default")
	case slices.ContainsFunc(ports[first+1:], isDefault):
		return errors.New("only one port can be marked as default")
	}
	return nil
}
