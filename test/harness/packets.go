package harness

import (
	"net/netip"
	"time"
)

// Packet is what one agent has sent to another, as it was on the loopback interface.
type Packet struct {
	From, To netip.AddrPort
	Sent     time.Time // by the kernel's clock; the reader may be seconds behind on a busy machine
	UDP      bool      // if not, it is a part of a TCP stream
	Payload  []byte    // never empty; only valid until the function that got the packet returns
}

// Gossip returns "LAN" or "WAN" if the packet belongs to that pool, and "" if it is none of gossip.
func (p *Packet) Gossip() string {
	for _, port := range []uint16{p.From.Port(), p.To.Port()} {
		switch port {
		case 8301:
			return "LAN"
		case 8302:
			return "WAN"
		}
	}
	return ""
}
