package main

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/google/licensecheck"
)

// acceptedLicenses are the SPDX identifiers of the licenses whose conditions a release meets. Read a license before you add it.
var acceptedLicenses = []string{"Apache-2.0", "BSD-2-Clause", "BSD-3-Clause", "ISC", "MIT", "MPL-2.0"}

// minKnownPercent is how much of a license file must be the text of known licenses. The rest is for titles and lists of files.
const minKnownPercent = 75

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
// It returns an error if the module has no license, or one that is not accepted.
func readNotices(source fs.FS, packages []string) ([]notice, error) {
	folders := map[string]bool{".": true}
	for _, dir := range packages {
		for dir = path.Clean(dir); !folders[dir]; dir = path.Dir(dir) {
			folders[dir] = true
		}
	}
	var notices []notice
	for _, dir := range slices.Sorted(maps.Keys(folders)) {
		found, err := noticesIn(source, dir)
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
func noticesIn(source fs.FS, dir string) ([]notice, error) {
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
			if n.licenses, err = identifyLicenses(text); err != nil {
				return nil, fmt.Errorf("%s: %w", name, err)
			}
		}
		notices = append(notices, n)
	}
	return notices, nil
}

// identifyLicenses returns the SPDX identifiers of the licenses in a text.
func identifyLicenses(text []byte) ([]string, error) {
	known := licensecheck.Scan(text)
	if known.Percent < minKnownPercent {
		return nil, fmt.Errorf("unknown license: only %.0f %% of the text is that of a known one", known.Percent)
	}
	var ids []string
	for _, match := range known.Match {
		if !slices.Contains(acceptedLicenses, match.ID) {
			return nil, fmt.Errorf("the license %s is not among acceptedLicenses in packaging/licenses.go", match.ID)
		}
		ids = append(ids, match.ID)
	}
	return ids, nil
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
	out.WriteString("Lictor contains Go's standard library (stdlib) and these Go modules:\n\n")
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
