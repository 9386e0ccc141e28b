package config

import (
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"syscall"
)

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
