package streaming

import (
	"fmt"
	"testing"

	"github.com/miekg/dns"

	"lictor/test/harness"
)

// The changes of a large service come over a stream. The first question after a write sees it all the same.
func TestDNSSeesEachWrite(t *testing.T) {
	t.Parallel()
	servers, client := withClient(t, 1)
	s := servers[0]
	const instances, batch = 300, 60
	web := func(i int) keys {
		return keys{"ID": fmt.Sprint(i), "Service": "web", "Address": fmt.Sprintf("10.1.%d.%d", i/250, 1+i%250)}
	}
	put(t, s, "/v1/catalog/register", keys{"Node": "a", "Address": "10.0.0.1"})
	for i := 0; i < instances; i += batch {
		var ops []keys
		for j := range batch {
			ops = append(ops, keys{"Service": keys{"Verb": "set", "Node": "a", "Service": web(i + j)}})
		}
		put(t, s, "/v1/txn", ops)
	}
	want := func(n int) {
		t.Helper()
		var m *dns.Msg
		harness.Must(t, harness.Poll("an answer", func() (err error) { // a wrong one is not asked for again
			m, _, err = (&dns.Client{Net: "tcp", Timeout: harness.Patience}).Exchange(new(dns.Msg).SetQuestion("web.service.consul.", dns.TypeA), client.Addr("8600"))
			if err == nil && m.Rcode == dns.RcodeServerFailure {
				return fmt.Errorf("%v", m)
			}
			return err
		}))
		if len(m.Answer) != n {
			t.Fatalf("%d records, want %d", len(m.Answer), n)
		}
	}
	want(instances)
	snapshot, err := s.Get("/v1/snapshot")
	harness.Must(t, err)
	for range 2 {
		for i := range 10 {
			put(t, s, "/v1/catalog/deregister", keys{"Node": "a", "ServiceID": fmt.Sprint(i)})
			want(instances - 1 - i)
		}
		put(t, s, "/v1/snapshot", snapshot)
		want(instances)
	}
}
