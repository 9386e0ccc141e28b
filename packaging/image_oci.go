package main

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"path/filepath"
	"time"
)

// image describes a container image with one layer.
type image struct {
	name   string
	files  []entry
	config map[string]any // how a container is started: the object "config" of an OCI image configuration
}

// imageHost begins the name of each image. Docker downloads a missing image from the host that the name begins with. Without
// it, Docker would ask a public registry, where the name may belong to somebody else.
const imageHost = "localhost/"

// writeImage writes a container image as a tar archive in the OCI image layout. The file manifest.json is for versions of Docker
// that do not read this layout.
func (r *release) writeImage(p platform, img image) error {
	var files, layer bytes.Buffer
	if err := writeTar(&files, r.date, img.files); err != nil {
		return err
	}
	z := gzip.NewWriter(&layer)
	if _, err := z.Write(files.Bytes()); err != nil {
		return err
	}
	if err := z.Close(); err != nil {
		return err
	}

	var layout []entry
	// addBlob adds b to the image. It returns the OCI descriptor that refers to b, and the path of b in the archive.
	addBlob := func(mediaType string, b []byte) (descriptor map[string]any, path string) {
		sum := fmt.Sprintf("%x", sha256.Sum256(b))
		path = "blobs/sha256/" + sum
		layout = append(layout, entry{name: path, mode: 0o644, data: b})
		return map[string]any{"mediaType": mediaType, "digest": "sha256:" + sum, "size": len(b)}, path
	}
	layerBlob, layerName := addBlob("application/vnd.oci.image.layer.v1.tar+gzip", layer.Bytes())
	config, configName := addBlob("application/vnd.oci.image.config.v1+json", encode(map[string]any{
		"created":      r.date.Format(time.RFC3339),
		"os":           p.os,
		"architecture": p.arch,
		"config":       img.config,
		"rootfs":       map[string]any{"type": "layers", "diff_ids": []string{fmt.Sprintf("sha256:%x", sha256.Sum256(files.Bytes()))}},
	}))
	const manifestType = "application/vnd.oci.image.manifest.v1+json"
	manifest, _ := addBlob(manifestType, encode(map[string]any{
		"schemaVersion": 2, "mediaType": manifestType, "config": config, "layers": []any{layerBlob},
	}))
	manifest["platform"] = map[string]any{"os": p.os, "architecture": p.arch}
	tagged := imageHost + img.name + ":" + r.version
	manifest["annotations"] = map[string]any{"org.opencontainers.image.ref.name": r.version, "io.containerd.image.name": tagged}
	layout = append(layout,
		entry{name: "oci-layout", mode: 0o644, data: encode(map[string]any{"imageLayoutVersion": "1.0.0"})},
		entry{name: "index.json", mode: 0o644, data: encode(map[string]any{"schemaVersion": 2, "manifests": []any{manifest}})},
		entry{name: "manifest.json", mode: 0o644, data: encode([]any{map[string]any{
			"Config": configName, "RepoTags": []string{tagged}, "Layers": []string{layerName},
		}})},
	)
	name := filepath.Join(r.out, fmt.Sprintf("%s_%s_%s_%s.oci.tar", img.name, r.version, p.os, p.arch))
	return createFile(name, func(w io.Writer) error { return writeTar(w, r.date, layout) })
}

// encode returns v as JSON. It is for values that can always be encoded.
func encode(v any) []byte {
	b, err := json.Marshal(v)
	if err != nil {
		panic(err)
	}
	return b
}
