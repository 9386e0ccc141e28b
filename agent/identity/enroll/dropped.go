package enroll

import (
	"bytes"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"

	"lictor/tlsutil"
)

// This file remembers the CAs that the cluster has dropped. A stolen server may have the key of such a CA, and an old join token may
// still name it. Without this record, the agent could not tell that token from a token for a CA that it has missed.

// DroppedCAsFile returns the name of the file that lists the dropped CAs.
func (a Agent) DroppedCAsFile() string { return a.path(droppedName) }

// HasDropped reports whether the agent has stopped trusting the CA with this PublicKeyHash at a renewal.
func (a Agent) HasDropped(ca [sha256.Size]byte) (bool, error) {
	list, err := a.droppedCAs()
	return bytes.Contains(list, droppedLine(ca)) && !a.Trusts(ca), err
}

func droppedLine(ca [sha256.Size]byte) []byte { return fmt.Appendf(nil, "%x\n", ca) }

func (a Agent) droppedCAs() ([]byte, error) {
	list, err := os.ReadFile(a.DroppedCAsFile())
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return list, err
}

// recordDroppedCAs records the CAs that the agent has trusted so far, and that are missing from newRootsPEM.
func (a Agent) recordDroppedCAs(newRootsPEM string) error {
	kept, err := tlsutil.ParseCertificates([]byte(newRootsPEM))
	if err != nil {
		return err
	}
	trusted, _ := a.roots() // a damaged file must not stop the renewal that replaces it
	trusted = slices.DeleteFunc(trusted, func(ca *x509.Certificate) bool { return slices.ContainsFunc(kept, ca.Equal) })
	dropped, err := keyHashes(trusted)
	if err != nil || len(dropped) == 0 {
		return err
	}
	list, err := a.droppedCAs()
	if err != nil {
		return err
	}
	for _, ca := range dropped {
		if line := droppedLine(ca); !bytes.Contains(list, line) {
			list = append(list, line...)
		}
	}
	return a.writeIfChanged(droppedName, list)
}
