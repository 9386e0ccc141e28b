package agent

import (
	"archive/tar"
	"compress/gzip"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"lictor/rpc/wire/redact"
)

// This file has two parts of the command "debug": it removes secrets from what is recorded, and packs the files into an
// archive.

// hidden replaces a secret.
const hidden = "hidden"

// scrub replaces every secret in v, which is the decoded JSON value of key, and returns the result. Lictor's agents hide
// their secrets themselves; scrub protects the secrets of agents that run another program, such as Consul.
func (d *debugCapture) scrub(key string, v any) any {
	switch v := v.(type) {
	case string:
		isSecret := redact.IsSecretName(key) || strings.EqualFold(key, "encrypt")
		if isSecret && v != "" {
			return hidden
		}
		return d.hide(v)
	case []any:
		for i := range v {
			v[i] = d.scrub(key, v[i])
		}
	case map[string]any:
		for k := range v {
			v[k] = d.scrub(k, v[k])
		}
	}
	return v
}

// hide replaces the token of this command in text.
func (d *debugCapture) hide(text string) string {
	if d.c.Token == "" {
		return text
	}
	return strings.ReplaceAll(text, d.c.Token, hidden)
}

// archiveFolder writes the folder dir to a gzipped tar file at path, which must not exist.
func archiveFolder(dir, path string) (err error) {
	file, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	z := gzip.NewWriter(file)
	t := tar.NewWriter(z)
	err = filepath.Walk(dir, func(name string, info fs.FileInfo, err error) error {
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(dir, name)
		if err != nil {
			return err
		}
		h, err := tar.FileInfoHeader(info, "")
		if err != nil {
			return err
		}
		h.Name = filepath.ToSlash(filepath.Join(filepath.Base(dir), rel))
		h.Uname, h.Gname, h.Uid, h.Gid = "", "", 0, 0
		if info.IsDir() {
			h.Name += "/"
			return t.WriteHeader(h)
		}
		if err := t.WriteHeader(h); err != nil {
			return err
		}
		in, err := os.Open(name)
		if err != nil {
			return err
		}
		defer in.Close()
		_, err = in.WriteTo(t)
		return err
	})
	return errors.Join(err, t.Close(), z.Close(), file.Close())
}
