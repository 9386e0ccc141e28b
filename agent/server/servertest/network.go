package servertest

import (
	"context"
	"net"
	"sync"
	"syscall"

	"google.golang.org/grpc/test/bufconn"
)

// Network connects servers in memory, so that they can run on the simulated clock of expect.BubbleWithYamux. There, a busy
// machine cannot make one of their timeouts expire. The zero value has no servers.
type Network struct {
	mu        sync.Mutex
	listeners map[string]*bufconn.Listener // by address
}

// listen opens a free port. For a nil Network, that is a real one.
func (n *Network) listen() (net.Listener, error) {
	if n == nil {
		return net.Listen("tcp", "127.0.0.1:0")
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.listeners == nil {
		n.listeners = map[string]*bufconn.Listener{}
	}
	l := memoryListener{bufconn.Listen(64 << 10), loopback(8300 + len(n.listeners))}
	n.listeners[l.addr.String()] = l.Listener
	return l, nil
}

// Dial implements rpc.Dialer.
func (n *Network) Dial(ctx context.Context, addr string) (net.Conn, error) {
	n.mu.Lock()
	l := n.listeners[addr]
	n.mu.Unlock()
	if l != nil {
		if conn, err := l.DialContext(ctx); err == nil || ctx.Err() != nil {
			return conn, err
		}
	}
	return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
}

func loopback(port int) net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: port} }

// memoryListener adds IP addresses to a listener and its connections, because a server judges callers by their address.
type memoryListener struct {
	*bufconn.Listener
	addr net.Addr
}

func (l memoryListener) Addr() net.Addr { return l.addr }

func (l memoryListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, net.ErrClosed
	}
	return memoryConn{conn}, nil
}

type memoryConn struct{ net.Conn }

func (memoryConn) RemoteAddr() net.Addr { return loopback(40000) }
