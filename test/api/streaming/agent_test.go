package streaming

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"strconv"
	"testing"

	"google.golang.org/grpc/codes"

	"lictor/test/harness"
)

// withClient starts servers and a client agent, which speak TLS only.
func withClient(t *testing.T, servers int) (s []*harness.Agent, client *harness.Agent) {
	t.Helper()
	c := harness.New(t, t.TempDir())
	for i := range servers {
		a := c.AddServer(fmt.Sprintf("s%d", i+1))
		a.Set(keys{"bootstrap_expect": servers})
		s = append(s, a)
	}
	client = c.AddClient("c1")
	ca, err := harness.NewCA("CA")
	harness.Must(t, err)
	harness.Must(t, c.Strict(ca, nil))
	harness.Must(t, c.StartAll())
	c.CheckAtEnd()
	harness.AwaitLeader(t, client)
	return s, client
}

// queries are different answers about the same service.
var queries = []string{
	"", "&passing", "&tag=v1", "&tag=V1&tag=other", "&node-meta=rack:1",
	"&filter=" + `Service.Port%3D%3D80%20and%20not%20Node.Node%3D%3Da`,
}

// agrees waits until the client agent gives the same answers as a server, by all queries:
// when it is told to wait for something newer than index, and from what it knows.
func agrees(t *testing.T, client, server *harness.Agent, index uint64) (now uint64) {
	t.Helper()
	harness.Must(t, harness.Poll("the client agent to agree with the server", func() error {
		now = indexOf(t, server, "web")
		for _, q := range queries {
			want, _ := get(t, server, "/v1/health/service/web?stale"+q)
			for _, how := range []string{"cached", fmt.Sprintf("wait=30s&index=%d", index)} {
				got, header, err := tryGet(t.Context(), client, "/v1/health/service/web?"+how+q)
				if err != nil {
					return err
				}
				if !bytes.Equal(got, want) || header.Get("X-Consul-Index") != fmt.Sprint(now) {
					return fmt.Errorf("?%s%s: index %s, want %d\n%s\nwant\n%s", how, q, header.Get("X-Consul-Index"), now, got, want)
				}
				if backend := header.Get("X-Consul-Query-Backend"); backend != "streaming" {
					return fmt.Errorf("?%s%s was answered by %q", how, q, backend)
				}
			}
		}
		return nil
	}))
	return now
}

// A client agent's answers are those of a server, while instances come and go, and after
// the server was restarted and a snapshot restored.
func TestClientAgent(t *testing.T) {
	t.Parallel()
	servers, client := withClient(t, 1)
	s := servers[0]
	index := uint64(1)
	step := func(path string, v any) {
		t.Helper()
		put(t, s, path, v)
		index = agrees(t, client, s, index)
	}
	first := instance("a", "web1", check("a", "web1", "passing"))
	first["NodeMeta"], first["TaggedAddresses"] = keys{"rack": "1"}, keys{"wan": "192.0.2.1"}
	step("/v1/catalog/register", first)
	snapshot, err := s.Get("/v1/snapshot")
	harness.Must(t, err)
	step("/v1/catalog/register", instance("b", "web2", check("b", "web2", "critical"), check("b", "", "passing")))
	native := instance("a", "web0")
	native["Service"].(keys)["Connect"] = keys{"Native": true}
	step("/v1/catalog/register", native)
	step("/v1/catalog/register", keys{"Node": "b", "SkipNodeUpdate": true, "Check": check("b", "", "warning")})
	step("/v1/catalog/deregister", keys{"Node": "a", "ServiceID": "web1"})

	harness.Must(t, s.Restart())
	harness.AwaitLeader(t, s)
	step("/v1/catalog/register", instance("c", "web3"))

	put(t, s, "/v1/snapshot", snapshot)
	index = agrees(t, client, s, 1)
	step("/v1/catalog/deregister", keys{"Node": "a"})
}

// A server that is short of memory refuses most streams, and still answers reads. So the client must not serve what those streams have left.
func TestServerRefusesStreams(t *testing.T) {
	t.Parallel()
	servers, client := withClient(t, 1)
	const services = 100
	moveAll := func(address string) {
		for i := range services {
			put(t, client, "/v1/catalog/register", keys{
				"Node": "a", "Address": "10.0.0.1", "Service": keys{"Service": fmt.Sprint("s", i), "Address": address},
			})
		}
	}
	awaitAll := func(address string) (streamed int) {
		for i := range services {
			harness.Await(t, fmt.Sprintf("service %d to have %s", i, address), func() error {
				body, header, err := tryGet(t.Context(), client, fmt.Sprintf("/v1/health/service/s%d?cached", i))
				if err != nil || !bytes.Contains(body, []byte(address)) {
					return fmt.Errorf("%.300s, %v", body, err)
				}
				if header.Get("X-Consul-Query-Backend") == "streaming" {
					streamed++
				}
				return nil
			})
		}
		return streamed
	}
	moveAll("10.1.0.1")
	if streamed := awaitAll("10.1.0.1"); streamed != services {
		t.Fatalf("%d of %d services are streamed", streamed, services)
	}
	servers[0].Env("GOMEMLIMIT=8MiB") // less than an idle server needs
	harness.Must(t, servers[0].Restart())
	harness.AwaitLeader(t, client)
	moveAll("10.2.0.1")
	if awaitAll("10.2.0.1") == services {
		t.Error("the server has refused no stream")
	}
}

