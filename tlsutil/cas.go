package tlsutil

import (
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// This file reads the CAs to trust. The bundles of distributions and companies have certificates that Go cannot
// use. Leaving one out trusts nobody more, so the others still count.

// ReadCAs returns the CAs in a file or, if file is "", in all files below dir. leftOut says what it has not taken,
// and why. It returns an error if a file cannot be read or is cut off, or if no CA is left.
func ReadCAs(file, dir string) (cas []*x509.Certificate, leftOut []error, err error) {
	files := []string{file}
	if file == "" {
		if files, err = caFiles(dir); err != nil {
			return nil, nil, fmt.Errorf("%s: %w", dir, err)
		}
	}
	for _, name := range files {
		b, err := ReadPEM(name)
		if err != nil {
			return nil, nil, err
		}
		usable, odd, err := usableCAs(b)
		if errors.Is(err, errNoCertificate) || errors.Is(err, ErrOnlyKey) { // a key, a list of revocations, a README
			odd, err = []error{err}, nil
		}
		if err != nil {
			return nil, nil, fmt.Errorf("%s: %w", name, err)
		}
		cas = append(cas, usable...)
		for _, why := range odd {
			leftOut = append(leftOut, fmt.Errorf("%s: %w", name, why))
		}
	}
	if len(cas) == 0 {
		return nil, nil, leftOut[0]
	}
	return cas, leftOut, nil
}

// parseCAs is like ReadCAs for one bundle in PEM.
func parseCAs(b []byte) (cas []*x509.Certificate, leftOut []error, err error) {
	if cas, leftOut, err = usableCAs(b); err == nil && len(cas) == 0 {
		return nil, nil, leftOut[0]
	}
	return cas, leftOut, err
}

// usableCAs is like parseBundle, and also leaves out the CAs whose signatures Go does not verify.
func usableCAs(b []byte) (cas []*x509.Certificate, odd []error, err error) {
	certs, odd, err := parseBundle(b)
	for _, ca := range certs {
		if rsaBits(ca.PublicKey) < minRSABits {
			odd = append(odd, fmt.Errorf("CA %.64q has a key that is too weak for TLS (%s)", ca.Subject.CommonName, keyType(ca.PublicKey)))
			continue
		}
		if err := checkApprovedKey(ca); err != nil {
			odd = append(odd, err)
			continue
		}
		cas = append(cas, ca)
	}
	return cas, odd, err
}

// Pool returns a pool with the given CAs.
func Pool(cas ...*x509.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, ca := range cas {
		pool.AddCert(ca)
	}
	return pool
}

// caFiles returns the files in a ca_path and in all folders below it, sorted by name. It follows a symlink to a
// folder only if that is dir itself.
func caFiles(dir string) ([]string, error) {
	if isFolder(dir) {
		dir += string(filepath.Separator)
	}
	var files []string
	err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		if err == nil && !isFolder(path) {
			files = append(files, path)
		}
		return err
	})
	if err == nil && len(files) == 0 {
		err = errors.New("there are no files in this folder")
	}
	return files, err
}

func isFolder(path string) bool {
	st, err := os.Stat(path)
	return err == nil && st.IsDir()
}
