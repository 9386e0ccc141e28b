package localrpc

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/telemetry/audit"
	"lictor/agent/telemetry/logs"
	"lictor/gossip"
	"lictor/test/harness/expect"
)

// unjoinable resolves no address.
type unjoinable struct{ *fakeAgent }

func (unjoinable) Join(context.Context, []string, gossip.Kind) (int, error) {
	return 0, errors.New("no answer")
}

// fillTexts sets each text in a request.
func fillTexts(v reflect.Value, text string) {
	switch v.Interface().(type) {
	case string:
		v.SetString(text)
	case []string:
		v.Set(reflect.ValueOf([]string{text}))
	case map[string]string:
		v.Set(reflect.ValueOf(map[string]string{text: text}))
	default:
		for i := 0; v.Kind() == reflect.Struct && i < v.NumField(); i++ {
			if v.Field(i).CanSet() {
				fillTexts(v.Field(i), text)
			}
		}
	}
}

// sendEveryCommand sends each command with a text in all of its fields. It returns the log and the audit log.
func sendEveryCommand(t *testing.T, text string, isSecret bool) (log, audited string) {
	path := filepath.Join(t.TempDir(), "audit.json")
	auditLog, err := audit.Open(audit.Config{
		Sinks: []audit.Sink{{File: logs.FileOptions{Path: path}}}, Log: hclog.NewNullLogger(),
		Identify: func(context.Context, string, audit.Lookup) (audit.Token, bool) { return audit.Token{}, false },
		IsSecret: func(string) bool { return isSecret },
	})
	if err != nil {
		t.Fatal(err)
	}
	var out expect.Log
	logger := hclog.New(&hclog.LoggerOptions{Output: &out, Level: hclog.Trace})
	addr := start(t, Config{Backend: unjoinable{newFake(t)}, Audit: auditLog, Log: logger})
	send := func(head *requestHeader, body any) {
		c := dialRaw(t, "tcp", addr)
		defer c.Close()
		c.handshake()
		c.send(head, body)
		c.answer(nil)
	}
	send(&requestHeader{Command: text}, nil)
	for command, row := range table {
		head := &requestHeader{Command: command, Seq: 1, Token: &text}
		body := row.body(head)
		if body != nil {
			fillTexts(reflect.ValueOf(body).Elem(), text)
		}
		send(head, body)
	}
	auditLog.Close()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return out.String(), string(b)
}

func TestCanaryInEveryCommand(t *testing.T) {
	t.Parallel()
	for _, secret := range []string{"c4a9a4b1-0d57-4e0f-9b7c-3f1d2e4b5a69", testKey} {
		log, audited := sendEveryCommand(t, secret, true)
		for line := range strings.Lines(log + audited) {
			if strings.Contains(line, secret[:16]) {
				t.Errorf("a line has the secret: %s", line)
			}
		}
		if secret == testKey && !strings.Contains(audited, gossip.Fingerprint(mustKey(t))) {
			t.Error("the audit log does not have the fingerprint of the key")
		}
	}
}

func TestAuditNamesTheObjectOfEveryCommand(t *testing.T) {
	t.Parallel()
	withoutObject := []string{cmdLeave, cmdReload, cmdReloadRun, cmdVerify, cmdMonitor, cmdStream, cmdListKeys}
	_, audited := sendEveryCommand(t, "name", false)
	for command, row := range table {
		if row.access != accessPrivileged || slices.Contains(withoutObject, command) {
			continue
		}
		endpoint := `"/local-rpc/` + strings.TrimPrefix(command, "lictor-") + `"`
		found := false
		for line := range strings.Lines(audited) {
			found = found || strings.Contains(line, endpoint) && strings.Contains(line, `"objects"`)
		}
		if !found {
			t.Errorf("%s names no object", command)
		}
	}
}
