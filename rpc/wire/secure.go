package wire

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"time"
)

// The types in this file are for "lictor secure", which takes a running cluster from plaintext to strict encryption. Each datacenter
// has a plan, which is stored in Raft: the step that its agents are at, and the step that they are going to. All agents follow that
// plan. The plan also carries changes of the gossip key (see KeyChange).

// SecureStep is a step of a plan. A cluster takes one step at a time, and the next one only when all agents have taken it. So agents
// can always talk to each other: their postures (see tlsutil.Posture) differ by one at most.
type SecureStep uint8

// The steps, lowest first.
const (
	SecureUnknown SecureStep = iota
	SecurePlain              // nothing is encrypted
	SecureServers            // the servers have certificates and the gossip key, and accept plaintext and encrypted traffic
	SecureReady              // all agents have certificates and the gossip key, and accept plaintext and encrypted traffic
	SecureSending            // agents encrypt what they send, and verify the servers
	SecureStrict             // agents refuse plaintext
)

var secureSteps = []string{"", "plain", "servers", "ready", "sending", "strict"}

// String returns the name of the step, or "" for SecureUnknown.
func (s SecureStep) String() string {
	if int(s) >= len(secureSteps) {
		return ""
	}
	return secureSteps[s]
}

// ParseSecureStep returns the step with this name, or SecureUnknown if there is none.
func ParseSecureStep(name string) SecureStep {
	return SecureStep(max(0, slices.Index(secureSteps, name)))
}

// Settings returns the encryption settings of an agent that has taken the step.
func (s SecureStep) Settings() MemberSettings {
	sends, refuses := s >= SecureSending, s >= SecureStrict
	return MemberSettings{
		VerifyIncoming: refuses, VerifyOutgoing: sends, VerifyServerHostname: sends,
		GossipVerifyIncoming: refuses, GossipVerifyOutgoing: sends,
	}
}

// AtLeast returns a copy of s in which each Verify setting is on if it is on in s or in other.
func (s MemberSettings) AtLeast(other MemberSettings) MemberSettings {
	s.VerifyIncoming = s.VerifyIncoming || other.VerifyIncoming
	s.VerifyOutgoing = s.VerifyOutgoing || other.VerifyOutgoing
	s.VerifyServerHostname = s.VerifyServerHostname || other.VerifyServerHostname
	s.GossipVerifyIncoming = s.GossipVerifyIncoming || other.GossipVerifyIncoming
	s.GossipVerifyOutgoing = s.GossipVerifyOutgoing || other.GossipVerifyOutgoing
	return s
}

// Towards returns the step that follows s on the way to target. Downwards, there is no
// SecureServers: clients and servers go back to plaintext together.
func (s SecureStep) Towards(target SecureStep) SecureStep {
	switch {
	case s < target:
		return s + 1
	case s == target:
		return s
	case s == SecureReady:
		return SecurePlain
	}
	return s - 1
}

// SecureAPI is what a cluster has decided about the HTTP API of its agents.
type SecureAPI uint8

// The decisions about the API.
const (
	APIAsConfigured SecureAPI = iota // each agent follows its own configuration
	APIHTTPS                         // all agents also serve HTTPS
	APIOnlyHTTPS                     // besides that, they serve plain HTTP only to their own machine
)

var secureAPIs = []string{"own", "https", "only-https"}

// String returns the name of the decision, or "" if it is unknown.
func (a SecureAPI) String() string {
	if int(a) >= len(secureAPIs) {
		return ""
	}
	return secureAPIs[a]
}

// ParseSecureAPI returns the decision with this name, and whether there is one.
func ParseSecureAPI(name string) (SecureAPI, bool) {
	i := slices.Index(secureAPIs, name)
	return SecureAPI(max(0, i)), i >= 0
}

