package atomicfile_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lictor/internal/atomicfile"
)

func TestWrite(t *testing.T)         { testWrite(t, atomicfile.Write) }
func TestWriteUnsynced(t *testing.T) { testWrite(t, atomicfile.WriteUnsynced) }

func testWrite(t *testing.T, write func(path string, b []byte, mode fs.FileMode) error) {
	t.Parallel()
	dir := t.TempDir()
	path, target := filepath.Join(dir, "file"), filepath.Join(dir, "target")
	check := func(content string, mode fs.FileMode) {
		t.Helper()
		if err := write(path, []byte(content), mode); err != nil {
			t.Fatal(err)
		}
		if b, err := os.ReadFile(path); err != nil || string(b) != content {
			t.Errorf("has %q, %v, want %q", b, err, content)
		}
		if st, err := os.Lstat(path); err != nil || st.Mode() != mode {
			t.Errorf("has mode %v, %v, want %v", st.Mode(), err, mode)
		}
	}
	check("new", 0o666)
	check("replaced", 0o600)

	if err := os.WriteFile(target, []byte("old"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(target, path); err != nil {
		t.Fatal(err)
	}
	check("not through the symlink", 0o600)
	if b, err := os.ReadFile(target); err != nil || string(b) != "old" {
		t.Errorf("the target of the symlink has %q, %v", b, err)
	}

	if err := os.Mkdir(filepath.Join(dir, "folder"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := write(filepath.Join(dir, "folder"), nil, 0o600); err == nil {
		t.Error("replaced a folder")
	}
	if list, err := os.ReadDir(dir); err != nil || len(list) != 3 {
		t.Errorf("%v, %v: want 3 entries, and no temporary file", list, err)
	}
}

// A full disk has no room for a second copy.
func TestAnUnchangedFileIsKept(t *testing.T) {
	t.Parallel()
	for name, write := range map[string]func(string, []byte, fs.FileMode) error{
		"Write": atomicfile.Write, "WriteUnsynced": atomicfile.WriteUnsynced, "WritePrepared": atomicfile.WritePrepared,
	} {
		path := filepath.Join(t.TempDir(), "file")
		stat := func(content string, mode fs.FileMode) fs.FileInfo {
			if err := write(path, []byte(content), mode); err != nil {
				t.Fatal(err)
			}
			info, err := os.Lstat(path)
			if b, _ := os.ReadFile(path); err != nil || string(b) != content || info.Mode() != mode {
				t.Fatalf("%s: the file has %q and is %v (%v), want %q with mode %v", name, b, info, err, content, mode)
			}
			return info
		}
		if !os.SameFile(stat("one", 0o644), stat("one", 0o600)) {
			t.Errorf("%s has replaced a file with the same content", name)
		}
		stat("two", 0o600)
		stat("tw", 0o600)

		link := path + "-link"
		if err := os.Symlink(path, link); err != nil {
			t.Fatal(err)
		}
		path = link
		stat("tw", 0o600) // a link to the same content is replaced
	}
}

func TestOnlyASmallUnsyncedFileIsOverwritten(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		size     int
		mode     fs.FileMode // before the write
		sameFile bool
	}{{512, 0o600, true}, {513, 0o600, false}, {512, 0o644, false}} {
		path, content := filepath.Join(t.TempDir(), "file"), strings.Repeat("b", tt.size)
		if err := atomicfile.Write(path, make([]byte, tt.size), tt.mode); err != nil {
			t.Fatal(err)
		}
		before, _ := os.Lstat(path)
		err := atomicfile.WriteUnsynced(path, []byte(content), 0o600)
		after, _ := os.Lstat(path)
		if b, _ := os.ReadFile(path); err != nil || string(b) != content || os.SameFile(before, after) != tt.sameFile {
			t.Errorf("%+v: same file %t, content %q, %v", tt, os.SameFile(before, after), b, err)
		}
	}
}
