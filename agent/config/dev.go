package config

import (
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// devKind says which protections a -dev agent leaves out.
type devKind struct {
	plaintext bool // it creates no gossip key and no certificate for RPC
	noHTTPS   bool // it creates no certificate for HTTPS, and does not open that port by default
	allows    bool // a server without acl.default_policy gets "allow"
}

// chooseDevKind returns the kind of a -dev agent, given the name of the program and the value of devPlaintextVariable.
func chooseDevKind(asConsul bool, variable string) (devKind, error) {
	if variable == "" {
		return devKind{plaintext: asConsul, allows: asConsul}, nil
	}
	plaintext, err := strconv.ParseBool(variable)
	if err != nil {
		return devKind{}, fmt.Errorf("%s must be true or false", devPlaintextVariable)
	}
	return devKind{plaintext: plaintext, noHTTPS: plaintext, allows: plaintext && asConsul}, nil
}

// DevJoinAdvice says how -dev agents form a cluster.
const DevJoinAdvice = "Start it with -join-token, from \"lictor join-token create\" on the other agent. " +
	"For a test cluster without encryption, start all agents with " + devPlaintextVariable + "=true"

// IsolatedDev reports whether c is for a -dev agent that makes its own gossip key or its own certificate for RPC. No other server
// has these, so the agent stays the only server of its cluster.
func (c *Config) IsolatedDev() bool {
	return c.Node.DevKeys && (c.Gossip.Encrypt.Empty() || !usesFiles(c.TLS.InternalRPC))
}

// createsHTTPSCertificate reports whether c is for a -dev agent that serves HTTPS with a certificate of its own.
func (c *Config) createsHTTPSCertificate() bool { return c.Node.DevHTTPS && !usesFiles(c.TLS.HTTPS) }

// checkDev says what a -dev agent cannot join, and what it does not encrypt. A -dev server that can join others gets the setting
// bootstrap: it founds a cluster only if it finds none.
func (b *builder) checkDev(c *Config) {
	if c.IsolatedDev() {
		if len(c.Join.RetryLAN)+len(c.Join.CloudLAN) > 0 {
			b.warnf("this -dev agent generates its own keys, so it stops if retry_join leads to another cluster. %s", DevJoinAdvice)
		}
		if len(c.Join.RetryWAN)+len(c.Join.CloudWAN) > 0 {
			b.warnf("this -dev agent generates its own keys, so it cannot federate. For test datacenters without encryption, "+
				"start all agents with %s=true", devPlaintextVariable)
		}
		return
	}
	c.Server.Bootstrap = c.Node.Server
	plainGossip, plainRPC := c.Gossip.Encrypt.Empty() || !c.Gossip.VerifyOutgoing, !c.TLS.InternalRPC.VerifyOutgoing
	traffic := ""
	switch {
	case plainGossip && plainRPC:
		traffic = "gossip and RPC"
	case plainGossip:
		traffic = "gossip"
	case plainRPC:
		traffic = "RPC"
	}
	if traffic != "" && !c.Node.DevKeys {
		b.warnf("this -dev agent sends %s in plaintext, as Consul's does; with %s=false, it generates keys and encrypts",
			traffic, devPlaintextVariable)
	}
}

// devHCL has the defaults that -dev changes. Files and flags take precedence over them.
const devHCL = `
bind_addr = "127.0.0.1"
server = true
log_level = "DEBUG"
enable_debug = true
disable_keyring_file = true
performance { raft_multiplier = 1 }
gossip_lan { gossip_interval = "100ms" probe_interval = "100ms" probe_timeout = "100ms" suspicion_mult = 3 }
gossip_wan { gossip_interval = "100ms" probe_interval = "100ms" probe_timeout = "100ms" suspicion_mult = 3 }
`

// devHTTPSHCL is added to devHCL, unless the agent goes without HTTPS: see devKind.
const devHTTPSHCL = `ports { https = 8501 }`

// devMemberHCL overrides devHCL if the agent joins another -dev agent. The port is the RPC port of that agent.
const devMemberHCL = `
server = false
disable_keyring_file = false
ports { server = 8300 }
`

// firstDevAgent is the default join address of an agent with -dev and a join token.
const firstDevAgent = "127.0.0.1:8301"

const builtInName = "built-in defaults"

// builtIn parses one of the documents above.
func builtIn(text string) *treeNode {
	n, err := parseHCL(builtInName, []byte(text))
	if err != nil {
		panic(err) // the document above is invalid
	}
	return n
}

// A second -dev agent on a machine adds devPortStep to all default ports, the third one twice that, and so on.
const (
	devPortStep      = 10
	maxDevPortOffset = 9 * devPortStep // with a larger offset, the server RPC port would reach the local RPC's ports
)

// movePorts adds offset to the default ports in root.
func movePorts(root *treeNode, offset int) {
	ports := root.get("ports")
	for _, key := range ports.keys() {
		if n := ports.at(key); n.integer > 0 {
			n.integer += int64(offset)
		}
	}
}

// UseFreePorts moves the default ports of a -dev agent until they are all free. It returns the new configuration and
// the offset that it added, which Load needs to return the same configuration again. Ports that the user has set are
// not moved, and an optional port that is taken moves no others. If no offset has free ports, or the agent does not run with -dev,
// it returns c and 0.
func (c *Config) UseFreePorts() (*Config, int, error) {
	src := c.builder.sources
	if !src.dev {
		return c, 0, nil
	}
	next := c
	for next.defaultPortInUse() {
		src.devPortOffset += devPortStep
		if src.devPortOffset > maxDevPortOffset {
			return c, 0, nil
		}
		var err error
		if next, err = (&problems{found: slices.Clone(src.faults)}).finish(src); err != nil {
			return nil, 0, err
		}
		next.Warnings = c.Warnings // includes the warnings from reading the files
	}
	return next, src.devPortOffset, nil
}

// defaultPortInUse reports whether another program uses a port that the agent needs and that the user has not set.
func (c *Config) defaultPortInUse() bool {
	b := c.builder
	return slices.ContainsFunc(c.sockets(), func(s socket) bool {
		if s.unix != "" || b.configured(s.key) || c.Listeners.isOptional(s) {
			return false
		}
		udp := s.key == "ports.dns" || strings.HasPrefix(s.key, "ports.serf_")
		if b.env.inUse("tcp", s.addr.String()) {
			return true
		}
		return udp && b.env.inUse("udp", s.addr.String())
	})
}

// inUse reports whether another program listens on an address of this machine. network is "tcp" or "udp".
func inUse(network, addr string) bool {
	var socket io.Closer
	var err error
	if network == "udp" {
		socket, err = net.ListenPacket(network, addr)
	} else {
		socket, err = net.Listen(network, addr)
	}
	if err == nil {
		socket.Close()
	}
	return errors.Is(err, syscall.EADDRINUSE)
}
