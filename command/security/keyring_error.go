package security

import (
	"regexp"
	"slices"

	"lictor/command/cli"
	"lictor/rpc/wire"
)

// The failure of a keyring operation crosses the wire as text: Serf sends each member's error as a message, and the HTTP API
// joins the messages into the body of a status 500. Consul's agents send the same texts. Only this file knows them.

// errNoKeyring is the part that all errors of a member without a gossip key have in common, gossip.ErrNotEncrypted among them.
const errNoKeyring wire.Error = "(encryption not enabled)"

// failedMembers matches how many members of a pool have failed, and how many members the pool has.
var failedMembers = regexp.MustCompile(`(\d+)/(\d+) nodes reported failure`)

// noMemberHasKey reports whether a keyring operation has failed because the whole cluster gossips in plaintext. responses are
// the answers of the pools, which a failed request over HTTP does not have.
func noMemberHasKey(responses []*wire.KeyringResponse, err error) bool {
	if !cli.IsKind(err, errNoKeyring) {
		return false
	}
	listsKey := func(r *wire.KeyringResponse) bool { return len(r.Keys) > 0 }
	if slices.ContainsFunc(responses, listsKey) {
		return false
	}
	for _, match := range failedMembers.FindAllStringSubmatch(err.Error(), -1) {
		failed, total := match[1], match[2]
		if failed != total { // the other members have a key
			return false
		}
	}
	return true
}
