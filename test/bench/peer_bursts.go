package main

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/miekg/dns"
)

// This file has the row for DNS from another host. A load balancer in a network namespace of its own looks up all its services at once,
// again and again, at the client agent.

const (
	burstRow  = "dns-burst"
	burstSize = 400
	// The network between the hosts. The client agent of each program listens on an address of its own.
	burstSubnet = "172.31.254."
	balancerIP  = burstSubnet + "254"
)

func burstService(i int) string { return fmt.Sprint("backend-", i) }

// measureBursts runs the clusters of all programs side by side. Lictor must answer every question.
func (c *comparison) measureBursts() error {
	if !c.wants(burstRow) {
		return nil
	}
	host, remove, err := addHost(len(c.contenders))
	if err != nil {
		return fmt.Errorf("%s needs root, and the ip command of iproute2: %w", burstRow, err)
	}
	defer remove()
	var turns []func() (float64, error)
	for i, program := range c.contenders {
		listening, ip := *program, fmt.Sprint(burstSubnet, i+1)
		listening.layout.clientConfig = map[string]any{"addresses": map[string]any{"dns": ip}}
		cl, stop, err := listening.start()
		if err != nil {
			return err
		}
		defer stop()
		if err := cl.registerBackends(); err != nil {
			return fmt.Errorf("%s: %w", program.title, err)
		}
		turn := func() (float64, error) {
			cost, counts, err := cl.burstTurn(host, ip)
			progress("%s: %s: %.0f µs, %+v", program.title, burstRow, cost, counts)
			if err == nil && i == 0 && counts.answered < counts.asked {
				err = fmt.Errorf("%s has not answered all questions: %+v", program.title, counts)
			}
			return cost, err
		}
		if _, err := turn(); err != nil { // opens connections between agents, and fills caches
			return err
		}
		turns = append(turns, turn)
	}
	costs := make([][]float64, len(turns))
	for range c.rounds {
		for i, turn := range turns {
			cost, err := turn()
			if err != nil {
				return err
			}
			costs[i] = append(costs[i], cost)
		}
	}
	for i, program := range c.contenders {
		program.figures[burstRow] = median(costs[i])
	}
	return nil
}

// addHost creates a network namespace with the address balancerIP. This side of its link gets the first ownAddrs addresses of burstSubnet.
func addHost(ownAddrs int) (namespace string, remove func(), err error) {
	namespace = fmt.Sprint("lbench", os.Getpid())
	commands := []string{
		"netns add NS", "link add NS type veth peer name eth0 netns NS", "link set NS up",
		"-n NS addr add " + balancerIP + "/24 dev eth0", "-n NS link set eth0 up",
	}
	for i := range ownAddrs {
		commands = append(commands, fmt.Sprintf("addr add %s%d/24 dev NS", burstSubnet, i+1))
	}
	ip := func(command string) error {
		if out, err := exec.Command("ip", strings.Fields(strings.ReplaceAll(command, "NS", namespace))...).CombinedOutput(); err != nil {
			return fmt.Errorf("ip %s: %w: %s", command, err, out)
		}
		return nil
	}
	remove = func() { ip("link del NS"); ip("netns del NS") }
	for _, command := range commands {
		if err := ip(command); err != nil {
			remove()
			return "", nil, err
		}
	}
	return namespace, remove, nil
}

// burstInstances is the number of instances of each service.
const burstInstances = 3

// registerBackends returns when all servers have the services that the bursts ask for.
func (c *cluster) registerBackends() error {
	for i := range burstSize {
		for n := range burstInstances {
			body := fmt.Sprintf(`{"Node": "app-%d", "Address": "10.0.0.%d", "Service": {"Service": %q, "Port": 80},
				"Check": {"CheckID": %[3]q, "Name": "up", "Status": "passing", "ServiceID": %[3]q}}`, n, n+1, burstService(i))
			if err := expect("PUT", "http://"+c.leader+":8500/v1/catalog/register", body, "true", 1); err != nil {
				return err
			}
		}
	}
	for _, ip := range c.servers() {
		url := "http://" + ip + ":8500/v1/health/service/" + burstService(burstSize-1) + "?stale"
		if err := within(time.Minute, func() error { return expect("GET", url, "", `"Name":"up"`, burstInstances) }); err != nil {
			return err
		}
	}
	return nil
}

// burstCounts counts questions. Those that are neither answered nor failed were lost.
type burstCounts struct{ asked, answered, failed int }

// burstTurn lets the host in a namespace send bursts to ip. It returns the processor time of all agents for one answered question, in µs.
func (c *cluster) burstTurn(namespace, ip string) (cost float64, n burstCounts, err error) {
	self, err := os.Executable()
	if err != nil {
		return 0, n, err
	}
	used, err := c.cpuDuring(func() error {
		balancer := exec.Command("ip", "netns", "exec", namespace, self, "dnsbursts", net.JoinHostPort(ip, dnsPort))
		balancer.Stderr = os.Stderr
		out, err := balancer.Output()
		if err == nil {
			_, err = fmt.Sscan(string(out), &n.asked, &n.answered, &n.failed)
		}
		return err
	})
	return float64(used.Microseconds()) / float64(n.answered), n, err
}

// sendBursts is what burstTurn starts. For turnTime, it sends a burst whenever the previous one is answered, and then prints its counts.
func sendBursts(w io.Writer, addr string) error {
	conn, err := net.Dial("udp", addr)
	if err != nil {
		return err
	}
	defer conn.Close()
	conn.(*net.UDPConn).SetReadBuffer(4 << 20)
	var questions [][]byte
	for i := range burstSize {
		b, err := new(dns.Msg).SetQuestion(burstService(i)+".service.consul.", dns.TypeSRV).SetEdns0(8192, false).Pack()
		if err != nil {
			return err
		}
		questions = append(questions, b)
	}
	var n burstCounts
	buf := make([]byte, 8192)
	// receive reads up to count answers, until none comes for some time. It reads only the header, so that it keeps up with the agent.
	receive := func(count int, patience time.Duration) error {
		for range count {
			conn.SetReadDeadline(time.Now().Add(patience))
			_, err := conn.Read(buf)
			switch rcode, records := buf[3]&0xf, buf[7]; {
			case errors.Is(err, os.ErrDeadlineExceeded):
				return nil
			case err != nil:
				return err
			case rcode == dns.RcodeSuccess && records == burstInstances:
				n.answered++
			default:
				n.failed++
			}
		}
		return nil
	}
	for begin := time.Now(); time.Since(begin) < turnTime; n.asked += burstSize {
		for _, question := range questions {
			if _, err := conn.Write(question); err != nil {
				return err
			}
		}
		if err := receive(burstSize, 100*time.Millisecond); err != nil { // a longer wait for lost answers would count as idle time
			return err
		}
	}
	if err := receive(n.asked-n.answered-n.failed, 500*time.Millisecond); err != nil {
		return err
	}
	_, err = fmt.Fprintln(w, n.asked, n.answered, n.failed)
	return err
}
