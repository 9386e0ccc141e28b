package handler

import (
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"

	"lictor/agent/httpapi/reads"
	"lictor/rpc"
)

// This test fails if net/http buffers fewer than bufferedBody bytes.
func TestWholeAnswersHaveALength(t *testing.T) {
	for _, http2 := range []bool{false, true} {
		server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			size, _ := strconv.Atoi(r.URL.RawQuery)
			writeWhole(w, http.StatusOK, make([]byte, size))
		}))
		server.EnableHTTP2 = http2
		server.StartTLS()
		defer server.Close()
		for _, send := range []func(string) (*http.Response, error){server.Client().Get, server.Client().Head} {
			for _, size := range []int{1, bufferedBody, bufferedBody + 1, 10 * bufferedBody} {
				resp, err := send(server.URL + "?" + strconv.Itoa(size))
				must(t, err)
				resp.Body.Close()
				if got := resp.Header.Get("Content-Length"); got != strconv.Itoa(size) {
					t.Errorf("%s over %s: Content-Length is %q, want %d", resp.Request.Method, resp.Proto, got, size)
				}
			}
		}
	}
}

// An answer is indented while it is sent, which needs no memory.
func TestPrettyAnswersWithoutMemory(t *testing.T) {
	text := strconv.Quote(strings.Repeat("x", reads.LargeAnswer))
	compact, indented := "["+text+"]", "[\n    "+text+"\n]\n"
	for _, method := range []string{http.MethodGet, http.MethodPut, http.MethodPost, http.MethodDelete} {
		w, r := httptest.NewRecorder(), &Request{Request: httptest.NewRequest(method, "/", nil), Params: Params{{Name: "pretty"}}, env: &Env{}}
		r.memory.work.Budget = rpc.NewBudget(1, 1)
		if err := r.WriteEncoded(w, http.StatusOK, []byte(compact)); err != nil || w.Body.String() != indented {
			t.Errorf("%s: got %d bytes, want %d: %v", method, w.Body.Len(), len(indented), err)
		}
	}
}

// An agent with -dev indents every answer.
func TestPrettyAnswersHaveALength(t *testing.T) {
	w, r := httptest.NewRecorder(), &Request{Request: httptest.NewRequest(http.MethodGet, "/", nil), env: &Env{Pretty: true}}
	must(t, r.WriteEncoded(w, http.StatusOK, []byte("["+strings.Repeat("1,", bufferedBody)+"1]")))
	if got := w.Header().Get("Content-Length"); got != strconv.Itoa(w.Body.Len()) {
		t.Errorf("Content-Length is %q, want %d", got, w.Body.Len())
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
