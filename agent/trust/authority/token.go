package authority

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"

	"lictor/rpc/wire"
)

// A join token is tokenPrefix and base64url of: the hash of the CA's public key, the ID,
// the secret, "<datacenter> <domain>", and a checksum of all that.
const (
	tokenPrefix   = wire.JoinTokenPrefix
	tokenIDBytes  = 8
	secretBytes   = 16
	checksumBytes = 4
	fixedBytes    = sha256.Size + tokenIDBytes + secretBytes + checksumBytes
	maxTokenBytes = fixedBytes + 2*256
)

// JoinToken is what a new agent must know to join: which servers it may trust, and the
// secret that makes the servers trust it.
type JoinToken struct {
	CAHash             [sha256.Size]byte // SHA-256 of the public key of the cluster's CA
	Datacenter, Domain string
	ID                 string
	secret             []byte
}

// NewJoinToken returns a token with a new ID and a new secret.
func NewJoinToken(caHash [sha256.Size]byte, datacenter, domain string) *JoinToken {
	random := make([]byte, tokenIDBytes+secretBytes)
	rand.Read(random) // never fails
	return &JoinToken{
		CAHash: caHash, Datacenter: datacenter, Domain: domain,
		ID: hex.EncodeToString(random[:tokenIDBytes]), secret: random[tokenIDBytes:],
	}
}

// Secret returns the secret part. The caller must not change it.
func (t *JoinToken) Secret() []byte { return t.secret }

// HashSecret returns the hash that the servers keep of a secret. The secret is random and
// long, so a fast hash is enough.
func HashSecret(secret []byte) []byte {
	sum := sha256.Sum256(secret)
	return sum[:]
}

// String names the token without its secret. Use Text for the whole token.
func (t *JoinToken) String() string { return "join token " + t.ID }

// Text returns the whole token, with the secret, for the operator who has asked for it.
func (t *JoinToken) Text() (string, error) {
	id, err := hex.DecodeString(t.ID)
	if err != nil || len(id) != tokenIDBytes {
		return "", fmt.Errorf("authority: malformed token ID %.32q", t.ID)
	}
	b := bytes.Join([][]byte{t.CAHash[:], id, t.secret, []byte(t.Datacenter + " " + t.Domain)}, nil)
	return tokenPrefix + base64.RawURLEncoding.EncodeToString(append(b, checksum(b)...)), nil
}

func checksum(b []byte) []byte {
	sum := sha256.Sum256(b)
	return sum[:checksumBytes]
}

// Errors of ParseJoinToken. They never contain a part of the token.
var (
	errNotToken = errors.New("this is not a join token: a token begins with " + tokenPrefix +
		"; create one with lictor join-token create")
	errDamagedToken = errors.New("the join token is incomplete, or contains a typo: copy it again")
)

// ParseJoinToken parses a token. It ignores spaces and line ends around it.
func ParseJoinToken(text string) (*JoinToken, error) {
	encoded, ok := strings.CutPrefix(strings.TrimSpace(text), tokenPrefix)
	if !ok {
		return nil, errNotToken
	}
	b, err := base64.RawURLEncoding.Strict().DecodeString(encoded)
	if err != nil || len(b) <= fixedBytes || len(b) > maxTokenBytes {
		return nil, errDamagedToken
	}
	body, sum := b[:len(b)-checksumBytes], b[len(b)-checksumBytes:]
	if !bytes.Equal(checksum(body), sum) {
		return nil, errDamagedToken
	}
	t := &JoinToken{}
	rest := body[copy(t.CAHash[:], body):]
	t.ID, rest = hex.EncodeToString(rest[:tokenIDBytes]), rest[tokenIDBytes:]
	t.secret, rest = rest[:secretBytes:secretBytes], rest[secretBytes:]
	t.Datacenter, t.Domain, ok = strings.Cut(string(rest), " ")
	if !ok || t.Datacenter == "" || t.Domain == "" {
		return nil, errDamagedToken
	}
	return t, nil
}
