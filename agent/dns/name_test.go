package dns

import (
	"net/netip"
	"strings"
	"testing"
	"time"
)

func TestNames(t *testing.T) {
	t.Parallel()
	none := name{}
	svc := func(text, tag, dc string) name { return name{form: formService, text: text, tag: tag, dc: dc} }
	srv := func(tag, dc string) name {
		return name{form: formService, text: "web", tag: tag, dc: dc, srvOnly: true}
	}
	node := func(text, dc string) name { return name{form: formNode, text: text, dc: dc} }
	parent := func(dc string) name { return name{form: formSuffix, dc: dc} }
	v4, v6 := netip.MustParseAddr("10.9.9.9"), netip.MustParseAddr("fd00::1")
	for _, tc := range []struct {
		name string
		want name
	}{
		{"w1.node", node("w1", "")},
		{"w1.node.dc2", node("w1", "dc2")},
		{"w1.node.dc2.dc", node("w1", "dc2")},
		{"a.b.node", node("a.b", "")},
		{"web.service.node", node("web.service", "")},
		{"foo.bar", none},

		{"", parent("")},
		{"node", parent("")},
		{"service.dc2", parent("dc2")},
		{"node.dc2.dc", parent("dc2")},
		{"dc2", parent("dc2")},
		{"dc2.dc", parent("dc2")},
		{"dc", parent("")},
		{"ns", parent("")},
		{"default.ns", parent("")},
		{"ns.default.ap", parent("")},
		{"other.ns", none},
		{"peer.dc2.dc", none},
		{"_tcp", parent("")},
		{"_tcp.dc2", parent("dc2")},
		{"_tcp.service", name{form: formService, text: "_tcp", mayHaveNamesBelow: true}},
		{"_tcp.query.dc1", name{form: formQuery, text: "_tcp", dc: "dc1", mayHaveNamesBelow: true}},

		{"web.service", svc("web", "", "")},
		{"web.service.dc2", svc("web", "", "dc2")},
		{"web.service.dc2.dc", svc("web", "", "dc2")},
		{"v1.2.web.service", svc("web", "v1.2", "")},
		{"node.service", svc("node", "", "")},
		{"query.service", svc("query", "", "")},
		{"service.service", svc("service", "", "")},
		{"w1.node.service", svc("node", "w1", "")},
		{"web.service.a.b", none},
		{"web.service.a.b.c", none},
		{"web.service.default.ns.dc2.dc", svc("web", "", "dc2")},
		{"web.service.default.ns.default.ap", svc("web", "", "")},
		{"web.service.other.ns", none},
		{"web.service.default.ns.default.ns", none},
		{"web.service.east.peer", none},
		{"web.service.all.sg", none},

		{"_web._tcp.service", svc("web", "", "")},
		{"_web._udp.service", svc("web", "udp", "")},
		{"_web._v1.service.dc2", svc("web", "v1", "dc2")},
		{"_web._tcp", srv("", "")},
		{"_web._v1.dc2", srv("v1", "dc2")},
		{"_web._tcp.dc2.dc", srv("", "dc2")},
		{"_web._tcp.a.b", none},
		{"_._tcp", none},
		{"_web.tcp.service", svc("tcp", "_web", "")},
		{"x._web._tcp.service", svc("_tcp", "x._web", "")},
		{"a_b.service", svc("a_b", "", "")},

		{"0a090909.addr", name{form: formAddr, addr: v4}},
		{"0a090909.addr.dc7", name{form: formAddr, addr: v4, dc: "dc7"}},
		{"fd000000000000000000000000000001.addr", name{form: formAddr, addr: v6}},
		{"a.b.addr", none},
		{"0a0909.addr", none},
		{"0a09090x.addr", none},

		{"web.virtual", name{form: formVirtual, text: "web"}},
		{"web.connect", name{form: formService, text: "web", nativeOnly: true}},
		{"v1.web.connect.dc2", name{form: formService, text: "web", nativeOnly: true, dc: "dc2"}},
		{"web.ingress", name{form: formIngress, text: "web"}},
		{"geo.query", name{form: formQuery, text: "geo"}},
		{"a.b.query.dc1", name{form: formQuery, text: "a.b", dc: "dc1"}},
		{"_geo._tcp.query", name{form: formQuery, text: "geo"}},
		{"_geo._anything.query.dc1", name{form: formQuery, text: "geo", dc: "dc1"}},
		{"web.service.query", name{form: formQuery, text: "web.service"}},
		{"geo.query.dc1.dc", none},
	} {
		labels, ok := splitLabels(tc.name)
		if !ok {
			t.Errorf("%s: not taken for labels", tc.name)
		}
		if got := parseName(labels); got != tc.want {
			t.Errorf("%s: %+v, want %+v", tc.name, got, tc.want)
		}
	}
}