// SecurePlan is what a datacenter has decided about its encryption. It has no secrets.
type SecurePlan struct {
	// Step is the step that all agents take, or have taken. It is SecureUnknown if nobody has run
	// "lictor secure" yet.
	Step   SecureStep
	Target SecureStep
	API    SecureAPI
	// Settled means that Step is Target and that all agents have taken it. The cluster then
	// gives certificates only to agents with a join token.
	Settled bool
	// Lowering means that the operator has chosen a lower Target than before. Only then do
	// agents reduce their encryption.
	Lowering bool
	// Issuer is the ID of the server that gives certificates and the gossip key to the other servers,
	// while Step is SecureServers.
	Issuer string
	// Servers are the names of the servers that may get the certificate of a server. The list is
	// fixed when the change begins, so that a machine cannot get such a certificate by joining as a server later.
	Servers []string
	Except  []string // the names of the agents and datacenters that a step does not wait for
	// Origin is the datacenter where the change began. The other datacenters get the gossip key from there.
	Origin      string
	Datacenters []SecureDatacenter // the other datacenters
	Keys        KeyChange          // the change of the gossip key that is in progress, if any
	RaftIndex
}

// Settings returns the settings of an agent that follows the plan.
func (p *SecurePlan) Settings() MemberSettings {
	s := p.Step.Settings()
	if p.Step >= SecureReady { // before that, agents have no certificate for HTTPS
		s.API = p.API
	}
	return s
}

// Passed reports whether an agent at the given step has already gone beyond p.Step, towards p.Target. That happens if the agent has
// heard of the next step from another server, and this copy of the plan is older.
func (p *SecurePlan) Passed(step SecureStep) bool {
	if p.Lowering {
		return p.Target <= step && step < p.Step
	}
	return p.Step < step && step <= p.Target
}

// Excepts reports whether a node is in Except, so that the steps do not wait for it.
func (p *SecurePlan) Excepts(node string) bool {
	return slices.ContainsFunc(p.Except, func(name string) bool { return SameName(name, node) })
}

// Changes reports whether the datacenter is changing its encryption now.
func (p *SecurePlan) Changes() bool { return p.HasStep() && !p.Settled }

// Has reports whether the datacenter has already reached what a request asks for. p may be nil.
func (p *SecurePlan) Has(r *SecureSetRequest) bool {
	if !p.HasStep() || !p.Settled {
		return false
	}
	hasAPI := r.API == nil || p.API == *r.API
	hasTargetAndAPI := p.Target == r.Target && hasAPI
	return r.Hold || hasTargetAndAPI // Hold asks only to stay at the present step, which a settled plan does
}

// HasStep reports whether the datacenter has a plan with a step, which is so once "lictor secure" has run there. p may be nil.
func (p *SecurePlan) HasStep() bool { return p != nil && p.Step != SecureUnknown }

// KeyPhase is a phase of a change of the gossip key. The next one begins when all agents have done it.
type KeyPhase uint8

// The phases, in their order.
const (
	KeysSettled KeyPhase = iota // there is no change
	KeysInstall                 // agents get the new key, and can decrypt with it
	KeysUse                     // they encrypt with it
	KeysRemove                  // they forget all other keys
)

// KeyChange says how far a change of the gossip key is. The key itself is in no log entry: agents get
// it from the servers over TLS.
type KeyChange struct {
	Phase KeyPhase
	Key   string // fingerprint of the new key
	// Origin is the datacenter that has made the key, and that leads the change in all datacenters.
	Origin string
	// Without are the names of the agents of Origin that do not get the new key.
	Without []string
	// Force means that the change does not wait for agents that do not answer.
	Force bool
	// Local means that the other datacenters have the key already: Origin was off when they changed to it.
	Local bool `codec:",omitempty" json:",omitempty"`
	// Replaces is set in a Local change with a key that is new after all. It is the fingerprint of the key of another datacenter, which
	// takes the new key when it finds its own among the old ones in the trust statement of Origin.
	Replaces string `codec:",omitempty" json:",omitempty"`
}

// Lacks reports whether the change withholds the new key from a node of the datacenter dc.
func (k *KeyChange) Lacks(dc, node string) bool {
	return dc == k.Origin && slices.ContainsFunc(k.Without, func(name string) bool { return SameName(name, node) })
}

