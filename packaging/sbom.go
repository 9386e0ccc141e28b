package main

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"strings"
	"time"
)

// component is the program or one of its modules, in CycloneDX's JSON.
type component struct {
	Type       string   `json:"type"`
	Ref        string   `json:"bom-ref"`
	Name       string   `json:"name"`
	Version    string   `json:"version"`
	PURL       string   `json:"purl"`
	Licenses   []object `json:"licenses"`
	Hashes     []object `json:"hashes,omitempty"`
	Properties []object `json:"properties,omitempty"`
}

// object is a JSON object.
type object = map[string]any

// newComponent returns a component without a hash. license is an SPDX identifier or expression.
func newComponent(kind, registry, path, version, license string) component {
	purl := "pkg:" + registry + "/" + path + "@" + strings.ReplaceAll(version, "+", "%2B")
	terms := object{"license": object{"id": license}}
	if isExpression := strings.Contains(license, " "); isExpression {
		terms = object{"expression": license}
	}
	return component{Type: kind, Ref: purl, Name: path, Version: version, PURL: purl, Licenses: []object{terms}}
}

// setHash gives c a SHA-256 hash, and says what was hashed. CycloneDX has no field for that.
func (c *component) setHash(sum []byte, subject string) {
	c.Hashes = []object{{"alg": "SHA-256", "content": hex.EncodeToString(sum)}}
	c.Properties = []object{{"name": "lictor:hash-of", "value": subject}}
}

// billOfMaterials describes a program and its modules. The hash of a module is the one that Go verifies: it covers the files, and
// not their zip archive, whose bytes depend on where it was downloaded.
func (r *release) billOfMaterials(program []byte, modules []module) ([]byte, error) {
	application := newComponent("application", "golang", "lictor", r.version, "Apache-2.0")
	programSum := sha256.Sum256(program)
	application.setHash(programSum[:], "the executable file")
	var libraries []component
	for _, m := range modules {
		if m.fromNPM {
			libraries = append(libraries, newComponent("library", "npm", m.path, m.version, m.licenseExpression()))
			continue
		}
		library := newComponent("library", "golang", m.path, m.version, m.licenseExpression())
		if m.path != stdlibPath {
			sum, err := base64.StdEncoding.DecodeString(strings.TrimPrefix(m.sum, "h1:"))
			if err != nil || len(sum) != sha256.Size {
				return nil, fmt.Errorf("module %s has no h1 hash in go.sum: a release can contain only published modules", m.path)
			}
			library.setHash(sum, "the list of the module's files and their hashes, as in go.sum: "+m.sum)
		}
		libraries = append(libraries, library)
	}
	b, err := json.MarshalIndent(object{
		"bomFormat":   "CycloneDX",
		"specVersion": "1.6",
		"version":     1,
		"metadata":    object{"timestamp": r.date.Format(time.RFC3339), "component": application},
		"components":  libraries,
	}, "", "  ")
	return append(b, '\n'), err
}
