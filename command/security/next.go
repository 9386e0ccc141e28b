package security

import (
	"slices"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/trust/authority"
	"lictor/command/cli"
	"lictor/gossip"
	"lictor/rpc/wire"
)

// A restore into a new cluster needs the private key of the CA, and a snapshot that knows this CA. The commands that change
// either one end with a text from this file. They print it to standard error, because programs read their standard output.

// caHistory says whether a cluster has used another CA before its current one.
type caHistory int

const (
	firstCA caHistory = iota
	replacedCA
)

// nextAfterNewCA says what programs need, and what to save, when the cluster has begun to use a CA.
func nextAfterNewCA(in *cli.Invocation, ca caHistory) string {
	text := adviceForPrograms(in) + "\n\nIf all servers are lost, a restore needs the CA's private key."
	if ca == replacedCA {
		text += " A copy of the old key will not work."
	}
	text += " Next:\n"
	if lan, err := in.API().Members(in.Ctx, gossip.LAN); err == nil && backupsCarryCAKey(lan) {
		text += "1. The encrypted backups will include the key within a minute. Check that they work:\n" +
			"\t" + cli.Program + " snapshot list\n"
	} else {
		text += "1. Snapshots do not contain the key. Copy this file from a server to a safe place:\n\tDATA_DIR/authority/ca-key.pem\n"
	}
	return text + "2. Save a snapshot that includes this change:\n\t" + cli.Program + " snapshot save FILE"
}

// adviceForPrograms returns cli.NewCAAdvice for the CA that the agent's datacenter has. If the agent cannot tell, it assumes the worst.
func adviceForPrograms(in *cli.Invocation) string {
	var cas wire.IndexedCARoots
	_, _ = in.API().Raw().Query("/v1/connect/ca/roots", &cas, nil)
	isCrossSigned := func(r *wire.CARoot) bool { return r.Active && len(authority.CrossSignatures(r)) > 0 }
	if slices.ContainsFunc(cas.Roots, isCrossSigned) {
		return cli.CrossSignedCAAdvice()
	}
	return cli.NewCAAdvice()
}

// nextAfterEviction says what to save when a machine was evicted.
func nextAfterEviction(in *cli.Invocation, caReplaced bool) string {
	if caReplaced {
		return nextAfterNewCA(in, replacedCA)
	}
	return "\nThe CA is unchanged, but a new cluster that is restored from an older snapshot would let the machine back in. " +
		"Next:\n" +
		"\t" + cli.Program + " snapshot save FILE"
}

// backupsCarryCAKey reports whether all servers have backup.encrypt_to. Only such backups contain the key of the CA.
func backupsCarryCAKey(lan []*api.AgentMember) bool {
	found := false
	for _, m := range lan {
		if !cli.IsServer(m) || serf.MemberStatus(m.Status) != serf.StatusAlive {
			continue
		}
		if members.ParseTags(m.Tags).Backups != members.BackupsEncryptedByServer {
			return false
		}
		found = true
	}
	return found
}