// Covers reports whether k withholds the new key from all the agents that the other change withholds it from.
func (k *KeyChange) Covers(other *KeyChange) bool {
	return !slices.ContainsFunc(other.Without, func(node string) bool { return !k.Lacks(other.Origin, node) })
}

// Yields reports whether k gives way to the other change, which another datacenter has begun at the same time. All datacenters
// must come to the same result. The first of these rules that applies chooses the winner:
//   - A Local change wins. The datacenter needs its key to take part in any other change.
//   - The change with Force wins. It has replaced a change that was stuck, and the stuck change must not come back.
//   - The change that evicts agents (it names them in Without) wins.
//   - The change whose Origin sorts first wins.
func (k *KeyChange) Yields(other *KeyChange) bool {
	if k.Local {
		return false
	}
	if k.Force != other.Force {
		return other.Force
	}
	if evicts, otherEvicts := len(k.Without) > 0, len(other.Without) > 0; evicts != otherEvicts {
		return otherEvicts
	}
	return other.Origin < k.Origin
}

// GossipKeyRequest asks for the new gossip key, while the key changes.
type GossipKeyRequest struct {
	Key   string // fingerprint
	Proof []byte // proves that the caller has a gossip key already; see GossipKeyRequest.Claim
}

// Claim returns the text for which Proof is made.
func (r *GossipKeyRequest) Claim() string { return "new gossip key " + r.Key }

// GossipKeyReply has a gossip key. It is sent only over TLS, to agents with a certificate.
type GossipKeyReply struct{ Key []byte }

// KeyPhaseRequest makes all agents of a datacenter do a phase. The answer comes when they have, or
// after some seconds.
type KeyPhaseRequest struct {
	Datacenter string
	Change     KeyChange
	// CAs are the CAs of the datacenter that leads the change, in PEM. The receiver trusts these CAs for that datacenter, in place of
	// the previous list. So it stops trusting a CA that was dropped because a stolen server has its private key.
	CAs string
	// OnlyCA is set if that datacenter is about to drop all its CAs but one. It is the CA that stays.
	OnlyCA string
	// Statement is the number of that datacenter's newest trust statement, or 0.
	Statement uint64 `codec:",omitempty"`
	Proof     []byte // proves that the caller has a key of the WAN pool; see KeyPhaseRequest.Claim
}

// Claim returns the text for which Proof is made.
func (r *KeyPhaseRequest) Claim() string {
	c := &r.Change
	return fmt.Sprintf("phase %d of the gossip key %s from %q for %q without %q, %t",
		c.Phase, c.Key, c.Origin, r.Datacenter, c.Without, c.Force)
}

// KeyPhaseReply says which agents have done the phase. Waiting has the agents that the phase still waits for. Away has the agents that
// are down. Such an agent is in Waiting too only if the phase would remove its only key, and it could not fetch the new one later.
type KeyPhaseReply struct {
	Agents, Done int
	Waiting      []SecureWaiting
	Left         []SecureWaiting // agents that the change leaves behind, because of KeyChange.Force
	Away         []AwayAgent
}

// RotateKeysRequest starts a change of the gossip key in all datacenters.
type RotateKeysRequest struct {
	Proof []byte // for client agents: proves that the caller has the present key; see RotateKeysRequest.Claim
	WriteRequest
}

// Claim returns the text for which Proof is made.
func (*RotateKeysRequest) Claim() string { return "change the gossip key" }

// RotateKeysReply is the reply of Secure.RotateKeys.
type RotateKeysReply struct {
	Key    string // fingerprint of the new key
	Agents int    // the number of agents that have the new key
	// Waiting are the agents that have not done the phase Phase. The change goes on when they have.
	Phase   KeyPhase
	Waiting []SecureWaiting
	Left    []SecureWaiting // agents that did not answer, and have only the old key
	Away    []AwayAgent
}

// EvictRequest evicts a machine that was stolen or broken into.
type EvictRequest struct {
	Datacenter string
	Node       string
	Force      bool // do not wait for agents that do not answer
	WriteRequest
}

