//go:build image && linux

package image

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"lictor/test/harness"
)

// image is an unpacked image. Containers share it and never change it.
type image struct {
	root   string
	config imageConfig
}

type imageConfig struct {
	User, WorkingDir, StopSignal string
	Entrypoint, Cmd, Env         []string
	Volumes                      map[string]struct{}
}

// The two images of make dist.
var (
	dropInImage = shared(func(t *testing.T, dir string) *image { return unpack(t, os.Getenv("LICTOR_TEST_IMAGE"), dir) })
	lictorImage = shared(func(t *testing.T, dir string) *image {
		dist, name := filepath.Split(os.Getenv("LICTOR_TEST_IMAGE"))
		return unpack(t, dist+strings.Replace(name, "lictor-consul", "lictor", 1), dir)
	})
)

// shared returns a function that builds an image for the first test that asks, and keeps it for the other tests.
func shared(build func(t *testing.T, dir string) *image) func(*testing.T) *image {
	var mu sync.Mutex
	var built *image
	return func(t *testing.T) *image {
		mu.Lock()
		defer mu.Unlock()
		if built == nil {
			dir, err := os.MkdirTemp("", "image")
			harness.Must(t, err)
			built = build(t, dir)
		}
		return built
	}
}

// unpack reads an archive in the OCI image layout, and extracts its layers below dir. No layer may delete files.
func unpack(t *testing.T, archive, dir string) *image {
	layout := t.TempDir()
	host(t, "tar", "-xf", archive, "-C", layout)
	type descriptor struct{ Digest string }
	blob := func(d descriptor) string {
		path := filepath.Join(layout, "blobs", strings.Replace(d.Digest, ":", "/", 1))
		if got := fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(readFile(t, path)))); got != d.Digest {
			t.Fatalf("the blob %s has the digest %s", d.Digest, got)
		}
		return path
	}
	decode := func(path string, v any) { harness.Must(t, json.Unmarshal([]byte(readFile(t, path)), v)) }

	var index struct{ Manifests [1]descriptor }
	decode(layout+"/index.json", &index)
	var manifest struct {
		Config descriptor
		Layers []descriptor
	}
	decode(blob(index.Manifests[0]), &manifest)
	var file struct{ Config imageConfig }
	decode(blob(manifest.Config), &file)

	img := &image{root: dir + "/root", config: file.Config}
	harness.Must(t, os.Mkdir(img.root, 0o755))
	for _, layer := range manifest.Layers {
		host(t, "tar", "--numeric-owner", "--xattrs", "--xattrs-include=*", "-xpf", blob(layer), "-C", img.root)
	}
	return img
}
