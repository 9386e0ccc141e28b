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

// documentSources are the files and folders of the repository that a release has for its readers.
var documentSources = []string{
	"README.md", "CHANGELOG.md", "SECURITY.md", "CONTRIBUTING.md", "docs",
	"packaging/ansible", "packaging/Containerfile", "packaging/files/lictor.service",
}

// linkOrCode finds the target of a link in Markdown, if it is another file. It also finds code, because text in it can look like a link.
var linkOrCode = regexp.MustCompile(`\]\([^):#\s]+[)#]` + "|(?ms:^ *```.*?^ *```)|`[^`\n]*`")

// releasePath returns the name that a file of the repository has among the documents of a release.
func releasePath(name string) string {
	if name == "docs/README.md" { // the project's README takes that name
		return "manual.md"
	}
	return strings.TrimPrefix(strings.TrimPrefix(name, "docs/"), "packaging/")
}

// documents returns the documents of a release. Their links lead to each other. It returns an
// error if a link leads to a file that the release does not have.
func documents() ([]entry, error) {
	source := os.DirFS(repository)
	var names []string
	for _, top := range documentSources {
		if err := fs.WalkDir(source, top, func(name string, d fs.DirEntry, err error) error {
			isPackageSource := path.Dir(name) == "docs" && path.Ext(name) == ".go"
			if err == nil && !d.IsDir() && !isPackageSource {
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
		all = append(all, entry{name: releasePath(name), mode: 0o644, data: b})
	}
	return all, nil
}

// relink rewrites the relative links in a Markdown text, so that they work in a release. name is the path of the text in the
// repository, and names has the paths of all documents.
func relink(name string, text []byte, names []string) (_ []byte, err error) {
	text = linkOrCode.ReplaceAllFunc(text, func(link []byte) []byte {
		if isCode := link[0] != ']'; isCode {
			return link
		}
		last := len(link) - 1
		target := path.Join(path.Dir(name), string(link[len("]("):last]))
		relative, relErr := filepath.Rel(path.Dir(releasePath(name)), releasePath(target))
		if relErr != nil || !slices.Contains(names, target) {
			err = fmt.Errorf("%s has a link to %s, which is not among the documents of a release", name, target)
		}
		return fmt.Appendf(nil, "](%s%c", filepath.ToSlash(relative), link[last])
	})
	return text, err
}
