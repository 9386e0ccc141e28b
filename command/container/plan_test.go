package container

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"
)

type planCase struct {
	isRoot                   bool
	variables, command, want string
}

func TestPlansOfConsulsImage(t *testing.T) {
	const (
		agent   = "consul agent -data-dir=/consul/data -config-dir=/consul/config"
		folders = " [/consul/data /consul/config /var/lib/lictor-backups]"
	)
	checkPlans(t, images["docker-entrypoint.sh"], []planCase{
		{false, "", "agent -dev", agent + " -dev"},
		{false, "", "agent -data-dir=/x", agent + " -data-dir=/x"},
		{false, "", "consul agent -config-file=/x", "consul agent -config-file=/x"},
		{false, "CONSUL_DATA_DIR=/d CONSUL_BIND_INTERFACE=both CONSUL_CLIENT_INTERFACE=six", "consul agent", "consul agent"},
		{false, "", "lictor agent", "lictor agent"},
		{false, "", "/bin/consul agent", "/bin/consul agent"},
		{false, "CONSUL_CONFIG_DIR=/full", "consul agent", "consul agent with a warning"},
		{false, "CONSUL_CONFIG_DIR=/full", "consul agent -config-file=/full/a.hcl", "consul agent -config-file=/full/a.hcl"},
		{true, "CONSUL_ALLOW_PRIVILEGED_PORTS=", "consul agent", "consul agent as 100:1000" + folders + " with low ports"},
		{false, "", "agent -config-dir /consul/config/", "consul agent -data-dir=/consul/data -config-dir /consul/config/"},
		{false, "", "agent -config-dir=/more", agent + " -config-dir=/more"},
		{false, "", "-server", agent + " -server"},
		{false, "", "-v", "consul -v"},
		{false, "", "", "consul"},
		{false, "CONSUL_DATA_DIR=/d CONSUL_CONFIG_DIR=/c", "agent", "consul agent -data-dir=/d -config-dir=/c"},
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
	})
}

func TestPlansOfLictorsImage(t *testing.T) {
	const (
		dataDirFile = "lictor agent -config-file=/usr/share/lictor/data-dir.json"
		agent       = dataDirFile + " -config-dir=/etc/lictor.d"
	)
	checkPlans(t, images["lictor-entrypoint"], []planCase{
		{false, "", "agent -server", agent + " -server"},
		{false, "", "-server", agent + " -server"},
		{false, "", "agent -config-dir=/more", agent + " -config-dir=/more"},
		{false, "", "agent -config-dir=/etc/lictor.d", agent},
		{false, "", "agent -config-file /etc/lictor.d", dataDirFile + " -config-file /etc/lictor.d"},
		{false, "", "agent -dev", "lictor agent -config-dir=/etc/lictor.d -dev"},
		{false, `CONSUL_LOCAL_CONFIG={"data_dir":"/d"}`, "agent", "lictor agent -config-dir=/etc/lictor.d"},
		{false, "CONSUL_DATA_DIR=/d CONSUL_CONFIG_DIR=/c", "agent", "lictor agent -data-dir=/d -config-dir=/c"},
		{false, "CONSUL_BIND_INTERFACE=both", "agent", agent + " -bind=10.0.0.2"},
		{false, "", "lictor agent", "lictor agent"},
		{false, "CONSUL_CONFIG_DIR=/full", "lictor agent", "lictor agent with a warning"},
		{false, "", "members", "lictor members"},
		{false, "", "", "lictor"},
		{true, "", "agent", agent},
	})
}

func checkPlans(t *testing.T, img image, cases []planCase) {
	t.Helper()
	for _, c := range cases {
		s := surroundings{
			image:     img,
			hasFiles:  func(folder string) bool { return folder == "/full" },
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
	if p.warning != "" {
		text += " with a warning"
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
