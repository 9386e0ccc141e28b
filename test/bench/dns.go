package main

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"

	"lictor/test/harness/launch"
)

// What a DNS query costs a whole cluster, in the CPU time of all its agents. The
// floor is one more process: a bare miekg/dns server that looks a question up in
// a table and writes the records that the agent answered it with. Both get the
// same load over UDP: an equal number of A, SRV and node queries and of queries
// for a name that is not there.

const (
	dnsPort      = "8600"
	floorDNSAddr = "127.91.8.9:" + dnsPort
)

// ednsSize is what resolvers send nowadays.
const ednsSize = 1232

// dnsQuestion is a question, with the code of its answer and the least number of records in it.
type dnsQuestion struct {
	name    string
	qtype   uint16
	rcode   int
	records int
}

// dnsMix is the load of one place.
var dnsMix = []dnsQuestion{
	{"dnsbench.service.consul.", dns.TypeA, dns.RcodeSuccess, 3},
	{"dnsbench.service.consul.", dns.TypeSRV, dns.RcodeSuccess, 3},
	{"dnsbench-1.node.consul.", dns.TypeA, dns.RcodeSuccess, 1},
	{"nobody.service.consul.", dns.TypeA, dns.RcodeNameError, 0},
}

// dnsFull has questions whose answers fill the packet. The agent assembles these from packed records, and the
// floor has the library pack them: see shuffledFor.
var dnsFull = []dnsQuestion{
	{"dnsfull.service.consul.", dns.TypeA, dns.RcodeSuccess, 70},
	{"dnsfull.service.consul.", dns.TypeSRV, dns.RcodeSuccess, 15},
}

var dnsPlaces = []struct {
	what string
	at   func(*cluster) string
	aim  float64
}{
	{"DNS query at a server, UDP", followerOf, 1.8},
	{"DNS query at a client agent with dns_config.use_cache, UDP", clientOf, 2.2},
}

// dnsRows measures DNS in a cluster that is filled.
func dnsRows(c *cluster) (rows []row, err error) {
	if err := c.fillDNS(); err != nil {
		return nil, err
	}
	for _, p := range dnsPlaces {
		r, err := dnsRow(c, p.what+": A, SRV, node, NXDOMAIN", p.at(c), dnsMix, p.aim)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", p.what, err)
		}
		rows = append(rows, r)
	}
	memory, err := manyNames(c, benchNames)
	if err != nil {
		return nil, err
	}
	if err := c.registerForDNS("dnsfull", 100, dnsFull); err != nil {
		return nil, err
	}
	full, err := dnsRow(c, "DNS query at a server, UDP: A and SRV of 100 instances, which the floor shuffles", followerOf(c), dnsFull, 0.67)
	return append(append(rows, full), memory...), err
}

// dnsRow measures a mix of questions at the agent with the address ip.
func dnsRow(c *cluster, what, ip string, mix []dnsQuestion, aim float64) (row, error) {
	addr := net.JoinHostPort(ip, dnsPort)
	queries, answers, err := sampleDNS(addr, mix)
	if err != nil {
		return row{}, err
	}
	floor, err := startDNSFloor(mix, answers)
	if err != nil {
		return row{}, err
	}
	defer floor.Kill()
	var values, floors, ratios []float64
	for range rounds {
		v, err := dnsCost(addr, queries, c.agents)
		if err != nil {
			return row{}, err
		}
		f, err := dnsCost(floorDNSAddr, queries, []*launch.Process{floor})
		if err != nil {
			return row{}, err
		}
		values, floors, ratios = append(values, v), append(floors, f), append(ratios, v/f)
	}
	what += "; floor: a bare miekg/dns server with fixed answers (CPU of all agents)"
	return row{what, "µs", median(values), median(floors), median(ratios), aim}, nil
}

// fillDNS registers the service of dnsMix.
func (c *cluster) fillDNS() error { return c.registerForDNS("dnsbench", 3, dnsMix) }

