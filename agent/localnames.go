package agent

import (
	"lictor/agent/acl/guard"
	"lictor/agent/acl/tokens"
	"lictor/agent/httpapi/sockets"
)

// This file has the names by which localbackend.go calls parts of the agent.

type listenerSet struct{ *sockets.Set }

const listenHTTP, listenHTTPS = sockets.HTTP, sockets.HTTPS

func (l listenerSet) addrs(kind sockets.Kind) []string { return l.Addrs(kind) }

type accessPart struct{ *guard.Guard }

func (p accessPart) token(slot tokens.Slot) string { return p.Token(slot) }
