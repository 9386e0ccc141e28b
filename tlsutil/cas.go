package tlsutil

import (
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"lictor/internal/folder"
	"lictor/internal/text/textfile"
)

// This file reads the CAs to trust. The CA bundles of distributions and companies contain certificates that Go cannot
// use. Skipping such a certificate never widens trust, so the rest of the bundle is still loaded.

// ReadCAs returns the CAs in a file or, if file is "", in all files below dir. skipReasons has the reason for each block or file that
// was skipped. ReadCAs returns an error if no usable CA remains, or if a file with the name of a certificate cannot be read or is truncated.
func ReadCAs(file, dir string) (cas []*x509.Certificate, skipReasons []error, err error) {
	if file == "" && isFolder(dir) {
		cas, skipReasons, err = readCAFolder(dir)
	} else {
		cas, skipReasons, err = readCAFile(cmp.Or(file, dir))
	}
	switch {
	case err != nil:
		return nil, nil, err
	case len(cas) > 0:
		return withoutDuplicates(cas), skipReasons, nil
	case len(skipReasons) > 0:
		return nil, nil, skipReasons[0]
	}
	return nil, nil, fmt.Errorf("%s: there are no certificate files in this folder", dir)
}

// withoutDuplicates returns each certificate once. A folder such as /etc/ssl/certs contains each CA three times.
func withoutDuplicates(certs []*x509.Certificate) (unique []*x509.Certificate) {
	for _, cert := range certs {
		if !slices.ContainsFunc(unique, cert.Equal) {
			unique = append(unique, cert)
		}
	}
	return unique
}

// readCAFile returns the CAs in one file. It skips a file without any certificate, such as a key, a CRL or a README.
func readCAFile(name string) (cas []*x509.Certificate, skipReasons []error, err error) {
	b, err := ReadPEM(name)
	if err != nil {
		return nil, nil, err
	}
	cas, skipReasons, err = usableCAs(b)
	if errors.Is(err, errNoCertificate) || errors.Is(err, ErrOnlyKey) {
		skipReasons = []error{err}
	} else if err != nil {
		return nil, nil, fmt.Errorf("%s: %w", name, err)
	}
	for i, reason := range skipReasons {
		skipReasons[i] = fmt.Errorf("%s: %w", name, reason)
	}
	return cas, skipReasons, nil
}

// readCAFolder returns the CAs in dir and in all folders below it. It follows a symlink to a folder only if that is dir itself. An entry
// that cannot be read is skipped, unless its name says that it is a certificate.
func readCAFolder(dir string) (cas []*x509.Certificate, skipReasons []error, err error) {
	root := dir + string(filepath.Separator) // WalkDir follows a symlink at its root only if the path ends in a separator
	err = filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil && path == root:
			return err
		case folder.IsLostAndFound(entry):
			return fs.SkipDir
		case err == nil && !isOtherThanFile(path):
			var found []*x509.Certificate
			var skipped []error
			found, skipped, err = readCAFile(path)
			cas, skipReasons = append(cas, found...), append(skipReasons, skipped...)
		}
		isEmpty := errors.Is(err, textfile.ErrEmpty)
		switch isCertificate := err != nil && hasCertificateName(filepath.Base(path)); {
		case isCertificate && !(isEmpty && hasBytes(path)): // a template leaves a blank line, an interrupted copy leaves nothing
			return err
		case isCertificate, err != nil && !isEmpty:
			skipReasons = append(skipReasons, err)
		}
		return nil
	})
	return cas, skipReasons, err
}

// hasCertificateName reports whether a file name is that of a certificate. Hidden files, such as the locks of editors, do not count.
func hasCertificateName(name string) bool {
	return !strings.HasPrefix(name, ".") && slices.Contains([]string{".pem", ".crt", ".cer"}, strings.ToLower(filepath.Ext(name)))
}

// isOtherThanFile reports whether path leads to a folder, a socket, a pipe or a device. Reading a pipe could block for ever.
func isOtherThanFile(path string) bool {
	st, err := os.Stat(path)
	return err == nil && !st.Mode().IsRegular()
}

func hasBytes(path string) bool {
	st, err := os.Stat(path)
	return err == nil && st.Size() > 0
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
	parsed, err := parseBundle(b)
	skipped = parsed.parseErrs
	for _, ca := range parsed.certs {
		if err := checkCAKey(ca); err != nil {
			skipped = append(skipped, err)
			continue
		}
		cas = append(cas, ca)
	}
	for _, block := range parsed.others {
		skipped = append(skipped, block.unused())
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

func isFolder(path string) bool {
	st, err := os.Stat(path)
	return err == nil && st.IsDir()
}
