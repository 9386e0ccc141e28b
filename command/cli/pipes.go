package cli

import (
	"os"
	"sync"
)

// pipeCache keeps the credentials that a command has read from pipes, as with -token-file=<(PROGRAM). A pipe gives its content
// only once, and a command may connect several times.
type pipeCache struct{ byPath sync.Map }

// readCredential returns read(path). It reads a pipe or a device only once, unless cache is nil. It reads a regular file or a
// folder each time, because the content may be renewed while the command runs.
func readCredential[T any](cache *pipeCache, path string, read func(string) (T, error)) (T, error) {
	info, err := os.Stat(path)
	if cache == nil || err != nil || info.Mode().IsRegular() || info.IsDir() {
		return read(path)
	}
	// A type that is declared in a generic function is a different type for each T. So the entry for a key has the right T, even
	// if the same path is also read as another type.
	type key struct{ path string }
	once, _ := cache.byPath.LoadOrStore(key{path}, sync.OnceValues(func() (T, error) { return read(path) }))
	return once.(func() (T, error))()
}