// EvictReply says what was done.
type EvictReply struct {
	Known  bool // a member or a node has this name, or had it when the certificates with this name were revoked
	Server bool // the machine was a server, so the cluster has a new CA, too
	// ByHand means that the cluster accepts certificates that were made by hand. If the machine has such a certificate without a node
	// name, that certificate is still valid.
	ByHand  bool
	OldCAs  []string // live agents that still accept the old CA, each with the reason
	Rejoin  []string // agents that need a join token, each with the reason: they have missed the new CA, or are copies of the machine
	Keys    *RotateKeysReply
	Removed bool // the node was removed from the member list and the catalog
	// Tokens is the number of access control tokens that were for this node, and are deleted. TokensLeft
	// is the number of those that are still valid: only the primary datacenter can delete them, or a restore has brought
	// them back. KnowsAll is true if the machine was a server, and may know the secrets of tokens that are still valid.
	Tokens, TokensLeft int
	KnowsAll           bool
	// OldTokenCount is the number of those tokens, once the eviction has finished. OldTokens are the accessor IDs of the first hundred, the
	// management tokens first.
	OldTokenCount int      `codec:",omitempty" json:",omitempty"`
	OldTokens     []string `codec:",omitempty" json:",omitempty"`
	// ServiceTokens describes the valid ACL tokens that may write the services of a client agent, and that may or may not be on the machine.
	ServiceTokens []string `codec:",omitempty" json:",omitempty"`

	OtherNames []string `codec:",omitempty"` // further names of the machine, which are revoked too
	// ComeBack are the members that were away while the CA changed, and get a certificate by themselves. Admitted are those that the
	// cluster has admitted during the eviction. The thief of a server could be among both.
	ComeBack, Admitted []string `codec:",omitempty"`
	// JoinTokens are the IDs of the join tokens that the eviction has revoked, although they could admit further machines.
	JoinTokens []string `codec:",omitempty"`
	// WaysIn describes the credentials that the machine may have, and that only an operator can make useless.
	WaysIn []string `codec:",omitempty"`
}

// SecureDatacenter is what a datacenter knows about another one.
type SecureDatacenter struct {
	Name string
	CAs  string // PEM; they are trusted for the servers of that datacenter, and for nothing else
	// Lowest and Highest are the range of steps that its agents were at when it last answered.
	Lowest, Highest SecureStep
}

// SecurePlanRequest asks for the plan. With MinQueryIndex, the server answers when it changes.
type SecurePlanRequest struct {
	Datacenter string
	// KnownRevoked is the fingerprint of the revocations that the caller has. The answer does not repeat them.
	KnownRevoked string `codec:",omitempty"`
	// KnownConfiguredCAs is SecurePlanReply.ConfiguredCAs of the caller's last answer. If it is set, a difference ends the query too.
	KnownConfiguredCAs *string `codec:",omitempty"`
	// Member is nil if the caller has no certificate from the cluster.
	Member *MemberState `codec:",omitempty"`
	QueryOptions
}

// SecurePlanReply is the reply of Secure.Plan.
type SecurePlanReply struct {
	Plan    *SecurePlan       // nil if the cluster has none
	CA      [sha256.Size]byte // hash of the public key of the CA that signs new certificates
	Roots   []string          // IDs of all CAs of the cluster
	Revoked []*Revocation
	// Intermediates is the number of certificates that follow each new certificate. It falls when cross-signatures are dropped.
	Intermediates int `codec:",omitempty"`
	// SameRevoked means that Revoked is left out, because the caller has that list.
	SameRevoked bool `codec:",omitempty"`
	// GossipKey is the fingerprint of the key with which the server encrypts its gossip. A change of it does not end a blocking query.
	GossipKey string `codec:",omitempty"`
	// ConfiguredCAs has the fingerprints of the CAs in the server's own configuration, which it hands out with each certificate.
	ConfiguredCAs string `codec:",omitempty"`
	// Statements are the trust statements that the member lacks. MustEnlist means that its row is missing or out of date.
	Statements []SignedStatement `codec:",omitempty"`
	MustEnlist bool              `codec:",omitempty"`
	QueryMeta
}

