package command

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lictor/command/clitest"
)

// With each spelling of an address, kv export prints the keys, or fails. It never prints an empty list.
func TestSpellingsOfTheAddress(t *testing.T) {
	t.Parallel()
	mux := http.NewServeMux()
	keys := func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, `[{"Key":"app/color","Value":"MQ=="}]`)
	}
	mux.HandleFunc("/v1/kv/", keys)
	mux.HandleFunc("/behind/proxy/v1/kv/", keys)
	agent := httptest.NewServer(mux)
	defer agent.Close()
	dir, err := os.MkdirTemp("", "") // the path of t.TempDir can be too long for a socket
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(dir)
	socket := filepath.Join(dir, "s")
	ln, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	go http.Serve(ln, mux)
	host, port, _ := net.SplitHostPort(agent.Listener.Addr().String())
	fill := strings.NewReplacer("HOST", host, "PORT", port, "SOCKET", socket)

	for addr, refusal := range map[string]string{
		"HOST:PORT": "", "HOST:PORT/": "", ":PORT": "", "localhost:PORT": "", "[::ffff:HOST]:PORT/": "",
		"http://HOST:PORT": "", "http://HOST:PORT/": "", "http://HOST:PORT//": "", "HTTP://HOST:PORT": "", " http://HOST:PORT/\r\n": "",
		"http://HOST:PORT/behind/proxy": "", "http://HOST:PORT/behind/proxy/": "", "HOST:PORT/behind/proxy/": "",
		"unix://SOCKET": "", "UNIX://SOCKET\n": "",

		"http://HOST:PORT/ui/":             "Remove the path /ui from",
		"http://HOST:PORT/ui/dc1/services": "Remove the path /ui/dc1/services from",
		"http://HOST:PORT/v1/":             "Remove the path /v1 from",
		"http://HOST:PORT//v1":             "is not the HTTP API",
		"http://HOST:PORT/ui/#/dc1/kv/":    "contains a ? or a #",
		"http://HOST:PORT?token=CANARY":    "contains a ? or a #",
		"http://user:CANARY@HOST:PORT":     "LICTOR_HTTP_AUTH",
		"user:CANARY@HOST:PORT":            "LICTOR_HTTP_AUTH",
		"tcp://HOST:PORT":                  "must be host:port, or begin with",
		"http://":                          "has no host",
	} {
		addr = fill.Replace(addr)
		for from, got := range map[string]clitest.Outcome{
			"variable": clitest.RunWithInput(t.Context(), nil, "", map[string]string{"CONSUL_HTTP_ADDR": addr}, "kv", "export"),
			"flag":     clitest.RunWithInput(t.Context(), nil, "", nil, "kv", "export", "-http-addr="+addr),
		} {
			ok := got.Status == 0 && strings.Contains(got.Out, "app/color")
			if refusal != "" {
				ok = got.Status == 1 && got.Out == "" && strings.Contains(got.ErrOut, refusal)
			}
			if !ok || strings.Contains(got.ErrOut, "CANARY") {
				t.Errorf("%q in the %s: %+v", addr, from, got)
			}
		}
	}
}

// Only an agent can say that a key does not exist.
func TestAnotherProgramIsNoEmptyStore(t *testing.T) {
	t.Parallel()
	other := httptest.NewServer(http.NotFoundHandler())
	defer other.Close()
	for _, line := range []string{"kv export", "kv export -dir=" + t.TempDir(), "kv get a", "kv get -recurse a", "kv get -keys a"} {
		got := clitest.RunWithInput(t.Context(), nil, "", map[string]string{"CONSUL_HTTP_ADDR": other.URL}, clitest.Words(line)...)
		if got.Status != 1 || !strings.Contains(got.ErrOut, other.URL+" is not the HTTP API of an agent") {
			t.Errorf("%s: %+v", line, got)
		}
	}
}

// An agent that dies during a request closes the connection, as a program with another protocol may do.
func TestClosedConnectionIsNoProofOfAWrongAddress(t *testing.T) {
	t.Parallel()
	dying := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }))
	defer dying.Close()
	for _, line := range []string{"kv get a", "kv put a 1", "catalog nodes", "watch -type=key -key=a"} {
		got := clitest.RunWithInput(t.Context(), nil, "", map[string]string{"CONSUL_HTTP_ADDR": dying.URL}, clitest.Words(line)...)
		if got.Status != 1 || !strings.Contains(got.ErrOut, dying.URL+" closed the connection, or is not") {
			t.Errorf("%s: %+v", line, got)
		}
	}
}

// A path in the address does not turn HTTPS off.
func TestAddressWithAPathKeepsHTTPS(t *testing.T) {
	t.Parallel()
	plain := clitest.ServeAPI(t, nil)
	addr := strings.TrimPrefix(plain.Addr, "http://") + "/proxy"
	got := clitest.RunWithInput(t.Context(), nil, "", map[string]string{"CONSUL_HTTP_SSL": "true"}, "kv", "get", "-http-addr="+addr, "a")
	if got.Status != 1 || len(plain.Requests()) > 0 {
		t.Errorf("%+v, with the requests %q in plaintext", got, plain.Requests())
	}
}

func TestAddressOfThePages(t *testing.T) {
	t.Parallel()
	pages := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusNotFound)
		io.WriteString(w, "<!doctype html>")
	}))
	defer pages.Close()
	got := clitest.RunWithInput(t.Context(), nil, "", nil, "catalog", "nodes", "-http-addr="+pages.URL+"/ui/")
	if got.Status != 1 || !strings.Contains(got.ErrOut, "Remove the path /ui from") {
		t.Errorf("%+v", got)
	}
}