// registerForDNS registers a service and waits until every agent answers the questions of mix.
// It does not use the nodes of fill: they have a check serfHealth, so the leader soon marks them as failed.
func (c *cluster) registerForDNS(service string, instances int, mix []dnsQuestion) error {
	for i := range instances {
		b, err := json.Marshal(map[string]any{
			"Node": fmt.Sprintf("%s-%d", service, i), "Address": fmt.Sprintf("10.0.0.%d", i+1),
			"Service": map[string]any{"ID": service, "Service": service, "Port": 80},
		})
		if err != nil {
			return err
		}
		if _, err := ask("PUT", "http://"+c.leader+":8500/v1/catalog/register", string(b)); err != nil {
			return err
		}
	}
	for _, ip := range c.ips {
		err := within(time.Minute, func() error { _, _, err := sampleDNS(net.JoinHostPort(ip, dnsPort), mix); return err })
		if err != nil {
			return fmt.Errorf("the DNS of %s has no services: %w", ip, err)
		}
	}
	return nil
}

// sampleDNS asks each question of the mix once and returns the packed questions
// and answers.
func sampleDNS(addr string, mix []dnsQuestion) (queries, answers [][]byte, err error) {
	for _, q := range mix {
		m := new(dns.Msg).SetQuestion(q.name, q.qtype)
		m.SetEdns0(ednsSize, false)
		b, err := m.Pack()
		if err != nil {
			return nil, nil, err
		}
		r, _, err := (&dns.Client{Timeout: 2 * time.Second}).Exchange(m, addr)
		if err != nil {
			return nil, nil, err
		}
		if r.Rcode != q.rcode || len(r.Answer) < q.records {
			return nil, nil, fmt.Errorf("%s: %s with %d answers", q.name, dns.RcodeToString[r.Rcode], len(r.Answer))
		}
		a, err := r.Pack()
		if err != nil {
			return nil, nil, err
		}
		queries, answers = append(queries, b), append(answers, a)
	}
	return queries, answers, nil
}

// dnsCost is the CPU time in µs that the processes take for one query.
func dnsCost(addr string, queries [][]byte, processes []*launch.Process) (float64, error) {
	next := func(n int) []byte { return queries[n%len(queries)] }
	if _, err := dnsLoad(addr, next, span/4, 0); err != nil { // caches are warm
		return 0, err
	}
	before, err := cpu(processes)
	if err != nil {
		return 0, err
	}
	n, err := dnsLoad(addr, next, span, 0)
	if err != nil {
		return 0, err
	}
	after, err := cpu(processes)
	return float64((after - before).Microseconds()) / float64(n), err
}

// dnsLoad has concurrent clients, each with a socket of its own, ask one query
// after the other for d, or limit queries if it is not 0. It returns how many
// were answered; one that is not, within dnsPatience, is an error.
func dnsLoad(addr string, next func(n int) []byte, d time.Duration, limit int64) (int64, error) {
	var n, begun atomic.Int64
	var failed atomic.Pointer[error]
	var wg sync.WaitGroup
	end := time.Now().Add(d)
	for range concurrent {
		wg.Go(func() {
			err := dnsClient(addr, func() []byte {
				k := begun.Add(1)
				limitReached := limit > 0 && k > limit
				timeIsUp := limit == 0 && time.Now().After(end)
				if failed.Load() != nil || limitReached || timeIsUp {
					return nil
				}
				return next(int(k))
			}, &n)
			if err != nil {
				failed.CompareAndSwap(nil, &err)
			}
		})
	}
	wg.Wait()
	if err := failed.Load(); err != nil {
		return n.Load(), *err
	}
	return n.Load(), nil
}

const dnsPatience = 5 * time.Second

// dnsClient asks what next gives until that is nil.
func dnsClient(addr string, next func() []byte, n *atomic.Int64) error {
	conn, err := net.Dial("udp", addr)
	if err != nil {
		return err
	}
	defer conn.Close()
	in, out := make([]byte, 64<<10), make([]byte, 0, 512)
	for id := uint16(1); ; id++ {
		q := next()
		if q == nil {
			return nil
		}
		out = append(out[:0], q...)
		binary.BigEndian.PutUint16(out, id)
		if _, err := conn.Write(out); err != nil {
			return err
		}
		conn.SetReadDeadline(time.Now().Add(dnsPatience))
		size, err := conn.Read(in)
		if err != nil {
			return err
		}
		const header = 12
		if size < header || binary.BigEndian.Uint16(in) != id {
			return errors.New("an answer to another query")
		}
		if rcode := int(in[3] & 0xf); rcode != dns.RcodeSuccess && rcode != dns.RcodeNameError {
			return fmt.Errorf("answer %s", dns.RcodeToString[rcode])
		}
		n.Add(1)
	}
}

