package dns_test

import (
	"errors"
	"fmt"
	"net"
	"os/exec"
	"testing"

	"github.com/miekg/dns"

	"lictor/test/harness"
)

// A resolver on another machine gets the size that it offers. Only a public address has a budget, which neither TCP nor a cookie needs.
func TestCallersOnOtherMachines(t *testing.T) {
	t.Parallel()
	c := harness.NewNetwork(t, t.TempDir())
	a := c.AddServer("s1")
	start(t, c, keys{"bootstrap": true})
	p := &place{connect(t, a), a, c, "dc1", ".consul."}
	p.ready(t, 1)
	const instances = 100
	for i := range instances {
		p.register(t, instance{node: fmt.Sprintf("n%d", i), addr: fmt.Sprintf("10.6.0.%d", i+1), name: "big", port: 1})
	}
	ip := func(args ...string) {
		t.Helper()
		if out, err := exec.Command("ip", args...).CombinedOutput(); err != nil {
			t.Fatalf("ip %q: %v: %s", args, err, out)
		}
	}
	private, public, link := c.IP(254), "203.0.113.7", a.Link()
	ip("addr", "add", public+"/32", "dev", link.Port)
	ip("-n", link.Namespace, "route", "add", public, "via", private)

	ask := func(from net.Addr, options ...dns.EDNS0) *dns.Msg {
		t.Helper()
		m := edns(question("big.service.consul.", dns.TypeSRV), 8192)
		m.IsEdns0().Option = options
		client := dns.Client{Net: from.Network(), Timeout: patience, Dialer: &net.Dialer{LocalAddr: from}}
		r, _, err := client.Exchange(m, a.Addr(dnsPort))
		harness.Must(t, err)
		if isEmptied := r.Truncated && len(r.Answer) == 0; len(r.Answer) != instances && !isEmptied {
			t.Fatalf("%s gets %d of %d instances", from, len(r.Answer), instances)
		}
		return r
	}
	// askOften asks for several times the budget, and returns an error if an answer is empty.
	askOften := func(from net.Addr, options ...dns.EDNS0) error {
		t.Helper()
		for i := range 200 {
			if ask(from, options...).Truncated {
				return fmt.Errorf("answer %d to %s is empty", i, from)
			}
		}
		return nil
	}
	overUDP := func(addr string) net.Addr { return &net.UDPAddr{IP: net.ParseIP(addr)} }

	harness.Must(t, askOften(overUDP(private)))
	if ask(overUDP(public)).Truncated {
		t.Error("the first answer to a public address is empty")
	}
	harness.Await(t, "the end of the budget", func() error {
		if askOften(overUDP(public)) == nil {
			return errors.New("all answers are complete")
		}
		return nil
	})
	if ask(&net.TCPAddr{IP: net.ParseIP(public)}).Truncated {
		t.Error("TCP has a budget")
	}
	cookie := ask(overUDP(public), &dns.EDNS0_COOKIE{Code: dns.EDNS0COOKIE, Cookie: "0123456789abcdef"}).IsEdns0().Option
	harness.Must(t, askOften(overUDP(public), cookie...))
	ip("-n", link.Namespace, "addr", "add", "203.0.113.1/24", "dev", link.Device)
	harness.Await(t, "the agent to notice its new network", func() error { return askOften(overUDP(public)) })
}
