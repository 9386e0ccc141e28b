package localrpc

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/encryption/proof"
	"lictor/rpc/wire"
)

const (
	answerBytes  = 16 << 20 // largest answer that a Client accepts: the members of a big cluster
	dialTimeout  = 10 * time.Second
	shortTimeout = 30 * time.Second // commands that the agent answers from memory
	longTimeout  = 3 * time.Minute  // commands that wait for other agents
	// verifyTimeout allows for a few seconds for every 16 members.
	verifyTimeout = time.Hour
)

// Options configures a Client.
type Options struct {
	AuthKey string // a secret; "" if the agent has no auth key
	Token   string // a secret that says what the caller may do; "" for none
}

// RemoteError is the text of an error that the agent returned.
type RemoteError string

func (e RemoteError) Error() string { return string(e) }

// ErrClosed is returned if the Client was closed, by Close or by an earlier error.
var ErrClosed = errors.New("localrpc: connection is closed")

// ErrProtocol is returned by Dial if the server at the address does not speak the local
// RPC.
var ErrProtocol = errors.New("what answers there does not speak the local RPC")

// ErrStreamEnded is the error of a LogStream that the agent ended.
var ErrStreamEnded = errors.New("localrpc: the agent ended the log stream")

// Client is a connection to an agent. Its methods may be called from any goroutine; they
// run one after the other. Each blocks until the agent has answered, ctx is done, or a
// timeout passes that no working agent needs. An error other than a RemoteError closes
// the connection.
type Client struct {
	addr   string
	opts   Options
	conn   net.Conn
	closed atomic.Bool

	mu  sync.Mutex // held for a request and its answer; guards the fields below
	br  *bufio.Reader
	seq uint64
}

// Dial connects to an agent at host:port, tcp://host:port or unix:///path, and presents
// the auth key. The caller must close the Client.
func Dial(ctx context.Context, addr string, opts Options) (*Client, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	network, where := splitAddr(addr)
	var d net.Dialer
	conn, err := d.DialContext(ctx, network, where)
	if err != nil {
		return nil, fmt.Errorf("connect to agent: %w", err)
	}
	c := &Client{addr: addr, opts: opts, conn: conn, br: bufio.NewReader(conn)}
	if err := c.call(ctx, dialTimeout, cmdHandshake, &handshakeRequest{Version: protocolVersion}, nil); err != nil {
		c.Close()
		if errors.Is(err, errFields) || errors.Is(err, errTooLarge) || errors.Is(err, errTooDeep) {
			err = ErrProtocol // details about another protocol's bytes help nobody
		}
		return nil, fmt.Errorf("handshake with agent at %s: %w", addr, err)
	}
	if opts.AuthKey != "" {
		if err := c.call(ctx, dialTimeout, cmdAuth, &authRequest{AuthKey: opts.AuthKey}, nil); err != nil {
			c.Close()
			return nil, fmt.Errorf("authenticate to agent at %s: %w", addr, err)
		}
	}
	return c, nil
}

// Close closes the connection at once, even during a call. It may be called more than
// once.
func (c *Client) Close() error {
	if c.closed.Swap(true) {
		return nil
	}
	return c.conn.Close()
}

// Members returns the members of the LAN or WAN pool. If the agent is not in a WAN pool,
// that pool has no members.
func (c *Client) Members(ctx context.Context, wan bool) ([]serf.Member, error) {
	cmd := cmdMembersLAN
	if wan {
		cmd = cmdMembersWAN
	}
	var res membersResponse
	if err := c.call(ctx, shortTimeout, cmd, nil, &res); err != nil {
		return nil, err
	}
	members := make([]serf.Member, len(res.Members))
	for i, m := range res.Members {
		members[i] = m.serf()
	}
	return members, nil
}

// Join makes the agent join a pool, and returns how many of addrs answered. It returns an
// error, which lists the addresses, only if none answered.
func (c *Client) Join(ctx context.Context, addrs []string, wan bool) (int, error) {
	var res joinResponse
	err := c.call(ctx, longTimeout, cmdJoin, &joinRequest{Existing: addrs, WAN: wan}, &res)
	return int(res.Num), err
}

// Leave makes the agent leave the cluster gracefully and stop.
func (c *Client) Leave(ctx context.Context) error {
	return c.call(ctx, longTimeout, cmdLeave, nil, nil)
}

