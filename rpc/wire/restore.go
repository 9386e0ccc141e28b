package wire

// RestoreHeader is the header in which the answer to PUT /v1/snapshot has a RestoreReport, as JSON. The body is empty, as in Consul.
const RestoreHeader = "X-Lictor-Restore"

// RestoreReport says what a restore has done with the parts of a snapshot that are not always restored.
type RestoreReport struct {
	// ACL says what has happened to access control: see the constants below. It is "" if the cluster has kept its access control, and
	// the snapshot has the same objects.
	ACL string `json:",omitempty"`
	// LeftOut counts the objects of the snapshot that the cluster lacks, or has in another version, by kind: "token", "policy",
	// "role", "auth method", "binding rule" and "join token".
	LeftOut map[string]int `json:",omitempty"`
	// Kept counts the objects of access control that the cluster still has although the snapshot lacks them.
	Kept map[string]int `json:",omitempty"`
	// Unguarded says that the tokens of the snapshot were restored into a cluster without access control.
	Unguarded bool `json:",omitempty"`
	// Evicted names the evicted machines that may know a deleted token which the restore has brought back.
	Evicted []string `json:",omitempty"`
	// Datacenter is the datacenter of the snapshot. A server leaves it out if that is its own.
	Datacenter string `json:",omitempty"`
	// OtherCA says that the snapshot has CAs, and the cluster has none of them.
	OtherCA bool `json:",omitempty"`
	// NeedsJoinTokens says that the snapshot seems to be from another cluster, whose members cannot follow this one even if they trust its CA.
	NeedsJoinTokens bool `json:",omitempty"`
}

// Values of RestoreReport.ACL.
const (
	ACLRestored      = "restored"       // the cluster has the access control of the snapshot
	ACLLocalRestored = "local-restored" // a secondary datacenter has the snapshot's local tokens, auth methods and binding rules
	ACLKept          = "kept"           // the cluster has kept its access control; SnapshotRequest.RestoreACL would replace it
	ACLUnusable      = "unusable"       // the cluster has kept its access control, because the snapshot has no management token
)
