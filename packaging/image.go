package main

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"time"
)

// imageUser is the user and the group that the agent runs as in a container.
const imageUser = 65532

// imageName is the name of the image, without its tag. Docker downloads a missing image from the
// host that the name begins with. Without "localhost/", Docker would ask a public registry, where
// the name may belong to somebody else.
const imageName = "localhost/lictor"

// writeImage writes a container image as a tar archive in the OCI image layout. The image
// has only the program and its folders. The file manifest.json is for versions of Docker
// that do not read this layout.
func (r *release) writeImage(name string, p platform, binary string, licenses []byte) error {
	program, err := os.ReadFile(binary)
	if err != nil {
		return err
	}
	var files, layer bytes.Buffer
	if err := writeTar(&files, r.date, []entry{
		{name: "etc/", mode: 0o755},
		{name: "etc/lictor.d/", mode: 0o750, uid: imageUser},
		{name: "tmp/", mode: 0o1777},
		{name: "usr/", mode: 0o755},
		{name: "usr/bin/", mode: 0o755},
		{name: "usr/bin/lictor", mode: 0o755, data: program},
		{name: "usr/share/", mode: 0o755},
		{name: "usr/share/doc/", mode: 0o755},
		{name: "usr/share/doc/lictor/", mode: 0o755},
		{name: "usr/share/doc/lictor/THIRD-PARTY-LICENSES", mode: 0o644, data: licenses},
		{name: "var/", mode: 0o755},
		{name: "var/lib/", mode: 0o755},
		{name: "var/lib/lictor/", mode: 0o700, uid: imageUser},
		{name: "var/lib/lictor-backups/", mode: 0o700, uid: imageUser},
	}); err != nil {
		return err
	}
	z := gzip.NewWriter(&layer)
	if _, err := z.Write(files.Bytes()); err != nil {
		return err
	}
	if err := z.Close(); err != nil {
		return err
	}

	var image []entry
	// addBlob adds b to the image. It returns the OCI descriptor that refers to b, and the path of b in the archive.
	addBlob := func(mediaType string, b []byte) (descriptor map[string]any, path string) {
		sum := fmt.Sprintf("%x", sha256.Sum256(b))
		path = "blobs/sha256/" + sum
		image = append(image, entry{name: path, mode: 0o644, data: b})
		return map[string]any{"mediaType": mediaType, "digest": "sha256:" + sum, "size": len(b)}, path
	}
	layerBlob, layerName := addBlob("application/vnd.oci.image.layer.v1.tar+gzip", layer.Bytes())
	config, configName := addBlob("application/vnd.oci.image.config.v1+json", encode(map[string]any{
		"created":      r.date.Format(time.RFC3339),
		"os":           p.os,
		"architecture": p.arch,
		"config": map[string]any{
			"User":       fmt.Sprintf("%d:%d", imageUser, imageUser),
			"Entrypoint": []string{installedPath},
			"Cmd":        []string{"agent", "-config-dir=/etc/lictor.d", "-data-dir=/var/lib/lictor"},
			"Volumes":    map[string]any{"/var/lib/lictor": struct{}{}},
		},
		"rootfs": map[string]any{"type": "layers", "diff_ids": []string{fmt.Sprintf("sha256:%x", sha256.Sum256(files.Bytes()))}},
	}))
	const manifestType = "application/vnd.oci.image.manifest.v1+json"
	manifest, _ := addBlob(manifestType, encode(map[string]any{
		"schemaVersion": 2, "mediaType": manifestType, "config": config, "layers": []any{layerBlob},
	}))
	manifest["platform"] = map[string]any{"os": p.os, "architecture": p.arch}
	tagged := imageName + ":" + r.version
	manifest["annotations"] = map[string]any{"org.opencontainers.image.ref.name": r.version, "io.containerd.image.name": tagged}
	image = append(image,
		entry{name: "oci-layout", mode: 0o644, data: encode(map[string]any{"imageLayoutVersion": "1.0.0"})},
		entry{name: "index.json", mode: 0o644, data: encode(map[string]any{"schemaVersion": 2, "manifests": []any{manifest}})},
		entry{name: "manifest.json", mode: 0o644, data: encode([]any{map[string]any{
			"Config": configName, "RepoTags": []string{tagged}, "Layers": []string{layerName},
		}})},
	)
	return createFile(name, func(w io.Writer) error { return writeTar(w, r.date, image) })
}

// encode returns v as JSON. It is for values that can always be encoded.
func encode(v any) []byte {
	b, err := json.Marshal(v)
	if err != nil {
		panic(err)
	}
	return b
}
