package backup

import (
	"bytes"
	"errors"
	"io"

	"filippo.io/age"
)

// This file puts the cluster's CA into an encrypted backup, and reads it from there. A snapshot does not contain the private key
// of the CA, so without this, the key would be lost if all servers were lost.
//
// Backups are encrypted in the format of the tool "age". The header of an age file is a list of records, called stanzas. The
// backup has the CA in a stanza of its own. The body of that stanza is a second age file for the same recipients. age skips
// unknown stanzas, so the decrypted backup is an ordinary snapshot without the key, and a restore does not send the key to an
// agent.

// caKeyStanza is the type of the stanza that has the CA.
const caKeyStanza = "lictor-ca-key"

// CAKey has the private key and the certificate of the CA that signs the cluster's certificates, for an encrypted backup. With the
// zero value, the backup contains no CA.
type CAKey struct {
	ID  string // the ID of the CA's root in the state; when it changes, a new backup is due
	PEM []byte // the certificate and the private key, both in PEM form
}

// sealCAKey encrypts CAKey.PEM to the recipients, and returns the stanza that contains the result.
func sealCAKey(pem []byte, recipients []age.Recipient) (*age.Stanza, error) {
	var body bytes.Buffer
	w, err := age.Encrypt(&body, recipients...)
	if err != nil {
		return nil, err
	}
	if _, err := w.Write(pem); err != nil {
		return nil, err
	}
	if err := w.Close(); err != nil {
		return nil, err
	}
	return &age.Stanza{Type: caKeyStanza, Body: body.Bytes()}, nil
}

// ErrNoCAKey means that a backup does not have the key of a CA.
var ErrNoCAKey = errors.New("this backup does not contain the CA key")

// ReadCAKey returns the certificate and the private key of the CA in an encrypted backup. It reads only the beginning of the file.
func ReadCAKey(encrypted io.Reader, identities ...age.Identity) ([]byte, error) {
	_, caKey, err := Decrypt(encrypted, identities...)
	if err == nil && caKey == nil {
		return nil, ErrNoCAKey
	}
	return caKey, err
}

// Decrypt returns the snapshot in an encrypted backup, and the result of ReadCAKey, or nil if the backup has no key.
func Decrypt(encrypted io.Reader, identities ...age.Identity) (snapshot io.Reader, caKey []byte, err error) {
	var sealed []byte
	var finders []age.Identity
	for _, id := range identities {
		finders = append(finders, stanzaFinder{id, &sealed})
	}
	// The finders set sealed while age tries them on the stanzas. age also verifies that nobody has changed the header.
	snapshot, err = age.Decrypt(encrypted, finders...)
	if err != nil || sealed == nil {
		return snapshot, nil, err
	}
	plain, err := age.Decrypt(bytes.NewReader(sealed), identities...)
	if err != nil {
		return nil, nil, err
	}
	caKey, err = io.ReadAll(plain)
	return snapshot, caKey, err
}

// stanzaFinder is an identity that also keeps the body of the stanza with the key of the CA.
type stanzaFinder struct {
	age.Identity
	body *[]byte
}

// Unwrap implements age.Identity.
func (f stanzaFinder) Unwrap(stanzas []*age.Stanza) ([]byte, error) {
	for _, s := range stanzas {
		if s.Type == caKeyStanza {
			*f.body = s.Body
		}
	}
	return f.Identity.Unwrap(stanzas)
}
