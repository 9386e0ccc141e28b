package wire

import (
	"net"
	"time"
)

// The types in this file are the cluster's record of its members: the roster, the trust statements and the evictions. They have no
// secrets. Package roster has the rules, and docs/reference/security.md describes them.
//
// A member is identified by its identity key: the key of its certificate, which it keeps across renewals. A key ID is the SHA-256
// hash of such a public key, in hexadecimal.

// RosterRow is the record of one identity key.
type RosterRow struct {
	Key string // the key ID
	// Node is the member's present name. CertName is the name with which it was admitted, and which its certificates have. OtherNames
	// are the latest further names under which the key was used, the oldest first.
	Node, CertName string
	OtherNames     []string `json:",omitempty"`
	NameWasFree    bool     `json:",omitempty"` // no other member had the name Node when this one was renamed
	Server         bool     `json:",omitempty"` // the member gets the private key of each CA
	Token          string   `json:",omitempty"` // the ID of the join token that has admitted it, if any
	// FormerCAs are the fingerprints of the CAs whose private keys a client agent may have had as a server.
	FormerCAs []string `json:",omitempty"`
	// DNSNames and IPs are the names in its first certificate. A renewal takes the additional ones from here.
	DNSNames []string `json:",omitempty"`
	IPs      []net.IP `json:",omitempty"`
	// Since is the join time in the member's certificates. A revocation by name is compared with that time.
	Since time.Time
	// HasOtherKeys means that the member has got a certificate for another key, without proof that it has the row's. Only CertName links
	// such keys to the member.
	HasOtherKeys bool `json:",omitempty"`
	// IsDisplaced means that an agent without this key has got a certificate from auto_encrypt under the member's name, and that the member
	// has not been back since. The row then says nothing about the agent with that name.
	IsDisplaced bool `json:",omitempty"`

	// InvitedKey is set only in an invitation: the row of a client agent that was down when "lictor secure" gave the others their certificates.
	// It is the short fingerprint of the key that the agent has announced in gossip, and Key is InvitationKey(Node). HasLeft means that the agent
	// had left gossip by itself, as for a restart.
	InvitedKey string `json:",omitempty"`
	HasLeft    bool   `json:",omitempty"`

	// AwaySince is the age of the roster (see state.Store.RosterAge) at which the leader first missed the member, or 0.
	AwaySince time.Duration `json:",omitempty"`
	// Ended means that the member has stayed away for too long. The row only records that the machine has had the key of a CA.
	Ended bool `json:",omitempty"`

	CreateIndex uint64 `json:"-"`
}

// FoundNode records that the catalog had a node when an agent got its name, with a join token or by a rename.
type FoundNode struct {
	Node  string
	Index uint64 // the Raft index at that time
	// Owners are the keys of the members that had the name before. They keep their rights.
	Owners []string `json:",omitempty"`
}

// Remains reports whether the catalog still has something of the node. f may be nil. oldest is the lowest CreateIndex of the node, its
// services and its checks, or 0 if there is no such node. The node's own CreateIndex would not tell, because any agent can replace it by
// renaming another node.
func (f *FoundNode) Remains(oldest uint64) bool { return f != nil && oldest != 0 && oldest <= f.Index }

// RosterMember is a row as operators see it. Authority.ListMembers replies with a RosterList.
type RosterMember struct {
	Node string
	// OtherNames are its further names. Each of them evicts it too, unless another member has that name now.
	OtherNames []string
	Server     bool
	HadCAKey   bool   // it may have the private key of a CA in use
	Key        string // the key ID; "" for an invitation
	Status     string // one of the constants below
	Since      time.Time
	JoinToken  string // the ID of the join token that has admitted it, if any
	// ExpiresIn is how much longer a member that is down can come back by itself. It is 0 for other members.
	ExpiresIn time.Duration
}

// The values of RosterMember.Status.
const (
	MemberAlive   = "alive"
	MemberDown    = "down"    // it has failed or left, or a newer key has its name
	MemberInvited = "invited" // it was down during "lictor secure", and can still get its first certificate
	MemberExpired = "expired" // it was down for too long
	MemberRevoked = "revoked"
)

