package rehearsal_test

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"lictor/test/consul"
	"lictor/test/harness"
)

// A check passes in Consul because its target has a certificate for the node's name. With the advised line, it passes in Lictor too.
func TestCheckThatExpectsTheNodeName(t *testing.T) {
	t.Parallel()
	release, c := consul.Find(t), newCluster(t)
	if runtime.GOOS != "linux" || !release.Before("1.17") {
		t.Skip("it needs Consul before 1.17, and the files of its process")
	}
	ca := harness.MustCA(t, "Company CA")
	cert, err := harness.Issue(t, ca, "s1").TLS()
	must(t, err)
	target := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	target.TLS = &tls.Config{Certificates: []tls.Certificate{cert}}
	target.StartTLS()
	defer target.Close()
	url := strings.Replace(target.URL, "127.0.0.1", "localhost", 1) // the certificate has that address, and not that name

	s := c.AddServer("s1")
	s.Alone = true
	s.Run(release.Program)
	s.Set(keys{"bootstrap": true, "performance": keys{"raft_multiplier": 1}, "ca_file": "ca.pem", "enable_agent_tls_for_checks": true})
	harness.PutTLSFiles(t, s, nil, ca)
	writeCheck := func(line string) {
		must(t, s.Config(map[string][]byte{"check.hcl": fmt.Appendf(nil, "check { name = \"web\", interval = \"1s\", http = %q\n%s\n}", url, line)}))
	}
	passes := func() error {
		var checks map[string]struct{ Status, Output string }
		if err := s.GetJSON("/v1/agent/checks", &checks); err != nil || checks["web"].Status != "passing" {
			return fmt.Errorf("%+v, %v", checks, err)
		}
		return nil
	}
	writeCheck("")
	must(t, s.Start())
	awaitServer(t, s)
	awaitHealthy(t, s)
	harness.Await(t, "the check to pass in Consul", passes)

	const advised = `tls_server_name = "s1"`
	if out := run(t, s, 2, rehearse).Stdout; !strings.Contains(out, advised) {
		t.Fatal(out)
	}
	writeCheck(advised)
	run(t, s, 0, rehearse)
	_, err = s.Stop(syscall.SIGINT)
	must(t, err)
	s.Run("")
	must(t, s.Start())
	harness.Await(t, "the check to pass in Lictor", passes)
}
