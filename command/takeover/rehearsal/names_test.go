package rehearsal

import (
	"fmt"
	"strings"
	"testing"

	"lictor/agent/acl"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// The rehearsal names what the next certificate of the client c1 would lose, and nothing that it would keep.
func TestOmittedNames(t *testing.T) {
	t.Parallel()
	const names, ips = `"AutoEncryptDNSSAN": `, `"AutoEncryptIPSAN": `
	permissive := func(c *consulCluster) { c.defaultPolicy = acl.Write }
	withoutACLs := func(c *consulCluster) {
		c.answers["/v1/agent/members"] = strings.ReplaceAll(c.answers["/v1/agent/members"], `"acls": "1"`, `"acls": "0"`)
	}
	for name, test := range map[string]struct {
		settings  string
		change    func(*consulCluster)
		key, says string
	}{
		"its own names":     {settings: names + `["c1.example.com", "c1.node.consul", "localhost"], ` + ips + `["192.0.2.2", "198.51.100.1"]`},
		"a service":         {names + `["consul.service.consul"]`, nil, keyDNSNames, `if the agent's token lacks service:write on "consul"`},
		"a permitted one":   {settings: names + `["consul.service.consul"]`, change: permissive},
		"without ACLs":      {settings: names + `["consul.service.consul"]`, change: withoutACLs},
		"a wildcard":        {names + `["*.example.com"]`, withoutACLs, keyDNSNames, `"*.example.com": its next certificate would lack that name`},
		"another member":    {names + `["s1.example.com"]`, nil, keyDNSNames, "because it is the name of the live member s1"},
		"another's address": {ips + `["192.0.2.3"]`, nil, keyIPs, "because it is the address of the live member c2"},
		"auto_config":       {`"AutoConfig": {"Enabled": true, "DNSSANs": ["c1.example.com", "*.example.com"]}`, nil, "auto_config.dns_sans", "*.example.com"},
		"the servers' name": {names + `["server.dc1.consul"]`, nil, keyDNSNames, "no certificate while it runs Consul"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newConsulCluster(t)
			c.shown["c1"] = `"Datacenter": "dc1", "DNSDomain": "consul.", "AutoEncryptTLS": true, "CAFile": "ca.pem", ` + test.settings
			if test.change != nil {
				test.change(c)
			}
			var got []string
			for _, s := range c.compare("http", Options{}).Settings {
				if strings.Contains(s.Key, "_san") {
					got = append(got, fmt.Sprint(s.Key, " ", s.Agents, " ", s.Stops))
					if !strings.Contains(s.Effect, test.says) {
						t.Errorf("the effect is %q, want %q in it", s.Effect, test.says)
					}
				}
			}
			if want := test.key + " [c1] true"; strings.Join(got, "\n") != want && (test.key != "" || got != nil) {
				t.Errorf("got %q, want the key %q", got, test.key)
			}
		})
	}
}

// If the command can read a client's files, the token in them decides.
func TestRightsOfAClient(t *testing.T) {
	t.Parallel()
	c := newConsulCluster(t)
	token := &wire.ACLToken{AccessorID: "a", SecretID: "known"}
	token.ServiceIdentities = []*wire.ACLServiceIdentity{{ServiceName: "web"}}
	if err := c.machine.State().ACLTokenSet(c.index+1, &state.ACLTokenSetRequest{Tokens: []*wire.ACLToken{token}}); err != nil {
		t.Fatal(err)
	}
	getStandby := func() (*standby, error) { return &standby{state: c.machine.State()}, nil }
	for secret, want := range map[string]bool{"known": true, "deleted": false, "": false} {
		rights, areKnown := agentRights(t.Context(), &agent{tokenSecret: secret}, getStandby, acl.Deny)
		if mayWrite := rights.May(acl.Service, "web", acl.Write); areKnown != want || mayWrite != want {
			t.Errorf("the token %q is known: %t, and may write the service: %t; want %t", secret, areKnown, mayWrite, want)
		}
	}
}