func TestLabels(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name, zone string
		ok         bool
		want       string
	}{
		{"consul.", "consul.", true, ""},
		{"web.service.consul.", "consul.", true, "web|service"},
		{"xconsul.", "consul.", false, ""},
		{`web\.consul.`, "consul.", false, ""},
		{`web\\.consul.`, "consul.", true, `web\`},
		{`a\.b.service.consul.`, "consul.", true, "a.b|service"},
		{`a\032b.consul.`, "consul.", true, "a b"},
		{`a\000b.consul.`, "consul.", true, "!"},
		{"consul.example.", "consul.", false, ""},
		{"a.consul.example.", "consul.example.", true, "a"},
	} {
		rest, ok := trimZone(tc.name, tc.zone)
		if ok != tc.ok {
			t.Errorf("%s in %s: %t", tc.name, tc.zone, ok)
		}
		if !ok {
			continue
		}
		labels, plain := splitLabels(rest)
		if got := strings.Join(labels, "|"); plain && got != tc.want || plain == (tc.want == "!") {
			t.Errorf("%s: %q %t, want %q", tc.name, got, plain, tc.want)
		}
	}
}

func TestReverseNames(t *testing.T) {
	t.Parallel()
	for name, want := range map[string]string{
		"1.0.0.10.in-addr.arpa.":                          "10.0.0.1",
		"0.0.10.in-addr.arpa.":                            "",
		"in-addr.arpa.":                                   "",
		"300.0.0.10.in-addr.arpa.":                        "",
		"x.1.0.0.10.in-addr.arpa.":                        "",
		"consul.":                                         "other",
		"10.in-addr.arpa.consul.":                         "other",
		strings.Repeat("0.", 31) + "1.ip6.arpa.":          "1000::",
		"1." + strings.Repeat("0.", 29) + "d.f.ip6.arpa.": "fd00::1",
		"1." + strings.Repeat("0.", 30) + "g.ip6.arpa.":   "",
	} {
		addr, ok := reverseAddr(name)
		got := addr.String()
		switch {
		case !ok:
			got = "other"
		case !addr.IsValid():
			got = ""
		}
		if got != want {
			t.Errorf("%s: %s, want %s", name, got, want)
		}
	}
}

func TestTTLs(t *testing.T) {
	t.Parallel()
	settings := Settings{ServiceTTL: map[string]time.Duration{"web": 10 * time.Second, "web*": 5 * time.Second, "we*": 4 * time.Second, "*": 1500 * time.Millisecond, "x": 900 * time.Millisecond}}
	for name, want := range map[string]uint32{"web": 10, "web2": 5, "wed": 4, "db": 1, "x": 0} {
		if got := settings.ttlOf(name); got != want {
			t.Errorf("%s: %d, want %d", name, got, want)
		}
	}
}

func TestAttributes(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct{ key, value, want string }{
		{"color", "blue", "color=blue"},
		{"equation", "a=4", "equation=a=4"},
		{"a=a", "true", "a`=a=true"},
		{`a\=a`, "false", "a\\`=a=false"},
		{"=", "\\=", "`==\\="},
		{"string", `"Cat"`, `string="Cat"`},
		{"string2", "`abc`", "string2=``abc``"},
		{" novalue ", "", "` novalue` ="},
		{"a b", "c d", "a b=c d"},
		{"  ", "x", "` ` =x"},
	} {
		if got := rfc1464(tc.key, tc.value); got != tc.want {
			t.Errorf("%q %q: %s, want %s", tc.key, tc.value, got, tc.want)
		}
	}
	long := strings.Repeat("x", 254) + `\` + strings.Repeat("y", 300)
	got := txtStrings(long)
	if len(got) != 3 || got[0] != long[:254]+`\\` || len(got[1]) != 255 || strings.Join(got[1:], "") != strings.Repeat("y", 300) {
		t.Errorf("%q", got)
	}
}
