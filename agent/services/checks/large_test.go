package checks_test

import (
	"compress/gzip"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protowire"

	"lictor/agent/services/checks"
)

// A check reads a page to its end, so that the target sees no reset. The output then has the end of the page.
func TestLargePages(t *testing.T) {
	t.Parallel()
	page := strings.Repeat("x", 3<<20) + "END"
	for name, c := range map[string]struct {
		status string
		serve  func(http.ResponseWriter)
	}{
		"with a length": {"passing", func(w http.ResponseWriter) {
			w.Header().Set("Content-Length", strconv.Itoa(len(page)))
			io.WriteString(w, page)
		}},
		"in chunks": {"passing", func(w http.ResponseWriter) { io.WriteString(w, page) }},
		"until the connection ends": {"passing", func(w http.ResponseWriter) {
			w.Header().Set("Transfer-Encoding", "identity")
			io.WriteString(w, page)
		}},
		"compressed": {"passing", func(w http.ResponseWriter) {
			w.Header().Set("Content-Encoding", "gzip")
			zipped := gzip.NewWriter(w)
			io.WriteString(zipped, page)
			zipped.Close()
		}},
		"shorter than its length": {"passing", func(w http.ResponseWriter) {
			w.Header().Set("Content-Length", strconv.Itoa(len(page)+1))
			io.WriteString(w, page)
		}},
		"a large header": {"passing", func(w http.ResponseWriter) {
			w.Header().Set("X-Large", page)
			io.WriteString(w, "END")
		}},
		"a warning": {"warning", func(w http.ResponseWriter) { http.Error(w, page, http.StatusTooManyRequests) }},
		"an error":  {"critical", func(w http.ResponseWriter) { http.Error(w, page, http.StatusServiceUnavailable) }},
	} {
		t.Run(name, func(t *testing.T) {
			target := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { c.serve(w) }))
			defer target.Close()
			got := ask(t, `{"http":"`+target.URL+`","timeout":"1m"}`, checks.Options{})
			if got.status != c.status || !strings.HasSuffix(strings.TrimSpace(got.output), "END") || len(got.output) > 4096+256 {
				t.Errorf("%s, with %d bytes: %.150q", got.status, len(got.output), got.output)
			}
		})
	}
}

// If the time ends while a large page is read, the status decides.
func TestPageThatIsTooLargeForTheTimeout(t *testing.T) {
	t.Parallel()
	ctx, endTime := context.WithCancel(t.Context())
	defer endTime()
	target := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		for range 64 { // more than the buffers of a connection hold
			w.Write(make([]byte, 1<<20))
		}
		endTime()
		<-r.Context().Done()
	}))
	defer target.Close()
	check, err := checks.New(&checks.Definition{ID: "c", HTTP: target.URL, Interval: time.Hour}, checks.Options{})
	if err != nil {
		t.Fatal(err)
	}
	if status, output := checks.Result(ctx, check); status != "passing" {
		t.Errorf("%s: %.150q", status, output)
	}
}

func TestLargeAnswersOfGRPC(t *testing.T) {
	t.Parallel()
	for size, want := range map[int]string{1 << 20: "success", 4 << 20: "the answer is larger than 4 MiB"} {
		message := protowire.AppendBytes([]byte{0x08, 1, 0x12}, make([]byte, size)) // SERVING, and a field of a later version
		target := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Write(append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(message))), message...))
			w.Header().Set(http.TrailerPrefix+"Grpc-Status", "0")
		}))
		target.Config.Protocols = new(http.Protocols)
		target.Config.Protocols.SetUnencryptedHTTP2(true)
		target.Start()
		got := ask(t, fmt.Sprintf(`{"grpc":"%s","timeout":"1m"}`, target.Listener.Addr()), checks.Options{})
		target.Close()
		if !strings.HasSuffix(got.output, want) {
			t.Errorf("%d bytes: %+v", size, got)
		}
	}
}

func TestLargeAnswerOverUDP(t *testing.T) {
	t.Parallel()
	target, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer target.Close()
	go func() {
		answer := make([]byte, 8<<10)
		if _, from, err := target.ReadFrom(answer); err == nil {
			target.WriteTo(answer, from)
		}
	}()
	expect(t, fmt.Sprintf(`{"udp":"%s"}`, target.LocalAddr()), checks.Options{}, "passing")
}
