package agent

import (
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"time"

	"lictor/agent/config"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// autoReloadEvery is how often the agent looks for changed files.
const autoReloadEvery = time.Second

// fileState is the part of a file's metadata that changes when the file does.
type fileState struct {
	size int64
	mod  time.Time
	mode fs.FileMode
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
		_ = filepath.WalkDir(s.CAPath, func(path string, _ fs.DirEntry, _ error) error {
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
			states[p] = fileState{st.Size(), st.ModTime(), st.Mode()}
		} else {
			states[p] = fileState{}
		}
	}
	return states
}

// autoReload returns a function that reloads the configuration if a file has changed since
// the last reload, and has stayed the same since the last call. So it does not read a
// half-written file. After a failed reload, it waits for the next change.
func (a *Agent) autoReload() func() {
	loaded := watchedFiles(a.cfg.Load())
	last := loaded
	return func() {
		now := watchedFiles(a.cfg.Load())
		settled := maps.Equal(now, last)
		last = now
		if maps.Equal(now, loaded) || !settled {
			return
		}
		a.log.Info("configuration or certificate files have changed")
		_, _ = a.Reload(a.life.run, wire.ReloadRequest{}) // Reload has logged the result, and nobody else waits for it
		loaded = watchedFiles(a.cfg.Load())
		last = loaded
	}
}
