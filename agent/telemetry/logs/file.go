package logs

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
)

// FileOptions are the log_file settings.
type FileOptions struct {
	Path     string        // a folder if it ends with a separator (see nameIn); a file name without an extension gets ".log"
	Duration time.Duration // maximum age of a file before it is rotated; 0 means no limit
	Bytes    int           // maximum size of a file before it is rotated; 0 means no limit
	MaxFiles int           // number of rotated files to keep; 0 means all, -1 means none
}

// file is a log file that rotates itself: it renames the old file to <base>-<unix nanoseconds><ext> and opens a new
// file. It also opens a new file if another program, such as logrotate, has renamed or removed the old one. Only the
// goroutine that writes the queued log lines uses it.
type file struct {
	opts  FileOptions
	log   hclog.Logger
	name  string      // the name of its setting, for log messages
	flags int         // for os.OpenFile, besides the usual ones
	mode  os.FileMode // of new files
	chmod bool        // set the permissions of every opened file to mode, whatever the umask is

	f           *os.File    // nil while no file is open
	info        os.FileInfo // of f
	opened      time.Time
	rotateFails bool // the last rotation failed, and that was logged
}

func newFile(o FileOptions, program string, log hclog.Logger) *file {
	if os.IsPathSeparator(o.Path[len(o.Path)-1]) {
		o.Path = filepath.Join(o.Path, nameIn(o.Path, program)+".log")
	}
	if filepath.Ext(o.Path) == "" {
		o.Path += ".log"
	}
	return &file{opts: o, log: log, name: "log_file", mode: 0o640} // as in Consul
}

// makeFolder creates the folder of the file if it is missing. Users who may read the file may also enter the folder.
// Call it only at startup: a folder that disappears later may have been on an unmounted volume, and the log must not
// fill the disk below it.
func (l *file) makeFolder() error {
	readers := l.mode & 0o044
	return os.MkdirAll(filepath.Dir(l.opts.Path), 0o700|readers|readers>>2) // the shift turns each read bit into an execute bit
}

// nameIn returns the base name for the log files in a folder. If only Consul has written logs there, the name stays
// "consul", because log shippers look for it.
func nameIn(dir, program string) string {
	entries, _ := os.ReadDir(dir) // opening the file reports the error
	name := program
	for _, e := range entries {
		if e.Name() == program+".log" {
			return program
		}
		if consulsLog.MatchString(e.Name()) {
			name = "consul"
		}
	}
	return name
}

var consulsLog = regexp.MustCompile(`^consul(-\d{19})?\.log$`)

// Write appends p, after rotating the file if that is due. If the rotation fails, it
// writes to the old file, so that no line is lost.
func (l *file) Write(p []byte) (int, error) {
	if err := l.ensureOpen(); err != nil {
		return 0, err
	}
	if l.rotationDue(len(p)) {
		err := l.rotate()
		if err != nil && !l.rotateFails {
			l.log.Error("cannot rotate "+l.name, "error", err)
		}
		l.rotateFails = err != nil
		if err := l.ensureOpen(); err != nil {
			return 0, err
		}
	}
	return l.f.Write(p)
}

// ensureOpen makes sure that the open file is the one that the path names, and updates l.info.
func (l *file) ensureOpen() error {
	info, err := os.Lstat(l.opts.Path)
	if err == nil && l.f != nil && os.SameFile(info, l.info) {
		l.info = info
		return nil
	}
	l.Close()
	if err == nil && info.Mode()&os.ModeSymlink != 0 {
		return fmt.Errorf("%s is a symlink, which the agent does not follow; use the real path", l.opts.Path)
	}
	f, err := os.OpenFile(l.opts.Path, os.O_CREATE|os.O_APPEND|os.O_WRONLY|noFollow|l.flags, l.mode)
	if err != nil {
		return err
	}
	info, err = f.Stat()
	if err != nil {
		f.Close()
		return err
	}
	if l.chmod && info.Mode().IsRegular() && info.Mode().Perm() != l.mode {
		isFirstFile := l.info == nil
		if err := f.Chmod(l.mode); err != nil && isFirstFile { // the file belongs to root, or is on a share
			l.log.Warn("cannot set the mode of "+l.name, "mode", info.Mode(), "error", err)
		}
	}
	// The age starts again only for a new or empty file. If a rotation has failed, the same file is opened again, and keeps
	// its age.
	if l.info == nil || !os.SameFile(info, l.info) || info.Size() == 0 {
		l.opened = time.Now()
	}
	l.f, l.info = f, info
	return nil
}

// rotationDue reports whether the file must be rotated before a write of writeSize bytes.
func (l *file) rotationDue(writeSize int) bool {
	size := l.info.Size()
	if size == 0 || !l.info.Mode().IsRegular() {
		return false
	}
	tooLarge := l.opts.Bytes > 0 && size+int64(writeSize) > int64(l.opts.Bytes)
	tooOld := l.opts.Duration > 0 && time.Since(l.opened) >= l.opts.Duration
	return tooLarge || tooOld
}

func (l *file) rotate() error {
	l.Close() // Windows does not rename an open file
	dir, ext := filepath.Dir(l.opts.Path), filepath.Ext(l.opts.Path)
	base := strings.TrimSuffix(filepath.Base(l.opts.Path), ext)
	old := filepath.Join(dir, base+"-"+strconv.FormatInt(time.Now().UnixNano(), 10)+ext)
	if err := os.Rename(l.opts.Path, old); err != nil {
		return err
	}
	return l.prune(dir, base, ext)
}

// prune removes the oldest rotated files if there are more than MaxFiles. It leaves files of
// other programs alone, such as <base>-2<ext> and <base>-20260131<ext>.
func (l *file) prune(dir, base, ext string) error {
	if l.opts.MaxFiles == 0 {
		return nil
	}
	entries, err := os.ReadDir(dir) // sorted by age: the timestamps have 19 digits until the year 2262
	rotated := regexp.MustCompile(`^` + regexp.QuoteMeta(base) + `-\d{19}` + regexp.QuoteMeta(ext) + `$`)
	var names []string
	for _, e := range entries {
		if rotated.MatchString(e.Name()) {
			names = append(names, e.Name())
		}
	}
	for ; len(names) > max(l.opts.MaxFiles, 0); names = names[1:] {
		err = cmp.Or(err, os.Remove(filepath.Join(dir, names[0])))
	}
	return err
}

// Close closes the file. The next write opens it again.
func (l *file) Close() error {
	f := l.f
	l.f = nil
	if f == nil {
		return nil
	}
	return f.Close()
}
