//go:build darwin || freebsd

package peercred

import (
	"net/netip"

	"golang.org/x/sys/unix"
)

const haveUnixPeers = true

// solLocal is SOL_LOCAL from sys/un.h. The package x/sys/unix has it for only one of the
// two systems.
const solLocal = 0

func socketPeer(fd int) (uid uint32, groups []uint32, err error) {
	cred, err := unix.GetsockoptXucred(fd, solLocal, unix.LOCAL_PEERCRED)
	if err != nil {
		return 0, nil, err
	}
	return cred.Uid, cred.Groups[:cred.Ngroups], nil
}

func socketOwner(_, _ netip.AddrPort) (uint32, error) { return 0, ErrNoLookup }
