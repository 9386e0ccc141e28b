package telemetry

import (
	"bufio"
	"context"
	"io"
	"net"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-metrics"

	"lictor/agent/config"
	"lictor/test/harness/expect"
)

// start opens sinks and runs them. It returns a function that returns the log.
func start(t *testing.T, cfg config.Telemetry) (s *Sinks, log func() string) {
	t.Helper()
	var mu sync.Mutex
	var text strings.Builder
	cfg.Prefix, cfg.FilterDefault = "consul", true
	s, err := Open(cfg, Agent{}, hclog.New(&hclog.LoggerOptions{Output: &text, Mutex: &mu}))
	if err != nil {
		t.Fatal(err)
	}
	if s.Dogstatsd != nil {
		ended := make(chan error)
		go func() { ended <- s.Dogstatsd.Run(t.Context()) }()
		t.Cleanup(func() {
			if err := <-ended; err != nil {
				t.Error(err)
			}
		})
	}
	return s, func() string {
		mu.Lock()
		defer mu.Unlock()
		return text.String()
	}
}

func listen(t *testing.T, network, addr string) net.Conn {
	t.Helper()
	c, err := net.ListenPacket(network, addr)
	if err != nil {
		t.Fatal(err)
	}
	context.AfterFunc(t.Context(), func() { c.Close() })
	_ = c.SetDeadline(time.Now().Add(time.Minute))
	return c.(net.Conn)
}

// receives checks the next lines of r that have the word "expiry".
func receives(t *testing.T, r io.Reader, want ...string) {
	t.Helper()
	lines := bufio.NewScanner(bufio.NewReaderSize(r, 1<<16))
	for len(want) > 0 && lines.Scan() {
		if got := lines.Text(); strings.Contains(got, "expiry") {
			if got != want[0] {
				t.Errorf("received %q, want %q", got, want[0])
			}
			want = want[1:]
		}
	}
	if len(want) > 0 {
		t.Errorf("missing %q: %v", want, lines.Err())
	}
}

// Each receiver gets a negative gauge under the name, and in the form, that it understands.
func TestWhatReceiversGet(t *testing.T) {
	dog, statsd := listen(t, "udp", "127.0.0.1:0"), listen(t, "udp", "127.0.0.1:0")
	statsite, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer statsite.Close()
	s, _ := start(t, config.Telemetry{
		DogstatsdAddr: dog.LocalAddr().String(), DogstatsdTags: []string{"a:b"},
		StatsdAddr: statsd.LocalAddr().String(), StatsiteAddr: statsite.Addr().String(),
	})
	expect.Eventually(t, "a client", func() bool { return s.Dogstatsd.client.Load() != nil })
	metrics.SetGaugeWithLabels([]string{"expiry"}, -3, []metrics.Label{{Name: "kind", Value: "x,y"}})
	receives(t, dog, "consul.expiry:-3|g|#a:b,kind:x_y")
	conn, err := statsite.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	name := "consul." + s.global.HostName + ".expiry.x,y"
	for _, r := range []io.Reader{statsd, conn} {
		receives(t, r, name+":0.000000|g", name+":-3.000000|g")
	}
}

// An address that does not work keeps no agent from starting, and the log names its key.
func TestReceiversThatCannotBeReached(t *testing.T) {
	const wrong = "127.0.0.1:99999"
	stuck := filepath.Join(t.TempDir(), "s")
	listen(t, "unixgram", stuck)
	for _, tt := range []struct {
		key string
		cfg config.Telemetry
	}{
		{"statsd_address", config.Telemetry{StatsdAddr: wrong}},
		{"statsite_address", config.Telemetry{StatsiteAddr: wrong}},
		{"dogstatsd_addr", config.Telemetry{DogstatsdAddr: wrong}},
		{"dogstatsd_addr", config.Telemetry{DogstatsdAddr: "unix://" + stuck + "-missing"}},
		{"dogstatsd_addr", config.Telemetry{DogstatsdAddr: "unix://" + stuck}},
	} {
		_, log := start(t, tt.cfg)
		expect.Eventually(t, "an error about "+tt.key, func() bool {
			for range 1000 {
				metrics.IncrCounter([]string{strings.Repeat("x", 1000)}, 1)
			}
			return strings.Contains(log(), "key=telemetry."+tt.key)
		})
	}
}
