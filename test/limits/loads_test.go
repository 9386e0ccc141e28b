package limits

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/miekg/dns"
	"golang.org/x/sync/errgroup"

	"lictor/internal/limit"
	"lictor/rpc/wire"
	"lictor/test/harness"
)

// This file has the trials for the limits that depend on the load: what one busy address of an ordinary site sends at once.

// tryOrdinaryLoads fails the test if a load is refused, or if any limit has counted a refusal meanwhile.
func (c *cluster) tryOrdinaryLoads() {
	for _, load := range []struct {
		name string
		send func() error
		// cutForPublic is the limit that must apply if the origin is public.
		cutForPublic limit.Name
	}{
		{name: "large writes over HTTP/1", send: func() error { return c.writeAtOnce(c.overHTTP1(), 128) }},
		{name: "large writes over HTTP/2", send: func() error { return c.writeAtOnce(c.overHTTP2(), 128) }},
		{name: "watchers over HTTP/2", send: func() error { return c.watchAtOnce(2500) }},
		{name: "unknown tokens beside new ones", send: c.mixTokens},
		{name: "a burst of DNS queries", send: c.askBurst},
		{name: "large DNS answers", send: c.askForManyInstances, cutForPublic: limit.DNSPublicBytes},
	} {
		c.run(load.name, func() {
			if c.origin.isPublic && load.cutForPublic != "" {
				before := c.countRefusals(load.cutForPublic)
				if err := load.send(); !errors.Is(err, errCut) {
					c.t.Fatalf("got %v, want a cut", err)
				}
				harness.Must(c.t, c.awaitReport(load.cutForPublic, before))
				return
			}
			harness.Must(c.t, load.send())
			for a := range c.countRefusals(anyLimit) {
				for _, name := range limit.Names() {
					if count := c.countRefusals(name)[a]; count > 0 {
						c.t.Errorf("%s has counted %d refusals by the limit %s", a.Name, count, name)
					}
				}
			}
		})
	}
}

// TestBurstsOfLargeWrites sends several times as much at once as the agents have memory for requests.
func TestBurstsOfLargeWrites(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := startCluster(t, setup{memory: 512 << 20})
	c.run("through the client", func() {
		harness.Must(c.t, atOnce(lastCaller-firstCaller+1, func(n int) error {
			return c.writeAtOnce(api{"http://" + c.client.Addr(harness.HTTPPort), c.httpClient(firstCaller + n)}, 150)
		}))
	})
	c.run("to the RPC port", func() {
		call, value := c.callers()["RPC to the leader"], make([]byte, largeValue)
		harness.Must(c.t, atOnce(1000, func(int) error {
			err := call("KVS.Apply", object{"Op": "set", "DirEnt": object{"Key": "large", "Value": value}})
			if errors.Is(err, wire.ErrNoMemory) { // an agent would wait its turn
				return nil
			}
			return err
		}))
	})
}

// atOnce runs count calls at the same time, and returns the first error.
func atOnce(count int, call func(n int) error) error {
	var calls errgroup.Group
	for n := range count {
		calls.Go(func() error { return call(n) })
	}
	return calls.Wait()
}

// api is the HTTP API of the client, as one program calls it.
type api struct {
	url    string
	client *http.Client
}

func (c *cluster) overHTTP1() api {
	return api{"http://" + c.client.Addr(harness.HTTPPort), c.httpClient(firstCaller)}
}

// overHTTP2 returns an API whose connection is open. Without one, Go's client would dial for each request of a burst.
func (c *cluster) overHTTP2() api {
	through := api{"https://" + c.client.Addr(harness.HTTPSPort), c.httpClient(firstCaller)}
	harness.Must(c.t, through.expect(c.t.Context(), http.StatusOK, "GET", "status/leader", ""))
	return through
}

// httpClient returns a client at the address with the number from. Its connections are closed when the current subtest ends.
func (c *cluster) httpClient(from int) *http.Client {
	transport := &http.Transport{
		DialContext: c.origin.dialer(from), MaxConnsPerHost: 150,
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, ForceAttemptHTTP2: true,
	}
	c.t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport, Timeout: 3 * harness.Patience}
}

