package wire

import (
	"slices"
	"time"
)

// The types in this file carry what agents report about their own encryption, and the
// verdict that follows from all reports. They contain no secrets: keys appear as
// fingerprints, certificates as names and dates. A peer can report what it likes, so
// nothing here is proof. The codec names are short because a report must fit into the
// answer of a gossip query.
//
// A posture is an agent's level of encryption for gossip or for RPC: plain, ready, sending or
// strict (see tlsutil.Posture).

// EncryptionRequest is the request of Operator.EncryptionStatus, a method that only Lictor
// has. LocalOnly asks about the LAN pool of one datacenter. Self asks about the server that
// receives the request, and no other agent.
type EncryptionRequest struct {
	Datacenter string
	LocalOnly  bool
	Self       bool
	WriteRequest
}

// EncryptionStatus is the reply of Operator.EncryptionStatus. Servers fill in only Rows and AutoEncrypt. The
// agent that the operator asked fills in the rest.
type EncryptionStatus struct {
	Rows []EncryptionRow
	// Secure says how far "lictor secure" is in each datacenter. It leaves out datacenters where
	// nobody has run it, and is empty if the servers could not be asked.
	Secure  []SecureSummary
	Verdict EncryptionVerdict
	// AutoEncrypt is auto_encrypt.allow_tls of the server. It is set only for a request with Self.
	AutoEncrypt bool `codec:",omitempty" json:",omitempty"`
	// PermitsByDefault means that the server does not deny requests without an ACL token. It is set only for a request with Self.
	PermitsByDefault bool `codec:",omitempty" json:",omitempty"`
}

// SelfReport is the request of Internal.StateEncryption: a client agent's answer
// to a server's question. The client sends it to any server, which passes it on to the
// server that asked.
type SelfReport struct {
	Round  string // identifies the question
	Server string // node ID of the server that asked
	Node   string // name of the client agent
	Report EncryptionReport

	// The server that receives the self-report from the client sets the fields below.

	Certificate string // serial number of the client's verified certificate; "" if it showed none
	Passed      bool   // the self-report was passed on once, and is not passed on again
}

// SelfReports is the reply of Operator.EncryptionStatements.
type SelfReports struct {
	Reports []SelfReport `codec:"Statements"`
}

// VerifyEncryptionRequest asks a server to test the ports of all agents of its datacenter.
type VerifyEncryptionRequest struct {
	Datacenter string
	WriteRequest
}

// VerifyEncryptionReply has the result of a test: a proof.Report as JSON.
type VerifyEncryptionReply struct{ Report []byte }

// Sources of the facts in a row, the values of EncryptionRow.Source.
const (
	EncryptionFromReport  = "report"      // the agent's answer
	EncryptionFromTag     = "tag"         // the agent did not answer; these are its last gossip tags
	EncryptionFromNothing = "none"        // no answer and no tags: Consul, or another program
	EncryptionUnreachable = "unreachable" // no server of its datacenter answered
)

// EncryptionRow describes one agent, or a datacenter that did not answer (Node is "").
type EncryptionRow struct {
	Node       string
	ID         string
	Datacenter string
	Address    string
	Build      string
	Server     bool
	Status     string // alive, leaving, failed
	Source     string
	Note       string // why Source is not a report
	// TagMayLag is true if the row is made from the gossip tags of a client agent in a large pool, where tags can be out of date. The
	// agent encrypts at least as well as the row says, but its key and the date of its certificate may have changed.
	TagMayLag bool `codec:",omitempty" json:",omitempty"`

	Gossip    string   // posture in the LAN pool: plain, ready, sending, strict; "" if unknown
	Key       string   // fingerprint of the gossip key that it encrypts with
	OtherKeys []string // fingerprints of its other keys
	GossipWAN string   // posture in the WAN pool; "" if unknown, or if it is not a member
	KeyWAN    string   // like Key, for the WAN pool
	OtherWAN  []string // like OtherKeys, for the WAN pool

	RPC                  string // posture; "" if unknown
	VerifyServerHostname bool
	Certificate          string    // role in its certificate: server, client, cli, none; "" if it has no certificate
	CertNotAfter         time.Time // zero if it has no certificate
	CertIssued           bool      // the servers of the cluster issued it, and the agent renews it
	CA                   string    // fingerprint of the CA that signed its certificate
	OlderCAs             []string  // the CAs that have cross-signed CA; agents that trust one of them accept the certificate, too
	Trusts               []string  // fingerprints of the CAs that it trusts; empty if unknown

	PlaintextGossip *EncryptionSeen // the last time it accepted plaintext
	PlaintextRPC    *EncryptionSeen

	// The agent refuses plaintext: encrypt_verify_incoming for gossip, verify_incoming for
	// RPC. If Source is not a report, only the posture "strict" sets these fields.
	RefusesGossip    bool
	RefusesGossipWAN bool
	RefusesRPC       bool
	PlainAPI         bool // other machines can reach its HTTP API without TLS

	PlainPorts *EncryptionPlainPorts // nil if unknown

	Report *EncryptionReport // nil unless Source is EncryptionFromReport
}

