package dns_test

import (
	"bytes"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"lictor/test/harness"
)

// altDomain: the second domain is answered like the first, with names in it.
func altDomain(t *testing.T, p *place) {
	alt := func(r row) row {
		for _, s := range []*string{&r.name, &r.want} {
			*s = strings.NewReplacer("~", ".alt.example.", "%", ".dc1.alt.example.").Replace(*s)
		}
		return r
	}
	for _, r := range []row{
		{"w9.node~", "A", `w9.node~ A 10.0.0.9 + w9.node~ TXT "rack=r9"`},
		{"v1.web.service~", "SRV", `v1.web.service~ SRV 1 9 809 w9.node% + w9.node% A 10.0.0.9; w9.node% TXT "rack=r9"`},
		{"svcip.service~", "SRV", "svcip.service~ SRV 1 1 90 0a090909.addr% + 0a090909.addr% A 10.9.9.9"},
		{"0a090909.addr%", "A", "0a090909.addr% A 10.9.9.9"},
	} {
		p.check(t, "udp", alt(r))
	}
	for name, rcode := range map[string]int{"nobody.service.alt.example.": dns.RcodeNameError, "alt.example.": dns.RcodeSuccess, "foo.alt.example.": dns.RcodeNameError} {
		r := p.ask(t, name, dns.TypeA)
		if soa := typed(r.Ns, dns.TypeSOA); r.Rcode != rcode || len(r.Answer) != 0 || len(soa) != 1 || soa[0].Header().Name != "alt.example." || soa[0].(*dns.SOA).Ns != "ns.alt.example." {
			t.Errorf("%s", r)
		}
	}
	if r := p.ask(t, "other.example.", dns.TypeA); r.Rcode != dns.RcodeRefused {
		t.Errorf("%s", r)
	}
	if got := shorts(p.ask(t, "alt.example.", dns.TypeNS).Answer); !slices.Equal(got, []string{"alt.example. NS s1.node.dc1.alt.example."}) {
		t.Errorf("NS: %q", got)
	}
}

// tool skips t where a program is not installed.
func tool(t *testing.T, name, debian string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		for _, dir := range []string{"/usr/sbin", "/sbin"} {
			if p := filepath.Join(dir, name); exec.Command("test", "-x", p).Run() == nil {
				return p
			}
		}
		t.Skipf("%s is not installed (Debian: %s)", name, debian)
	}
	return path
}

// freePort returns a port on 127.0.0.1 that is free for TCP and UDP. It avoids the ephemeral range, where an outgoing connection could take
// the port first.
func freePort(t testing.TB) (port string) {
	t.Helper()
	harness.Await(t, "a free port", func() error {
		port = strconv.Itoa(20000 + rand.IntN(10000))
		tcp, err := net.Listen("tcp", "127.0.0.1:"+port)
		if err != nil {
			return err
		}
		defer tcp.Close()
		udp, err := net.ListenPacket("udp", "127.0.0.1:"+port)
		if err != nil {
			return err
		}
		return udp.Close()
	})
	return port
}

// dig asks as an operator does. It sends EDNS with a cookie unless told not to.
func dig(t *testing.T, p *place) {
	path := tool(t, "dig", "bind9-dnsutils")
	for _, c := range []struct {
		args string
		want []string // lines of +short
	}{
		{"svcip.service.consul", []string{"10.9.9.9"}},
		{"svcip.service.consul +tcp", []string{"10.9.9.9"}},
		{"svcip.service.consul +noedns", []string{"10.9.9.9"}},
		{"svcip.service.consul +dnssec", []string{"10.9.9.9"}},
		{"svcip.service.consul +bufsize=512 +ignore", []string{"10.9.9.9"}},
		{"svcip.service.consul +subnet=192.0.2.0/24", []string{"10.9.9.9"}},
		{"svcip.service.consul +nocookie +norecurse", []string{"10.9.9.9"}},
		{"web.service.consul SRV", []string{"1 3 808 w8.node.dc1.consul.", "1 9 809 w9.node.dc1.consul."}},
		{"_web._tcp.service.consul SRV", []string{"1 3 808 w8.node.dc1.consul.", "1 9 809 w9.node.dc1.consul."}},
		{"w9.node.consul TXT", []string{`"rack=r9"`}},
		{"w9.node.consul ANY", []string{`"rack=r9"`, "10.0.0.9"}},
		{"-x 10.0.0.9", []string{"w9.node.dc1.consul."}},
		{"-x 2001:db8::6", []string{"n6.node.dc1.consul."}},
		{"consul NS", []string{"s1.node.dc1.consul."}},
		{"nobody.service.consul", nil},
	} {
		args := append([]string{"@" + p.agent.IP, "-p", dnsPort, "+short", "+time=5"}, strings.Fields(c.args)...)
		out, err := exec.Command(path, args...).CombinedOutput()
		got := strings.FieldsFunc(string(out), func(r rune) bool { return r == '\n' })
		slices.Sort(got)
		if err != nil || !slices.Equal(got, c.want) {
			t.Errorf("dig %s: %v, %q", c.args, err, out)
		}
	}
	out, err := exec.Command(path, "@"+p.agent.IP, "-p", dnsPort, "big.service.consul", "+time=5").CombinedOutput()
	if err != nil || bytes.Count(out, []byte("WARNING")) != 1 || bytes.Contains(bytes.ToLower(out), []byte("malformed")) {
		t.Errorf("dig has something to say: %v\n%s", err, out)
	}
}

