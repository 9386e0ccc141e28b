package wire

import "time"

// SignRequest asks for a certificate: ConnectCA.Sign, ConnectCA.SignIntermediate and AutoEncrypt.Sign.
type SignRequest struct {
	Datacenter string
	CSR        string // certificate request in PEM, with one SPIFFE ID
	WriteRequest
}

// IssuedCert is a certificate for a service or for an agent. Its private key never
// leaves the agent that asked for it.
type IssuedCert struct {
	SerialNumber            string // hexadecimal, with colons
	CertPEM                 string
	Service, ServiceURI     string // "" for an agent
	Agent, AgentURI         string // "" for a service; a server of Consul has only the URI
	ValidAfter, ValidBefore time.Time
	RaftIndex               // higher for each new certificate
}

// AutoEncryptReply is the reply of AutoEncrypt.Sign.
type AutoEncryptReply struct {
	IssuedCert     IssuedCert
	ConnectCARoots IndexedCARoots
	ManualCARoots  []string // PEM; the CAs that the servers trust for internal RPC
	// GossipKey is always "", because any host that reaches a server can get this reply.
	GossipKey            string
	VerifyServerHostname bool
}

// AutoConfigRequest asks for the first configuration of a client agent. The fields are those of
// Consul.
type AutoConfigRequest struct {
	Datacenter, Node, Segment, Partition string
	JWT                                  string // the token; secret
	ConsulToken                          string
	CSR                                  string // certificate request in PEM, with the SPIFFE ID of the node
}

// AutoConfigReply is the reply of AutoConfig.InitialConfiguration. The field names are Consul's. The content of Config is
// Lictor's own, because Consul's form is not documented. So neither program's agents understand the reply of the other
// program's servers.
type AutoConfigReply struct {
	Config              Membership // without Certificate and Roots
	CARoots             IndexedCARoots
	Certificate         IssuedCert
	ExtraCACertificates []string // PEM; the CAs that the servers trust for internal RPC
}
