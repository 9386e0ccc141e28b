package mux

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/yamux"
)

// stuckConn is a connection that closes only once the test permits it, like TLS to a peer
// that does not read.
type stuckConn struct {
	net.Conn
	permit chan struct{}
}

func (c stuckConn) Close() error {
	<-c.permit
	return c.Conn.Close()
}

// However a session ends, whoever waits on its streams is told before the connection is
// closed. yamux alone would run these reads and writes in loops until then.
//
// What we rely on in yamux: a deadline ends a read or write that waits while the session closes.
// Why: without our code, each of them would run in a loop without a pause. See https://github.com/hashicorp/yamux/pull/176.
func TestWaitsEndBeforeTheConnectionIsClosed(t *testing.T) {
	for name, end := range map[string]func(m *Session, peer net.Conn){
		"closed here":  func(m *Session, _ net.Conn) { go m.Close() },
		"closed there": func(_ *Session, peer net.Conn) { peer.Close() },
		"silent peer":  func(m *Session, _ net.Conn) { go m.watch(context.Background(), time.Millisecond) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			us, peer := net.Pipe()
			go io.Copy(io.Discard, peer)
			conn := stuckConn{us, make(chan struct{})}
			m, err := New(t.Context(), conn, Config(hclog.NewNullLogger(), 2*time.Second), yamux.Client, nil)
			if err != nil {
				t.Fatal(err)
			}
			reads, writes := make(chan error), make(chan error)
			const streams = 20
			for range streams {
				st, err := m.OpenStream()
				if err != nil {
					t.Fatal(err)
				}
				go func() {
					_, err := st.Read(make([]byte, 1))
					st.SetReadDeadline(time.Time{}) // does not make the next one wait
					_, again := st.Read(make([]byte, 1))
					reads <- errors.Join(err, again)
				}()
				go func() {
					_, err := st.Write(make([]byte, 1<<20)) // more than the peer accepts unread
					writes <- err
				}()
			}
			end(m, peer)
			for range streams {
				for what, done := range map[string]chan error{"read": reads, "write": writes} {
					select {
					case err := <-done:
						if err == nil || what == "read" && !errors.Is(err, io.EOF) {
							t.Errorf("a %s ended with %v", what, err)
						}
					case <-time.After(20 * time.Second):
						t.Fatalf("a %s still waits", what)
					}
				}
			}
			close(conn.permit)
			<-m.CloseChan()
		})
	}
}

// lastWords returns its bytes together with the error, as TLS does.
type lastWords struct {
	net.Conn
	text string
}

func (c *lastWords) Read(p []byte) (int, error) {
	n := copy(p, c.text)
	c.text = c.text[n:]
	return n, io.EOF
}

// Streams must get the last bytes of a connection before they end.
func TestDataBeforeTheEnd(t *testing.T) {
	m := new(Session)
	conn := &muxConn{&lastWords{text: "answer"}, m}
	b := make([]byte, 100)
	if n, err := conn.Read(b); string(b[:n]) != "answer" || err != nil || m.ended.Load() {
		t.Errorf("read %q, %v, ended: %v", b[:n], err, m.ended.Load())
	}
	if n, err := conn.Read(b); n != 0 || err != io.EOF || !m.ended.Load() {
		t.Errorf("then read %q, %v, ended: %v", b[:n], err, m.ended.Load())
	}
}

// What we rely on in yamux: a read without a buffer waits for data, and takes none of it.
// Why: a blocking query waits in this way, so that it holds no buffer.
func TestReadWithoutBufferWaits(t *testing.T) {
	us, them := net.Pipe()
	cfg := Config(hclog.NewNullLogger(), time.Minute)
	client, _ := yamux.Client(us, cfg) // only a wrong configuration is an error
	defer client.Close()
	server, _ := yamux.Server(them, cfg)
	defer server.Close()
	stream, err := client.OpenStream()
	if err != nil {
		t.Fatal(err)
	}
	stream.SetReadDeadline(time.Unix(1, 0))
	if _, err := stream.Read(nil); !errors.Is(err, yamux.ErrTimeout) {
		t.Fatalf("without data: %v", err)
	}
	stream.SetReadDeadline(time.Time{})
	peer, err := server.AcceptStream()
	if err != nil {
		t.Fatal(err)
	}
	go func() { io.WriteString(peer, "answer"); peer.Close() }()
	_, err = stream.Read(nil)
	if got, _ := io.ReadAll(stream); err != nil || string(got) != "answer" {
		t.Errorf("%v, and then %q", err, got)
	}
}

// failsDuringWrite is a connection whose peer opens a stream. Its next read times out when the acknowledgement is being written.
type failsDuringWrite struct {
	net.Conn
	opened          bool
	writing, closed chan struct{}
}

func (c *failsDuringWrite) Read(p []byte) (int, error) {
	if !c.opened {
		c.opened = true
		return copy(p, "\x00\x01\x00\x01\x00\x00\x00\x01\x00\x00\x00\x00"), nil // a window update with SYN for stream 1
	}
	<-c.writing
	return 0, os.ErrDeadlineExceeded
}

func (c *failsDuringWrite) Write([]byte) (int, error) {
	close(c.writing)
	<-c.closed
	return 0, net.ErrClosed
}

func (c *failsDuringWrite) Close() error {
	close(c.closed)
	return nil
}

// The server decides by this error what to log about the peer.
func TestAcceptStreamReturnsTheErrorOfTheConnection(t *testing.T) {
	t.Parallel()
	pipe, _ := net.Pipe()
	conn := &failsDuringWrite{Conn: pipe, writing: make(chan struct{}), closed: make(chan struct{})}
	m, err := New(t.Context(), conn, Config(hclog.NewNullLogger(), time.Minute), yamux.Server, nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := m.AcceptStream(); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("AcceptStream returns %v, want the timeout of the connection", err)
	}
}

// Two things may end a session at once. If the second went on to close it while the first still unblocks the streams, the others would spin.
func TestEachEndWaitsForTheStreams(t *testing.T) {
	ways := map[string]func(*Session){
		"End": (*Session).End, "Close": func(m *Session) { m.Close() }, "a failure": func(m *Session) { m.fail(io.EOF) },
	}
	for first, endFirst := range ways {
		for second, endSecond := range ways {
			us, _ := net.Pipe()
			m, err := New(t.Context(), us, Config(hclog.NewNullLogger(), time.Second), yamux.Client, nil)
			if err != nil {
				t.Fatal(err)
			}
			var unblocked atomic.Bool
			var ends sync.WaitGroup
			m.mu.Lock() // as if unblocking the streams took long
			for _, end := range []func(*Session){endFirst, endSecond} {
				ends.Go(func() {
					if end(m); !unblocked.Load() {
						t.Errorf("%s and %s: one has returned before the streams are unblocked", first, second)
					}
				})
			}
			for range 1000 {
				runtime.Gosched()
			}
			unblocked.Store(true)
			m.mu.Unlock()
			ends.Wait()
		}
	}
}
