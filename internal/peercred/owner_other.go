//go:build !linux && !darwin && !freebsd

package peercred

import "net/netip"

const haveUnixPeers = false

func socketPeer(int) (uint32, []uint32, error) { return 0, nil, ErrNoLookup }

func socketOwner(_, _ netip.AddrPort) (uint32, error) { return 0, ErrNoLookup }
