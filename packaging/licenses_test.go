package main

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

func mustParseReviews(t *testing.T, table string) reviews {
	t.Helper()
	reviewed, err := parseReviews(table)
	if err != nil {
		t.Fatal(err)
	}
	return reviewed
}

func TestLicensesOfAModule(t *testing.T) {
	const apache, mozilla, gnu = "text of Apache", "text of MPL", "text of GPL"
	reviewed := mustParseReviews(t, fmt.Sprintf(`# a comment

example.com/m LICENSE %[1]s Apache-2.0
example.com/m a/LICENSE %[1]s Apache-2.0
example.com/m a/COPYING %[2]s MPL-2.0
example.com/m a/b/LICENSE %[2]s MIT AND MPL-2.0
example.com/other LICENSE.md %[1]s Apache-2.0
`, textHash(apache), textHash(mozilla)))
	type files = map[string]string
	for name, c := range map[string]struct {
		files files
		want  string // a regular expression
	}{
		"at the top":                  {files{"LICENSE": apache + "\n", "NOTICE": "Made by us"}, `^Apache-2.0 in 2$`},
		"beside the package":          {files{"LICENSE": apache, "a/b/LICENSE": mozilla}, `^Apache-2.0 AND MIT AND MPL-2.0 in 2$`},
		"above the package":           {files{"LICENSE": apache, "a/COPYING": mozilla}, `^Apache-2.0 AND MPL-2.0 in 2$`},
		"of unlinked packages":        {files{"LICENSE": apache, "a/b/c/LICENSE": gnu, "d/LICENSE": gnu}, `^Apache-2.0 in 1$`},
		"none":                        {files{"NOTICE": "Made by us"}, `^no license file`},
		"only in a subfolder":         {files{"a/LICENSE": apache}, `^no license file`},
		"a further file":              {files{"LICENSE": apache, "a/b/COPYING": gnu}, `^a/b/COPYING is not reviewed`},
		"reviewed for another module": {files{"LICENSE.md": apache}, `^LICENSE.md is not reviewed.*: example.com/m LICENSE.md ` + textHash(apache)},
		"changed":                     {files{"LICENSE": gnu}, `^LICENSE has changed since its review as Apache-2.0.*: example.com/m LICENSE ` + textHash(gnu)},
	} {
		source := fstest.MapFS{"a/b/license.go": {}}
		for file, text := range c.files {
			source[file] = &fstest.MapFile{Data: []byte(text)}
		}
		notices, err := reviewed.readNotices("example.com/m", source, []string{"./a/b"})
		got := fmt.Sprint(module{notices: notices}.licenseExpression(), " in ", len(notices))
		if err != nil {
			got = err.Error()
		}
		if !regexp.MustCompile(c.want).MatchString(got) {
			t.Errorf("%s: got %q, want a match of %q", name, got, c.want)
		}
	}
}

func TestBadLinesOfTheLicenseTable(t *testing.T) {
	for line, want := range map[string]string{
		"example.com/m LICENSE 0123":                 "is not MODULE FILE HASH LICENSES",
		"example.com/m LICENSE 0123 MIT AND GPL-3.0": "the license GPL-3.0 of example.com/m is not among acceptedLicenses",
	} {
		if _, err := parseReviews(line); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got the error %v, want %q", line, err, want)
		}
	}
}

