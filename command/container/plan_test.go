package container

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"
)

func TestPlans(t *testing.T) {
	const (
		agent   = "consul agent -data-dir=/consul/data -config-dir=/consul/config"
		folders = " [/consul/data /consul/config /var/lib/lictor-backups]"
	)
	for _, c := range []struct {
		isRoot                   bool
		variables, command, want string
	}{
		{false, "", "agent -dev", agent + " -dev"},
		{false, "", "consul agent -data-dir=/x", agent + " -data-dir=/x"},
		{false, "", "agent -config-dir /consul/config/", "consul agent -data-dir=/consul/data -config-dir /consul/config/"},
		{false, "", "agent -config-dir=/more", agent + " -config-dir=/more"},
		{false, "", "-server", agent + " -server"},
		{false, "", "-v", "consul -v"},
		{false, "", "", "consul"},
		{false, "CONSUL_DATA_DIR=/d CONSUL_CONFIG_DIR=/c", "lictor agent", "lictor agent -data-dir=/d -config-dir=/c"},
		{false, "CONSUL_DATA_DIR= CONSUL_BIND_INTERFACE=", "agent", agent},
		{false, "CONSUL_BIND_INTERFACE=both CONSUL_CLIENT_INTERFACE=six", "agent -ui", agent + " -bind=10.0.0.2 -client=fd00::2 -ui"},
		{false, "CONSUL_BIND_INTERFACE=down", "agent", `CONSUL_BIND_INTERFACE: the network interface "down" has no address`},
		{false, "CONSUL_CLIENT_INTERFACE=eth9", "agent", "CONSUL_CLIENT_INTERFACE: unknown"},
		{false, "CONSUL_CLIENT_INTERFACE=eth9", "members", "consul members"},
		{true, "", "agent", agent + " as 100:1000" + folders},
		{true, "CONSUL_UID=7 CONSUL_GID=8", "members", "consul members as 7:8 []"},
		{true, "CONSUL_GID=-1", "agent", `CONSUL_GID must be a number such as 1000, not "-1"`},
		{true, "CONSUL_ALLOW_PRIVILEGED_PORTS=", "agent", agent + " as 100:1000" + folders + " with low ports"},
		{true, "CONSUL_DISABLE_PERM_MGMT=", "agent", agent},
		{true, "", "sh agent", "sh agent"},
	} {
		s := surroundings{
			isRoot:    c.isRoot,
			isCommand: func(word string) bool { return word == "agent" || word == "members" || word == "-v" },
			addrsOf:   fakeAddrs,
			lookupEnv: func(name string) (string, bool) {
				for v := range strings.FieldsSeq(c.variables) {
					if value, ok := strings.CutPrefix(v, name+"="); ok {
						return value, true
					}
				}
				return "", false
			},
		}
		if got := describe(s.plan(strings.Fields(c.command))); got != c.want {
			t.Errorf("%s %s:\n got %s\nwant %s", c.variables, c.command, got, c.want)
		}
	}
}

func describe(p plan, err error) string {
	if err != nil {
		return err.Error()
	}
	text := strings.Join(p.args, " ")
	if p.user != nil {
		text += fmt.Sprintf(" as %d:%d %v", p.user.uid, p.user.gid, p.folders)
	}
	if p.privilegedPorts {
		text += " with low ports"
	}
	return text
}

func fakeAddrs(name string) (addrs []netip.Addr, _ error) {
	list, ok := map[string]string{"both": "fd00::2 10.0.0.2", "six": "fe80::1 fd00::2", "down": ""}[name]
	if !ok {
		return nil, errors.New("unknown")
	}
	for a := range strings.FieldsSeq(list) {
		addrs = append(addrs, netip.MustParseAddr(a))
	}
	return addrs, nil
}
