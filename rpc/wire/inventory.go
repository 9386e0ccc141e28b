package wire

import "time"

// EncryptionInventory lists the keys, certificates and listeners of an agent, without secrets. It is too large for gossip, so
// agents send it only over RPC, when their encryption is verified.
type EncryptionInventory struct {
	Module        string         // the cryptographic module and its mode
	KeyBits       map[string]int // length of each gossip key, by fingerprint
	RPC           TLSInventory
	HTTPS         TLSInventory            // zero if the agent does not serve HTTPS
	Listeners     []EncryptionListener    // of the kinds http, https, dns and local; VerifyIncoming of the last means rpc_auth_key
	ClusterID     string                  `json:",omitempty"` // only servers know it and the next
	ClusterSigner *CertificateDescription `json:",omitempty"` // the CA with which the servers sign
	Cut           bool                    `json:",omitempty"` // the agent trusts more CAs than are listed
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
