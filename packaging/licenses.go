package main

import (
	"bytes"
	"crypto/sha256"
	_ "embed"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
)

// acceptedLicenses are the SPDX identifiers of the licenses whose conditions a release meets. Read a license before you add it.
var acceptedLicenses = []string{"Apache-2.0", "BSD-2-Clause", "BSD-3-Clause", "ISC", "MIT", "MPL-2.0"}

// licenseTable lists the license files that a person has read.
//
//go:embed licenses.txt
var licenseTable string

// moduleFile names a file by the path of its module, and its path in that module.
type moduleFile struct{ module, name string }

// review is what licenses.txt says about a file.
type review struct {
	hash     string   // the result of textHash
	licenses []string // SPDX identifiers
}

// reviews are the lines of licenses.txt.
type reviews map[moduleFile]review

func parseReviews(table string) (reviews, error) {
	r := reviews{}
	for line := range strings.Lines(table) {
		fields := strings.Fields(line)
		if len(fields) == 0 || strings.HasPrefix(line, "#") {
			continue
		}
		if len(fields) < 4 {
			return nil, fmt.Errorf("packaging/licenses.txt: the line %q is not MODULE FILE HASH LICENSES", strings.TrimSpace(line))
		}
		module, file, hash := fields[0], fields[1], fields[2]
		licenses := strings.Split(strings.Join(fields[3:], " "), " AND ")
		for _, id := range licenses {
			if !slices.Contains(acceptedLicenses, id) {
				return nil, fmt.Errorf("packaging/licenses.txt: the license %s of %s is not among acceptedLicenses in packaging/licenses.go", id, module)
			}
		}
		r[moduleFile{module, file}] = review{hash, licenses}
	}
	return r, nil
}

// textHash identifies the text of a notice.
func textHash(text string) string {
	sum := sha256.Sum256([]byte(text))
	return fmt.Sprintf("%x", sum[:8])
}

var (
	// licenseFile matches the files that state a license.
	licenseFile = regexp.MustCompile(`(?i)^(licen[cs]e|copying)`)
	// attributionFile matches the other files that must be passed on with the program.
	attributionFile = regexp.MustCompile(`(?i)^(notice|copyright|patents)`)
)

// notice is a file of a module that must be passed on with the program.
type notice struct {
	name     string // the path in the module
	text     string
	licenses []string // SPDX identifiers; an attribution has none
}

// readNotices returns the notices that apply to some packages of a module: those in their folders, and in all folders above.
// It returns an error if the module has no license, or a license file that is not reviewed.
func (r reviews) readNotices(module string, source fs.FS, packages []string) ([]notice, error) {
	folders := map[string]bool{".": true}
	for _, dir := range packages {
		for dir = path.Clean(dir); !folders[dir]; dir = path.Dir(dir) {
			folders[dir] = true
		}
	}
	var notices []notice
	for _, dir := range slices.Sorted(maps.Keys(folders)) {
		found, err := r.noticesIn(module, source, dir)
		if err != nil {
			return nil, err
		}
		if dir == "." && len(licensesOf(found)) == 0 {
			return nil, errors.New("no license file")
		}
		notices = append(notices, found...)
	}
	return notices, nil
}

// noticesIn returns the notices in one folder.
func (r reviews) noticesIn(module string, source fs.FS, dir string) ([]notice, error) {
	files, err := fs.ReadDir(source, dir)
	if err != nil {
		return nil, err
	}
	var notices []notice
	for _, f := range files {
		isLicense := licenseFile.MatchString(f.Name())
		isNotice := isLicense || attributionFile.MatchString(f.Name())
		if !isNotice || f.IsDir() || path.Ext(f.Name()) == ".go" {
			continue
		}
		name := path.Join(dir, f.Name())
		text, err := fs.ReadFile(source, name)
		if err != nil {
			return nil, err
		}
		n := notice{name: name, text: strings.TrimSpace(string(text))}
		if isLicense {
			if n.licenses, err = r.licensesIn(moduleFile{module, name}, n.text); err != nil {
				return nil, err
			}
		}
		notices = append(notices, n)
	}
	return notices, nil
}

// licensesIn returns the SPDX identifiers of the licenses in a file, if exactly this text was reviewed.
func (r reviews) licensesIn(file moduleFile, text string) ([]string, error) {
	hash := textHash(text)
	line := fmt.Sprintf("%s %s %s LICENSES", file.module, file.name, hash)
	switch reviewed, ok := r[file]; {
	case !ok:
		return nil, fmt.Errorf("%s is not reviewed: read it, and add this line with its SPDX identifiers to packaging/licenses.txt: %s", file.name, line)
	case reviewed.hash != hash:
		return nil, fmt.Errorf("%s has changed since its review as %s: read it, and replace its line in packaging/licenses.txt: %s",
			file.name, strings.Join(reviewed.licenses, " AND "), line)
	default:
		return reviewed.licenses, nil
	}
}

// licensesOf returns the SPDX identifiers of all licenses in notices, sorted.
func licensesOf(notices []notice) []string {
	var ids []string
	for _, n := range notices {
		ids = append(ids, n.licenses...)
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// licenseExpression returns the SPDX expression for the linked code of m.
func (m module) licenseExpression() string { return strings.Join(licensesOf(m.notices), " AND ") }

// sourceNotice is what section 3.2 of the MPL-2.0 demands of those who distribute a program.
const sourceNotice = `
==== How to get the source code

The source code of the modules under the Mozilla Public License 2.0 (MPL-2.0)
is available under that license, free of charge. Lictor uses it unchanged, and
Lictor's license does not limit your rights in it. The name of each module is
the address of its repository. With Go, these commands download the exact
source code that is in this program, and print its folder:

`

// thirdPartyLicenses returns the file THIRD-PARTY-LICENSES. Equal texts appear only once.
func thirdPartyLicenses(modules []module) []byte {
	var out bytes.Buffer
	out.WriteString("Lictor contains Go's standard library (stdlib), and these Go modules and npm packages:\n\n")
	for _, m := range modules {
		fmt.Fprintf(&out, "  %s %s: %s\n", m.path, m.version, m.licenseExpression())
	}
	out.WriteString(sourceNotice)
	for _, m := range modules {
		if slices.Contains(licensesOf(m.notices), "MPL-2.0") {
			fmt.Fprintf(&out, "  go mod download -json %s@%s\n", m.path, m.version)
		}
	}
	var texts []string
	headings := map[string]string{}
	for _, m := range modules {
		for _, n := range m.notices {
			if headings[n.text] == "" {
				texts = append(texts, n.text)
			}
			headings[n.text] += fmt.Sprintf("==== %s %s: %s\n", m.path, m.version, n.name)
		}
	}
	for _, text := range texts {
		fmt.Fprintf(&out, "\n%s\n%s\n", headings[text], text)
	}
	return out.Bytes()
}
