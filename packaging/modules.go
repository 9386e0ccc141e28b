package main

import (
	"debug/buildinfo"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// stdlibPath is the name under which vulnerability scanners know Go's standard library.
const stdlibPath = "stdlib"

// module is a Go module that is linked into the program, the standard library, or an npm package that the web pages contain.
type module struct {
	path, version string
	sum           string // as in go.sum; the standard library and npm packages have none
	notices       []notice
	fromNPM       bool
}

// legalFiles returns the files that go wherever the program goes: its license, the licenses of its modules, and its bill of
// materials. It also writes them beside the archives, after the prefix name, because the zip of lictor-consul has only the program.
// env is the environment in which the program was built.
func (r *release) legalFiles(name, binary string, env []string) ([]entry, error) {
	license, err := os.ReadFile(filepath.Join(repository, "LICENSE"))
	if err != nil {
		return nil, err
	}
	program, err := os.ReadFile(binary)
	if err != nil {
		return nil, err
	}
	modules, err := linkedModules(binary, env)
	if err != nil {
		return nil, err
	}
	sbom, err := r.billOfMaterials(program, modules)
	if err != nil {
		return nil, err
	}
	notices := thirdPartyLicenses(modules)
	if err := errors.Join(
		os.WriteFile(name+".cdx.json", sbom, 0o644),
		os.WriteFile(name+".licenses.txt", fmt.Appendf(nil, "%s\n%s", license, notices), 0o644),
	); err != nil {
		return nil, err
	}
	return []entry{
		{name: "LICENSE", mode: 0o644, data: license},
		{name: "THIRD-PARTY-LICENSES", mode: 0o644, data: notices},
		{name: "lictor.cdx.json", mode: 0o644, data: sbom},
	}, nil
}

// linkedModules returns the modules that the toolchain has recorded in a program, which was built with env.
func linkedModules(binary string, env []string) ([]module, error) {
	info, err := buildinfo.ReadFile(binary)
	if err != nil {
		return nil, err
	}
	folders, err := moduleFolders(env)
	if err != nil {
		return nil, err
	}
	reviewed, err := parseReviews(licenseTable)
	if err != nil {
		return nil, err
	}
	std, err := standardLibrary(reviewed, info.GoVersion)
	if err != nil {
		return nil, err
	}
	modules := []module{std}
	for _, m := range info.Deps {
		folder := folders[m.Path]
		notices, err := reviewed.readNotices(m.Path, os.DirFS(folder.root), folder.packages)
		if err != nil {
			return nil, fmt.Errorf("module %s in %s: %w", m.Path, folder.root, err)
		}
		if m.Replace != nil {
			m = m.Replace
		}
		modules = append(modules, module{path: m.Path, version: m.Version, sum: m.Sum, notices: notices})
	}
	scripts, err := npmPackages(reviewed)
	return append(modules, scripts...), err
}

// npmPackages returns the libraries of the web pages. Each has a folder NAME@VERSION.
func npmPackages(reviewed reviews) (modules []module, err error) {
	folders, err := filepath.Glob(filepath.Join(repository, "agent/ui/static/*@*"))
	if err != nil {
		return nil, err
	}
	for _, folder := range folders {
		name, version, _ := strings.Cut(filepath.Base(folder), "@")
		notices, err := reviewed.readNotices(name, os.DirFS(folder), nil)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", folder, err)
		}
		modules = append(modules, module{path: name, version: version, notices: notices, fromNPM: true})
	}
	return modules, nil
}

// standardLibrary describes Go's own code. Its subfolders are left out: they repeat Go's license, or have that of BoringSSL,
// which is not linked without cgo.
func standardLibrary(reviewed reviews, goVersion string) (module, error) {
	root, err := output("go", "env", "GOROOT")
	if err != nil {
		return module{}, err
	}
	notices, err := reviewed.readNotices(stdlibPath, os.DirFS(strings.TrimSpace(string(root))), nil)
	if err != nil {
		return module{}, fmt.Errorf("GOROOT: %w", err)
	}
	return module{path: stdlibPath, version: strings.TrimPrefix(goVersion, "go"), notices: notices}, nil
}

// moduleFolder is where the source of a module is on this machine.
type moduleFolder struct {
	root     string
	packages []string // the folders of the linked packages, relative to root
}

// moduleFolders returns the folder of each module that the program imports, by the module's path.
func moduleFolders(env []string) (map[string]moduleFolder, error) {
	list := exec.Command("go", "list", "-deps", "-f", "{{with .Module}}{{.Path}} {{$.ImportPath}} {{.Dir}}{{end}}", ".")
	list.Dir, list.Env, list.Stderr = repository, env, os.Stderr
	out, err := list.Output()
	if err != nil {
		return nil, fmt.Errorf("go list: %w", err)
	}
	folders := map[string]moduleFolder{}
	for line := range strings.Lines(string(out)) {
		path, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
		importPath, root, _ := strings.Cut(rest, " ")
		folders[path] = moduleFolder{root, append(folders[path].packages, "."+strings.TrimPrefix(importPath, path))}
	}
	return folders, nil
}
