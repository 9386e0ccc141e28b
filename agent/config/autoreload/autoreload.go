// Package autoreload implements auto_reload_config: it watches the files of the configuration, and reloads the agent when they change.
package autoreload

import (
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/config"
	"lictor/internal/sleep"
	"lictor/tlsutil"
)

// Interval is how often the agent looks for changed files.
const Interval = time.Second

// Config configures a Watcher. All fields are required.
type Config struct {
	Current func() *config.Config // returns the configuration in force, which names the files
	Reload  func() error          // logs its own error
	Now     func() time.Time
	Log     hclog.Logger
}

// fileState is the part of a file's metadata that changes when the file does.
type fileState struct {
	size int64
	mod  time.Time
	mode fs.FileMode
	path string // without symlinks
}

// watchedFiles returns the state of the files that a reload reads: the configuration
// files, including new files in the configured directories, and the TLS files that the
// configuration names.
func watchedFiles(cfg *config.Config) map[string]fileState {
	paths := append([]string(nil), cfg.RunTime.Files...)
	for _, dir := range cfg.RunTime.Dirs {
		entries, _ := os.ReadDir(dir) // the reload reports what cannot be read
		for _, e := range entries {
			if ext := filepath.Ext(e.Name()); ext == ".json" || ext == ".hcl" {
				paths = append(paths, filepath.Join(dir, e.Name()))
			}
		}
	}
	for _, s := range []tlsutil.Stanza{cfg.TLS.InternalRPC, cfg.TLS.HTTPS} {
		paths = append(paths, s.CAFile, s.CertFile, s.KeyFile)
		if s.CAPath == "" {
			continue
		}
		paths = append(paths, s.CAPath) // it may be a file
		// WalkDir follows a symlink at its root only if the path ends in a separator.
		_ = filepath.WalkDir(s.CAPath+string(filepath.Separator), func(path string, _ fs.DirEntry, _ error) error {
			paths = append(paths, path)
			return nil
		})
	}
	states := map[string]fileState{}
	for _, p := range paths {
		if p == "" {
			continue
		}
		if st, err := os.Stat(p); err == nil {
			target, _ := filepath.EvalSymlinks(p) // "" if the file has just gone
			states[p] = fileState{st.Size(), st.ModTime(), st.Mode(), target}
		} else {
			states[p] = fileState{}
		}
	}
	return states
}

// Backoff spaces the retries of a failed reload.
var Backoff = sleep.Backoff{First: 5 * time.Second, Limit: 5 * time.Minute}

// Watcher returns a function that reloads the configuration if a file has changed since the last reload. To avoid
// reading a half-written file, the function waits until the files are unchanged between two calls. It retries a failed
// reload, because the cause may lie outside these files: a port may be in use, or the new configuration may name a file
// that does not exist yet.
func Watcher(c Config) func() {
	loaded := watchedFiles(c.Current()) // the files at the last reload, even a failed one
	previous := loaded                  // the files at the previous call
	var backoff time.Duration           // backoff after the last reload; 0 if it succeeded
	var lastAttempt time.Time
	return func() {
		current := watchedFiles(c.Current())
		settled := maps.Equal(current, previous)
		previous = current
		switch {
		case !settled:
			return
		case !maps.Equal(current, loaded):
			c.Log.Info("configuration or certificate files have changed")
			backoff = 0
		case backoff == 0 || c.Now().Sub(lastAttempt) < backoff: // no file has changed, and no retry is due
			return
		}
		if err := c.Reload(); err != nil {
			backoff = Backoff.After(backoff)
		} else {
			backoff = 0
		}
		loaded = watchedFiles(c.Current())
		lastAttempt = c.Now()
		// The new configuration may name other files. Known files keep their state from before the reload, so that a change
		// during the reload causes another one.
		for path := range loaded {
			if before, isKnown := current[path]; isKnown {
				loaded[path] = before
			}
		}
		previous = loaded
	}
}
