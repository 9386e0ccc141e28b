package telemetry

import (
	"context"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/DataDog/datadog-go/statsd"
	"github.com/hashicorp/go-metrics"
)

const (
	// dogstatsdRetry is the time between a failure and the next connection.
	dogstatsdRetry = 5 * time.Second
	// dogstatsdTimeout limits a write: a unix socket blocks if the server does not read.
	dogstatsdTimeout = 100 * time.Millisecond
)

// Dogstatsd sends metrics to a DogStatsD server while Run runs. It is used in place of the sink of
// go-metrics, which never reports that the server cannot be reached, and looks its name up only once.
type Dogstatsd struct {
	addr    string
	tags    []string
	noRetry bool // retry_failed_connection is false: give up if the first connection fails
	log     metrics.SinkLogger
	client  atomic.Pointer[statsd.Client]
}

// Run sends metrics until ctx ends. If the first connection fails and d.noRetry is set, Run returns nil at once, and no
// metrics are sent. Otherwise a failed connection is retried.
func (d *Dogstatsd) Run(ctx context.Context) error {
	conn := &dogstatsdConn{addr: d.addr, log: d.log, ctx: ctx}
	if conn.connect() != nil && d.noRetry {
		return nil
	}
	client, err := statsd.NewWithWriter(conn, statsd.WithoutTelemetry())
	if err != nil {
		return err
	}
	client.Tags = d.tags
	d.client.Store(client)
	<-ctx.Done()
	d.client.Store(nil)
	return client.Close() // sends the last metrics
}

// dogstatsdConn is the connection for the client, which buffers metrics and writes them from a
// goroutine of its own.
type dogstatsdConn struct {
	addr string
	log  metrics.SinkLogger
	ctx  context.Context // cancels the DNS lookup of the address

	mu      sync.Mutex // guards the fields below
	conn    net.Conn   // nil after a failure
	retryAt time.Time  // when to connect again
}

// connect dials the server. The caller must hold c.mu, unless the client is not running yet.
func (c *dogstatsdConn) connect() (err error) {
	network, addr := "udp", c.addr
	if path, ok := strings.CutPrefix(addr, "unix://"); ok {
		network, addr = "unixgram", path
	}
	if c.conn, err = new(net.Dialer).DialContext(c.ctx, network, addr); err != nil {
		c.failed(err)
	}
	return err
}

func (c *dogstatsdConn) failed(err error) {
	c.conn, c.retryAt = nil, time.Now().Add(dogstatsdRetry)
	if c.ctx.Err() == nil {
		c.log.Error("cannot send metrics", "error", err)
	}
}

// Write sends one datagram. After a failure, it drops the data for dogstatsdRetry, and then connects again.
func (c *dogstatsdConn) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.conn == nil {
		if time.Now().Before(c.retryAt) || c.connect() != nil {
			return 0, net.ErrClosed
		}
	}
	// Setting the deadline fails only if the connection is closed, and the Write below reports that.
	_ = c.conn.SetWriteDeadline(time.Now().Add(dogstatsdTimeout))
	n, err := c.conn.Write(p)
	if err != nil {
		c.conn.Close()
		c.failed(err)
	}
	return n, err
}

// SetWriteTimeout exists only because the statsd client requires it of its writer. It ignores the client's timeout: Write
// always uses dogstatsdTimeout.
func (c *dogstatsdConn) SetWriteTimeout(time.Duration) error { return nil }

func (c *dogstatsdConn) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.conn == nil {
		return nil
	}
	return c.conn.Close()
}

// dogstatsdWord replaces the characters that separate the parts of a line.
var dogstatsdWord = strings.NewReplacer(":", "_", " ", "_", "|", "_", ",", "_", "\n", "_").Replace

// send calls a method of the client, such as Gauge, with the labels as tags. It drops the metric while Run is not running. It
// ignores the method's errors, which mean that a buffer is full.
func send[V any](d *Dogstatsd, method func(*statsd.Client, string, V, []string, float64) error, key []string, v V, labels []metrics.Label) {
	client := d.client.Load()
	if client == nil {
		return
	}
	tags := make([]string, len(labels))
	for i, l := range labels {
		tags[i] = dogstatsdWord(l.Name)
		if l.Value != "" {
			tags[i] += ":" + dogstatsdWord(l.Value)
		}
	}
	const sampleRate = 1
	_ = method(client, dogstatsdWord(strings.Join(key, ".")), v, tags, sampleRate)
}

// The methods below implement metrics.MetricSink. DogStatsD has nothing for EmitKey.

func (d *Dogstatsd) EmitKey([]string, float32)           {}
func (d *Dogstatsd) SetGauge(key []string, v float32)    { d.SetGaugeWithLabels(key, v, nil) }
func (d *Dogstatsd) IncrCounter(key []string, v float32) { d.IncrCounterWithLabels(key, v, nil) }
func (d *Dogstatsd) AddSample(key []string, v float32)   { d.AddSampleWithLabels(key, v, nil) }
func (d *Dogstatsd) SetGaugeWithLabels(key []string, v float32, l []metrics.Label) {
	send(d, (*statsd.Client).Gauge, key, float64(v), l)
}
func (d *Dogstatsd) IncrCounterWithLabels(key []string, v float32, l []metrics.Label) {
	send(d, (*statsd.Client).Count, key, int64(v), l)
}
func (d *Dogstatsd) AddSampleWithLabels(key []string, v float32, l []metrics.Label) {
	send(d, (*statsd.Client).TimeInMilliseconds, key, float64(v), l)
}
