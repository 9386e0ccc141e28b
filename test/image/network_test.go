//go:build image && linux

package image

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/miekg/dns"

	"lictor/test/harness"
)

// network is a bridge with a DNS server that knows the names of the running containers.
type network struct {
	t      *testing.T
	number int32
	bridge string
	names  sync.Map // address -> []string
}

var networks atomic.Int32

// gateway is the host number of the test and of its DNS server.
const gateway = 1

func newNetwork(t *testing.T) *network {
	n := &network{t: t, number: networks.Add(1)}
	n.bridge = fmt.Sprint("br", n.number)
	n.ip("link add %s address %s up type bridge", n.bridge, macAddress(gateway))
	n.ip("addr add %s/24 dev %s", n.address(gateway), n.bridge)
	conn, err := net.ListenPacket("udp", n.address(gateway)+":53")
	harness.Must(t, err)
	t.Cleanup(func() { conn.Close() })
	go dns.ActivateAndServe(nil, conn, n)
	return n
}

func (n *network) address(hostNumber int) string {
	return fmt.Sprintf("172.%d.%d.%d", 18+n.number/256, n.number%256, hostNumber)
}

// macAddress follows from the IP address, so ARP caches stay right when another container gets the address.
func macAddress(hostNumber int) string { return fmt.Sprintf("02:42:00:00:00:%02x", hostNumber) }

func (n *network) ip(format string, args ...any) {
	n.t.Helper()
	host(n.t, strings.Fields("ip "+fmt.Sprintf(format, args...))...)
}

// attach makes the network namespace id, whose eth0 is on the bridge.
func (n *network) attach(id string, hostNumber int, names ...string) (detach func()) {
	addr := n.address(hostNumber)
	n.ip("netns add %s", id)
	n.ip("link add v%s master %s up type veth peer name eth0 address %s netns %[1]s", id, n.bridge, macAddress(hostNumber))
	n.ip("-n %s addr add %s/24 dev eth0", id, addr)
	n.ip("-n %s link set eth0 addrgenmode none", id)
	n.ip("-n %s link set eth0 up", id)
	n.ip("-n %s link set lo up", id)
	n.ip("-n %s route add default via %s", id, n.address(gateway))
	n.names.Store(addr, names)
	return func() {
		n.names.Delete(addr)
		n.ip("link del v%s", id)
		n.ip("netns del %s", id)
	}
}

func (n *network) ServeDNS(w dns.ResponseWriter, query *dns.Msg) {
	q := query.Question[0]
	reply := new(dns.Msg).SetRcode(query, dns.RcodeNameError)
	reply.RecursionAvailable = true
	for addr, names := range n.names.Range {
		if !slices.Contains(names.([]string), strings.TrimSuffix(q.Name, ".")) {
			continue
		}
		reply.Rcode = dns.RcodeSuccess
		if q.Qtype == dns.TypeA {
			header := dns.RR_Header{Name: q.Name, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: 600}
			reply.Answer = append(reply.Answer, &dns.A{Hdr: header, A: net.ParseIP(addr.(string))})
		}
	}
	w.WriteMsg(reply)
}
