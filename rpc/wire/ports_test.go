package wire_test

import (
	"testing"

	"lictor/rpc/wire"
)

func TestMainPort(t *testing.T) {
	named := []wire.ServicePort{{Name: "admin", Port: 9000}, {Name: "http", Port: 8080, Default: true}}
	for name, row := range map[string]struct {
		port  int
		ports []wire.ServicePort
		want  int
	}{
		"no port":    {0, nil, 0},
		"only Port":  {80, nil, 80},
		"only Ports": {0, named, 8080},
		"both":       {80, named, 80},
		"no default": {0, named[:1], 0},
	} {
		service := wire.NodeService{Port: row.port, MeshSettings: wire.MeshSettings{Ports: row.ports}}
		if got := service.MainPort(); got != row.want {
			t.Errorf("NodeService with %s: %d, want %d", name, got, row.want)
		}
		var node wire.ServiceNode
		node.ServicePort, node.ServicePorts = row.port, row.ports
		if got := node.MainPort(); got != row.want {
			t.Errorf("ServiceNode with %s: %d, want %d", name, got, row.want)
		}
	}
}