// RosterList is the reply of Authority.ListMembers.
type RosterList struct{ Members []RosterMember }

// EnlistRequest asks for a row for the key that the caller presents in the TLS handshake, or brings that row up to date.
type EnlistRequest struct {
	Node     string // the member's present name
	HasCAKey bool   // the agent is a client, and has the private key of a CA in its data directory
	// Statement is the member's trust statement. IsStranded means that it has found no way from there to the statements of this server.
	Statement  StatementRef
	IsStranded bool `codec:",omitempty"`
	// Signed is the statement of a member that has diverged, which asks the servers to jump ahead of it. It is nil if an earlier build
	// has stored the statement without its signatures.
	Signed *SignedStatement `codec:",omitempty"`
}

// WriteRowRequest takes an EnlistRequest from the server that has identified the member to the leader.
type WriteRowRequest struct {
	Row RosterRow // the leader uses it if it has no row for this key. If Row.IsDisplaced is set, it records only that
	EnlistRequest
}

// Statement is a trust statement: it says what a member must trust. Each change of the cluster's trust gets a new one.
type Statement struct {
	Chain    string // a random ID, which all statements of a cluster share
	Number   uint64 // 1 for the first statement; it jumps at a restore into a new cluster, and after a rollback
	Previous string // the hash of the statement before

	CAs    string // the cluster's CAs in PEM
	Signer string // the fingerprint of the one that signs new certificates
	// RetiredCAs are the fingerprints of the CAs whose certificates do not prove that a peer is a server: the cluster has dropped them, or
	// is replacing them because their keys were stolen.
	RetiredCAs []string `json:",omitempty"`
	// Servers are the servers in Raft that have a row. A majority of them signs the next statement.
	Servers []StatementServer `json:",omitempty"`
	// GossipKey is the fingerprint of the primary gossip key. OldGossipKeys has those of the latest keys before it, and RemovedGossipKeys
	// those among them that the servers no longer accept.
	GossipKey         string   `json:",omitempty"`
	OldGossipKeys     []string `json:",omitempty"`
	RemovedGossipKeys []string `json:",omitempty"`
	// Revocations is the hash of the list of revocations. It is "" in statements that an earlier build has stored.
	Revocations string `json:",omitempty"`
	// RevokedTokens are the IDs of the latest join tokens that were revoked. An evicted server may still accept them.
	RevokedTokens []string `json:",omitempty"`

	// Branch is a random ID, which changes when the servers learn that they have lost statements. Jumps are the latest gaps in the
	// numbers that they have left for that reason, the oldest first.
	Branch string          `json:",omitempty"`
	Jumps  []StatementJump `json:",omitempty"`
}

// StatementJump says that the statement with the number To comes right after the one with the number From.
type StatementJump struct {
	From, To   uint64
	LostBranch string `json:",omitempty"` // the Branch of the lost statement that a member has shown
}

// RestoreJump is more than the number of statements that a cluster publishes between its last snapshot and its loss.
const RestoreJump = 1_000_000

// NumberAfterRestore returns the number at which a new cluster goes on after it has restored the snapshot of a lost one, whose last statement
// has the number saved. Members follow only a statement that is far ahead of theirs. The time puts a second attempt with the same snapshot
// ahead of the first. If a clock was wrong, members that have followed the first attempt need join tokens.
func NumberAfterRestore(saved uint64, now time.Time) uint64 {
	return saved + uint64(max(now.UnixMilli(), RestoreJump))
}

// StatementServer is a server in a Statement.
type StatementServer struct {
	ID   string // the node ID
	Addr string // for RPC
	Key  []byte // the public identity key in DER
}

// SignedStatement is a Statement as it is stored and sent.
type SignedStatement struct {
	Text       string            // the Statement in JSON; hashes and signatures are made of this text
	Signatures map[string][]byte // by the key ID of the server
}

// StatementRef names a statement. The zero value names none.
type StatementRef struct {
	Number uint64
	Hash   string
}

// KnownStatements says which statement a caller has. It is the request of Roster.Statements.
type KnownStatements struct{ Current StatementRef }

