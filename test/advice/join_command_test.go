package advice

import (
	"strings"
	"testing"

	"lictor/test/harness"
)

// The new machines have nothing but the token, the printed flags, and the settings that the message names.
func TestAdviceForNewMachines(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	acl := harness.Keys{"acl": harness.Keys{
		"enabled": true, "default_policy": "deny",
		"tokens": harness.Keys{"initial_management": harness.RootToken, "replication": harness.RootToken},
	}}
	secondary := harness.Keys{"datacenter": "dc2", "primary_datacenter": "dc1"}
	for name, test := range map[string]struct {
		settings, acl  harness.Keys
		serverHasFlags bool // flags are enough for a server
	}{
		"defaults":                        {nil, nil, true},
		"other names and ports":           {harness.Keys{"datacenter": "east", "domain": "example", "ports": harness.Keys{"server": 9300, "serf_lan": 9301}}, nil, true},
		"access control":                  {nil, acl, false},
		"a secondary":                     {secondary, nil, false},
		"a secondary with access control": {secondary, acl, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := harness.NewChecked(t)
			c.Token(harness.RootToken)
			token := " -token=" + harness.RootToken
			s := addConsole(t, c, "s1", test.settings, test.acl)
			s.Alone = true
			s.Set(harness.LongLease)
			s.Set(test.settings)
			if test.settings["primary_datacenter"] == nil {
				harness.Must(t, s.Start("-authority"))
			} else {
				primary := addConsole(t, c, "s0", test.acl, harness.Keys{"bootstrap": true}, harness.LongLease)
				primary.Alone = true
				harness.Must(t, primary.Start())
				harness.Must(t, s.Start("-retry-join-wan="+primary.IP, "-retry-interval-wan=500ms"))
				primary.runs("kv put -datacenter=dc2" + token + " key")
				primary.runs("secure -yes" + token)
			}
			for machine, flags := range map[string]string{"c2": "", "c3": " -node=c3", "s2": " -server -node=s2"} {
				created := s.runs("join-token create" + token + flags)
				a := addConsole(t, c, machine)
				a.Bare = true
				a.put("token", []byte(strings.Fields(created)[0]))
				args := strings.Fields(strings.NewReplacer("FILE", "token", "DIR", "data").Replace(advised(t, created, `(?:agent|:) (-.*) To revoke`)))
				if flags == "" {
					args = append(args, "-node="+machine) // in place of a host name
				}
				if hasCommand := strings.Contains(created, "lictor agent"); hasCommand != (!a.Server || test.serverHasFlags) {
					t.Errorf("%s gets the advice: %s", machine, created)
				} else if !hasCommand {
					advised(t, created, "same acl and primary_datacenter settings")
					harness.Configure(t, a.Agent, test.acl, test.settings)
					args = append(args, "-config-dir=consul.d", "-data-dir=data")
				}
				harness.Must(t, a.Start(append(args, "-bind="+a.IP, "-client="+a.IP)...))
				a.runs("kv put" + token + " key value")
				s.says("catalog nodes"+token, machine)
			}
			s.await("operator raft list-peers"+token, "list two voters", func(_ int, output string) bool { return strings.Count(output, "true") == 2 })
		})
	}
}