// The table has the license files of all platforms that a release has, and no others. The test compiles nothing.
func TestLicenseTableFitsAllPlatforms(t *testing.T) {
	makefile, err := os.ReadFile("release.mk")
	if err != nil {
		t.Fatal(err)
	}
	platforms := regexp.MustCompile(`(?m)^PLATFORMS \?= (.+)`).FindSubmatch(makefile)
	if platforms == nil {
		t.Fatal("release.mk does not set PLATFORMS")
	}
	reviewed := mustParseReviews(t, licenseTable)
	unused, problems := maps.Clone(reviewed), map[string]bool{}
	delete(unused, moduleFile{stdlibPath, "LICENSE"})
	delete(unused, moduleFile{"morphlex", "LICENSE"})
	for name := range strings.FieldsSeq(string(platforms[1])) {
		system, arch, _ := strings.Cut(name, "/")
		folders, err := moduleFolders(platform{system, arch}.environment())
		if err != nil {
			t.Fatal(err)
		}
		delete(folders, "lictor")
		delete(folders, "") // the standard library
		for path, folder := range folders {
			notices, err := reviewed.readNotices(path, os.DirFS(folder.root), folder.packages)
			if err != nil {
				problems[fmt.Sprintf("%s: %v", folder.root, err)] = true
			}
			for _, n := range notices {
				delete(unused, moduleFile{path, n.name})
			}
		}
	}
	if len(problems) > 0 {
		t.Fatal(strings.Join(slices.Sorted(maps.Keys(problems)), "\n"))
	}
	for file := range unused {
		t.Errorf("no platform has %s of %s: remove its line from licenses.txt", file.name, file.module)
	}
}

func TestBothFilesDescribeEachModule(t *testing.T) {
	const sumOfNothing = "h1:47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU="
	modules := []module{
		{"example.com/a", "v1.0.0", sumOfNothing, []notice{{"LICENSE", "text of MIT", []string{"MIT"}}}, false},
		{"example.com/b", "v2.0.0", sumOfNothing, []notice{
			{"LICENSE", "text of MIT", []string{"MIT"}}, {"sub/LICENSE", "text of MPL", []string{"MPL-2.0"}},
		}, false},
	}
	sbom, err := new(release).billOfMaterials([]byte("program"), modules)
	if err != nil {
		t.Fatal(err)
	}
	both := string(thirdPartyLicenses(modules)) + string(sbom)
	for text, want := range map[string]int{
		"example.com/b v2.0.0: MIT AND MPL-2.0\n":          1,
		"go mod download -json example.com/a":              0,
		"go mod download -json example.com/b@v2.0.0\n":     1,
		"example.com/b v2.0.0: sub/LICENSE\n\ntext of MPL": 1,
		"text of MIT":                                         1,
		`"id": "MIT"`:                                         1,
		`"expression": "MIT AND MPL-2.0"`:                     1,
		fmt.Sprintf(`"%x"`, sha256.Sum256(nil)):               2,
		fmt.Sprintf(`"%x"`, sha256.Sum256([]byte("program"))): 1,
	} {
		if got := strings.Count(both, text); got != want {
			t.Errorf("%q appears %d times, want %d", text, got, want)
		}
	}
	modules[0].sum = ""
	if _, err := new(release).billOfMaterials(nil, modules); err == nil {
		t.Error("a module from a local folder is accepted, although nobody can download its source")
	}
}

func TestScannersFindTheStandardLibrary(t *testing.T) {
	library, err := standardLibrary(mustParseReviews(t, licenseTable), "go1.26.8")
	if err != nil {
		t.Fatal(err)
	}
	sbom, err := new(release).billOfMaterials(nil, []module{library})
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{`"name": "stdlib"`, `"purl": "pkg:golang/stdlib@1.26.8"`} {
		if !strings.Contains(string(sbom), want) {
			t.Errorf("the bill of materials lacks %s:\n%s", want, sbom)
		}
	}
}

func TestBothFilesDescribeTheLibraryOfThePages(t *testing.T) {
	modules, err := npmPackages(mustParseReviews(t, licenseTable))
	if err != nil {
		t.Fatal(err)
	}
	sbom, err := new(release).billOfMaterials(nil, modules)
	if err != nil {
		t.Fatal(err)
	}
	both := string(thirdPartyLicenses(modules)) + string(sbom)
	for _, want := range []string{`"purl": "pkg:npm/morphlex@`, "Permission is hereby granted"} {
		if !strings.Contains(both, want) {
			t.Errorf("%q is missing:\n%s", want, both)
		}
	}
}
