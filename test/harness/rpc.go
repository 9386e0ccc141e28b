package harness

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"sync"
	"testing"
	"time"

	rpcclient "lictor/rpc/client"
	"lictor/tlsutil"
)

// RPCTarget returns the RPC port of a server in dc1.
func RPCTarget(a *Agent) rpcclient.Target {
	return rpcclient.Target{Addr: a.Addr(RPCPort), Datacenter: "dc1", Name: a.Name}
}

// DialAs returns a pool whose connections show a certificate of this name.
func DialAs(t *testing.T, ca *CA, name string) *rpcclient.Pool {
	t.Helper()
	cert := Issue(t, ca, name)
	conf, err := tlsutil.New(tlsutil.Config{
		InternalRPC: tlsutil.Stanza{CAPEM: ca.PEM, CertPEM: cert.CertPEM, KeyPEM: cert.KeyPEM, VerifyOutgoing: true, VerifyServerHostname: true},
		Datacenter:  "dc1", Domain: "consul",
	}, nil)
	Must(t, err)
	pool := rpcclient.NewPool(rpcclient.PoolConfig{TLS: conf})
	t.Cleanup(func() { pool.Close() })
	return pool
}

// CallServer calls an RPC method, and gives up after Patience.
func CallServer(t testing.TB, pool *rpcclient.Pool, target rpcclient.Target, method string, args, reply any) error {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), Patience)
	defer cancel()
	return pool.Call(ctx, target, method, args, reply)
}

// Bytes joins bytes, numbers (one byte each) and strings.
func Bytes(parts ...any) []byte {
	var b []byte
	for _, p := range parts {
		switch p := p.(type) {
		case []byte:
			b = append(b, p...)
		case string:
			b = append(b, p...)
		case int:
			b = append(b, byte(p))
		default:
			panic(fmt.Sprintf("packet: %T", p))
		}
	}
	return b
}

// RPCHeader is the msgpack of a request header.
func RPCHeader(method string) []byte {
	b := []byte{0x82, 0xa0 | 13}
	b = append(b, "ServiceMethod"...)
	b = append(b, 0xa0|byte(len(method)))
	b = append(b, method...)
	b = append(b, 0xa3, 'S', 'e', 'q', 1)
	return b
}

// PingCall is a request of Status.Ping with an empty body.
var PingCall = append(RPCHeader("Status.Ping"), 0x80)

// PlayServer listens on an RPC port, shows cert to who comes (nothing if nil)
// and sends the outcome of the first connection to got.
func PlayServer(t testing.TB, addr string, cert *Cert, got chan<- error) (stop func()) {
	t.Helper()
	ln := Listen(t, addr)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for {
			conn, err := ln.Accept()
			if err != nil {
				return
			}
			err = playOne(conn, cert)
			select {
			case got <- err:
			default:
			}
		}
	}()
	stop = sync.OnceFunc(func() {
		ln.Close()
		<-done
	})
	t.Cleanup(stop)
	return stop
}

func playOne(conn net.Conn, cert *Cert) error {
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(10 * time.Second))
	if cert == nil {
		_, err := conn.Write([]byte("this is no TLS\r\n"))
		return err
	}
	first := make([]byte, 1)
	if _, err := conn.Read(first); err != nil {
		return err
	}
	if first[0] != 3 {
		return errors.New("it did not ask for TLS")
	}
	pair, err := cert.TLS()
	if err != nil {
		return err
	}
	tc := tls.Server(conn, &tls.Config{Certificates: []tls.Certificate{pair}})
	if err := tc.Handshake(); err != nil {
		return err
	}
	_, err = tc.Read(first) // TLS 1.3: the client's refusal may come after our part
	return err
}
