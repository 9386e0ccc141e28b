package enroll

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"lictor/agent/trust/authority"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Introduction is what an agent with auto_config sends to the servers.
type Introduction struct {
	Token    string
	TLS      *tls.Config // verifies a server before it gets the token
	DNSNames []string    // additional names for the certificate
	IPs      []net.IP
}

// Introduce makes the agent a member of the cluster whose servers accept the token. It returns
// the answer of the cluster. If it fails, it can be called again with the same token.
func (a Agent) Introduce(ctx context.Context, servers Servers, intro Introduction) (*wire.Membership, error) {
	if err := os.MkdirAll(filepath.Dir(a.path(settingsName)), 0o700); err != nil {
		return nil, err
	}
	// The agent does not know the cluster's trust domain yet, so the request has a placeholder.
	ips := authority.Member{IPs: intro.IPs, Addr: a.Addr}.Addresses() // as in each renewal
	key, request, err := a.NamedRequest("unknown", intro.DNSNames, ips)
	if err != nil {
		return nil, fmt.Errorf("create a certificate request: %w", err)
	}
	args := &wire.AutoConfigRequest{Datacenter: a.Datacenter, Node: a.Node, JWT: intro.Token, CSR: string(request)}
	m, server, err := servers.tryEach(ctx, func(addr string) (*wire.Membership, error) {
		var reply wire.AutoConfigReply
		err := rpcclient.CallJoining(ctx, servers.From, addr, intro.TLS, wire.MethodAutoConfigInitialConfiguration, args, &reply)
		if isFromConsul(err) {
			return nil, errConsulServer // not permanent: the next server may run Lictor
		}
		if err != nil {
			return nil, err
		}
		m := &reply.Config // the same answer as an agent with a join token gets
		m.Certificate, m.Roots = reply.Certificate.CertPEM, strings.Join(reply.ExtraCACertificates, "\n")
		return m, nil
	})
	if err != nil {
		return nil, err
	}
	if err := a.save(m, key, a.newcomerSettings(m, server)); err != nil {
		return nil, err
	}
	return m, a.startTrustAt(m)
}

var errConsulServer = errors.New("this server runs Consul, and auto_config does not work between Consul and Lictor: " +
	"the servers must be replaced first (lictor takeover -servers-first). Until then, run Consul on this machine")

// isFromConsul reports whether a call for auto_config has failed because the server runs Consul. The two programs encode the messages
// differently, so a msgpack decoder fails. Its text is the only sign, and its case differs between versions of the library.
func isFromConsul(err error) bool {
	return err != nil && strings.Contains(strings.ToLower(err.Error()), "unrecognized descriptor byte")
}

// NamedRequest returns a new key, and a certificate request as auto_config and auto_encrypt send it. The request has
// the names of the loopback interface, and the given ones, except those for which servers would refuse it.
func (a Agent) NamedRequest(trustDomain string, names []string, ips []net.IP) (key, request []byte, err error) {
	isPrivileged := func(name string) bool { return authority.IsPrivilegedName(name, a.Datacenter, a.Domain) }
	return tlsutil.NewNamedRequest(trustDomain, tlsutil.NamedRequest{
		Subject:  tlsutil.Subject{Datacenter: a.Datacenter, Node: a.Node},
		DNSNames: slices.DeleteFunc(append([]string{"localhost"}, names...), isPrivileged),
		IPs:      append([]net.IP{net.IPv4(127, 0, 0, 1), net.IPv6loopback}, ips...),
	})
}
