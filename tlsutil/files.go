package tlsutil

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
)

// File modes of certificates and private keys.
const (
	CertMode fs.FileMode = 0o644
	KeyMode  fs.FileMode = 0o600
)

// SaveNew writes a new file with the given mode, whatever the umask is. It returns an error
// if path exists or is a symlink. If it fails, it leaves no file behind.
func SaveNew(path string, b []byte, mode fs.FileMode) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, KeyMode) // Chmod sets the final mode
	if errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("%s already exists.", path)
	}
	if err != nil {
		return err
	}
	_, err = f.Write(b)
	_ = f.Chmod(mode) // a share may refuse that, and the file is then as private as the share permits
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		os.Remove(path)
		return fmt.Errorf("write %s: %w", path, err)
	}
	return nil
}

// SavePair writes a new certificate and its key with SaveNew. If either write fails, it leaves neither file behind.
func SavePair(certPath, keyPath string, p *Pair) error {
	if err := SaveNew(certPath, p.Cert, CertMode); err != nil {
		return err
	}
	if err := SaveNew(keyPath, p.Key, KeyMode); err != nil {
		os.Remove(certPath) // SaveNew has just created it
		return err
	}
	return nil
}
