package main

import (
	"archive/tar"
	"archive/zip"
	"compress/gzip"
	"io"
	"os"
	"slices"
	"time"
)

// entry is a file in an archive. If its name ends in a slash, it is a folder.
type entry struct {
	name     string
	mode     os.FileMode
	uid, gid int
	data     []byte
	link     string // the target, if the file is a symbolic link
}

// inFolder returns entries as they are named in a folder, whose name ends in a slash.
func inFolder(folder string, entries []entry) []entry {
	moved := slices.Clone(entries)
	for i := range moved {
		moved[i].name = folder + moved[i].name
	}
	return moved
}

// writeArchive writes what a user needs without a package: name.tar.gz, or name.zip for
// Windows.
func (r *release) writeArchive(name string, p platform, binary string, legal []entry) error {
	program, err := os.ReadFile(binary)
	if err != nil {
		return err
	}
	entries := slices.Concat([]entry{
		{name: "lictor", mode: 0o755, data: program},
		{name: "lictor.1", mode: 0o644, data: r.manPage},
	}, legal, inFolder("doc/", r.documents))
	if p.os == "windows" {
		entries[0].name = "lictor.exe"
		return createFile(name+".zip", func(w io.Writer) error { return writeZip(w, r.date, entries) })
	}
	return createFile(name+".tar.gz", func(w io.Writer) error {
		z := gzip.NewWriter(w)
		if err := writeTar(z, r.date, entries); err != nil {
			return err
		}
		return z.Close()
	})
}

// writeConsulZip writes a zip with the one file consul, for roles that unpack Consul's zip into a folder of programs.
func (r *release) writeConsulZip(p platform, binary string) error {
	program, err := os.ReadFile(binary)
	if err != nil {
		return err
	}
	consul := entry{name: "consul", mode: 0o755, data: program}
	if p.os == "windows" {
		consul.name += ".exe"
	}
	return createFile(r.fileName("lictor-consul", p)+".zip", func(w io.Writer) error { return writeZip(w, r.date, []entry{consul}) })
}

func writeTar(w io.Writer, date time.Time, entries []entry) error {
	t := tar.NewWriter(w)
	for _, e := range entries {
		h := &tar.Header{Name: e.name, Mode: int64(e.mode), Uid: e.uid, Gid: e.gid, Size: int64(len(e.data)), ModTime: date}
		if e.link != "" {
			h.Typeflag, h.Linkname = tar.TypeSymlink, e.link
		}
		if err := t.WriteHeader(h); err != nil {
			return err
		}
		if _, err := t.Write(e.data); err != nil {
			return err
		}
	}
	return t.Close()
}

func writeZip(w io.Writer, date time.Time, entries []entry) error {
	z := zip.NewWriter(w)
	for _, e := range entries {
		h := &zip.FileHeader{Name: e.name, Method: zip.Deflate, Modified: date}
		h.SetMode(e.mode)
		f, err := z.CreateHeader(h)
		if err != nil {
			return err
		}
		if _, err := f.Write(e.data); err != nil {
			return err
		}
	}
	return z.Close()
}

// createFile creates a file, and calls write to fill it.
func createFile(name string, write func(io.Writer) error) error {
	f, err := os.Create(name)
	if err != nil {
		return err
	}
	if err := write(f); err != nil {
		f.Close()
		return err
	}
	return f.Close()
}
