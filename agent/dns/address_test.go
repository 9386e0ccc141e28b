package dns

import (
	"fmt"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"lictor/rpc/wire"
)

// addressCases have the addresses of a node at 10.1.0.9 and of its service. local and translated are the answers for A, AAAA and ANY,
// without and with translation. An empty translated means the same as local. Consul gives these answers, except in the last group.
var addressCases = []struct{ nodeTags, address, serviceTags, local, translated string }{
	{"", "", "", "10.1.0.9 - 10.1.0.9", ""},
	{"lan 10.1.0.1", "", "", "10.1.0.9 - 10.1.0.9", ""},
	{"lan_ipv4 10.1.0.4", "", "", "10.1.0.4 - 10.1.0.4", ""},
	{"lan_ipv6 fd01::6", "", "", "10.1.0.9 fd01::6 fd01::6", ""},
	{"wan 192.0.2.1", "", "", "10.1.0.9 - 10.1.0.9", "192.0.2.1 - 192.0.2.1"},
	{"wan 2001:db8::1", "", "", "10.1.0.9 - 10.1.0.9", "- 2001:db8::1 2001:db8::1"},
	{"wan 192.0.2.1 wan_ipv4 192.0.2.4", "", "", "10.1.0.9 - 10.1.0.9", "192.0.2.4 - 192.0.2.4"},
	{"lan_ipv4 10.1.0.4 wan_ipv6 2001:db8::6", "", "", "10.1.0.4 - 10.1.0.4", "10.1.0.4 2001:db8::6 2001:db8::6"},

	{"", "", "lan 10.2.0.1", "10.1.0.9 - 10.1.0.9", ""},
	{"", "", "lan_ipv4 10.2.0.4", "10.2.0.4 - 10.2.0.4", ""},
	{"", "", "lan_ipv6 fd02::6", "10.1.0.9 fd02::6 fd02::6", ""},
	{"", "", "lan_ipv4 10.2.0.4 lan_ipv6 fd02::6", "10.2.0.4 fd02::6 fd02::6", ""},
	{"", "", "lan_ipv6 h.test", "10.1.0.9 h.test. h.test.", ""},
	{"", "", "wan h.test", "10.1.0.9 - 10.1.0.9", "h.test. h.test. h.test."},
	{"", "", "wan_ipv4 192.0.2.4", "10.1.0.9 - 10.1.0.9", "192.0.2.4 - 192.0.2.4"},
	{"", "", "wan_ipv6 2001:db8::6", "10.1.0.9 - 10.1.0.9", "10.1.0.9 2001:db8::6 2001:db8::6"},
	{"", "", "lan_ipv4 10.2.0.4 wan_ipv6 2001:db8::6", "10.2.0.4 - 10.2.0.4", "10.2.0.4 2001:db8::6 2001:db8::6"},
	{"lan_ipv6 fd01::6", "", "lan_ipv4 10.2.0.4", "10.2.0.4 fd01::6 10.2.0.4", ""},
	{"lan_ipv6 fd01::6", "", "wan 192.0.2.1", "10.1.0.9 fd01::6 fd01::6", "192.0.2.1 - 192.0.2.1"},

	{"lan_ipv6 fd01::6 wan 192.0.2.1", "10.2.0.9", "", "10.2.0.9 - 10.2.0.9", ""},
	{"", "fd02::9", "", "- fd02::9 fd02::9", ""},
	{"", "10.2.0.9", "lan_ipv6 fd02::6", "10.2.0.9 fd02::6 fd02::6", ""},
	{"", "10.2.0.9", "lan_ipv6 h.test", "10.2.0.9 h.test. h.test.", ""},
	{"", "h.test", "lan_ipv4 10.2.0.4", "10.2.0.4 h.test. 10.2.0.4", ""},
	{"", "10.2.0.9", "wan 192.0.2.1 wan_ipv6 2001:db8::6", "10.2.0.9 - 10.2.0.9", "192.0.2.1 2001:db8::6 2001:db8::6"},

	// See test/consul/differences.md.
	{"lan_ipv6 fd01::6 wan 192.0.2.1", "", "", "10.1.0.9 fd01::6 fd01::6", "192.0.2.1 - 192.0.2.1"},
	{"", "", "lan_ipv4 10.2.0.4 wan 192.0.2.1", "10.2.0.4 - 10.2.0.4", "192.0.2.1 - 192.0.2.1"},
	{"", "", "lan_ipv6 fd02::6 wan_ipv4 192.0.2.4", "10.1.0.9 fd02::6 fd02::6", "192.0.2.4 fd02::6 192.0.2.4"},
	{"", "10.2.0.9", "wan 192.0.2.1 wan_ipv4 10.2.0.9", "10.2.0.9 - 10.2.0.9", "192.0.2.1 - 192.0.2.1"},
	{"", "", "lan_ipv4 h.test", "h.test. h.test. h.test.", ""},
	{"", "", "lan_ipv4 fd02::6 lan_ipv6 10.2.0.4", "10.1.0.9 - 10.1.0.9", ""},
	{"", "10.2.0.9", "lan_ipv4 10.2.0.4:80", "10.2.0.9 - 10.2.0.9", ""},
}

func TestEachQuestionChoosesTheSameAddress(t *testing.T) {
	c := newCatalog(false)
	c.queries = map[string]*wire.PreparedQueryExecuteResponse{}
	for i, row := range addressCases {
		name := fmt.Sprint("case", i)
		c.node(name, "10.1.0.9", nil, strings.Fields(row.nodeTags)...)
		c.service(name, name, 80, withAddress(row.address), func(in *wire.CheckServiceNode) {
			in.Service.TaggedAddresses = map[string]wire.ServiceAddress{}
			for tag, address := range pairs(strings.Fields(row.serviceTags)) {
				in.Service.TaggedAddresses[tag] = wire.ServiceAddress{Address: address}
			}
			c.queries[name] = &wire.PreparedQueryExecuteResponse{Nodes: []wire.CheckServiceNode{*in}}
		})
	}
	for _, way := range []struct {
		dc                  string
		setting, translates bool
	}{{"dc1", true, false}, {"dc2", false, false}, {"dc2", true, true}} {
		r := start(t, c, func(c *Config) { c.TranslateWAN = way.setting })
		for i, row := range addressCases {
			want := strings.Fields(row.local)
			if way.translates && row.translated != "" {
				want = strings.Fields(row.translated)
			}
			byType := map[uint16]string{dns.TypeA: want[0], dns.TypeAAAA: want[1], dns.TypeANY: want[2], dns.TypeSRV: want[2]}
			for qtype, want := range byType {
				forms := []string{"service", "query"}
				if row.address == "" && row.serviceTags == "" && qtype != dns.TypeSRV {
					forms = append(forms, "node")
				}
				for _, form := range forms {
					if got := lastAddress(r.get(fmt.Sprintf("case%d.%s.%s.consul.", i, form, way.dc), qtype)); got != want {
						t.Errorf("%q, %+v, %s %s: got %s, want %s", row, way, form, dns.Type(qtype), got, want)
					}
				}
			}
		}
	}
}

// lastAddress returns the address or the host name in the last record of a message, or "-" if it has no answer.
func lastAddress(m *dns.Msg) string {
	words := strings.Fields("- " + strings.Join(texts(append(m.Answer, m.Extra...)), " "))
	return words[len(words)-1]
}
