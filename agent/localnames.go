package agent

import (
	"lictor/agent/httpapi/sockets"
)

// This file has the names by which localbackend.go calls parts of the agent.

type listenerSet struct{ *sockets.Set }

const listenHTTP, listenHTTPS = sockets.HTTP, sockets.HTTPS

func (l listenerSet) addrs(kind sockets.Kind) []string { return l.Addrs(kind) }
