//go:build unix

package watches_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/httpapi/inprocess"
	"lictor/agent/services/watches"
	"lictor/test/harness/expect"
)

func TestHandlerAndItsJobOutliveTheWatch(t *testing.T) {
	gate := filepath.Join(t.TempDir(), "gate")
	d := &watches.Definition{
		Query: watches.Query{Type: "key", Key: "a"}, Token: "t",
		Args: []string{"/bin/sh", "-c", `(touch "$0"; while test -e "$0"; do sleep 0.05; done; printf job) & wait; printf handler`, gate},
	}
	var log expect.Log
	s := watches.New(watches.Config{
		API: inprocess.RoundTripper(newKV()), Log: hclog.New(&hclog.LoggerOptions{Output: &log, Level: hclog.Debug}),
	})
	s.Replace([]*watches.Definition{d})
	defer start(t, s)()
	expect.Eventually(t, "the job runs", func() bool {
		_, err := os.Stat(gate)
		return err == nil
	})
	s.Replace(nil)
	if err := os.Remove(gate); err != nil {
		t.Fatal(err)
	}
	expect.Eventually(t, "both finish", func() bool { return strings.Contains(log.String(), "status=0 output=jobhandler") })
}
