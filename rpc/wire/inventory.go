package wire

import "time"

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