// SecureConfirmation says that an agent has taken a step, or why it could not. With neither Step nor Keys, it only brings a new Report.
type SecureConfirmation struct {
	Node  string
	Step  SecureStep
	Index uint64 // ModifyIndex of the plan that the agent has followed
	Error string // why the agent has not taken the step; "" if it has
	// Ahead lists the problems that the next step would cause, as far as the agent could test that step.
	Ahead []string
	// Clock is the time on the agent's machine. It is zero if the next step needs no valid certificates.
	Clock time.Time
	// Outdated has the lines in the agent's own configuration that ask for less encryption than the cluster has decided on.
	Outdated []string
	// Keys is the phase of a change of the gossip key that the agent has done, or could not do. It is KeysSettled (zero) if the
	// confirmation is about a step.
	Keys KeyPhase
	Key  string // fingerprint of the new key
	// Member means that the agent has a certificate from the cluster. Its gossip tags may not say that yet.
	Member bool `codec:",omitempty"`
	// Report is the agent's EncryptionReport, encoded as in an answer to a gossip query.
	Report []byte `codec:",omitempty"`
}

// SecureConfirmReply is the leader's answer.
type SecureConfirmReply struct {
	Again bool // the agent must confirm again soon, because the leader has found a problem that blocks the next step
}

// SecureSetRequest changes the target of a datacenter, or of all.
type SecureSetRequest struct {
	Datacenter string
	Target     SecureStep
	API        *SecureAPI // nil leaves it as it is
	Except     []string
	Lower      bool // Target may be lower than the present step
	Hold       bool // the datacenter stays at its present step; Target and Except have no effect
	// Forwarded is set by the server that sends the request to all other datacenters. Origin is
	// its datacenter.
	Forwarded bool
	Origin    string
	WriteRequest
}

// ByServer returns a pointer to Forwarded, which says that a server sends the request on its own behalf and not for a user.
func (r *SecureSetRequest) ByServer() *bool { return &r.Forwarded }

// ByServer returns a pointer to Forwarded, which says that a server sends the request on its own behalf and not for a user.
func (r *SecureStatusRequest) ByServer() *bool { return &r.Forwarded }

// SecureSetReply is the reply of Secure.Set.
type SecureSetReply struct {
	Unreachable []SecureWaiting // datacenters that did not get the new target
}

// SecureStatusRequest asks how far a datacenter is.
type SecureStatusRequest struct {
	Datacenter string
	LocalOnly  bool // do not ask the other datacenters
	Forwarded  bool // a server asks for itself, and not for a user
	WriteRequest
}

// SecureStatus says how far the datacenters are.
type SecureStatus struct{ Datacenters []SecureProgress }

// SecureProgress says how far one datacenter is.
type SecureProgress struct {
	Datacenter string
	Plan       *SecurePlan // nil if it has none, or could not be asked
	CAs        string      // PEM; the CAs of its servers
	Agents     int         // the number of agents that have to take the step
	Taken      int         // the number of agents that have taken it
	Waiting    []SecureWaiting
	Away       []AwayAgent // all agents that are away, whether or not the step waits for them
	Outdated   []SecureOutdated
	Refused    string // why the datacenter refuses to change its encryption now; "" if it does not refuse
	Error      string // why it could not be asked
}

// SecureSummary is a SecureProgress for people and programs: with the names of the steps, and without
// certificates.
type SecureSummary struct {
	Datacenter   string
	Step, Target string // "" if nobody has run lictor secure there
	Done         bool   // all agents have taken Step, and it is Target
	API          string // own, https or only-https: what the cluster has decided about the HTTP API
	Agents       int    // the number of agents that have to take Step
	Taken        int    // the number of agents that have taken it
	Except       []string
	Waiting      []SecureWaiting
	Away         []AwayAgent `json:",omitempty"` // all agents that are away, whether or not the step waits for them
	Outdated     []SecureOutdated
	Refused      string `json:",omitempty"` // why nobody can change its encryption now
	Error        string // why the datacenter could not be asked
}

