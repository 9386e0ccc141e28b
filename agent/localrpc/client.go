package localrpc

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"lictor/agent/encryption/proof"
	"lictor/gossip"
	"lictor/rpc"
	"lictor/rpc/wire"
)

const (
	answerBytes  = 256 << 20 // largest answer that a Client accepts; encryption probes need 3 KB for each member
	dialTimeout  = 10 * time.Second
	shortTimeout = 30 * time.Second // commands that the agent answers from memory
	longTimeout  = 3 * time.Minute  // commands that wait for other agents
	// verifyTimeout allows for a large cluster whose ports drop packets.
	verifyTimeout = time.Hour
)

// Options configures a Client.
type Options struct {
	AuthKey string // a secret; "" if the agent has no auth key
	Token   string // the caller's ACL token, a secret; "" for none
}

// RemoteError is the text of an error that the agent returned.
type RemoteError string

func (e RemoteError) Error() string { return string(e) }

// ErrClosed is returned if an earlier error has closed the Client.
var ErrClosed = errors.New("localrpc: connection is closed")

// ErrProtocol is returned by Dial if the server at the address does not speak the local
// RPC.
var ErrProtocol = errors.New("what answers there does not speak the local RPC")

// ErrStreamEnded is returned if the agent ends a log stream by itself, usually because it stops.
var ErrStreamEnded = errors.New("localrpc: the agent ended the log stream")

// Client is a connection to an agent. It makes one call at a time; only Close may be called concurrently. Each call
// blocks until the agent answers, ctx is done, or a generous timeout expires. An error other than a RemoteError closes
// the connection.
type Client struct {
	// BeforeChange is called before each request that changes the agent or its cluster. It may be nil.
	BeforeChange func()
	// Filtered becomes true if ACLs have hidden some members from Members.
	Filtered bool

	token    string
	conn     net.Conn
	br       *bufio.Reader
	seq      uint64
	unusable bool // no further call can be made
}

