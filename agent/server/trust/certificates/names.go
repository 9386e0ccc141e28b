package certificates

import (
	"fmt"
	"slices"
	"strings"
	"unicode"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
)

// clientName returns the name that makes a certificate that of a client agent.
func (r NameRules) clientName() string {
	return "client." + r.Datacenter + "." + strings.ToLower(r.Domain)
}

func (iss *Issuer) clientName() string { return iss.nameRules().clientName() }

// HasName reports whether a peer has the certificate of the client agent named node.
func (iss *Issuer) HasName(peer rpcserver.Peer, node string) bool {
	want := node + "." + iss.clientName()
	return slices.ContainsFunc(peer.Identity.Names, func(name string) bool { return strings.EqualFold(name, want) })
}

// HasOtherName reports whether a peer has the certificate of a client agent other than node. A certificate need not name any agent.
func (iss *Issuer) HasOtherName(peer rpcserver.Peer, node string) bool {
	namesAgent := func(name string) bool {
		label, ok := strings.CutSuffix(strings.ToLower(name), "."+strings.ToLower(iss.clientName()))
		return ok && label != "*"
	}
	return slices.ContainsFunc(peer.Identity.Names, namesAgent) && !iss.HasName(peer, node)
}

// liveMember returns the live member with a name, or nil.
func liveMember(pool members.Lookup, name string) *serf.Member {
	return members.Named(members.Live(pool.MembersNamed(name)), name)
}

func (iss *Issuer) liveMember(name string) *serf.Member { return liveMember(iss.cfg.Lookup, name) }

var errNodeName = fmt.Errorf("a node name must be 1 to %d printable characters, without spaces or slashes", wire.MaxNodeName)

// CheckMemberName returns an error if no agent can have this name.
func CheckMemberName(name string) error {
	isForbidden := func(r rune) bool { return !unicode.IsPrint(r) || r == unicode.ReplacementChar || r == ' ' || r == '/' }
	if name == "" || len(name) > wire.MaxNodeName || strings.Trim(name, ".") == "" || strings.ContainsFunc(name, isForbidden) {
		return errNodeName
	}
	return nil
}
