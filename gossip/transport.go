package gossip

import (
	"context"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"time"

	"github.com/hashicorp/memberlist"

	"lictor/internal/limit/connlimit"
	"lictor/tlsutil"
)

// This file makes a link the transport of memberlist.

// FinalAdvertiseAddr implements memberlist.Transport. It returns the configured address and port, or the bound ones where none
// are configured. It also calls onStart, because memberlist calls this method while it starts.
func (l *link) FinalAdvertiseAddr(ip string, port int) (net.IP, int, error) {
	l.onStart()
	bound := l.tcp.Addr().(*net.TCPAddr)
	if port == 0 {
		port = bound.Port
	}
	addr := bound.IP
	if ip != "" {
		parsed, err := netip.ParseAddr(ip)
		if err != nil {
			return nil, 0, err
		}
		addr = parsed.Unmap().AsSlice()
	}
	if addr.IsUnspecified() {
		return nil, 0, errors.New("gossip: the pool is bound to every address: " +
			"set advertise_addr, so that the other members know which one to use")
	}
	if v4 := addr.To4(); v4 != nil {
		addr = v4
	}
	return addr, port, nil
}

// PacketCh implements memberlist.Transport.
func (l *link) PacketCh() <-chan *memberlist.Packet { return l.packets }

// StreamCh implements memberlist.Transport.
func (l *link) StreamCh() <-chan net.Conn { return l.streams }

// WriteTo implements memberlist.Transport.
func (l *link) WriteTo(b []byte, addr string) (time.Time, error) {
	return l.WriteToAddress(b, memberlist.Address{Addr: addr})
}

// WriteToAddress implements memberlist.NodeAwareTransport.
func (l *link) WriteToAddress(b []byte, a memberlist.Address) (time.Time, error) {
	to, err := netip.ParseAddrPort(a.Addr)
	if err != nil {
		return time.Time{}, err
	}
	e := l.encryption.Load()
	// A packet with gossip keys is encrypted even if the posture sends plaintext.
	carriesKeys := !e.encrypts() && e.keys != nil && !everyMessage(b, hasNoKeys)
	mustEncrypt := e.encrypts() || carriesKeys
	if !mustEncrypt {
		_, err = l.udp.WriteToUDPAddrPort(b, to)
		return time.Now(), err
	}
	for _, packet := range repack(b, maxSent-sealOverhead) {
		_, err = l.udp.WriteToUDPAddrPort(e.keys.seal(nil, packet, nil), to)
		if err != nil {
			break
		}
	}
	return time.Now(), err
}

// DialTimeout implements memberlist.Transport.
func (l *link) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return l.DialAddressTimeout(memberlist.Address{Addr: addr}, timeout)
}

// DialAddressTimeout implements memberlist.NodeAwareTransport.
func (l *link) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	// Peers recognize a member by its address. So streams come from the same address as
	// packets.
	var from *net.TCPAddr
	if bound := l.tcp.Addr().(*net.TCPAddr); !bound.IP.IsUnspecified() {
		from = &net.TCPAddr{IP: bound.IP, Zone: bound.Zone}
	}
	c, err := l.network.Dial(l.outgoing, from, a.Addr, timeout)
	if err != nil {
		// Mark any earlier refusal between this node and the peer as over: the peer is now absent because it is unreachable.
		if peer, parseErr := netip.ParseAddrPort(a.Addr); parseErr == nil {
			l.faults.End(peer.Addr().Unmap().WithZone(""))
		}
		return nil, err
	}
	stopClosing := context.AfterFunc(l.outgoing, func() { c.Close() })
	// This node has chosen the peer, so the peer gets the buffer quota of a member.
	peer := quotaKey{from: connlimit.AddrPort(c.RemoteAddr()).Addr(), member: true}
	return newStream(l, &countedConn{Conn: c, done: func() { stopClosing() }}, peer, tlsutil.Outgoing), nil
}

// Shutdown implements memberlist.Transport. It closes the sockets and all streams that
// this node has opened. It does not wait; see close.
func (l *link) Shutdown() error {
	l.endLifetime()
	return errors.Join(l.tcp.Close(), l.udp.Close())
}

// The transport keeps packets small enough for tunnels, which often drop larger packets silently.

// maxSent is the maximum payload of a packet: the minimum MTU of IPv6, minus the headers of IPv6 and UDP.
const maxSent = 1280 - 40 - 8

// Sizes in a compound message.
const (
	compoundHeader = 2 // the type, and the number of parts
	partHeader     = 2 // the length of a part
)

// packetBudget is memberlist's UDPBufferSize. It is the smallest value with which memberlist still sends the largest
// event, including one byte for the message type. With a checksum and encryption, a full packet is a few bytes larger
// than maxSent, so repack has to split it.
const packetBudget = compoundHeader + partHeader + 1 + maxEventBytes

// repack splits a packet into packets of at most limit bytes. A single message that is larger gets a packet of its own.
// The new packets have no checksum: it is optional, and an encrypted packet does not need one.
func repack(packet []byte, limit int) (packets [][]byte) {
	if len(packet) <= limit {
		return [][]byte{packet}
	}
	var parts [][]byte
	size := compoundHeader
	everyMessage(packet, func(kind byte, body []byte) bool {
		part := append([]byte{kind}, body...)
		if len(parts) > 0 && size+partHeader+len(part) > limit {
			packets = append(packets, compound(parts))
			parts, size = nil, compoundHeader
		}
		parts, size = append(parts, part), size+partHeader+len(part)
		return true
	})
	return append(packets, compound(parts))
}

// compound returns one message that has all parts.
func compound(parts [][]byte) []byte {
	if len(parts) == 1 {
		return parts[0]
	}
	b := []byte{msgCompound, byte(len(parts))}
	for _, part := range parts {
		b = binary.BigEndian.AppendUint16(b, uint16(len(part)))
	}
	for _, part := range parts {
		b = append(b, part...)
	}
	return b
}
