package checks_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	"lictor/agent/services/checks"
	"lictor/agent/services/script"
)

// Everybody who may read a service sees the outputs of its checks.
func TestOutputsHaveNoSecretsOfTheirDefinition(t *testing.T) {
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		user, password, _ := r.BasicAuth()
		fmt.Fprintf(w, "no page %s for %s:%s, %s, %s", r.URL, user, password, r.Header.Get("Authorization"), r.Header.Get("X-Api-Key"))
	}))
	defer srv.Close()
	open, shut := strings.TrimPrefix(srv.URL, "http://"), closed(t)
	padding := strings.Repeat("x", checks.DefaultMaxOutput-10)
	for _, row := range []struct{ definition, output string }{
		{`{"args":["/bin/sh","-c","echo $1 ` + padding + `","sh","--token=0123456789-CANARY"]}`, "hidden"}, // the output is cut in the middle of the token
		{`{"http":"http://` + open + `/health?verbose&apikey=CANARY"}`, "HTTP GET http://" + open + "/health?hidden: 200 OK Output: no page /health?hidden for"},
		{`{"http":"http://` + shut + `/health?CANARY"}`, "HTTP GET http://" + shut + "/health?hidden: dial tcp"},
		{`{"http":"http://CANARY@` + open + `/a"}`, "HTTP GET http://hidden@" + open + "/a: 200 OK"},
		{`{"http":"http://ann:CANARY%21@` + open + `/a"}`, "for ann:hidden,"},
		{`{"http":"http://` + open + `","header":{"Authorization":["Bearer CANARY"],"x-api-key":["CANARY-2"]}}`, "hidden, hidden"},
		{`{"http":"http://` + open + `/plain"}`, "HTTP GET http://" + open + "/plain: 200 OK Output: no page /plain for :, ,"},
		{`{"grpc":"` + shut + `/web?key=CANARY"}`, "gRPC check " + shut + "/web?hidden: "},
		{`{"grpc":"CANARY@` + shut + `/web"}`, "gRPC check hidden@" + shut + "/web: "},
		{`{"tcp":"CANARY@127.0.0.1:1"}`, "TCP connect hidden@127.0.0.1:1: "},
		{`{"udp":"CANARY@127.0.0.1:1"}`, "UDP connect hidden@127.0.0.1:1: "},
		{`{"h2ping":"CANARY@127.0.0.1:1"}`, "HTTP2 ping hidden@127.0.0.1:1: "},
		{`{"args":["/no/such/program --password=CANARY"]}`, "/no/such/program --password=hidden"},
		{`{"args":["/bin/sh","-c","echo $0 $*","--token","CANARY-1","--password=CANARY-2","Authorization: Bearer CANARY-3","http://a:CANARY-4@b/?CANARY-5"]}`,
			"--token hidden --password=hidden Authorization: Bearer hidden http://hidden@b/?hidden"},
		{`{"args":["/bin/sh","-c","curl() { echo $*; }; curl -H 'X-Api-Key: CANARY-1' 'http://b/?apikey=CANARY-2'"]}`, "-H X-Api-Key: hidden http://b/?hidden"},
	} {
		got := ask(t, row.definition, checks.Options{})
		if strings.Contains(got.output, "CANARY") || !strings.Contains(got.output, row.output) {
			t.Errorf("%s:\n got %q\nwant %q", row.definition, got.output, row.output)
		}
	}
}

// Truncation can cut a secret at any byte, and a run can put its own text before the truncated part.
func TestTruncatedOutputsHaveNoPartOfASecret(t *testing.T) {
	for _, secret := range []string{"0123456789-CANARY", "01ä23€45-CANARY"} {
		srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, secret) }))
		defer srv.Close()
		target := srv.URL + "/?token=" + url.QueryEscape(secret)
		for kept := 3; kept < len(secret); kept++ {
			want := fmt.Sprintf("Captured %d of %d bytes\n...\nhidden", kept, len(secret))
			got := ask(t, `{"http":"`+target+`"}`, checks.Options{MaxOutput: kept})
			if got.output != "HTTP GET "+srv.URL+"/?hidden: 200 OK Output: "+want {
				t.Errorf("HTTP: %q", got.output)
			}
			for _, before := range []string{"", "timed out\n\n"} { // as for scripts
				var published lastOutput
				run := func(context.Context) (string, string) { return "critical", before + script.Clip(secret, kept) }
				d := &checks.Definition{Args: []string{"program", "--token=" + secret}}
				checks.Once(t.Context(), checks.NewFunc(d, checks.Options{Notify: &published}, time.Minute, run))
				if published.text != before+want {
					t.Errorf("script: %q", published.text)
				}
			}
		}
	}
}

type lastOutput struct{ text string }

func (o *lastOutput) UpdateCheck(_, _, output string) { o.text = output }

// Errors and status lines lose their end, and that cut can be inside a secret too.
func TestShortenedTextsHaveNoPartOfASecret(t *testing.T) {
	secret := "CANARY" + strings.Repeat("0", 300)
	echo := secret + strings.Repeat("x", 1000)
	raw := func(answer string) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) {
			if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
				fmt.Fprint(conn, answer)
				conn.Close()
			}
		}
	}
	grpc := func(code, message string) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Grpc-Status", code)
			w.Header().Set("Grpc-Message", message)
		}
	}
	const httpCheck, grpcCheck = `{"http":"http://%s/?token=%s"}`, `{"grpc":"%s/web?token=%s"}`
	for name, row := range map[string]struct {
		definition string
		serve      http.HandlerFunc
	}{
		"status line":  {httpCheck, raw("HTTP/1.1 500 " + echo + "\r\n\r\n")},
		"error":        {httpCheck, raw(echo + "\r\n\r\n")},
		"gRPC status":  {grpcCheck, grpc(echo, "")},
		"gRPC message": {grpcCheck, grpc("5", echo)},
	} {
		target := httptest.NewUnstartedServer(row.serve)
		target.Config.Protocols = new(http.Protocols)
		target.Config.Protocols.SetHTTP1(true)
		target.Config.Protocols.SetUnencryptedHTTP2(true)
		target.Start()
		got := ask(t, fmt.Sprintf(row.definition, target.Listener.Addr(), secret), checks.Options{}).output
		target.Close()
		if strings.Contains(got, "CANARY") || !strings.Contains(got, "hiddenx") || len(got) > 400 {
			t.Errorf("%s: %d bytes: %.160q", name, len(got), got)
		}
	}
}