// StatementsReply is the reply of Roster.Statements.
type StatementsReply struct {
	Statements []SignedStatement // those that the caller lacks, the oldest first
	Newest     StatementRef      // the server's newest statement

	// The fields below are not signed. They only tell a member whether a renewal at this server is of use.

	Step      SecureStep
	HasLeader bool `codec:",omitempty"`
	// MemberTrust is the fingerprint of the CAs and revocations that a renewal brings. It is "" until the server has applied its log.
	MemberTrust string
	// Outdated means that the server has other CAs or another gossip key than its newest statement names. It may have missed the key.
	Outdated bool
	// JoinLAN and JoinWAN are the server's gossip addresses.
	JoinLAN, JoinWAN string
}

// SignStatementRequest asks a server for its identity key, and for its signature of a statement that is in the log. With the zero
// value, the server signs nothing.
type SignStatementRequest struct{ Statement StatementRef }

// SignStatementReply is the reply of Roster.Sign.
type SignStatementReply struct {
	Key       []byte // the public key of the server's certificate in DER; nil if it has none
	Signature []byte
	// GossipKeys are the fingerprints of the server's keyring, the primary key first.
	GossipKeys []string `codec:",omitempty"`
}

// InvitationKey returns the Key of the invitation for a node. No key has such an ID.
func InvitationKey(node string) string { return "invited/" + Fold(node) }

// MemberState is what a member says about itself when it asks for the plan.
type MemberState struct {
	Key, Node  string // its key ID, and its present name
	Statements KnownStatements
}

// Eviction is the goal that lictor evict writes, and the leader's progress towards it.
type Eviction struct {
	Node string // as the operator has named the machine
	// Names are all names by which the machine is revoked, and Keys the IDs of its identity keys.
	Names, Keys []string
	Since       time.Time // the latest join time of its rows
	Force       bool      // do not wait for agents that do not answer
	// HadCAKey means that the machine may have the private key of a CA in use. StolenCAs are then the fingerprints of the CAs that the
	// leader replaces.
	HadCAKey  bool
	StolenCAs []string

	Revoked    bool   // the machine is out of Raft, and its certificates and tokens are revoked
	NewCA      string // the fingerprint of the CA that the leader has made in place of StolenCAs
	CAReplaced bool   // no server accepts a certificate from StolenCAs
	NewKey     string // the fingerprint of the gossip key that the leader has made
	KeyChanged bool   // the agents use only NewKey

	// LeftOpen means that a finished eviction may have a way in that only an operator can close, so lictor health watches it.
	// SharedTokens are the accessor IDs of the agent tokens among those.
	LeftOpen     bool     `json:",omitempty"`
	SharedTokens []string `json:",omitempty"`
	// KeyHolders are the servers, of any datacenter, that may still have the old gossip key. TokenAdvice describes the ways in with ACL tokens
	// that Result cannot list. The leader keeps both up to date after the eviction has finished.
	KeyHolders  []SecureWaiting `json:",omitempty"`
	TokenAdvice []string        `json:",omitempty"`
	// AbsentServers are the names of the servers that have missed the eviction, and could form a quorum with the machine. The leader removes
	// each when it is back.
	AbsentServers []string `json:",omitempty"`
	// Services are the names of the services that a client agent had in the catalog. SoleTokens has, for each of them, the accessor ID of the
	// only ACL token that could write it before the eviction. It is "" if there were several or none, and missing until the leader knows.
	Services   []string          `json:",omitempty"`
	SoleTokens map[string]string `json:",omitempty"`
	// ACLCutoff is the beginning of the eviction for a client agent, and its end for a server.
	ACLCutoff ACLCutoff `json:",omitzero"`

	// RosterIndex and TokensIndex are the Raft indexes up to which rows and join tokens existed when the eviction began.
	RosterIndex, TokensIndex uint64
	Result                   EvictReply
}

// ACLCutoff is a moment after which an evicted machine has learned of no ACL token.
type ACLCutoff struct {
	Index uint64 // in the Raft log
	Time  time.Time
	// InitialToken is a hash of the leader's acl.tokens.initial_management, or "". A later token with that secret is known too.
	InitialToken string `json:",omitempty"`
}
