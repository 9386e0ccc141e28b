package ui

import (
	"slices"

	"lictor/internal/text/shell"
	"lictor/rpc/wire"
)

// losses are the lost servers of a datacenter: servers that are gone without having left. Each page that lists servers names them,
// because Raft and the catalog soon forget a server that is gone.
type losses struct{ wire.Losses }

// has reports whether a node is one of the lost servers. l may be nil.
func (l *losses) has(node string) bool {
	return l != nil && slices.ContainsFunc(l.Servers, func(s wire.LostServer) bool { return wire.SameName(s.Node, node) })
}

// Gone returns the lost servers that are not back.
func (l *losses) Gone() []wire.LostServer {
	return slices.DeleteFunc(slices.Clone(l.Servers), func(s wire.LostServer) bool { return s.Back })
}

// Argument returns the name of a node for a command that people paste into a shell.
func (*losses) Argument(node string) string { return shell.Argument(node) }
