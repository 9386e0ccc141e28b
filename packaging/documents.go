package main

import (
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// documented are the files and folders of the repository that a release has for its readers.
var documented = []string{"README.md", "CHANGELOG.md", "SECURITY.md", "CONTRIBUTING.md", "docs", "packaging/ansible"}

// relativeLink finds the target of a link in Markdown, if it is another file.
var relativeLink = regexp.MustCompile(`\]\([^):#\s]+[)#]`)

// shipped returns the name that a file of the repository has among the documents of a release.
func shipped(name string) string {
	return strings.TrimPrefix(strings.TrimPrefix(name, "docs/"), "packaging/")
}

// documents returns the documents of a release. Their links lead to each other. It returns an
// error if one leads to a file that the release does not have.
func documents() ([]entry, error) {
	source := os.DirFS(repository)
	var names []string
	for _, top := range documented {
		if err := fs.WalkDir(source, top, func(name string, d fs.DirEntry, err error) error {
			if err == nil && !d.IsDir() && path.Ext(name) != ".go" {
				names = append(names, name)
			}
			return err
		}); err != nil {
			return nil, err
		}
	}
	var all []entry
	for _, name := range names {
		b, err := fs.ReadFile(source, name)
		if err == nil && path.Ext(name) == ".md" {
			b, err = relink(name, b, names)
		}
		if err != nil {
			return nil, err
		}
		all = append(all, entry{name: shipped(name), mode: 0o644, data: b})
	}
	return all, nil
}

// relink makes the links in the text of the file name lead to the shipped files.
func relink(name string, text []byte, names []string) (_ []byte, err error) {
	text = relativeLink.ReplaceAllFunc(text, func(link []byte) []byte {
		last := len(link) - 1
		target := path.Join(path.Dir(name), string(link[len("]("):last]))
		relative, relErr := filepath.Rel(path.Dir(shipped(name)), shipped(target))
		if relErr != nil || !slices.Contains(names, target) {
			err = fmt.Errorf("%s has a link to %s, which is not among the documents of a release", name, target)
		}
		return fmt.Appendf(nil, "](%s%c", filepath.ToSlash(relative), link[last])
	})
	return text, err
}
