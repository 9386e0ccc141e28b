package main

import (
	"bytes"
	"debug/buildinfo"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

// writeSBOM writes the bill of materials of a program, in CycloneDX's JSON. It lists the
// modules that the toolchain has recorded in the program.
func (r *release) writeSBOM(name, binary string) error {
	info, err := buildinfo.ReadFile(binary)
	if err != nil {
		return err
	}
	type component struct {
		Type    string `json:"type"`
		Ref     string `json:"bom-ref"`
		Name    string `json:"name"`
		Version string `json:"version"`
		PURL    string `json:"purl"`
	}
	module := func(kind, path, version string) component {
		purl := "pkg:golang/" + path + "@" + strings.ReplaceAll(version, "+", "%2B")
		return component{kind, purl, path, version, purl}
	}
	components := []component{module("library", "std", strings.TrimPrefix(info.GoVersion, "go"))}
	for _, m := range info.Deps {
		if m.Replace != nil {
			m = m.Replace
		}
		components = append(components, module("library", m.Path, m.Version))
	}
	return createFile(name, func(w io.Writer) error {
		e := json.NewEncoder(w)
		e.SetIndent("", "  ")
		return e.Encode(map[string]any{
			"bomFormat":   "CycloneDX",
			"specVersion": "1.6",
			"version":     1,
			"metadata": map[string]any{
				"timestamp": r.date.Format(time.RFC3339),
				"component": module("application", info.Main.Path, r.version),
			},
			"components": components,
		})
	})
}

// licenseFile matches the files of a module that must be passed on with the program.
var licenseFile = regexp.MustCompile(`(?i)^(licen[cs]e|copying|notice|copyright)`)

// licenses returns the licenses of Go and of all modules in the program, for the platform
// in env. Equal texts appear only once.
func licenses(env []string) ([]byte, error) {
	list := exec.Command("go", "list", "-deps", "-f", "{{with .Module}}{{if not .Main}}{{.Path}} {{.Dir}}{{end}}{{end}}", ".")
	list.Dir, list.Env, list.Stderr = repository, env, os.Stderr
	modules, err := list.Output()
	if err != nil {
		return nil, fmt.Errorf("go list: %w", err)
	}
	root, err := output("go", "env", "GOROOT")
	if err != nil {
		return nil, err
	}
	lines := strings.Split(strings.TrimSpace(string(modules)), "\n")
	lines = append(lines, "Go "+strings.TrimSpace(string(root)))
	slices.Sort(lines)
	modulesByText := map[string][]string{}
	for _, line := range slices.Compact(lines) {
		path, dir, _ := strings.Cut(line, " ")
		files, err := os.ReadDir(dir)
		if err != nil {
			return nil, err
		}
		found := false
		for _, f := range files {
			if f.IsDir() || !licenseFile.MatchString(f.Name()) {
				continue
			}
			b, err := os.ReadFile(filepath.Join(dir, f.Name()))
			if err != nil {
				return nil, err
			}
			modulesByText[string(b)] = append(modulesByText[string(b)], path)
			found = true
		}
		if !found {
			return nil, fmt.Errorf("%s has no license file", path)
		}
	}
	var all bytes.Buffer
	for _, text := range slices.SortedFunc(maps.Keys(modulesByText), func(a, b string) int {
		return strings.Compare(modulesByText[a][0]+a, modulesByText[b][0]+b)
	}) {
		fmt.Fprintf(&all, "==== %s\n\n%s\n\n", strings.Join(modulesByText[text], ", "), strings.TrimSpace(text))
	}
	return all.Bytes(), nil
}
