//go:build unix

package gossip

import (
	"context"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
)

// cpuTime is the CPU time that this process has used.
func cpuTime(b *testing.B) time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		b.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// pair is a link that sends packets to another one.
type pair struct {
	from, to *link
	addr     memberlist.Address
}

func newPair(b *testing.B, counted bool) pair {
	b.Helper()
	var links [2]*link
	for i := range links {
		c, _ := onMachine(fmt.Sprint(i), keyA)
		l, err := listen(context.Background(), c, newKeys(keyA), nil)
		if err != nil {
			b.Fatal(err)
		}
		b.Cleanup(l.close)
		if !counted {
			l.counts = nil
		}
		l.serve()
		links[i] = l
	}
	return pair{links[0], links[1], memberlist.Address{Addr: links[1].udp.LocalAddr().String()}}
}

// send sends n packets, one after the other, and returns the CPU time of each.
func (p pair) send(b *testing.B, msg []byte, n int) float64 {
	began := cpuTime(b)
	for range n {
		if _, err := p.from.WriteToAddress(msg, p.addr); err != nil {
			b.Fatal(err)
		}
		<-p.to.packets
	}
	return float64(cpuTime(b)-began) / float64(n)
}

// BenchmarkPacket sends encrypted packets from one link to another, with and without
// counting them. Both alternate, because the speed of the machine changes more from one
// second to the next than counting costs. The result is the median of the ratios.
func BenchmarkPacket(b *testing.B) {
	const packets = 2000
	not, counted := newPair(b, false), newPair(b, true)
	msg := append([]byte{msgCRC}, make([]byte, 200)...)
	var ratios, times []float64
	for b.Loop() {
		before, with, after := not.send(b, msg, packets/2), counted.send(b, msg, packets), not.send(b, msg, packets/2)
		ratios = append(ratios, 2*with/(before+after))
		times = append(times, with)
	}
	slices.Sort(ratios)
	slices.Sort(times)
	b.ReportMetric(times[len(times)/2], "cpu-ns/packet")
	b.ReportMetric(ratios[len(ratios)/2], "counted/not")
}

// BenchmarkRefuse refuses packets of outsiders, all from one address or each from another.
// That takes time of the only goroutine that reads packets.
func BenchmarkRefuse(b *testing.B) {
	c, _ := onMachine("a", keyA)
	p, err := Open(context.Background(), c)
	if err != nil {
		b.Fatal(err)
	}
	defer p.Shutdown()
	junk := make([]byte, 100)
	junk[0] = sealVersion
	for _, row := range []struct {
		name string
		mask uint32
	}{{"many addresses", ^uint32(0)}, {"one address", 0}} {
		b.Run(row.name, func(b *testing.B) {
			var addr [4]byte
			for i := uint32(0); b.Loop(); i++ {
				binary.BigEndian.PutUint32(addr[:], i&row.mask)
				p.link.receive(junk, netip.AddrPortFrom(netip.AddrFrom4(addr), 1))
			}
		})
	}
}
