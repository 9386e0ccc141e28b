// Package backupfile decrypts the backups that servers have encrypted with age (filippo.io/age), for the commands that read a snapshot.
// An "identity" is age's word for a private key.
package backupfile

import (
	"bufio"
	"crypto/fips140"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"

	"filippo.io/age"

	"lictor/agent/server/snapshots/backup"
)

// IdentityFlag defines -identity.
func IdentityFlag(fs *flag.FlagSet, path *string) {
	fs.StringVar(path, "identity", "",
		"Decrypt an encrypted backup with the private key in this `file`, as written by age-keygen. The key is not sent to the agent.")
}

// ErrNoIdentity means that a backup is encrypted, and -identity is missing.
var ErrNoIdentity = errors.New("it is encrypted: specify the private key file with -identity=FILE")

// IsName reports whether name has the form of a backup's name, or stands for the latest backup.
func IsName(name string) bool { return name == backup.Latest || backup.IsName(name) }

// File is a snapshot or a backup.
type File struct {
	Archive   io.Reader // decrypted
	Encrypted bool
	CAKey     []byte // the certificate and the private key of the cluster's CA; only an encrypted backup can have them
}

// ageMagic begins each file that age has encrypted.
const ageMagic = "age-encryption.org/"

// Read begins to read a snapshot or a backup. identityFile is the value of -identity.
func Read(r io.Reader, identityFile string) (*File, error) {
	buffered := bufio.NewReader(r)
	if head, _ := buffered.Peek(len(ageMagic)); string(head) != ageMagic {
		return &File{Archive: buffered}, nil
	}
	identities, err := readIdentities(identityFile)
	if err != nil {
		return nil, err
	}
	archive, caKey, err := backup.Decrypt(buffered, identities...)
	if _, ok := errors.AsType[*age.NoIdentityMatchError](err); ok {
		return nil, fmt.Errorf("it is encrypted to a key that is not in %s", identityFile)
	}
	if err != nil {
		return nil, err
	}
	return &File{Archive: archive, Encrypted: true, CAKey: caKey}, nil
}

// readIdentities returns the private keys for an encrypted backup.
func readIdentities(identityFile string) ([]age.Identity, error) {
	if fips140.Enabled() {
		return nil, errors.New("it is encrypted with age, which FIPS 140-3 mode does not allow: run this command with GODEBUG=fips140=off")
	}
	if identityFile == "" {
		return nil, ErrNoIdentity
	}
	// Both errors omit their details, which could show a private key: one that was given in place of a file name, or a line of the
	// file.
	keys, err := os.Open(identityFile)
	if err != nil {
		return nil, fmt.Errorf("open the -identity file: %w", errors.Unwrap(err))
	}
	defer keys.Close()
	identities, err := age.ParseIdentities(keys)
	if err != nil {
		return nil, fmt.Errorf("%s is not an age private key file, whose lines begin with AGE-SECRET-KEY-", identityFile)
	}
	return identities, nil
}