// Summary returns p without the parts that only servers need. Its lists, except Away, are never nil, because JSON
// would show nil as null.
func (p *SecureProgress) Summary() SecureSummary {
	s := SecureSummary{
		Datacenter: p.Datacenter, Agents: p.Agents, Taken: p.Taken, Except: []string{}, Waiting: append([]SecureWaiting{}, p.Waiting...),
		Outdated: append([]SecureOutdated{}, p.Outdated...), Away: p.Away, Refused: p.Refused, Error: p.Error,
	}
	if p.Plan != nil {
		s.Step, s.Target, s.Done, s.API = p.Plan.Step.String(), p.Plan.Target.String(), p.Plan.Settled, p.Plan.API.String()
		s.Except = append(s.Except, p.Plan.Except...)
	}
	return s
}

// Range returns the lowest and the highest step that agents of the datacenter may have now.
func (p *SecureProgress) Range() (lowest, highest SecureStep) {
	if p.Plan == nil {
		return SecurePlain, SecurePlain
	}
	lowest, highest = p.Plan.Step, p.Plan.Step
	switch {
	case p.Taken >= p.Agents || p.Plan.Settled: // all agents are at Step
	case p.Plan.Lowering: // some agents are still at the step above
		highest = min(highest+1, SecureStrict)
	default: // some agents are still at the step below
		lowest = max(lowest-1, SecurePlain)
	}
	return lowest, highest
}

// SecureWaiting names an agent, or a datacenter, that a step or a phase waits for.
type SecureWaiting struct {
	Node       string // "" for a datacenter
	Datacenter string
	Why        string // the reason, and what to do about it
	// Others is set in the last entry of a list that is cut. It is the number of agents that the list leaves out.
	Others int `codec:",omitempty" json:",omitempty"`
}

// Limits of FewWaiting.
const (
	maxWaiting       = 100
	maxWaitingAlike  = 20 // with the same kind of reason
	reasonKindLength = 20 // reasons that begin with the same bytes are of one kind
)

// FewWaiting shortens a long list in place. It keeps some agents for each kind of reason, so that thousands of agents that have not
// answered yet do not hide one that has failed. The last entry counts the omitted agents in Others.
func FewWaiting(list []SecureWaiting) []SecureWaiting {
	kept, keptByKind, omitted := list[:0], map[string]int{}, 0
	for _, w := range list {
		omitted += w.Others // the list, or a part of it, may have been shortened before
		w.Others = 0
		kind := w.Why[:min(len(w.Why), reasonKindLength)]
		if len(kept) == maxWaiting || keptByKind[kind] == maxWaitingAlike {
			omitted++
			continue
		}
		keptByKind[kind]++
		kept = append(kept, w)
	}
	if len(kept) > 0 {
		kept[len(kept)-1].Others = omitted
	}
	return kept
}

// SecureOutdated has the lines in an agent's configuration that ask for less encryption than the cluster has decided on. They have no
// effect.
type SecureOutdated struct {
	Node  string
	Lines []string
}

// AdoptRequest asks for everything that an agent of a plaintext cluster needs to encrypt. The
// agent has no join token: it must be a member of the cluster already.
type AdoptRequest struct {
	Node    string
	Server  bool
	Request []byte // certificate request in DER; only its public key is used
	// AutoEncryptCert is the certificate that the agent has from auto_encrypt, in PEM. Its additional names are copied into the new
	// certificate.
	AutoEncryptCert []byte `codec:",omitempty"`
	KeepsKey        bool   `codec:",omitempty"` // as in JoinRequest
	// Proof proves that the agent has the gossip key. An agent that calls with a certificate with a role needs it.
	Proof []byte `codec:",omitempty"`
}

// Claim returns the text for which Proof is made.
func (r *AdoptRequest) Claim() string {
	return "first certificate\x00" + r.Node + "\x00" + string(r.Request)
}

// AdoptReply is the reply of Secure.Adopt.
type AdoptReply struct {
	Membership Membership
	CA         []byte // for servers: the CA with its private key, in PEM
}

// WANKeysReply has the gossip keys for the servers of another datacenter. The first key is the one that encrypts.
type WANKeysReply struct {
	Keys  [][]byte
	Since time.Time // when the keyring last changed
}
