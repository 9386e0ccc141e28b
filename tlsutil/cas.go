package tlsutil

import (
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// This file reads the CAs to trust. The CA bundles of distributions and companies contain certificates that Go cannot
// use. Skipping such a certificate never widens trust, so the rest of the bundle is still loaded.

// ReadCAs returns the CAs in a file or, if file is "", in all files below dir. skipReasons has the reason for each
// certificate or file that was skipped. ReadCAs returns an error if a file cannot be read or is truncated, or if no
// usable CA remains.
func ReadCAs(file, dir string) (cas []*x509.Certificate, skipReasons []error, err error) {
	files := []string{file}
	if file == "" {
		files, err = caFiles(dir)
		if err != nil {
			return nil, nil, fmt.Errorf("%s: %w", dir, err)
		}
	}
	for _, name := range files {
		b, err := ReadPEM(name)
		if err != nil {
			return nil, nil, err
		}
		usable, skipped, err := usableCAs(b)
		if errors.Is(err, errNoCertificate) || errors.Is(err, ErrOnlyKey) {
			// A file without any certificate, such as a key, a CRL or a README, is skipped.
			skipped, err = []error{err}, nil
		}
		if err != nil {
			return nil, nil, fmt.Errorf("%s: %w", name, err)
		}
		cas = append(cas, usable...)
		for _, reason := range skipped {
			skipReasons = append(skipReasons, fmt.Errorf("%s: %w", name, reason))
		}
	}
	if len(cas) == 0 {
		return nil, nil, skipReasons[0] // there is at least one file, and each file has given a CA or a reason
	}
	return cas, skipReasons, nil
}

// parseCAs is like ReadCAs for one bundle in PEM.
func parseCAs(b []byte) (cas []*x509.Certificate, skipReasons []error, err error) {
	cas, skipReasons, err = usableCAs(b)
	if err == nil && len(cas) == 0 {
		return nil, nil, skipReasons[0]
	}
	return cas, skipReasons, err
}

// usableCAs is like parseBundle, and also skips the CAs whose signatures Go does not verify.
func usableCAs(b []byte) (cas []*x509.Certificate, skipped []error, err error) {
	certs, skipped, err := parseBundle(b)
	for _, ca := range certs {
		if rsaBits(ca.PublicKey) < minRSABits { // false for keys of other types than RSA
			weak := fmt.Errorf("CA %.64q has a key that is too weak for TLS (%s)", ca.Subject.CommonName, keyType(ca.PublicKey))
			skipped = append(skipped, weak)
			continue
		}
		if err := checkFIPSKey(ca); err != nil {
			skipped = append(skipped, err)
			continue
		}
		cas = append(cas, ca)
	}
	return cas, skipped, err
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
		// WalkDir follows a symlink at its root only if the path ends in a separator.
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
