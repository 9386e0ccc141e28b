package main

import (
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/goreleaser/nfpm/v2"
	_ "github.com/goreleaser/nfpm/v2/deb"
	"github.com/goreleaser/nfpm/v2/files"
	_ "github.com/goreleaser/nfpm/v2/rpm"
)

// writePackages writes the .deb and the .rpm of the package name, as the file description and shared.yaml describe them. workDir is
// the folder with the program; the other generated files are added to it.
func (r *release) writePackages(name, description string, p platform, workDir string, legal []entry) error {
	generated := map[string][]byte{"lictor.1.gz": compressed(r.manPage), "changelog.gz": compressed(r.debianChangelog(name))}
	for _, d := range slices.Concat(r.documents, legal) {
		generated["doc/"+d.name] = d.data
	}
	for shell, script := range r.shells {
		generated["completion."+shell] = script
	}
	for file, b := range generated {
		file = filepath.Join(workDir, file)
		if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, b, 0o644)); err != nil {
			return err
		}
	}
	variables := map[string]string{"NAME": name, "VERSION": r.version, "ARCH": p.arch, "MAINTAINER": r.maintainer, "WORK": workDir}
	lookUp := func(key string) string { return variables[key] }
	config, err := nfpm.ParseFileWithEnvMapping(description, lookUp)
	if err != nil {
		return err
	}
	shared, err := nfpm.ParseFileWithEnvMapping("shared.yaml", lookUp)
	if err != nil {
		return err
	}
	config.Contents = append(config.Contents, shared.Contents...)
	// rpm removes only the folders that a package names.
	folders := map[string]bool{}
	for _, d := range r.documents {
		for dir := path.Dir(d.name); !folders[dir]; dir = path.Dir(dir) {
			folders[dir] = true
		}
	}
	for _, dir := range slices.Sorted(maps.Keys(folders)) {
		config.Contents = append(config.Contents, &files.Content{Destination: path.Join("/usr/share/doc/lictor", dir), Type: files.TypeDir})
	}
	for _, format := range []string{"deb", "rpm"} {
		info, err := config.Get(format)
		if err != nil {
			return err
		}
		info.MTime = r.date
		if r.signingKey != "" {
			info.Deb.Signature.SignFn, info.RPM.Signature.SignFn = r.sign, r.sign
		}
		packager, err := nfpm.Get(format)
		if err != nil {
			return err
		}
		if err := createFile(r.fileName(name, p)+"."+format, func(w io.Writer) error { return packager.Package(info, w) }); err != nil {
			return err
		}
	}
	return nil
}

// debianChangelog returns the changelog that Debian asks of each package, in Debian's format.
func (r *release) debianChangelog(name string) []byte {
	return fmt.Appendf(nil, "%s (%s) stable; urgency=medium\n\n  * The changes are in /usr/share/doc/lictor/CHANGELOG.md.\n\n -- %s  %s\n",
		name, strings.Replace(r.version, "-", "~", 1), r.maintainer, r.date.Format(time.RFC1123Z))
}

// compressed returns b as "gzip -9n" writes it.
func compressed(b []byte) []byte {
	var out bytes.Buffer
	z, _ := gzip.NewWriterLevel(&out, gzip.BestCompression) // the level is valid, and a buffer takes every write
	z.Write(b)
	z.Close()
	return out.Bytes()
}
