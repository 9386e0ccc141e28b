package main

import (
	"crypto/sha256"
	"fmt"
	"os"
	"strings"
	"testing"
	"testing/fstest"
)

func TestLicensesOfAModule(t *testing.T) {
	ours, err := os.ReadFile("../LICENSE")
	if err != nil {
		t.Fatal(err)
	}
	apache := string(ours)
	const (
		mozilla = "This Source Code Form is subject to the terms of the Mozilla Public License, v. 2.0. " +
			"If a copy of the MPL was not distributed with this file, You can obtain one at http://mozilla.org/MPL/2.0/."
		gnu = "This program is free software: you can redistribute it and/or modify it under the terms of the GNU General Public License " +
			"as published by the Free Software Foundation, either version 3 of the License, or (at your option) any later version."
		unknown = "You may use this software only after you have paid for it, and never to compete with its authors."
	)
	type files = map[string]string
	for name, c := range map[string]struct {
		files files
		want  string
	}{
		"at the top":            {files{"LICENSE.md": apache, "NOTICE": "Made by us"}, "[Apache-2.0] in 2"},
		"beside the package":    {files{"LICENSE": apache, "a/b/LICENSE": mozilla}, "[Apache-2.0 MPL-2.0] in 2"},
		"above the package":     {files{"LICENSE": apache, "a/COPYING": mozilla}, "[Apache-2.0 MPL-2.0] in 2"},
		"of unlinked packages":  {files{"LICENSE": apache, "a/b/c/LICENSE": gnu, "d/LICENSE": gnu}, "[Apache-2.0] in 1"},
		"none":                  {files{"NOTICE": "Made by us"}, "no license file"},
		"only in a subfolder":   {files{"a/LICENSE": apache}, "no license file"},
		"empty":                 {files{"LICENSE": ""}, "LICENSE: unknown license"},
		"unknown":               {files{"LICENSE": apache, "a/LICENSE": unknown}, "a/LICENSE: unknown license"},
		"with other conditions": {files{"LICENSE": mozilla + "\n" + unknown}, "LICENSE: unknown license"},
		"not accepted":          {files{"LICENSE": apache + "\n" + gnu}, "LICENSE: the license GPL-3.0"},
	} {
		source := fstest.MapFS{"a/b/license.go": {}}
		for file, text := range c.files {
			source[file] = &fstest.MapFile{Data: []byte(text)}
		}
		notices, err := readNotices(source, []string{"./a/b"})
		got := fmt.Sprint(licensesOf(notices), " in ", len(notices))
		if err != nil {
			got = err.Error()
		}
		if !strings.HasPrefix(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestBothFilesDescribeEachModule(t *testing.T) {
	const sumOfNothing = "h1:47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU="
	modules := []module{
		{"example.com/a", "v1.0.0", sumOfNothing, []notice{{"LICENSE", "text of MIT", []string{"MIT"}}}},
		{"example.com/b", "v2.0.0", sumOfNothing, []notice{
			{"LICENSE", "text of MIT", []string{"MIT"}}, {"sub/LICENSE", "text of MPL", []string{"MPL-2.0"}},
		}},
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
	library, err := standardLibrary("go1.26.8")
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
