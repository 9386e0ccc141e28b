package limits

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"lictor/test/harness"
)

// This file has what the trials of several subjects share.

func letters(n int) string             { return strings.Repeat("a", n) }
func filled(text string, n int) string { return text + strings.Repeat(" ", n-len(text)) }

func enclosed(open, text, end string, times int) string {
	return strings.Repeat(open, times) + text + strings.Repeat(end, times)
}

// nestedMaps returns maps that are nested levels deep.
func nestedMaps(levels int) any {
	var v any = 1
	for range levels {
		v = object{"a": v}
	}
	return v
}

func keyOp(verb, key string) object { return object{"KV": object{"Verb": verb, "Key": key}} }

// numbered returns count texts, which format makes of their numbers.
func numbered(format string, count int) []string {
	texts := make([]string, count)
	for i := range texts {
		texts[i] = fmt.Sprintf(format, i)
	}
	return texts
}

// fitting returns as many numbered texts as fit into n bytes, with a byte between them and room for the rest of a request.
func fitting(format string, n int) []string {
	const rest = 200
	return numbered(format, (n-rest)/(len(fmt.Sprintf(format, 0))+1))
}

// withList returns a JSON text of n bytes. The %s in it becomes the longest list that fits.
func withList(text, element string, n int) string {
	return filled(fmt.Sprintf(text, "["+strings.Join(fitting(element, n), ",")+"]"), n)
}

func last(texts []string) string { return texts[len(texts)-1] }

func toJSON(v any) string {
	text, _ := json.Marshal(v)
	return string(text)
}

// file writes a temporary file, and returns its path.
func (c *cluster) file(name, text string) string {
	path := filepath.Join(c.t.TempDir(), name)
	harness.Must(c.t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// labelled puts a label before the names of trials.
func labelled(label string, trials paths) paths {
	all := paths{}
	for name, try := range trials {
		all[label+", "+name] = try
	}
	return all
}

// validate returns the error of "lictor validate" for a configuration file, or its warning about a pair that it leaves out.
func (c *cluster) validate(text string) error {
	name := "a.hcl"
	if strings.HasPrefix(text, "{") {
		name = "a.json"
	}
	result, err := c.OK(c.Dir, "validate", "-partial", c.file(name, text))
	if said := result.Stdout + result.Stderr; err == nil && strings.Contains(strings.ToLower(said), "meta") {
		return errors.New(said)
	}
	return err
}

func (c *cluster) validateKey(key string, value any) error {
	return c.validate(toJSON(object{"data_dir": "data", key: value}))
}

// create sends a request that creates an object, and returns the ID and the secret of that object.
func (e entrance) create(method, path string, body any) (id, secret string, err error) {
	response, err := e.ask(method, "/v1/"+path, body)
	if err != nil {
		return "", "", err
	}
	var created struct{ ID, AccessorID, SecretID string }
	err = json.Unmarshal(response, &created)
	return created.ID + created.AccessorID, created.SecretID, err
}