// TrustsCA returns whether the agent trusts the CA with a fingerprint, or nil if that is unknown.
func (r *EncryptionRow) TrustsCA(ca string) *bool {
	// An empty Trusts can mean "trusts no CA" or "unknown". It means "trusts no CA" only if the agent has sent a report, the
	// report was not shortened, and the agent has no certificate.
	listMayBeMissing := r.Report == nil || r.Report.Cut || r.Certificate != ""
	if len(r.Trusts) == 0 && listMayBeMissing {
		return nil
	}
	trusts := slices.Contains(r.Trusts, ca)
	return &trusts
}

// signedByOtherCA is one of the reasons that NeedsOtherCA and NeedsOldCA return.
const signedByOtherCA = "its certificate is from another CA"

// NeedsOtherCA is used before the cluster drops all CAs but the one with the fingerprint ca. It returns why this agent is not
// ready for that, or "" if it is ready. There are two kinds of reasons:
//   - The agent would lose contact with the cluster, or might, because it depends on another CA.
//   - The agent is a server without the private key of ca. The key could be lost if only other servers have it.
func (r *EncryptionRow) NeedsOtherCA(ca string) string {
	trusts := r.TrustsCA(ca)
	switch {
	case r.IsAway():
		return "it is down, and may have no certificate from the new CA"
	case r.CA != "" && r.CA != ca:
		return signedByOtherCA
	case trusts == nil:
		return "it does not say which CA it needs"
	case !*trusts && len(r.Trusts) > 0:
		return "it does not trust the new CA"
	}
	return r.LacksCAKey(ca)
}

// NeedsOldCA is used before the cluster drops only the CAs with the fingerprints in oldCAs, in favour of ca. It returns why this
// agent is not ready for that, or "" if it is ready. Unlike NeedsOtherCA, it accepts a certificate from an unrelated CA, such as
// one that the operator runs, provided that the agent trusts none of oldCAs.
func (r *EncryptionRow) NeedsOldCA(ca string, oldCAs []string) string {
	signer := r.CA
	if signer == "" && r.Report != nil {
		signer = r.Report.IssuedBy
	}
	switch {
	case slices.Contains(oldCAs, signer):
		return signedByOtherCA
	case signer == "" || slices.ContainsFunc(r.Trusts, func(t string) bool { return slices.Contains(oldCAs, t) }):
		return r.NeedsOtherCA(ca)
	}
	return r.LacksCAKey(ca)
}

// LacksCAKey returns a reason if the agent is a server without the private key of the CA with this
// fingerprint, and "" otherwise.
func (r *EncryptionRow) LacksCAKey(ca string) string {
	hasKey := r.Report != nil && r.Report.CAKey == ca
	if r.Server && !hasKey {
		return "it does not have the private key of the new CA"
	}
	return ""
}

// EncryptionSeen says how long ago an agent last saw something, by its own clock, and
// which address it came from.
type EncryptionSeen struct {
	AgoSeconds int64  `codec:"a"` // -1: recently, exact time unknown
	From       string `codec:"f,omitempty"`
}

