package consul

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"lictor/test/harness"
)

// twoServers starts a cluster of Consul and one of Lictor, with one server each.
func twoServers(t *testing.T, conf keys) (theirs, ours *harness.Agent) {
	var servers []*harness.Agent
	for _, program := range []string{Find(t).Program, ""} {
		c := harness.NewChecked(t)
		s := c.AddServer("s1")
		Configure(s, program, "dc1", false)
		s.Set(conf)
		harness.Must(t, Start(c))
		servers = append(servers, s)
	}
	return servers[0], servers[1]
}

// Lictor serves a gauge under each name that Consul has for it, with or without the host name.
func TestNamesOfGauges(t *testing.T) {
	t.Parallel()
	gauge := regexp.MustCompile(`consul[\w.-]*runtime[._]alloc_bytes`)
	for name, tt := range map[string]struct {
		telemetry keys
		query     string
	}{
		"no receiver":        {keys{}, ""},
		"disable_hostname":   {keys{"disable_hostname": true}, ""},
		"an allowed prefix":  {keys{"filter_default": false, "prefix_filter": []string{"+consul.runtime"}}, ""},
		"JSON with receiver": {keys{"prometheus_retention_time": "1m"}, ""},
		"Prometheus":         {keys{"prometheus_retention_time": "1m"}, "?format=prometheus"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			theirs, ours := twoServers(t, keys{"telemetry": tt.telemetry})
			namesAt := func(a *harness.Agent) (names []string) {
				harness.Await(t, "the gauge", func() error {
					body, err := a.Get("/v1/agent/metrics" + tt.query)
					if names = gauge.FindAllString(string(body), -1); len(names) == 0 {
						return fmt.Errorf("it is missing: %v", err)
					}
					return nil
				})
				return names
			}
			got := namesAt(ours)
			for _, want := range namesAt(theirs) {
				if !slices.Contains(got, want) {
					t.Errorf("Consul has %s, and Lictor %v", want, got)
				}
			}
		})
	}
}

// The DNS names of the service mesh select the native instances.
func TestNamesOfNativeInstances(t *testing.T) {
	t.Parallel()
	theirs, ours := twoServers(t, nil)
	for _, a := range []*harness.Agent{theirs, ours} {
		for i, native := range []bool{true, false} {
			_, err := a.Do("PUT", "/v1/catalog/register", fmt.Appendf(nil, `{"Node": "n%d", "Address": "192.0.2.%[1]d",
				"Service": {"Service": "web", "Port": 80, "Tags": ["v1"], "Connect": {"Native": %t}}}`, i+1, native))
			harness.Must(t, err)
		}
	}
	for name := range strings.FieldsSeq(`web.connect WEB.Connect web.connect.dc1 v1.web.connect other.web.connect
		_web._tcp.connect none.connect consul.connect`) {
		for _, qtype := range []uint16{dns.TypeA, dns.TypeSRV, dns.TypeAAAA} {
			ask := func(a *harness.Agent) string {
				m, err := dns.Exchange(new(dns.Msg).SetQuestion(name+".consul.", qtype), a.IP+":8600")
				harness.Must(t, err)
				return fmt.Sprint(dns.RcodeToString[m.Rcode], m.Answer)
			}
			if got, want := ask(ours), ask(theirs); got != want {
				t.Errorf("%s %s: %s, and Consul has %s", name, dns.TypeToString[qtype], got, want)
			}
		}
	}
}
