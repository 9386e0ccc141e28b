//go:build linux && network

package network

import (
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"lictor/test/harness"
)

// Many kernels lack netem, so the test delays packets itself. The bridge drops all of them. A packet socket on the
// sender's port gets a copy before that, and the test sends the copy later through the receiver's port.

// The layout of a frame. The virtio header tells the kernel that the checksum has not been computed.
const (
	virtioHeader  = 10
	etherTypeAt   = virtioHeader + 12
	destinationAt = virtioHeader + 14 + 16 // of IPv4
)

// delayedFrames is how many frames of one sender can be on their way. Further ones wait in the socket.
const delayedFrames = 4096

type frame struct {
	bytes []byte
	to    *os.File
	due   time.Time
}

// delay makes each packet between two agents take this long, until the test ends.
func (c *cluster) delay(d time.Duration) {
	var relays sync.WaitGroup
	c.t.Cleanup(relays.Wait)
	ports := map[netip.Addr]*os.File{}
	for _, a := range c.Agents() {
		port, err := openPort(a.Link().Port)
		harness.Must(c.t, err)
		c.t.Cleanup(func() { port.Close() })
		ports[netip.MustParseAddr(a.IP)] = port
	}
	for _, port := range ports {
		queue := make(chan frame, delayedFrames)
		relays.Go(func() { receiveFrames(port, ports, d, queue) })
		relays.Go(func() {
			for f := range queue {
				time.Sleep(time.Until(f.due)) // real time: the delay of the network
				f.to.Write(f.bytes)           // a network may lose a packet
			}
		})
	}
	c.drop("")
}

// receiveFrames queues the frames that are for one of the ports. It closes the queue when from is closed.
func receiveFrames(from *os.File, ports map[netip.Addr]*os.File, delay time.Duration, queue chan<- frame) {
	defer close(queue)
	buf := make([]byte, 1<<17)
	for {
		n, err := from.Read(buf)
		if errors.Is(err, os.ErrClosed) {
			return
		}
		if n < destinationAt+4 || binary.BigEndian.Uint16(buf[etherTypeAt:]) != unix.ETH_P_IP {
			continue
		}
		if to := ports[netip.AddrFrom4([4]byte(buf[destinationAt:]))]; to != nil {
			queue <- frame{slices.Clone(buf[:n]), to, time.Now().Add(delay)}
		}
	}
}

// openPort returns a packet socket that reads the frames which arrive at an interface, and sends frames through it.
func openPort(name string) (*os.File, error) {
	device, err := net.InterfaceByName(name)
	if err != nil {
		return nil, err
	}
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("socket", err)
	}
	allProtocols := binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, unix.ETH_P_ALL))
	err = errors.Join(
		unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_VNET_HDR, 1),
		unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_IGNORE_OUTGOING, 1),
		unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: allProtocols, Ifindex: device.Index}),
	)
	if err != nil {
		unix.Close(fd)
		return nil, err
	}
	return os.NewFile(uintptr(fd), name), nil
}