// EncryptionReport is what one agent reports about itself. CA, OlderCAs and Trusts are as in EncryptionRow.
type EncryptionReport struct {
	Clock        time.Time               `codec:"t"`
	LAN          EncryptionGossip        `codec:"l"`
	WAN          *EncryptionGossip       `codec:"w,omitempty"`
	Areas        []EncryptionArea        `codec:"n,omitempty"` // of a server
	RPC          EncryptionRPC           `codec:"r"`
	API          []EncryptionListener    `codec:"h,omitempty"`
	Certificates []EncryptionCertificate `codec:"c,omitempty"`
	CA           string                  `codec:"a,omitempty"`
	// IssuedBy is the fingerprint of the CA that has signed an auto_encrypt certificate. The agent may not trust that CA.
	IssuedBy string              `codec:"i,omitempty"`
	OlderCAs []string            `codec:"s,omitempty"`
	Trusts   []string            `codec:"o,omitempty"`
	CAKey    string              `codec:"k,omitempty"` // fingerprint of the cluster's CA if this server has its private key
	Troubles []EncryptionTrouble `codec:"x,omitempty"` // traffic with peers that has failed because of encryption or identity
	// ClientCAs are the CAs that a server trusts besides Trusts, only for client agents (auto_config, auto_encrypt).
	ClientCAs []string `codec:"u,omitempty" json:",omitempty"`
	// ConfiguredCAs are those of Trusts that a member has from its own ca_file, and not from the cluster.
	ConfiguredCAs []string `codec:"g,omitempty" json:",omitempty"`
	// LocalCAs are those of Trusts that a server trusts for its own datacenter. It is empty unless Trusts has CAs of other datacenters.
	LocalCAs []string `codec:"d,omitempty" json:",omitempty"`
	// CAListHashes has the hashes of Trusts, ClientCAs, ConfiguredCAs and LocalCAs, if one of these lists is too long to be sent. The hash
	// of a list that is sent is "".
	CAListHashes []string `codec:"b,omitempty" json:"-"`
	// PlainPorts is nil if the report does not say which ports are open.
	PlainPorts *EncryptionPlainPorts `codec:"p,omitempty" json:",omitempty"`
	// Thresholds is nil if the agent has the default ones.
	Thresholds *EncryptionThresholds `codec:"e,omitempty" json:",omitempty"`
	// FIPS names the cryptographic module and its mode. It is "" if FIPS 140-3 mode is off.
	FIPS string `codec:"f,omitempty" json:",omitempty"`
	// Inventory is nil in an answer to a gossip query.
	Inventory *EncryptionInventory `codec:"inventory,omitempty" json:",omitempty"`
	// Cut is true if lists were shortened to make the report fit.
	Cut bool `codec:"z,omitempty"`
}

// EncryptionPlainPorts says which of the ports that have no encrypted form can be reached from other machines.
type EncryptionPlainPorts struct {
	DNS   bool `codec:"d,omitempty"`
	Local bool `codec:"l,omitempty"` // the local RPC, for the command line
}

// EncryptionThresholds say how many days before the expiry of a certificate an agent begins to warn.
type EncryptionThresholds struct {
	WarningDays  int `codec:"w"`
	CriticalDays int `codec:"c"`
}

// EncryptionArea says how a server sends the gossip of a network area.
type EncryptionArea struct {
	Datacenter string `codec:"d"` // the datacenter at the other end of the area
	TLS        bool   `codec:"t,omitempty"`
}

// EncryptionGossip describes one gossip pool. The counters start at Since.
type EncryptionGossip struct {
	Posture        string    `codec:"p"`
	Key            string    `codec:"k,omitempty"`
	OtherKeys      []string  `codec:"o,omitempty"`
	VerifyIncoming bool      `codec:"i,omitempty"`
	VerifyOutgoing bool      `codec:"u,omitempty"`
	Since          time.Time `codec:"s"`

	PlaintextPackets uint64 `codec:"a,omitempty"` // accepted
	PlaintextStreams uint64 `codec:"b,omitempty"`
	EncryptedPackets uint64 `codec:"c,omitempty"`
	EncryptedStreams uint64 `codec:"d,omitempty"`
	RefusedPlaintext uint64 `codec:"e,omitempty"`
	RefusedKey       uint64 `codec:"f,omitempty"` // encrypted with a key that the agent does not have
	RefusedLabel     uint64 `codec:"g,omitempty"` // from a cluster with another gossip label
	Probes           uint64 `codec:"h,omitempty"` // connections that only tested what is accepted; not counted above

	LastPlaintext *EncryptionSeen  `codec:"l,omitempty"`
	Peers         []EncryptionPeer `codec:"n,omitempty"`
}

