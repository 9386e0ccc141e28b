//go:build linux && scale

package scale

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"

	"lictor/gossip"
)

// streamTimeout is memberlist's limit for an exchange over TCP.
const streamTimeout = 10 * time.Second

// member stands between the memberlist of a light agent and its link, which encrypts with the agent's own keys. News in
// both directions goes to the simulation. Pings and answers pass. It implements gossip.Simulation and memberlist's transport.
type member struct {
	memberlist.NodeAwareTransport // the link

	name    string
	sim     *simulation
	joined  atomic.Bool
	packets chan *memberlist.Packet
	streams chan net.Conn
	stopped chan struct{}
}

// adjust makes the pool of an agent a member of the simulation.
func (s *simulation) adjust(cfg *gossip.Config) {
	cfg.Simulation = &member{
		name: cfg.Node, sim: s, packets: make(chan *memberlist.Packet, 64), streams: make(chan net.Conn), stopped: make(chan struct{}),
	}
	cfg.Network = s.port
	cfg.SnapshotPath = "" // it would take a file
	// The agent probes nobody. It hands each piece of news over once, within the time that gossip takes to spread it.
	cfg.Timers = gossip.Timers{ProbeInterval: 1000 * time.Hour, GossipInterval: 3 * time.Second, GossipNodes: 1, RetransmitMult: 1}
}

func (m *member) Transport(link memberlist.NodeAwareTransport) memberlist.NodeAwareTransport {
	m.NodeAwareTransport = link
	go m.receive()
	return m
}

func (m *member) NumAlive() int {
	if !m.joined.Load() {
		return 1
	}
	return int(m.sim.alive.Load())
}

func (m *member) PacketCh() <-chan *memberlist.Packet { return m.packets }
func (m *member) StreamCh() <-chan net.Conn           { return m.streams }

func (m *member) Shutdown() error {
	m.sim.remove(m)
	close(m.stopped)
	return m.NodeAwareTransport.Shutdown()
}

// receive reads from the link until the agent stops.
func (m *member) receive() {
	for {
		select {
		case <-m.stopped:
			return
		case c := <-m.NodeAwareTransport.StreamCh():
			go m.receiveStream(c)
		case p := <-m.NodeAwareTransport.PacketCh():
			messages := split(p.Buf)
			for _, msg := range messages {
				if isNews(msg) {
					m.sim.hear(msg)
				} else if !m.sim.takeAck(msg, p.From, len(messages) > 1) {
					m.deliver(msg, p.From)
				}
			}
		}
	}
}

// deliver gives a message to the agent's memberlist.
func (m *member) deliver(msg []byte, from net.Addr) {
	select {
	case m.packets <- &memberlist.Packet{Buf: msg, From: from, Timestamp: time.Now()}:
	case <-m.stopped:
	}
}

// receiveStream answers the push/pull of a server with the list of all members. The agent answers other streams itself.
func (m *member) receiveStream(c net.Conn) {
	c.SetDeadline(time.Now().Add(streamTimeout))
	in := bufio.NewReader(c)
	kind, err := in.Peek(1)
	if err == nil && kind[0] != msgPushPull {
		select {
		case m.streams <- peekedConn{c, in}:
			return
		case <-m.stopped:
		}
	}
	defer c.Close()
	if list, err := readList(in); err == nil {
		m.sim.merge(list)
		writeList(c, m.sim.list())
	}
}

type peekedConn struct {
	net.Conn
	in *bufio.Reader
}

func (c peekedConn) Read(b []byte) (int, error) { return c.in.Read(b) }

func (m *member) WriteTo(b []byte, addr string) (time.Time, error) {
	return m.WriteToAddress(b, memberlist.Address{Addr: addr})
}

func (m *member) WriteToAddress(b []byte, to memberlist.Address) (time.Time, error) {
	for _, msg := range split(b) {
		if isNews(msg) {
			m.sim.hear(msg)
		} else if err := m.send(msg, to.Addr); err != nil {
			return time.Now(), err
		}
	}
	return time.Now(), nil
}

// send sends a message through the link.
func (m *member) send(msg []byte, addr string) error {
	_, err := m.NodeAwareTransport.WriteTo(msg, addr)
	return err
}

func (m *member) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return m.DialAddressTimeout(memberlist.Address{Addr: addr}, timeout)
}

// DialAddressTimeout opens a stream for a push/pull, which the simulation answers. To join, the agent must first get an answer from
// the server itself, so it fails as a real one does if it has the wrong key.
func (m *member) DialAddressTimeout(to memberlist.Address, _ time.Duration) (net.Conn, error) {
	if !m.joined.Load() {
		if err := m.pingOverTCP(to.Addr); err != nil {
			return nil, err
		}
		if err := m.sim.findServers(m, to.Addr); err != nil {
			return nil, err
		}
	}
	if !m.sim.hasServerAt(to.Addr) {
		return nil, fmt.Errorf("no server runs at %s", to.Addr)
	}
	agentEnd, ourEnd := net.Pipe()
	go func() {
		defer ourEnd.Close()
		if list, err := readList(bufio.NewReader(ourEnd)); err == nil {
			view := m.sim.join(m)
			m.sim.merge(list)
			writeList(ourEnd, view)
		}
	}()
	return agentEnd, nil
}

func (m *member) dial(addr string) (net.Conn, error) {
	c, err := m.NodeAwareTransport.DialTimeout(addr, streamTimeout)
	if err == nil {
		c.SetDeadline(time.Now().Add(streamTimeout))
	}
	return c, err
}

func (m *member) pingOverTCP(addr string) error {
	c, err := m.dial(addr)
	if err != nil {
		return err
	}
	defer c.Close()
	if _, err := c.Write(encode(msgPing, pingMsg{})); err != nil {
		return err
	}
	_, err = io.ReadFull(c, make([]byte, 1)) // the link turns a refusal into an error
	return err
}

// pull returns the member list of the server at addr.
func (m *member) pull(addr string) ([]entry, error) {
	c, err := m.dial(addr)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	if err := writeList(c, nil); err != nil {
		return nil, err
	}
	return readList(bufio.NewReader(c))
}
