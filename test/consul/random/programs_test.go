package random_test

import (
	"bytes"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"

	"lictor/test/harness"
)

// programs are what checks look at. All have addresses in a network that the test has for itself.
type programs struct {
	plain, otherPort, otherHost, secure string // addresses of HTTP servers, which also speak gRPC
	closed                              string // nothing listens there
	silent                              string // it accepts connections and datagrams, and says nothing
	rude                                string // it closes each connection at once
	dir                                 string // an empty folder
	mux                                 *http.ServeMux
}

func startPrograms(t *testing.T) *programs {
	network := harness.New(t, t.TempDir())
	listen := func(host int) net.Listener {
		ln, err := net.Listen("tcp", net.JoinHostPort(network.IP(host), "0"))
		harness.Must(t, err)
		t.Cleanup(func() { ln.Close() })
		return ln
	}
	p := &programs{dir: t.TempDir(), mux: http.NewServeMux(), closed: net.JoinHostPort(network.IP(102), "8080"), silent: listen(100).Addr().String()}
	serve := func(host int, secure bool) string {
		s := &httptest.Server{Listener: listen(host), EnableHTTP2: secure, Config: &http.Server{Handler: p.mux, ErrorLog: log.New(io.Discard, "", 0)}}
		if secure {
			s.StartTLS() // with a certificate that no agent trusts
		} else {
			s.Config.Protocols = new(http.Protocols)
			s.Config.Protocols.SetHTTP1(true)
			s.Config.Protocols.SetUnencryptedHTTP2(true)
			s.Start()
		}
		t.Cleanup(func() { s.Config.Close() })
		return s.Listener.Addr().String()
	}
	p.plain, p.otherPort, p.otherHost, p.secure = serve(100, false), serve(100, false), serve(101, false), serve(100, true)

	rude := listen(100)
	p.rude = rude.Addr().String()
	go func() {
		for conn, err := rude.Accept(); err == nil; conn, err = rude.Accept() {
			conn.Close()
		}
	}()

	p.mux.HandleFunc("/status/{code}", func(w http.ResponseWriter, r *http.Request) { w.WriteHeader(number(r, "code")) })
	p.mux.HandleFunc("/redirect/{code}", func(w http.ResponseWriter, r *http.Request) {
		http.Redirect(w, r, r.URL.Query().Get("to"), number(r, "code"))
	})
	p.mux.HandleFunc("/hops/{n}", func(w http.ResponseWriter, r *http.Request) {
		if n := number(r, "n"); n > 0 {
			http.Redirect(w, r, fmt.Sprint("/hops/", n-1), http.StatusFound)
		}
	})
	p.mux.HandleFunc("/needs", needs)
	p.mux.HandleFunc("/large", func(w http.ResponseWriter, r *http.Request) { w.Write(make([]byte, 2<<20)) })
	p.mux.HandleFunc("/short", func(w http.ResponseWriter, r *http.Request) { w.Header().Set("Content-Length", "100") })
	p.mux.HandleFunc("/not-gzip", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Encoding", "gzip")
		io.WriteString(w, "this is plain text")
	})
	p.mux.HandleFunc("/early-hints", func(w http.ResponseWriter, r *http.Request) { w.WriteHeader(http.StatusEarlyHints) })
	p.mux.HandleFunc("/crash", func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
	p.mux.HandleFunc("/header-only", func(w http.ResponseWriter, r *http.Request) {
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	})
	p.mux.HandleFunc("/hang", func(w http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
	p.mux.HandleFunc("/grpc.health.v1.Health/Check", grpcHealth)
	return p
}

func number(r *http.Request, name string) int {
	n, _ := strconv.Atoi(r.PathValue(name))
	return n
}

// needs is a page that is well only for requests with the properties in its query.
func needs(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	user, _, _ := r.BasicAuth()
	has := map[string]string{"method": r.Method, "body": string(body), "host": r.Host, "user": user}
	for name, want := range r.URL.Query() {
		if has[name] != want[0] && strings.Join(r.Header.Values(name), ",") != want[0] {
			w.WriteHeader(http.StatusBadRequest)
		}
	}
}

// grpcHealth answers with the state that the service in the request is named after.
func grpcHealth(w http.ResponseWriter, r *http.Request) {
	request, _ := io.ReadAll(r.Body)
	w.Header().Set("Content-Type", "application/grpc")
	state := byte(1) // SERVING
	switch {
	case bytes.HasSuffix(request, []byte("missing")):
		w.Header().Set("Grpc-Status", "5")
		return
	case bytes.HasSuffix(request, []byte("unknown")):
		state = 0
	case bytes.HasSuffix(request, []byte("sick")):
		state = 2
	}
	w.Write([]byte{0, 0, 0, 0, 2, 1 << 3, state})
	w.(http.Flusher).Flush()
	w.Header().Set(http.TrailerPrefix+"Grpc-Status", "0")
}