// EncryptionPeer counts the traffic from one address. Lists begin with the peers that sent
// plaintext or were refused.
type EncryptionPeer struct {
	Addr      string `codec:"a"`
	Plaintext uint64 `codec:"p,omitempty"`
	Encrypted uint64 `codec:"e,omitempty"`
	Refused   uint64 `codec:"r,omitempty"`
}

// EncryptionRPC describes server RPC: connections to this agent's port, if it has one, and
// connections that it dials.
type EncryptionRPC struct {
	Posture              string             `codec:"p"`
	Listens              bool               `codec:"l,omitempty"`
	VerifyIncoming       bool               `codec:"i,omitempty"`
	VerifyOutgoing       bool               `codec:"u,omitempty"`
	VerifyServerHostname bool               `codec:"h,omitempty"`
	Accepted             EncryptionRPCCount `codec:"a"`
	Dialled              EncryptionRPCCount `codec:"d"`
	LastPlaintext        *EncryptionSeen    `codec:"s,omitempty"` // the last accepted plaintext connection
	Peers                []EncryptionPeer   `codec:"n,omitempty"` // peers that connected to the port
	// WithoutPostQuantum are the addresses of peers that are connected to the port now, over TLS but
	// without a post-quantum key exchange.
	WithoutPostQuantum []string `codec:"q,omitempty"`
	// OnlyClassical is true if tls_ecdh_curves of this agent permits no post-quantum key exchange.
	OnlyClassical bool `codec:"c,omitempty"`
}

// EncryptionRPCCount counts connections by kind.
type EncryptionRPCCount struct {
	Plaintext  uint64 `codec:"p,omitempty"`
	Unverified uint64 `codec:"u,omitempty"` // TLS without a verified certificate of the peer
	Verified   uint64 `codec:"v,omitempty"`
	Refused    uint64 `codec:"r,omitempty"`
	Probes     uint64 `codec:"b,omitempty"` // connections that only tested what is accepted; not counted above
}

// EncryptionListener is one address of the HTTP API.
type EncryptionListener struct {
	Kind           string `codec:"k"` // http, https
	Addr           string `codec:"a"`
	Local          bool   `codec:"l,omitempty"` // loopback or a unix socket
	VerifyIncoming bool   `codec:"i,omitempty"`
	AutoEncrypt    bool   `codec:"e,omitempty" json:",omitempty"` // its certificate is from auto_encrypt
}

// EncryptionCertificate describes one of the agent's own certificates, or one that a peer
// showed.
type EncryptionCertificate struct {
	Kind     string    `codec:"k"` // rpc, https, ca, peer
	Role     string    `codec:"r,omitempty"`
	Issued   bool      `codec:"g,omitempty"` // by the servers of the cluster, not by hand; the agent renews it
	Issuer   string    `codec:"i,omitempty"`
	NotAfter time.Time `codec:"n"`                             // when the first link of its chain expires
	Link     string    `codec:"l,omitempty" json:",omitempty"` // that link, a tlsutil.Link: intermediate, ca; "" for the certificate itself
	DaysLeft int       `codec:"d,omitempty"`                   // rounded down; negative if it has expired
}

// EncryptionTrouble says why traffic with a peer failed because of encryption or identity.
// It uses the words of the log.
type EncryptionTrouble struct {
	Traffic string          `codec:"t"` // gossip, WAN gossip, rpc
	Peer    string          `codec:"p"`
	Node    string          `codec:"m,omitempty"` // name of the member at that address; "" if unknown
	Reason  string          `codec:"r"`           // ends with the setting to change
	Last    *EncryptionSeen `codec:"l"`
	Count   uint64          `codec:"n"`
	// Apart is true if the fault partitions the agent from its cluster. For gossip, the agent is cut off from a member that it
	// should see as alive, so its member list is incomplete. For rpc, all its calls to servers fail.
	Apart bool `codec:"b,omitempty"`
	// Accepted is true for an incoming connection: the peer has called this server. It is only set for rpc.
	Accepted bool `codec:"a,omitempty"`
	// Fix is the advice alone: Reason ends with ": " and Fix. It is empty if there is no advice, and in a report that came by gossip.
	Fix string `codec:"f,omitempty" json:",omitempty"`
}