// ForceLeave marks a failed member as left. With prune, it also removes the member from
// the list. With wan, it does so in the WAN pool only.
func (c *Client) ForceLeave(ctx context.Context, node string, prune, wan bool) error {
	return c.call(ctx, longTimeout, cmdForceLeave, &forceLeaveRequest{Node: node, Prune: prune, WAN: wan}, nil)
}

// Reload makes the agent read its configuration again. It returns when the reload has
// ended.
func (c *Client) Reload(ctx context.Context, req wire.ReloadRequest) (*wire.ReloadReport, error) {
	var res wire.ReloadReport
	if err := c.call(ctx, longTimeout, cmdReloadRun, &req, &res); err != nil {
		return nil, err
	}
	return &res, nil
}

// Agent returns which agent this is. Agents of earlier releases return an error and close the
// connection.
func (c *Client) Agent(ctx context.Context) (*Agent, error) {
	var res Agent
	if err := c.call(ctx, shortTimeout, cmdAgent, nil, &res); err != nil {
		return nil, err
	}
	return &res, nil
}

// Stats returns statistics of the agent, grouped by its parts.
func (c *Client) Stats(ctx context.Context) (map[string]map[string]string, error) {
	var res map[string]map[string]string
	err := c.call(ctx, shortTimeout, cmdStats, nil, &res)
	return res, err
}

// Keyring runs a keyring operation on the pools of all datacenters. Errors of single
// pools and nodes are in the result.
func (c *Client) Keyring(ctx context.Context, req *wire.KeyringRequest) (*wire.KeyringResponses, error) {
	var res wire.KeyringResponses
	if err := c.call(ctx, longTimeout, cmdKeyring, req, &res); err != nil {
		return nil, err
	}
	res.DropNil()
	return &res, nil
}

// Encryption returns how the agents that req selects encrypt their traffic. With self, it
// returns this for the connected agent alone.
func (c *Client) Encryption(ctx context.Context, req wire.EncryptionRequest, self bool) (*wire.EncryptionStatus, error) {
	var res wire.EncryptionStatus
	err := c.call(ctx, longTimeout, cmdEncryption, &encryptionRequest{Datacenter: req.Datacenter, LocalOnly: req.LocalOnly, Self: self}, &res)
	return &res, err
}

// VerifyEncryption makes the agent probe what the ports of every live member accept.
func (c *Client) VerifyEncryption(ctx context.Context, lanOnly bool) (*proof.Report, error) {
	return c.verify(ctx, &verifyRequest{LANOnly: lanOnly})
}

// VerifyDatacenter has a server of a datacenter do that.
func (c *Client) VerifyDatacenter(ctx context.Context, dc string) (*proof.Report, error) {
	return c.verify(ctx, &verifyRequest{Datacenter: dc})
}

func (c *Client) verify(ctx context.Context, req *verifyRequest) (*proof.Report, error) {
	var res proof.Report
	if err := c.call(ctx, verifyTimeout, cmdVerify, req, &res); err != nil {
		return nil, err
	}
	return &res, nil
}

// FireEvent sends a user event to a datacenter and sets its ID. dc is "" for the agent's
// own datacenter.
func (c *Client) FireEvent(ctx context.Context, dc string, ev *wire.UserEvent) error {
	var res eventFireResponse
	if err := c.call(ctx, longTimeout, cmdEventFire, &eventFireRequest{Datacenter: dc, Event: *ev}, &res); err != nil {
		return err
	}
	ev.ID = res.ID
	return nil
}

// LogStream is a log stream that Monitor started.
type LogStream struct {
	// C receives the agent's log lines, in order. It is closed at the end of the stream.
	// Err then returns the reason.
	C <-chan string

	cancel context.CancelFunc
	done   chan struct{}
	err    error // set before done is closed
}

// Err waits for the end of the stream and returns its reason: nil if ctx or Close ended
// it, or ErrStreamEnded if the agent did.
func (s *LogStream) Err() error {
	<-s.done
	return s.err
}

// Close ends the stream and waits for its end. It may be called more than once.
func (s *LogStream) Close() {
	s.cancel()
	<-s.done
}

