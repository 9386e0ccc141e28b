package dns

import (
	"encoding/hex"
	"net/netip"
	"slices"
	"strings"

	"lictor/rpc/wire"
)

// This file parses the names in our zones, such as v2.web.service.dc1.consul. A keyword (service) gives the form of the name. The
// labels before the keyword are the prefix, and name the object. The labels between the keyword and the domain are the suffix. As usual
// in DNS, a.b.consul is "below" b.consul.

// form is the kind of a name below the domain: what it asks for.
type form uint8

const (
	formNone    form = iota // not a valid name
	formSuffix              // service, dc1, _tcp: only the suffix of other names, without records of its own
	formNode                // <node>.node
	formService             // [<tag>.]<service>.service, _<service>._<tag>.service, <service>.connect
	formAddr                // <hex>.addr
	formVirtual             // <service>.virtual: a name of a service mesh, which exists and has no records
	formIngress             // <service>.ingress: a name of a service mesh, which does not exist
	formQuery               // <query>.query, _<query>._<anything>.query
)

// keywords are the labels that decide the form of a name. If a name has several, the
// rightmost keyword decides.
var keywords = map[string]form{
	"node": formNode, "service": formService, "addr": formAddr, "virtual": formVirtual,
	"connect": formService, "ingress": formIngress, "query": formQuery,
}

// name is a parsed name below the domain. Its texts are in lower case.
type name struct {
	form form
	text string // name of the node, service or prepared query
	tag  string // "" for any tag
	port string // name of one of the service's ports; "" for its main port
	// nativeOnly selects the instances that take part in a service mesh without a proxy: web.connect.
	nativeOnly bool
	// srvOnly means that the name has only SRV records: _web._tcp without the label "service".
	srvOnly bool
	// mayHaveNamesBelow means that names below this one can exist even if it does not: _tcp.service.
	mayHaveNamesBelow bool
	dc                string // "" for the datacenter of this agent
	addr              netip.Addr
}

// parseName parses the labels of a name, without those of the domain. They are unescaped
// and in lower case.
func parseName(labels []string) name {
	keywordAt := -1
	var f form
	for i, l := range slices.Backward(labels) {
		if k, ok := keywords[l]; ok {
			keywordAt, f = i, k
			break
		}
	}
	// Without a keyword, the name is either a service in the form of RFC 2782, such as _web._tcp, or only the suffix of other names.
	if keywordAt < 0 {
		if len(labels) >= 2 && underscored(labels[:2]) {
			n := rfc2782(labels[:2], labels[2:])
			n.srvOnly = n.form != formNone
			return n
		}
		if len(labels) > 0 && underscored(labels[:1]) {
			labels = labels[1:] // _tcp, above _web._tcp
		}
		return suffixName(labels)
	}
	prefix, suffix := labels[:keywordAt], labels[keywordAt+1:]
	if len(prefix) == 0 {
		return suffixName(suffix)
	}
	mayHaveNamesBelow := len(prefix) == 1 && underscored(prefix) // such as _tcp.service, above _web._tcp.service
	switch f {
	case formService:
		last := len(prefix) - 1
		if labels[keywordAt] == "connect" { // as in Consul, labels before the service are no tag
			return withSuffix(name{form: f, text: prefix[last], nativeOnly: true}, suffix)
		}
		if len(prefix) == 2 && underscored(prefix) {
			return rfc2782(prefix, suffix)
		}
		return withSuffix(name{form: f, text: prefix[last], tag: strings.Join(prefix[:last], "."), mayHaveNamesBelow: mayHaveNamesBelow}, suffix)
	case formAddr:
		addr, ok := hexAddr(prefix)
		if !ok {
			return name{}
		}
		return withSuffix(name{form: f, addr: addr}, suffix)
	case formQuery:
		if len(suffix) > 1 {
			return name{} // a prepared query accepts "dc2", but not "dc2.dc"
		}
		if len(prefix) == 2 && underscored(prefix) {
			return withSuffix(name{form: f, text: prefix[0][1:]}, suffix)
		}
		return withSuffix(name{form: f, text: strings.Join(prefix, "."), mayHaveNamesBelow: mayHaveNamesBelow}, suffix)
	default:
		return withSuffix(name{form: f, text: strings.Join(prefix, ".")}, suffix)
	}
}

