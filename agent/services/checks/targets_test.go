package checks_test

import (
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"lictor/agent/services/checks"
)

func healthServer(t *testing.T) *grpc.Server {
	srv := grpc.NewServer()
	healthpb.RegisterHealthServer(srv, health.NewServer())
	t.Cleanup(srv.Stop)
	return srv
}

// serveTLS starts a server that offers protocols in ALPN. It answers gRPC's health call, and other requests with their HTTP version.
func serveTLS(t *testing.T, protocols ...string) *httptest.Server {
	mux := http.NewServeMux()
	mux.Handle("/grpc.health.v1.Health/", healthServer(t))
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Proto) })
	srv := httptest.NewUnstartedServer(mux)
	srv.TLS = &tls.Config{NextProtos: protocols}
	srv.StartTLS()
	t.Cleanup(srv.Close)
	return srv
}

func TestEachKindWithEachFormOfHost(t *testing.T) {
	_, port, _ := net.SplitHostPort(serveTLS(t, "h2").Listener.Addr().String())
	for _, kind := range []string{
		`"http":"https://%s"`, `"http":"https://user:password@%s/a?b"`, `"tcp":"%s"`, `"tcp":"%s","tcp_use_tls":true`,
		`"h2ping":"%s"`, `"grpc":"%s","grpc_use_tls":true`,
	} {
		for _, host := range []string{"127.0.0.1", "localhost", "", "[::ffff:127.0.0.1]"} {
			expect(t, `{"tls_skip_verify":true,`+fmt.Sprintf(kind, host+":"+port)+"}", checks.Options{}, "passing")
		}
	}
}

func TestVersionOfHTTP(t *testing.T) {
	for _, tt := range []struct{ offered, header, want string }{
		{"h2", ``, "HTTP/2.0"},
		{"http/1.1", ``, "HTTP/1.1"},
		{"h2 http/1.1", ``, "HTTP/2.0"},
		{"h2", `"Connection":["Close"]`, "HTTP/2.0"},
		{"h2 http/1.1", `"connection":["TE"]`, "HTTP/1.1"},
		{"h2 http/1.1", `"Upgrade":["websocket"]`, "HTTP/1.1"},
	} {
		url := serveTLS(t, strings.Fields(tt.offered)...).URL
		expect(t, `{"http":"`+url+`","tls_skip_verify":true,"header":{`+tt.header+`}}`, checks.Options{}, "passing", tt.want)
	}
}

func TestGRPCBehindTLSWithoutALPN(t *testing.T) {
	ln, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{Certificates: serveTLS(t).TLS.Certificates})
	if err != nil {
		t.Fatal(err)
	}
	go healthServer(t).Serve(ln)
	expect(t, `{"grpc":"`+ln.Addr().String()+`","grpc_use_tls":true,"tls_skip_verify":true}`, checks.Options{}, "passing")
}

func TestGRPCOnAUnixSocket(t *testing.T) {
	t.Chdir(t.TempDir())
	ln, err := net.Listen("unix", "app.sock")
	if err != nil {
		t.Fatal(err)
	}
	go healthServer(t).Serve(ln)
	expect(t, `{"grpc":"unix:app.sock"}`, checks.Options{}, "passing")
	expect(t, `{"grpc":"unix:app.sock/none"}`, checks.Options{}, "critical", "unknown service")
}
