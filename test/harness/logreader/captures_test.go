package logreader_test

import (
	"archive/tar"
	"bufio"
	"compress/gzip"
	"encoding/hex"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lictor/test/harness/datadirs"
	"lictor/test/harness/logreader"
)

// captures has logs and snapshots of Consul 1.21.4, and of 1.10.11 in the files whose names begin with old.
const captures = "../../../agent/server/fsm/testdata/consul"

func captured(t *testing.T, pattern string) map[string]logreader.Reader {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(captures, pattern))
	if err != nil || len(files) == 0 {
		t.Fatalf("no captures %s: %v", pattern, err)
	}
	readers := map[string]logreader.Reader{}
	for _, file := range files {
		readers[file] = logreader.Reader{Old: strings.HasPrefix(filepath.Base(file), "old")}
	}
	return readers
}

func unzip(t *testing.T, name string) io.Reader {
	t.Helper()
	file, err := os.Open(name)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { file.Close() })
	z, err := gzip.NewReader(file)
	if err != nil {
		t.Fatal(err)
	}
	return z
}

// A line of a captured log has index, term, type, extensions and data of an entry. Entries with extensions are pieces of
// larger ones, which the test of whole directories reads.
func TestCapturedEntries(t *testing.T) {
	for file, reader := range captured(t, "*.log.gz") {
		lines, entries := bufio.NewScanner(unzip(t, file)), 0
		lines.Buffer(nil, 2<<20)
		for lines.Scan() {
			fields := strings.Fields(lines.Text())
			if len(fields) < 5 || fields[2] != "0" || strings.Trim(fields[3], "-") != "" {
				continue
			}
			data, err := hex.DecodeString(fields[4])
			if err != nil {
				t.Fatal(err)
			}
			if err := reader.Entry(data); err != nil {
				t.Errorf("%s, entry %s: %v", file, fields[0], err)
			}
			entries++
		}
		if err := lines.Err(); err != nil || entries == 0 {
			t.Errorf("%s: %d entries, %v", file, entries, err)
		}
	}
}

func TestCapturedSnapshots(t *testing.T) {
	for _, pattern := range []string{"*.snap", "*.tgz"} {
		for file, reader := range captured(t, pattern) {
			archive := tar.NewReader(unzip(t, file))
			for {
				h, err := archive.Next()
				if err != nil {
					t.Fatalf("%s: no state.bin: %v", file, err)
				}
				if h.Name == "state.bin" {
					break
				}
			}
			if err := reader.Snapshot(archive); err != nil {
				t.Errorf("%s: %v", file, err)
			}
		}
	}
}

func TestCapturedDirectories(t *testing.T) {
	for archive, dirs := range map[string][]string{
		"killed": {"killed/data"}, "single-bolt": {"single-bolt/data"}, "single-wal": {"single-wal/data"},
		"three": {"three/t1", "three/t2", "three/t3"},
	} {
		to := filepath.Dir(datadirs.Unpack(t, "../../testdata/takeover/"+archive+".tar.gz"))
		for _, dir := range dirs {
			if err := (logreader.Reader{}).Dir(filepath.Join(to, dir)); err != nil {
				t.Errorf("%s: %v", dir, err)
			}
		}
	}
	if err := (logreader.Reader{}).Dir(t.TempDir()); !errors.Is(err, logreader.ErrNoLog) {
		t.Errorf("an empty directory: %v", err)
	}
}