// suffixName parses a name that is only the suffix of other names. The suffix is a datacenter, or pairs as in withSuffix. The first
// pair may lack its value: dc.consul is the parent of dc2.dc.consul. suffixName then fills in a valid value.
func suffixName(suffix []string) name {
	if len(suffix)%2 != 0 {
		switch suffix[0] {
		case "dc":
			suffix = append([]string{""}, suffix...)
		case "ns", "ap":
			suffix = append([]string{"default"}, suffix...)
		}
	}
	return withSuffix(name{form: formSuffix}, suffix)
}

// underscored reports whether all labels consist of an underscore and a name.
func underscored(labels []string) bool {
	return !slices.ContainsFunc(labels, func(l string) bool { return len(l) < 2 || l[0] != '_' })
}

// rfc2782 returns the name for a pair of labels such as _web._tcp. The protocol _tcp
// stands for all instances. Any other protocol is a tag.
func rfc2782(pair, suffix []string) name {
	n := name{form: formService, text: pair[0][1:], tag: pair[1][1:]}
	if n.tag == "tcp" {
		n.tag = ""
	}
	return withSuffix(n, suffix)
}

// withSuffix adds the labels between the keyword and the domain to n: a datacenter, or
// pairs of a value and its kind, such as dc2.dc, http.port or default.ns. It returns a
// name of formNone if the suffix is invalid or not supported.
func withSuffix(n name, suffix []string) name {
	switch {
	case len(suffix) == 0:
		return n
	case len(suffix) == 1:
		n.dc = suffix[0]
		return n
	case len(suffix)%2 != 0:
		return name{}
	}
	seen := map[string]bool{}
	for i := 0; i < len(suffix); i += 2 {
		value, kind := suffix[i], suffix[i+1]
		if seen[kind] {
			return name{}
		}
		seen[kind] = true
		switch {
		case kind == "dc":
			n.dc = value
		case kind == "port" && n.form == formService:
			n.port = value
		case kind == "ns" && value == "default", kind == "ap" && value == "default": // the only namespace and the only partition
		default: // peers, sameness groups and unknown kinds
			return name{}
		}
	}
	return n
}

// hexAddr parses the labels before "addr", which must be one label with an IP address in hexadecimal digits.
func hexAddr(labels []string) (netip.Addr, bool) {
	const ipv4Digits, ipv6Digits = 8, 32
	if len(labels) != 1 {
		return netip.Addr{}, false
	}
	if n := len(labels[0]); n != ipv4Digits && n != ipv6Digits {
		return netip.Addr{}, false
	}
	b, err := hex.DecodeString(labels[0])
	if err != nil {
		return netip.Addr{}, false
	}
	return netip.AddrFromSlice(b)
}

// lower returns s with the letters A to Z in lower case. Other bytes stay as they are.
func lower(s string) string {
	if !strings.ContainsFunc(s, func(r rune) bool { return 'A' <= r && r <= 'Z' }) {
		return s
	}
	b := []byte(s)
	for i, c := range b {
		if 'A' <= c && c <= 'Z' {
			b[i] += 'a' - 'A'
		}
	}
	return string(b)
}

// trimZone returns the part of a name before the zone, without the dot between them. ok
// is false if the name is not in the zone. Both arguments are in lower case.
func trimZone(qname, zone string) (rest string, ok bool) {
	if qname == zone {
		return "", true
	}
	rest, ok = strings.CutSuffix(qname, "."+zone)
	// A dot after an odd number of backslashes is part of a label.
	return rest, ok && (len(rest)-len(strings.TrimRight(rest, `\`)))%2 == 0
}

// splitLabels splits the result of trimZone into unescaped labels. It returns false for
// control characters, which no name in the catalog can have.
func splitLabels(rest string) ([]string, bool) {
	if rest == "" {
		return nil, true
	}
	if !strings.Contains(rest, `\`) {
		return strings.Split(rest, "."), true
	}
	var labels []string
	for packed := packName(rest + "."); len(packed) > 1; packed = packed[1+packed[0]:] {
		labels = append(labels, string(packed[1:1+packed[0]]))
	}
	return labels, len(labels) > 0 && wire.PlainName(strings.Join(labels, "."))
}
