package logs_test

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"

	"lictor/agent/telemetry/logs"
)

func TestMonitorSeesItsOwnLevel(t *testing.T) {
	var out bytes.Buffer
	l, err := logs.New(logs.Options{Level: "warn", Output: &out})
	if err != nil {
		t.Fatal(err)
	}
	s, err := l.Monitor("DEBUG", false)
	if err != nil {
		t.Fatal(err)
	}
	l.Named("gossip").Debug("seen by the monitor", "peer", "10.0.0.1")
	line := <-s.C
	if !strings.Contains(line, "[DEBUG] agent.gossip: seen by the monitor: peer=10.0.0.1") {
		t.Errorf("monitor got %q", line)
	}
	if out.Len() != 0 {
		t.Errorf("a debug line reached the output at level warn: %q", out.String())
	}
	s.Close()
	s.Close()
	if _, open := <-s.C; open {
		t.Error("the stream is open after Close")
	}
	l.Warn("after the close")
	if !strings.Contains(out.String(), "Z [WARN]  agent: after the close") {
		t.Errorf("output is %q", out.String())
	}
}

func TestMonitorNeverBlocks(t *testing.T) {
	l, err := logs.New(logs.Options{Level: "INFO", Output: &bytes.Buffer{}})
	if err != nil {
		t.Fatal(err)
	}
	s, err := l.Monitor("INFO", true)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	for range 2000 {
		l.Info("nobody reads this")
	}
	for range 512 {
		if gap := s.Gap(); gap != "" {
			t.Fatalf("%s comes before the lines that were kept", gap)
		}
		<-s.C
	}
	var gap struct{ Lines int }
	if err := json.Unmarshal([]byte(s.Gap()), &gap); err != nil || gap.Lines != 2000-512 || s.Gap() != "" {
		t.Errorf("dropped %d lines, want %d, and only once; %v", gap.Lines, 2000-512, err)
	}
}

func TestUnknownLevel(t *testing.T) {
	if _, err := logs.ParseLevel("zz"); err == nil || err.Error() != "Unknown log level: zz" {
		t.Errorf("error is %v", err)
	}
}