// expect sends a request, and returns an error if the response has another status.
func (a api) expect(ctx context.Context, status int, method, path, body string) error {
	req, err := http.NewRequestWithContext(ctx, method, a.url+"/v1/"+path, strings.NewReader(body))
	if err != nil {
		return err
	}
	resp, err := a.client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if resp.StatusCode != status {
		return fmt.Errorf("%s %s: %s: %.300s", method, path, resp.Status, text)
	}
	return err
}

const largeValue = 400 << 10

func (c *cluster) writeAtOnce(through api, count int) error {
	value := letters(largeValue)
	return atOnce(count, func(int) error { return through.expect(c.t.Context(), http.StatusOK, "PUT", "kv/large", value) })
}

// watchAtOnce lets count queries wait at the server, each for a key of its own.
func (c *cluster) watchAtOnce(count int) error {
	const streamsPerConn = 200
	conns := make([]api, 1+count/streamsPerConn)
	for i := range conns {
		conns[i] = c.overHTTP2()
	}
	ctx, cancel := context.WithCancel(c.t.Context())
	var watchers sync.WaitGroup
	defer watchers.Wait()
	defer cancel()
	var refusal atomic.Pointer[error]
	for n := range count {
		watchers.Go(func() {
			err := conns[n/streamsPerConn].expect(ctx, http.StatusOK, "GET", fmt.Sprint("kv/watched/", n, "?index=99999999"), "")
			refusal.CompareAndSwap(nil, &err)
		})
	}
	harness.Await(c.t, "the queries to wait", func() error {
		if waiting := c.metric(c.leader, `consul_rpc_queries_blocking`); waiting < count && refusal.Load() == nil {
			return fmt.Errorf("%d of %d wait", waiting, count)
		}
		return nil
	})
	if err := refusal.Load(); err != nil {
		return fmt.Errorf("a query has ended: %v", *err)
	}
	return nil
}

// mixTokens sends many tokens that do not exist, and among them valid ones that the client has not seen yet.
func (c *cluster) mixTokens() error {
	through := c.overHTTP1()
	return atOnce(1000, func(n int) error {
		if n%50 > 0 {
			return through.expect(c.t.Context(), http.StatusForbidden, "GET", fmt.Sprint("agent/services?token=unknown-", n), "")
		}
		_, secret, err := entrance{agent: c.leader}.create("PUT", "acl/token", object{})
		if err != nil {
			return err
		}
		return through.expect(c.t.Context(), http.StatusOK, "GET", "agent/services?token="+secret, "")
	})
}

// askDNS sends a query to the client over UDP, and offers room for a large answer.
func (c *cluster) askDNS(name string, kind uint16) (*dns.Msg, error) {
	const offered = 8192
	conn, err := c.origin.dialer(firstCaller)(context.Background(), "udp", c.client.Addr("8600"))
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	client, query := dns.Client{Timeout: harness.Patience}, new(dns.Msg).SetQuestion(name, kind).SetEdns0(offered, false)
	answer, _, err := client.ExchangeWithConn(query, &dns.Conn{Conn: conn, UDPSize: offered})
	return answer, err
}

func (c *cluster) askBurst() error {
	return atOnce(400, func(n int) error {
		answer, err := c.askDNS(fmt.Sprintf("name-%d.service.consul.", n), dns.TypeA)
		if err == nil && answer.Rcode != dns.RcodeNameError {
			return fmt.Errorf("the answer is %s", dns.RcodeToString[answer.Rcode])
		}
		return err
	})
}

// askForManyInstances asks for a service with 60 instances until far more bytes have come than a public network gets.
func (c *cluster) askForManyInstances() error {
	const instances = 60
	for port := range instances {
		service := object{"Service": "many", "ID": fmt.Sprint(port), "Port": 1000 + port}
		harness.Must(c.t, entrance{agent: c.client}.send("PUT", "catalog/register", object{"Node": "external", "SkipNodeUpdate": true, "Service": service}))
	}
	return atOnce(10, func(int) error {
		for range 100 {
			answer, err := c.askDNS("many.service.consul.", dns.TypeSRV)
			if err != nil {
				return err
			}
			if len(answer.Answer) != instances {
				return fmt.Errorf("%w to %d instances", errCut, len(answer.Answer))
			}
		}
		return nil
	})
}