// EncryptionVerdict is the conclusion from all rows.
type EncryptionVerdict struct {
	// Strict is true if every agent encrypts all that it sends to other agents, refuses plaintext from them, and
	// serves the HTTP API without TLS only to its own machine. All live agents have said so. DNS and the local RPC are ignored.
	Strict  bool
	Weakest string // the weakest agent and the reason; "" if all agents have reported or announced strict settings
	// Silent are the live agents that did not answer. What they announced before may be out of date.
	Silent  []EncryptionFinding
	Ladders []EncryptionLadder
	Damage  []EncryptionFinding // steps that were taken too early, so that traffic fails now
	// Warnings are problems that are about to happen, or may happen.
	Warnings []EncryptionFinding
	// WithoutPostQuantum are the agents that are connected to servers without a post-quantum key
	// exchange, or permit none. If there is no agent at the address, Node is the address.
	WithoutPostQuantum []EncryptionFinding
}

// EncryptionLadder says which step towards full encryption a gossip pool, or RPC, has
// reached, and which comes next.
type EncryptionLadder struct {
	Traffic    string // gossip, rpc
	Pool       string // LAN, WAN; "" for RPC
	Datacenter string // set for a LAN pool
	Agents     int
	Unknown    int                 // number of Agents that have not reported: they are down, silent, or of another program
	Step       string              // the step that every known and alive agent has reached; "" if unknown
	Next       string              // the step to take now; "" at the top
	AtNext     int                 // number of agents that have taken Next already
	Settings   string              // the settings that Next changes
	Safe       bool                // every agent can take Next now
	SafeTo     string              // the highest step that is safe to take at once; "" if there is none
	Blocks     []EncryptionFinding // why Next is not safe yet; without a Next, the agents that have not reached Step
}

// EncryptionFinding is a fact about one agent, or about a datacenter (Node is "").
type EncryptionFinding struct {
	Node       string
	Datacenter string
	Why        string
	// EndsInSeconds is set for plaintext that was accepted within the last minute. The finding then
	// ends by itself after that time, if no more plaintext comes. It is 0 for all others.
	EndsInSeconds int64
}

// EncryptionInventory lists the keys, certificates and listeners of an agent, without secrets. It is too large for gossip, so
// agents send it only over RPC, when their encryption is verified.
type EncryptionInventory struct {
	Module    string         // the cryptographic module and its mode
	KeyBits   map[string]int // length of each gossip key, by fingerprint
	KeysSince time.Time      `json:",omitzero"` // when the keyring of the LAN pool last changed; zero if it has no file
	RPC       TLSInventory
	HTTPS     TLSInventory // zero if the agent does not serve HTTPS
	// Listeners have the kinds http, https, dns and local. For the local RPC, VerifyIncoming means that rpc_auth_key is set.
	Listeners     []EncryptionListener
	ClusterID     string                  `json:",omitempty"` // only servers know ClusterID and ClusterSigner
	ClusterSigner *CertificateDescription `json:",omitempty"` // the CA with which the servers sign
	Bucket        *BucketInventory        `json:",omitempty"` // nil unless the agent is a server that sends backups to S3
	Cut           bool                    `json:",omitempty"` // the agent trusts more CAs than are listed
}

// BucketInventory says how a server sends its backups to a bucket.
type BucketInventory struct {
	Endpoint  bool // the settings name an endpoint; otherwise Amazon's is used, or one from the environment
	PlainHTTP bool // that endpoint uses HTTP without TLS
	Local     bool // that endpoint is on this machine
	Age       bool // backups are encrypted in the format of the tool "age" before they are sent
}

// TLSInventory is a tlsutil.Inventory on the wire.
type TLSInventory struct {
	Chain, CAs                 []CertificateDescription `codec:",omitempty" json:",omitempty"`
	MinVersion                 string                   `codec:",omitempty" json:",omitempty"`
	CipherSuites, KeyExchanges []string                 `codec:",omitempty" json:",omitempty"`
}

// CertificateDescription is a tlsutil.Description on the wire.
type CertificateDescription struct {
	Subject, Issuer     string
	Fingerprint         string
	KeyID               string
	SignerID            string
	Key, Signature      string
	NotBefore, NotAfter time.Time
	Issued              bool
}