// Many callers of a client agent that wait for one service cost its server one stream, and
// all hear of a change.
func TestCallersShareAStream(t *testing.T) {
	t.Parallel()
	servers, client := withClient(t, 1)
	s := servers[0]
	put(t, s, "/v1/catalog/register", instance("a", "web1"))
	index := agrees(t, client, s, 1)
	const callers = 100
	type answer struct {
		body   []byte
		header http.Header
		err    error
	}
	answers := make(chan answer, callers)
	ctx, cancel := context.WithTimeout(t.Context(), harness.Patience)
	defer cancel()
	for range callers {
		go func() {
			body, header, err := tryGet(ctx, client, fmt.Sprintf("/v1/health/service/web?wait=5m&index=%d", index))
			answers <- answer{body, header, err}
		}()
	}
	put(t, s, "/v1/catalog/register", instance("b", "web2"))
	want, _ := get(t, s, "/v1/health/service/web")
	for range callers {
		a := <-answers
		if a.err != nil || !bytes.Equal(a.body, want) || a.header.Get("X-Consul-Query-Backend") != "streaming" {
			t.Fatalf("%s, %v, %v\nwant %s", a.body, a.header, a.err, want)
		}
	}
}

// While the servers restart, one after the other, a caller that waits again and again never
// sees the service without its instance, nor an index that goes back.
func TestServersRestart(t *testing.T) {
	t.Parallel()
	servers, client := withClient(t, 3)
	put(t, servers[0], "/v1/catalog/register", instance("a", "web1"))
	agrees(t, client, servers[0], 1)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	indexes := make(chan uint64)
	go func() {
		defer close(indexes)
		for index := uint64(1); ctx.Err() == nil; {
			body, header, err := tryGet(ctx, client, fmt.Sprintf("/v1/health/service/web?wait=1m&index=%d", index))
			if ctx.Err() != nil {
				return
			}
			if err != nil {
				t.Error(err)
				return
			}
			now, err := strconv.ParseUint(header.Get("X-Consul-Index"), 10, 64)
			if err != nil || now < index || !bytes.Contains(body, []byte(`"web1"`)) {
				t.Errorf("after index %d: %s, %v", index, body, header)
			}
			index = now
			indexes <- index
		}
	}()
	for i, s := range servers {
		harness.Must(t, s.Restart())
		harness.AwaitLeader(t, s)
		put(t, s, "/v1/catalog/register", instance("a", fmt.Sprintf("more%d", i)))
		for want := indexOf(t, s, "web"); ; {
			index, ok := <-indexes
			if !ok {
				return // it has said why
			}
			if index >= want {
				break
			}
		}
	}
}

// A service of another datacenter is followed through a server of the agent's own.
func TestAnotherDatacenter(t *testing.T) {
	t.Parallel()
	c := harness.New(t, t.TempDir())
	near, far, client := c.AddServer("s1"), c.AddServer("s2"), c.AddClient("c1")
	near.Set(keys{"bootstrap": true})
	far.Set(keys{"bootstrap": true, "datacenter": "dc2"})
	far.Datacenter, far.Alone = "dc2", true
	harness.Must(t, c.StartAll())
	put(t, near, "/v1/agent/join/"+far.IP+"?wan", []byte(nil))
	put(t, far, "/v1/catalog/register", instance("a", "web1"))
	want, header := get(t, far, "/v1/health/service/web")
	index := header.Get("X-Consul-Index")
	harness.Must(t, harness.Poll("an answer from the other datacenter", func() error {
		got, header, err := tryGet(t.Context(), client, "/v1/health/service/web?dc=dc2&wait=30s&index=1")
		if err == nil && (!bytes.Equal(got, want) || header.Get("X-Consul-Index") != index || header.Get("X-Consul-Query-Backend") != "streaming") {
			err = fmt.Errorf("%s, %v\nwant %s with index %s", got, header, want, index)
		}
		return err
	}))
	waits := make(chan []byte, 1)
	go func() {
		body, _, err := tryGet(t.Context(), client, "/v1/health/service/web?dc=dc2&wait=1m&index="+index)
		waits <- append(body, fmt.Sprint(err)...)
	}()
	put(t, far, "/v1/catalog/deregister", keys{"Node": "a"})
	if got := string(<-waits); got != "[]<nil>" {
		t.Errorf("after the change: %s", got)
	}
}

// Where either end has streams off, servers answer calls that wait, as ever.
func TestWithoutStreams(t *testing.T) {
	t.Parallel()
	c := harness.New(t, t.TempDir())
	s, other := c.AddServer("s1"), c.AddClient("c1")
	s.Set(keys{"bootstrap": true, "rpc": keys{"enable_streaming": false}})
	off := c.AddClient("c2")
	off.Set(keys{"use_streaming_backend": false})
	harness.Must(t, c.StartAll())
	put(t, s, "/v1/catalog/register", instance("a", "web1"))
	want, _ := get(t, s, "/v1/health/service/web")
	for _, client := range []*harness.Agent{other, off} {
		harness.AwaitLeader(t, client)
		for _, how := range []string{"cached", "index=1&wait=30s"} {
			got, header := get(t, client, "/v1/health/service/web?"+how)
			if !bytes.Equal(got, want) || header.Get("X-Consul-Query-Backend") != "blocking-query" {
				t.Errorf("%s, ?%s: %s, %v\nwant %s", client.Name, how, got, header, want)
			}
		}
	}
	subscribe(t, connect(t, s.IP, s, nil), request(1, 0, "web")).ends(codes.Unimplemented)
}