// Dial connects to an agent at host:port, tcp://host:port or unix:///path, and presents
// the auth key. The caller must close the Client.
func Dial(ctx context.Context, addr string, opts Options) (*Client, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	network, address := splitAddr(addr)
	var d net.Dialer
	conn, err := d.DialContext(ctx, network, address)
	if err != nil {
		return nil, fmt.Errorf("connect to agent: %w", err)
	}
	c := &Client{token: opts.Token, conn: conn, br: bufio.NewReader(conn)}
	if err := c.call(ctx, dialTimeout, cmdHandshake, &handshakeRequest{Version: protocolVersion}, nil); err != nil {
		c.Close()
		if errors.Is(err, errFields) || errors.Is(err, rpc.ErrBadObject) {
			err = ErrProtocol // the details of decoding another protocol are not useful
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

// Close closes the connection at once, even during a call. It may be called more than once.
func (c *Client) Close() error { return c.conn.Close() }

// Members returns the members of the LAN or WAN pool. If the agent is not in a WAN pool,
// that pool has no members.
func (c *Client) Members(ctx context.Context, kind gossip.Kind) ([]Member, error) {
	cmd := cmdMembersLAN
	if kind == gossip.WAN {
		cmd = cmdMembersWAN
	}
	res, err := ask[membersResponse](ctx, c, shortTimeout, cmd, nil)
	c.Filtered = c.Filtered || res.Filtered
	return res.Members, err
}

// Join makes the agent join a pool. If addr is a name with several addresses, one of them has to answer.
func (c *Client) Join(ctx context.Context, addr string, kind gossip.Kind) error {
	return c.callToChange(ctx, cmdJoin, &joinRequest{Existing: []string{addr}, WAN: kind == gossip.WAN}, new(joinResponse))
}

// Leave makes the agent leave the cluster gracefully and stop.
func (c *Client) Leave(ctx context.Context) error {
	return c.callToChange(ctx, cmdLeave, nil, nil)
}

// ForceLeave marks a failed member as left. With prune, it also removes the member from
// the list.
func (c *Client) ForceLeave(ctx context.Context, node string, prune bool, kind gossip.Kind) error {
	return c.callToChange(ctx, cmdForceLeave, &forceLeaveRequest{Node: node, Prune: prune, WAN: kind == gossip.WAN}, nil)
}

// Reload makes the agent read its configuration again. It returns when the reload has
// ended.
func (c *Client) Reload(ctx context.Context, req wire.ReloadRequest) (*wire.ReloadReport, error) {
	res := new(wire.ReloadReport)
	return res, c.callToChange(ctx, cmdReloadRun, &req, res)
}

// Agent returns the identity of the connected agent. Agents of Serf and of Consul return an error and close the
// connection.
func (c *Client) Agent(ctx context.Context) (*Agent, error) {
	return ask[Agent](ctx, c, shortTimeout, cmdAgent, nil)
}

// Stats returns statistics of the agent, grouped by its parts.
func (c *Client) Stats(ctx context.Context) (map[string]map[string]string, error) {
	res, err := ask[map[string]map[string]string](ctx, c, shortTimeout, cmdStats, nil)
	return *res, err
}

// Keyring runs a keyring operation on the pools of all datacenters. Errors of single
// pools and nodes are in the result.
func (c *Client) Keyring(ctx context.Context, req *wire.KeyringRequest) ([]*wire.KeyringResponse, error) {
	if req.Operation != wire.KeyringList && c.BeforeChange != nil {
		c.BeforeChange()
	}
	res, err := ask[wire.KeyringResponses](ctx, c, longTimeout, cmdKeyring, req)
	res.DropNil()
	return res.Responses, err
}

// Encryption returns how the agents that req selects encrypt their traffic.
func (c *Client) Encryption(ctx context.Context, req wire.EncryptionRequest) (*wire.EncryptionStatus, error) {
	return ask[wire.EncryptionStatus](ctx, c, longTimeout, cmdEncryption, &encryptionRequest{Datacenter: req.Datacenter, LocalOnly: req.LocalOnly})
}

// OwnEncryption is like Encryption, and describes only the connected agent.
func (c *Client) OwnEncryption(ctx context.Context) (*wire.EncryptionStatus, error) {
	return ask[wire.EncryptionStatus](ctx, c, longTimeout, cmdEncryption, &encryptionRequest{Self: true})
}

// VerifyEncryption makes the agent probe what the ports of every live member accept. If dc is not "", a server of that
// datacenter runs the probes, and pools has no effect.
func (c *Client) VerifyEncryption(ctx context.Context, dc string, pools proof.Pools) (*proof.Report, error) {
	return ask[proof.Report](ctx, c, verifyTimeout, cmdVerify, &verifyRequest{LANOnly: pools == proof.LANOnly, Datacenter: dc})
}

// FireEvent sends a user event to a datacenter and returns its ID. dc is "" for the agent's datacenter.
func (c *Client) FireEvent(ctx context.Context, dc string, ev *wire.UserEvent) (string, error) {
	var res eventFireResponse
	err := c.callToChange(ctx, cmdEventFire, &eventFireRequest{Datacenter: dc, Event: *ev}, &res)
	return res.ID, err
}

// Monitor calls onLine for each line of the agent's log, at level and above. It returns nil when ctx is done, and
// ErrStreamEnded if the agent ends the stream. The Client can only be closed afterwards. If onLine is too slow, lines
// are lost, and a line in the stream says how many.
func (c *Client) Monitor(ctx context.Context, level string, onLine func(string)) error {
	return c.monitor(ctx, &monitorRequest{LogLevel: level}, onLine)
}

// MonitorJSON is like Monitor, and each line is a JSON object.
func (c *Client) MonitorJSON(ctx context.Context, level string, onLine func(string)) error {
	return c.monitor(ctx, &monitorRequest{LogLevel: level, LogJSON: true}, onLine)
}

func (c *Client) monitor(ctx context.Context, req *monitorRequest, onLine func(string)) error {
	if err := c.call(ctx, shortTimeout, cmdMonitor, req, nil); err != nil {
		return err
	}
	c.unusable = true // the next call would mistake a log line for its answer
	defer context.AfterFunc(ctx, func() { c.Close() })()
	for {
		var rec logRecord
		_, err := readAnswer(c.br, &rec)
		switch {
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, io.EOF), isReset(err):
			return ErrStreamEnded
		case err != nil:
			return fmt.Errorf("read log stream: %w", err)
		}
		onLine(rec.Log)
	}
}

// ask is like call, and returns the answer, which is never nil.
func ask[T any](ctx context.Context, c *Client, timeout time.Duration, cmd string, req any) (*T, error) {
	res := new(T)
	return res, c.call(ctx, timeout, cmd, req, res)
}

// callToChange is like call, for a request that changes something.
func (c *Client) callToChange(ctx context.Context, cmd string, req, res any) error {
	if c.BeforeChange != nil {
		c.BeforeChange()
	}
	return c.call(ctx, longTimeout, cmd, req, res)
}

// call sends one request and reads its answer into res. res is nil if the answer has no
// body.
func (c *Client) call(ctx context.Context, timeout time.Duration, cmd string, req, res any) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if c.unusable {
		return ErrClosed
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	head, err := c.exchange(cmd, req, res)
	switch {
	case err != nil:
		c.unusable = true
		c.Close() // the rest of the answer must not be mistaken for the next answer
		return fmt.Errorf("%s: %w", cmd, cmp.Or(ctx.Err(), err))
	case head.Error != "":
		return RemoteError(head.Error)
	}
	return nil
}

// exchange sends one request and reads its answer. An error of the command is in head.Error; err is only for failures of the
// connection or the protocol.
func (c *Client) exchange(cmd string, req, res any) (head responseHeader, err error) {
	c.seq++
	h := &requestHeader{Command: cmd, Seq: c.seq}
	if c.token != "" {
		h.Token = &c.token
	}
	frame, err := encodeFrame(h, req)
	if err != nil {
		return head, err
	}
	if _, err := c.conn.Write(frame); err != nil {
		return head, fmt.Errorf("send: %w", err)
	}
	head, err = readAnswer(c.br, res)
	switch {
	case errors.Is(err, io.EOF):
		return head, errors.New("the agent closed the connection")
	case err != nil:
		return head, fmt.Errorf("read answer: %w", err)
	case head.Seq != c.seq:
		return head, fmt.Errorf("the answer is for request %d, not %d", head.Seq, c.seq)
	}
	return head, nil
}

// readAnswer reads the header of an answer, and then its body into body. It reads no body if body is nil. It also reads none
// after the error errAuthRequired, which the agent sends without a body for every command.
func readAnswer(br *bufio.Reader, body any) (head responseHeader, err error) {
	_, err = readInto(br, &head, answerBytes)
	if err == nil && body != nil && head.Error != errAuthRequired {
		_, err = readInto(br, body, answerBytes)
	}
	return head, err
}

// splitAddr returns the network and address for net.Dial and net.Listen.
func splitAddr(addr string) (network, address string) {
	if path, ok := strings.CutPrefix(addr, "unix://"); ok {
		return "unix", path
	}
	return "tcp", strings.TrimPrefix(addr, "tcp://")
}
