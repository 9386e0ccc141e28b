package harness

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// ReadPackets calls handle with each packet that comes from an address of the cluster, until t is done. If
// packets cannot be read here, it returns the reason.
func ReadPackets(t testing.TB, c *Cluster, handle func(*Packet)) (why string) {
	t.Helper()
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, int(hostOrder(unix.ETH_P_IP)))
	if errors.Is(err, unix.EPERM) || errors.Is(err, unix.EACCES) || errors.Is(err, unix.EAFNOSUPPORT) {
		return fmt.Sprintf("packets cannot be read here (CAP_NET_RAW is missing): %v", err)
	}
	Must(t, err)
	prefix := netip.MustParseAddr(c.IP(0)).As4()
	// ld [12], the source address; and with 255.255.255.0; all of it, or nothing.
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: 12},
		{Code: unix.BPF_ALU | unix.BPF_AND | unix.BPF_K, K: 0xffffff00},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: binary.BigEndian.Uint32(prefix[:]), Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: maxPacket},
		{Code: unix.BPF_RET | unix.BPF_K, K: 0},
	}
	prog := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	Must(t, errors.Join(
		unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &prog),
		unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Usec: 200_000}),
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, 32<<20),
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TIMESTAMPNS, 1),
	))
	// Root of the machine may have more than the limit. For others, what they have must do.
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 32<<20)
	var done atomic.Bool
	var reading sync.WaitGroup
	reading.Go(func() {
		buf, control := make([]byte, maxPacket), make([]byte, unix.CmsgSpace(binary.Size(unix.Timespec{})))
		for !done.Load() {
			n, _, _, _, err := unix.Recvmsg(fd, buf, control, 0)
			if err != nil {
				continue // nothing came in time
			}
			if p := parsePacket(buf[:n]); p != nil {
				p.Sent = timestampOf(control)
				handle(p)
			}
		}
	})
	t.Cleanup(func() {
		done.Store(true)
		reading.Wait()
		if st, err := unix.GetsockoptTpacketStats(fd, unix.SOL_PACKET, unix.PACKET_STATISTICS); err == nil {
			t.Logf("%d packets were read, %d were lost", st.Packets, st.Drops)
		}
		unix.Close(fd)
	})
	return ""
}

// maxPacket is more than any packet has, in bytes.
const maxPacket = 1 << 18

// timestampOf returns the time in the control message of SO_TIMESTAMPNS.
func timestampOf(control []byte) time.Time {
	var stamp unix.Timespec
	_, _ = binary.Decode(control[unix.CmsgLen(0):], binary.NativeEndian, &stamp) // the buffer has the size of the message
	return time.Unix(stamp.Unix())
}

// hostOrder returns a number in network order, as this machine reads it.
func hostOrder(n uint16) uint16 {
	return binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, n))
}

// parsePacket takes an IPv4 packet apart. It returns nil if that has no payload of UDP or TCP.
func parsePacket(b []byte) *Packet {
	if len(b) < 20 || b[0]>>4 != 4 {
		return nil
	}
	head, proto := int(b[0]&0xf)*4, b[9]
	src, dst := netip.AddrFrom4([4]byte(b[12:16])), netip.AddrFrom4([4]byte(b[16:20]))
	if all := int(binary.BigEndian.Uint16(b[2:])); all >= head && all < len(b) {
		b = b[:all]
	}
	b = b[min(head, len(b)):]
	if len(b) < 8 {
		return nil
	}
	p := &Packet{From: netip.AddrPortFrom(src, binary.BigEndian.Uint16(b)), To: netip.AddrPortFrom(dst, binary.BigEndian.Uint16(b[2:]))}
	switch proto {
	case unix.IPPROTO_UDP:
		p.UDP, p.Payload = true, b[8:]
	case unix.IPPROTO_TCP:
		if len(b) < 20 {
			return nil
		}
		p.Payload = b[min(int(b[12]>>4)*4, len(b)):]
	}
	if len(p.Payload) == 0 {
		return nil
	}
	return p
}