// forwarders: the programs that docs/guides/dns.md has forward to an agent, with
// the settings that it gives.
func forwarders(t *testing.T, p *place) {
	agent := p.agent.IP
	for i, f := range []struct {
		program, debian string
		conf            string // IP and PORT are its own, AGENT the agent's address, DIR its folder
		args            string
	}{
		{"dnsmasq", "dnsmasq-base", "server=/consul/AGENT#8600\nrev-server=10.0.0.0/8,AGENT#8600\n" +
			"listen-address=IP\nport=PORT\nbind-interfaces\nno-resolv\nno-hosts\npid-file=DIR/pid\nuser=\n", "--keep-in-foreground --conf-file=CONF"},
		{"unbound", "unbound", "server:\n  do-not-query-localhost: no\n  domain-insecure: \"consul\"\n  local-zone: \"10.in-addr.arpa.\" nodefault\n" +
			"  interface: IP\n  port: PORT\n  chroot: \"\"\n  username: \"\"\n  pidfile: \"DIR/pid\"\n  directory: \"DIR\"\n  use-syslog: no\n  access-control: 127.0.0.0/8 allow\n" +
			"stub-zone:\n  name: \"consul\"\n  stub-addr: AGENT@8600\nstub-zone:\n  name: \"10.in-addr.arpa.\"\n  stub-addr: AGENT@8600\n", "-d -c CONF"},
		{"named", "bind9", "options { directory \"DIR\"; pid-file \"DIR/pid\"; session-keyfile \"DIR/key\"; listen-on port PORT { IP; }; listen-on-v6 { none; };\n" +
			"  recursion yes; validate-except { \"consul\"; \"10.in-addr.arpa\"; }; empty-zones-enable no; allow-query { any; }; };\ncontrols { };\n" +
			"zone \"consul\" { type forward; forward only; forwarders { AGENT port 8600; }; };\n" +
			"zone \"10.in-addr.arpa\" { type forward; forward only; forwarders { AGENT port 8600; }; };\n", "-g -n 1 -c CONF"},
	} {
		t.Run(f.program, func(t *testing.T) {
			path := tool(t, f.program, f.debian)
			dir := t.TempDir()
			ip, port := p.cluster.IP(130+i), "5354"
			if f.program == "named" { // it listens on addresses that interfaces have
				ip, port = "127.0.0.1", freePort(t)
			}
			expand := strings.NewReplacer("IP", ip, "PORT", port, "AGENT", agent, "DIR", dir, "CONF", filepath.Join(dir, "conf"))
			harness.Must(t, os.WriteFile(filepath.Join(dir, "conf"), []byte(expand.Replace(f.conf)), 0o600))
			cmd := exec.Command(path, strings.Fields(expand.Replace(f.args))...)
			var log bytes.Buffer
			cmd.Stdout, cmd.Stderr = &log, &log
			harness.Must(t, cmd.Start())
			ended := make(chan struct{})
			go func() { cmd.Wait(); close(ended) }()
			t.Cleanup(func() {
				cmd.Process.Kill()
				<-ended
				if t.Failed() {
					t.Logf("%s", log.String())
				}
			})
			addr := ip + ":" + port
			harness.Must(t, harness.Poll(f.program+" to answer", func() error {
				select {
				case <-ended:
					return nil // what follows fails, and shows its log
				default:
				}
				_, err := exchange("tcp", addr, question("svcip.service.consul.", dns.TypeA))
				return err
			}))
			for _, r := range []row{
				{"svcip.service.consul.", "A", "svcip.service.consul. A 10.9.9.9"},
				{"svcip.service.consul.", "SRV", "svcip.service.consul. SRV 1 1 90 0a090909.addr.dc1.consul."},
				{"web.service.consul.", "A", "web.service.consul. A 10.0.0.8; web.service.consul. A 10.0.0.9"},
				{"inzone.service.consul.", "A", "inzone.service.consul. CNAME w9.node.dc1.consul.; w9.node.dc1.consul. A 10.0.0.9"},
				{"w9.node.consul.", "TXT", `w9.node.consul. TXT "rack=r9"`},
				{"n6.node.consul.", "AAAA", "n6.node.consul. AAAA 2001:db8::6"},
				{"9.0.0.10.in-addr.arpa.", "PTR", "9.0.0.10.in-addr.arpa. PTR w9.node.dc1.consul."},
			} {
				for _, network := range []string{"udp", "tcp"} {
					m, err := exchange(network, addr, edns(question(r.name, dns.StringToType[r.qtype]), 1232))
					if err != nil || m.Rcode != dns.RcodeSuccess || !slices.Equal(shorts(m.Answer), p.records(r.want)) {
						t.Errorf("%s %s over %s: %v, %s", r.name, r.qtype, network, err, m)
					}
				}
			}
			m, err := exchange("udp", addr, question("nobody.service.consul.", dns.TypeA))
			if err != nil || m.Rcode != dns.RcodeNameError {
				t.Errorf("an unknown name: %v, %s", err, m)
			}
			// With enable_truncate a resolver knows that there is more, and asks for it.
			limit, want := 0, 1000
			if f.program == "named" { // it takes no more than 100 records of a name
				limit, want = 100, 100
			}
			p.reload(t, keys{"dns_config": keys{"enable_truncate": true, "a_record_limit": limit}})
			defer p.reload(t, keys{})
			if m, err = exchange("tcp", addr, edns(question("big.service.consul.", dns.TypeA), 1232)); err != nil || len(m.Answer) != want {
				t.Errorf("a thousand instances: %v, %s", err, m)
			}
		})
	}
}
