package audit_test

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/telemetry/audit"
	"lictor/agent/telemetry/logs"
	"lictor/test/harness/expect"
)

const secret = "5c1f0a52-93f7-4d62-8a3f-0c2f4f3c9a11"

const description = "the token of the shop"

func open(t testing.TB, sinks ...audit.Sink) *audit.Log {
	t.Helper()
	identify := func(_ context.Context, s string, _ audit.Lookup) (audit.Token, bool) {
		if s != secret {
			return audit.Token{}, false
		}
		return audit.Token{Accessor: "accessor", Description: description}, true
	}
	l, err := audit.Open(audit.Config{Sinks: sinks, Log: hclog.NewNullLogger(), Identify: identify})
	if err != nil {
		t.Fatal(err)
	}
	return l
}

type payload struct {
	ID, Stage string
	Timestamp time.Time
	Auth      map[string]string
	Request   struct{ ID, Endpoint string }
	Response  struct{ Status string }
}

func read(t *testing.T, pattern string) (all []payload) {
	t.Helper()
	files, _ := filepath.Glob(pattern) // only a wrong pattern is an error
	for _, file := range files {
		b, err := os.ReadFile(file)
		if err != nil || strings.Contains(string(b), secret) {
			t.Fatalf("%s: %v", b, err)
		}
		for line := range strings.Lines(string(b)) {
			var event struct{ Payload payload }
			if err := json.Unmarshal([]byte(line), &event); err != nil {
				t.Fatalf("%s: %v", line, err)
			}
			all = append(all, event.Payload)
		}
	}
	return all
}

func TestTextStaysText(t *testing.T) {
	path := filepath.Join(t.TempDir(), "audit")
	l := open(t, audit.Sink{File: logs.FileOptions{Path: path}})
	begun := time.Now().Round(0)
	const text = "a\"}\n{\\\x00\u2028"
	for _, token := range []string{secret, "wrong"} {
		r := &audit.Request{Endpoint: text, Secret: token, Host: "\xff", Params: []audit.Param{{Name: text, Value: text}, {Name: "b"}}}
		if token == secret {
			r.UserAgent = "agent " + secret
		}
		e, _ := l.Begin(t.Context(), r)
		e.Object("key", text, "set")
		e.End(200)
	}
	l.Close()
	got := read(t, path)
	if len(got) != 4 {
		t.Fatalf("%+v", got)
	}
	if first, last := got[0], got[1]; last.Request.Endpoint != text || last.Request.ID != first.ID || last.ID == first.ID || last.Auth["description"] != description {
		t.Errorf("%+v", got[:2])
	}
	if at := got[3].Timestamp; at.Before(begun) || at.After(time.Now()) {
		t.Errorf("the time is %s, and the test began at %s", at, begun)
	}
	if auth := got[3].Auth; auth["accessor_id"] != "" || auth["fingerprint"] != "8810ad581e59" {
		t.Errorf("an unknown token is %v", auth)
	}
}

func TestRotationLosesNoLine(t *testing.T) {
	dir := t.TempDir()
	const limit = 20_000
	l := open(t, audit.Sink{File: logs.FileOptions{Path: filepath.Join(dir, "a.json"), Bytes: limit}}, audit.Sink{File: logs.FileOptions{Path: filepath.Join(dir, "b.json")}})
	var callers sync.WaitGroup
	for range 4 {
		callers.Go(func() {
			for range 100 {
				e, _ := l.Begin(t.Context(), &audit.Request{Secret: secret})
				e.End(200)
			}
		})
	}
	callers.Wait()
	l.Close()
	if a, b := read(t, filepath.Join(dir, "a*")), read(t, filepath.Join(dir, "b*")); len(a) != 800 || len(b) != 800 {
		t.Errorf("the sinks have %d and %d of 800", len(a), len(b))
	}
	files, _ := filepath.Glob(filepath.Join(dir, "a*"))
	for _, file := range files {
		if info, err := os.Stat(file); err != nil || info.Size() > limit {
			t.Errorf("%s is too large: %v", file, err)
		}
	}
}

func TestEnforcedRefusesAndRecovers(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "logs")
	path := filepath.Join(dir, "audit.json")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	l := open(t, audit.Sink{Name: "disk", File: logs.FileOptions{Path: path}, Enforced: true})
	defer l.Close()
	expect.Supported(t, os.RemoveAll(dir)) // a file in it is open
	e, err := l.Begin(t.Context(), &audit.Request{Endpoint: "refused"})
	if err == nil || !strings.Contains(err.Error(), `cannot write its audit log (sink "disk"`) || strings.Contains(err.Error(), dir) {
		t.Errorf("without a folder: %v", err)
	}
	e.End(503)
	if name, fails := l.FailingSink(); !fails || name != "disk" {
		t.Errorf("the failing sink is %q, %v", name, fails)
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	expect.Eventually(t, "the sink takes lines", func() bool { // a write from before may still fail
		if e, err = l.Begin(t.Context(), &audit.Request{Endpoint: "done"}); err != nil {
			e.End(503)
		}
		return err == nil
	})
	if got := read(t, path); len(got) < 3 || got[1].Response.Status != "503" || got[len(got)-1].Request.Endpoint != "done" {
		t.Errorf("before the request runs, the file has %+v", got)
	}
	e.End(200)
	if name, fails := l.FailingSink(); fails {
		t.Errorf("%q still fails", name)
	}
}

func BenchmarkRequest(b *testing.B) {
	l := open(b, audit.Sink{File: logs.FileOptions{Path: os.DevNull}})
	defer l.Close()
	r := &audit.Request{Type: audit.HTTP, Operation: "GET", Endpoint: "/v1/kv/bench", RemoteAddr: "127.0.0.1:50000", UserAgent: "Go-http-client/1.1", Host: "127.0.0.1:8500", Secret: secret}
	for b.Loop() {
		e, _ := l.Begin(b.Context(), r)
		e.End(200)
	}
}

// If the servers are too slow for the first line of a write, the last one has its author.
func TestLateAuthor(t *testing.T) {
	path, asked := filepath.Join(t.TempDir(), "audit"), 0
	l, err := audit.Open(audit.Config{
		Sinks: []audit.Sink{{File: logs.FileOptions{Path: path}}}, Log: hclog.NewNullLogger(),
		Identify: func(_ context.Context, _ string, lookup audit.Lookup) (audit.Token, bool) {
			asked++
			return audit.Token{Accessor: "late"}, lookup == audit.AskServers && asked > 1
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	e, _ := l.Begin(t.Context(), &audit.Request{Operation: "PUT", Secret: secret})
	e.End(200)
	l.Close()
	if got := read(t, path); len(got) != 2 || got[0].Auth["fingerprint"] == "" || got[1].Auth["accessor_id"] != "late" {
		t.Errorf("%+v", got)
	}
}
