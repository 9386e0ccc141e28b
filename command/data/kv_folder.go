package data

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/hashicorp/consul/api"

	"lictor/command/cli"
	"lictor/internal/text/plural"
)

// kv import and kv export can use a folder in place of a JSON document. Each file is a key: its
// path below the folder, with slashes on every system. The content of the file is the value.

// folderArgument reports whether arg is @ followed by the path of a folder, and returns the path.
func folderArgument(arg string) (dir string, ok bool) {
	dir, ok = strings.CutPrefix(arg, "@")
	return dir, ok && isFolder(dir)
}

func isFolder(path string) bool {
	st, err := os.Stat(path)
	return err == nil && st.IsDir()
}

// importFolder writes the keys of a folder. It writes none if a file cannot be a key.
func importFolder(in *cli.Invocation, dir, prefix string) int {
	entries, problems, err := readFolder(dir)
	switch {
	case err != nil:
		return in.Fail("Error! Failed to read the folder: %s", err)
	case len(problems) > 0:
		return in.Fail("Error! Nothing was imported, because these files cannot be keys:\n\t%s",
			strings.Join(in.Env.Terminal().First(problems), "\n\t"))
	case len(entries) == 0:
		in.UI.Warn(cli.EscapeText(fmt.Sprintf("%s contains no files, so nothing was imported", dir)))
		return 0
	}
	// If any value is too large for the servers, the largest one is. Write it first, so that such an import fails before it
	// has written anything.
	largest := 0
	for i, e := range entries {
		if len(e.Value) > len(entries[largest].Value) {
			largest = i
		}
	}
	first := entries[largest]
	entries = slices.Insert(slices.Delete(entries, largest, largest+1), 0, first)
	return importEntries(in, entries, prefix)
}

// readFolder returns the keys of a folder, and a line for each file that cannot be a key. It does not follow symlinks.
func readFolder(dir string) (entries []kvEntry, problems []string, err error) {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return nil, nil, err
	}
	defer root.Close()
	refuse := func(name string, why any) { problems = append(problems, fmt.Sprintf("%s: %v", name, why)) }
	err = fs.WalkDir(root.FS(), ".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			refuse(name, pathReason(err))
		case !utf8.ValidString(name):
			refuse(name, "the name is not valid UTF-8")
			if d.IsDir() {
				return fs.SkipDir
			}
		case d.IsDir():
		case d.Type()&fs.ModeSymlink != 0:
			refuse(name, "a symlink, which kv import does not follow")
		case !d.Type().IsRegular():
			refuse(name, "not a regular file")
		default:
			value, err := root.ReadFile(filepath.FromSlash(name))
			if err != nil {
				refuse(name, pathReason(err))
				break
			}
			entries = append(entries, kvEntry{Key: name, Value: value})
		}
		return nil
	})
	return entries, problems, err
}

// exportFolder writes each key to a file below dir. It skips the keys that cannot be files, and lists them.
func exportFolder(in *cli.Invocation, dir string, pairs api.KVPairs) int {
	w, err := newFolderWriter(dir, pairs)
	if err != nil {
		return in.Fail("Error! Nothing was exported: %s", err)
	}
	defer w.root.Close()
	var (
		missing []string // a line for each key that could not be written, with the reason
		markers []string // keys that only stand for a folder
		flagged []string // keys that were written, but without their flags
	)
	for _, p := range pairs {
		if strings.HasSuffix(p.Key, "/") && len(p.Value) == 0 { // many programs make such a key for a folder
			markers = append(markers, p.Key)
			continue
		}
		if err := w.write(p.Key, p.Value); err != nil {
			missing = append(missing, fmt.Sprintf("%q: %s", p.Key, pathReason(err)))
			continue
		}
		if p.Flags != 0 {
			flagged = append(flagged, p.Key)
		}
	}
	in.UI.Output(cli.EscapeText(fmt.Sprintf("Exported %d of %s to %s",
		len(pairs)-len(missing)-len(markers), plural.Count(len(pairs), "key"), dir)))
	if len(flagged) > 0 {
		in.UI.Warn(cli.EscapeText("Files cannot store flags, so the flags of these keys were not exported: " +
			in.Env.Terminal().SomeOf(flagged)))
	}
	if len(markers) > 0 {
		in.UI.Warn(cli.EscapeText("These keys were not exported, because they only mark folders and have no value: " +
			in.Env.Terminal().SomeOf(markers)))
	}
	if len(missing) > 0 {
		return in.Fail("Error! These keys were not exported:\n\t%s\nWithout -dir, kv export prints all keys as JSON.",
			strings.Join(in.Env.Terminal().First(missing), "\n\t"))
	}
	return 0
}

// folderWriter writes keys to files below root.
type folderWriter struct {
	root           *os.Root
	keyInFolder    map[string]string // maps each folder that is needed to one of the keys below it
	createdFolders map[string]bool   // the folders that exist
}

// newFolderWriter opens a folder that is empty, or makes it.
func newFolderWriter(dir string, pairs api.KVPairs) (*folderWriter, error) {
	if err := cli.CheckFolderName(dir); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil { // values may be secrets
		return nil, err
	}
	switch entries, err := os.ReadDir(dir); {
	case err != nil:
		return nil, err
	case len(entries) > 0:
		return nil, fmt.Errorf("%s is not empty, and kv import would also read its existing files. Use a new folder", dir)
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return nil, err
	}
	w := &folderWriter{root: root, keyInFolder: map[string]string{}, createdFolders: map[string]bool{".": true}}
	for _, p := range pairs {
		if !fs.ValidPath(p.Key) {
			continue
		}
		for parent := path.Dir(p.Key); parent != "."; parent = path.Dir(parent) {
			w.keyInFolder[parent] = p.Key
		}
	}
	return w, nil
}

// write writes one key to a new file.
func (w *folderWriter) write(key string, value []byte) error {
	if key == "." || !fs.ValidPath(key) {
		return errors.New(`a part of the path is empty, "." or ".."`)
	}
	name, err := filepath.Localize(key)
	if err != nil {
		return errors.New("this system does not allow that file name")
	}
	if other, ok := w.keyInFolder[key]; ok {
		return fmt.Errorf("it would have to be both a file and a folder for %q", other)
	}
	if err := w.mkdir(path.Dir(key)); err != nil {
		return err
	}
	f, err := w.root.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return explainNameClash(err)
	}
	_, err = f.Write(value)
	if err = errors.Join(err, f.Close()); err != nil {
		_ = w.root.Remove(name) // the caller reports err, which is the cause
	}
	return err
}

// mkdir makes a folder and those above it.
func (w *folderWriter) mkdir(dir string) error {
	if w.createdFolders[dir] {
		return nil
	}
	if err := w.mkdir(path.Dir(dir)); err != nil {
		return err
	}
	if err := w.root.Mkdir(filepath.FromSlash(dir), 0o700); err != nil {
		return explainNameClash(err)
	}
	w.createdFolders[dir] = true
	return nil
}

// explainNameClash explains an error that says that a new file or folder already exists. That happens on file systems that ignore
// the case of names.
func explainNameClash(err error) error {
	if errors.Is(err, fs.ErrExist) {
		return errors.New("this file system treats its name as the same as another key's")
	}
	return err
}

// pathReason returns the cause of err without the path, which the caller prints.
func pathReason(err error) error {
	if pe, ok := errors.AsType[*fs.PathError](err); ok {
		return pe.Err
	}
	return err
}