// startDNSFloor starts this program again as a server with these answers.
func startDNSFloor(mix []dnsQuestion, answers [][]byte) (*launch.Process, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	b, err := json.Marshal(answers)
	if err != nil {
		return nil, err
	}
	floor := exec.Command(self, "dnsfloor")
	floor.Stdin, floor.Stderr = strings.NewReader(string(b)), os.Stderr
	cmd, err := launch.Start(floor)
	if err != nil {
		return nil, err
	}
	if err := within(10*time.Second, func() error { _, _, err := sampleDNS(floorDNSAddr, mix); return err }); err != nil {
		cmd.Kill()
		return nil, fmt.Errorf("the floor's server does not answer: %w", err)
	}
	return cmd, nil
}

// serveDNSFloor is what startDNSFloor starts.
func serveDNSFloor() error {
	var packed [][]byte
	if err := json.NewDecoder(os.Stdin).Decode(&packed); err != nil {
		return err
	}
	fixed := map[dns.Question]*dns.Msg{}
	for _, b := range packed {
		m := new(dns.Msg)
		if err := m.Unpack(b); err != nil {
			return err
		}
		fixed[m.Question[0]] = m
	}
	return (&dns.Server{Addr: floorDNSAddr, Net: "udp", Handler: dns.HandlerFunc(func(w dns.ResponseWriter, r *dns.Msg) {
		f := fixed[r.Question[0]]
		if f == nil {
			return
		}
		m := new(dns.Msg)
		m.SetRcode(r, f.Rcode)
		m.Authoritative, m.Compress = true, true
		m.Answer, m.Ns, m.Extra = f.Answer, f.Ns, f.Extra
		if q := r.Question[0]; q.Name == dnsFull[0].name {
			m.Answer = shuffledFor(q.Name, f.Answer)
		}
		w.WriteMsg(m)
	})}).ListenAndServe()
}

// shuffledFor does the least that an agent without packed records would have to do for each answer: it
// puts the records in a random order, and gives them the name as the question spells it.
func shuffledFor(name string, records []dns.RR) []dns.RR {
	out := make([]dns.RR, len(records))
	for i, at := range rand.Perm(len(records)) {
		out[i] = dns.Copy(records[at])
		out[i].Header().Name = name
	}
	return out
}

// benchNames is how many names manyNames asks for in a benchmark; soakNames in
// make soak, unless it is told another number.
const (
	benchNames = 100_000
	soakNames  = 10_000_000
)

// manyNames asks a server and the client agent for n names each that are not
// there, all of them different, and says what they hold afterwards.
func manyNames(c *cluster, n int64) (rows []row, err error) {
	const mebi, bound = 1 << 20, 60
	for _, p := range dnsPlaces {
		ip := p.at(c)
		proc := c.process(ip)
		for step := range int64(10) {
			if _, err := dnsLoad(net.JoinHostPort(ip, dnsPort), distinct(step*n/10), 0, n/10); err != nil {
				return nil, fmt.Errorf("%s, after some %d different names: %w", p.what, step*n/10, err)
			}
			if n >= soakNames/10 {
				rss, err := resident(proc.Pid)
				if err != nil {
					return nil, err
				}
				fmt.Fprintf(os.Stderr, "%s: %.1f MiB after %d different names\n", p.what, rss/mebi, (step+1)*n/10)
			}
		}
		rss, err := resident(proc.Pid)
		if err != nil {
			return nil, err
		}
		what := strings.Replace(p.what, "DNS query at", "resident memory after "+strconv.FormatInt(n, 10)+" different names were asked of", 1)
		rows = append(rows, row{what, "MiB", rss / mebi, 0, 0, bound})
	}
	return rows, nil
}

// distinct gives a query for another name each time: services, nodes, and tags of
// a service.
func distinct(from int64) func(int) []byte {
	shapes := []string{"u%d.service.consul.", "u%d.node.consul.", "u%d.dnsbench.service.consul."}
	return func(k int) []byte {
		n := from + int64(k)
		m := new(dns.Msg).SetQuestion(fmt.Sprintf(shapes[n%int64(len(shapes))], n), dns.TypeA)
		m.SetEdns0(ednsSize, false)
		b, err := m.Pack()
		if err != nil {
			panic(err) // the names are our own
		}
		return b
	}
}

// soak is make soak: very many names.
func soak(names int64) measurement {
	return withCluster(func(c *cluster) ([]row, error) {
		if err := c.fillDNS(); err != nil {
			return nil, err
		}
		return manyNames(c, names)
	})
}
