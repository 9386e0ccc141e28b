package clitest

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
)

// FakeAPI is an HTTP API. answers maps "METHOD path?query" to the body of the answer. Before the
// body, there can be a status, as in "404 no such key". Other requests get the status 500. FakeAPI
// records all requests with their bodies.
type FakeAPI struct {
	Addr    string
	answers map[string]string

	mu    sync.Mutex
	asked []string
}

// ServeAPI starts a FakeAPI, which stops at the end of the test.
func ServeAPI(t testing.TB, answers map[string]string) *FakeAPI {
	t.Helper()
	f := &FakeAPI{answers: answers}
	srv := httptest.NewServer(f)
	t.Cleanup(srv.Close)
	f.Addr = srv.URL
	return f
}

func (f *FakeAPI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	key := r.Method + " " + r.URL.String()
	f.mu.Lock()
	f.asked = append(f.asked, strings.TrimSpace(key+" "+string(body)))
	f.mu.Unlock()
	w.Header().Set("X-Consul-Index", "7")
	answer, ok := f.answers[key]
	if !ok {
		answer = "500 boom"
	}
	first, rest, _ := strings.Cut(answer, " ")
	if status, err := strconv.Atoi(first); err == nil && len(first) == 3 {
		w.WriteHeader(status)
		answer = rest
	}
	fmt.Fprint(w, answer)
}

// Requests returns the requests so far, each with its body.
func (f *FakeAPI) Requests() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.asked)
}

// APICase is a command line, the answers of the API, and the expected requests and output.
type APICase struct {
	Name    string
	Args    []string
	Answers map[string]string
	Stdin   string
	Status  int
	Out     string
	ErrOut  string   // the whole standard error or, if it begins with "~", a part of it
	Asked   []string // the expected requests; if nil, they are not compared
}

// Run runs the command line against a FakeAPI, and compares the result.
func (tt APICase) Run(t *testing.T) {
	t.Helper()
	api := ServeAPI(t, tt.Answers)
	vars := map[string]string{"CONSUL_HTTP_ADDR": "127.0.0.1:1", "LICTOR_HTTP_ADDR": api.Addr, "LICTOR_RPC_ADDR": "127.0.0.1:1"}
	got := RunWithInput(t.Context(), nil, tt.Stdin, vars, tt.Args...)
	if got.Status != tt.Status {
		t.Errorf("exit status %d, want %d", got.Status, tt.Status)
	}
	if got.Out != tt.Out {
		t.Errorf("output is\n%s\n%q\nwant\n%q", got.Out, got.Out, tt.Out)
	}
	matches := got.ErrOut == tt.ErrOut
	if part, isPart := strings.CutPrefix(tt.ErrOut, "~"); isPart {
		matches = strings.Contains(got.ErrOut, part)
	}
	if !matches {
		t.Errorf("standard error is\n%q\nwant\n%q", got.ErrOut, tt.ErrOut)
	}
	// A command that changes one agent also asks for the agent's name. Ignore that request, unless the case expects it.
	asked := slices.DeleteFunc(api.Requests(), func(r string) bool { return r == "GET /v1/agent/self" && !slices.Contains(tt.Asked, r) })
	if tt.Asked != nil && !slices.Equal(asked, tt.Asked) {
		t.Errorf("asked\n%q\nwant\n%q", asked, tt.Asked)
	}
}

// RunAPICases runs each case as a subtest.
func RunAPICases(t *testing.T, cases []APICase) {
	for _, tt := range cases {
		t.Run(tt.Name, func(t *testing.T) { tt.Run(t) })
	}
}