// Monitor streams the agent's log, at level and above, until ctx is done. The caller must
// close the stream. It has its own connection, so that the Client can be used at the same
// time. If the caller reads too slowly, it loses lines, and a line in the stream says how
// many.
func (c *Client) Monitor(ctx context.Context, level string, json bool) (*LogStream, error) {
	own, err := Dial(ctx, c.addr, c.opts)
	if err != nil {
		return nil, err
	}
	if err := own.call(ctx, shortTimeout, cmdMonitor, &monitorRequest{LogLevel: level, LogJSON: json}, nil); err != nil {
		own.Close()
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	lines := make(chan string)
	s := &LogStream{C: lines, cancel: cancel, done: make(chan struct{})}
	go func() {
		defer close(s.done)
		defer close(lines)
		defer cancel()
		defer own.Close()
		s.err = own.receive(ctx, lines)
	}()
	return s, nil
}

func (c *Client) receive(ctx context.Context, lines chan<- string) error {
	defer context.AfterFunc(ctx, func() { c.conn.SetReadDeadline(aLongTimeAgo) })()
	for {
		var rec logRecord
		_, err := readAnswer(c.br, func(*responseHeader) any { return &rec })
		switch {
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, io.EOF), isReset(err):
			return ErrStreamEnded
		case err != nil:
			return fmt.Errorf("read log stream: %w", err)
		}
		select {
		case lines <- rec.Log:
		case <-ctx.Done():
			return nil
		}
	}
}

// call sends one request and reads its answer into res. res is nil if the answer has no
// body.
func (c *Client) call(ctx context.Context, timeout time.Duration, cmd string, req, res any) (err error) {
	if err := ctx.Err(); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed.Load() {
		return ErrClosed
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := c.conn.SetDeadline(time.Time{}); err != nil {
		return errors.Join(err, c.Close())
	}
	// Wait for the callback, so that it cannot overwrite the deadline of the next call.
	over := make(chan struct{})
	stop := context.AfterFunc(ctx, func() { defer close(over); c.conn.SetDeadline(aLongTimeAgo) })
	defer func() {
		if !stop() {
			<-over
		}
		if _, remote := err.(RemoteError); err == nil || remote { // a RemoteError is never wrapped
			return
		}
		if c.closed.Load() {
			err = ErrClosed
		} else if cause := ctx.Err(); cause != nil {
			err = fmt.Errorf("%s: %w", cmd, cause)
		} else {
			err = fmt.Errorf("%s: %w", cmd, err)
		}
		c.Close() // the rest of the answer must not be taken for the next one; keep the first error
	}()

	c.seq++
	h := &requestHeader{Command: cmd, Seq: c.seq}
	if c.opts.Token != "" {
		h.Token = &c.opts.Token
	}
	frame, err := encodeFrame(h, req)
	if err != nil {
		return err
	}
	if _, err := c.conn.Write(frame); err != nil {
		return fmt.Errorf("send: %w", err)
	}
	head, err := readAnswer(c.br, func(h *responseHeader) any {
		if h.Error == errAuthRequired {
			return nil // no body follows
		}
		return res
	})
	switch {
	case errors.Is(err, io.EOF):
		return errors.New("the agent closed the connection")
	case err != nil:
		return fmt.Errorf("read answer: %w", err)
	case head.Seq != c.seq:
		return fmt.Errorf("the answer is for request %d, not %d", head.Seq, c.seq)
	case head.Error != "":
		return RemoteError(head.Error)
	}
	return nil
}

// readAnswer reads a header and, if dest returns a destination, a body into it.
func readAnswer(br *bufio.Reader, dest func(*responseHeader) any) (responseHeader, error) {
	var head responseHeader
	buf, err := readObject(br, nil, answerBytes)
	if err != nil {
		return head, err
	}
	if err := decode(buf, &head); err != nil {
		return head, err
	}
	v := dest(&head)
	if v == nil {
		return head, nil
	}
	if buf, err = readObject(br, buf[:0], answerBytes); err != nil {
		return head, err
	}
	return head, decode(buf, v)
}

// splitAddr returns the network and address for net.Dial and net.Listen.
func splitAddr(addr string) (network, where string) {
	if path, ok := strings.CutPrefix(addr, "unix://"); ok {
		return "unix", path
	}
	return "tcp", strings.TrimPrefix(addr, "tcp://")
}
