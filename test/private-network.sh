#!/bin/sh
# Runs a command in a network namespace that has only loopback, and in which it may use nft. It needs no root.
#
#	go test -exec test/private-network.sh ...
PATH=$PATH:/usr/sbin:/sbin
exec unshare --map-root-user --net sh -c 'ip link set lo up && exec "$@"' sh "$@"
