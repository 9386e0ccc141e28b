package main

import (
	"fmt"
	"io"
	"os"
	"os/exec"
)

// sign returns a detached OpenPGP signature of data. gpg makes it, so this program sees neither the private key nor its
// passphrase, and the key can be on a smart card.
func (r *release) sign(data io.Reader) ([]byte, error) {
	gpg := exec.Command("gpg", "--batch", "--no-armor", "--no-textmode", "--digest-algo=SHA512", "--local-user="+r.signingKey, "--detach-sign")
	gpg.Stdin, gpg.Stderr = data, os.Stderr
	signature, err := gpg.Output()
	if err != nil {
		return nil, fmt.Errorf("gpg cannot sign with SIGNING_KEY, which must be a fingerprint from \"gpg --list-secret-keys\": %w", err)
	}
	return signature, nil
}
