// Package datadir opens the directory in which an agent keeps its identity and its state. It makes sure that only one agent uses
// the directory, and that no other user has led the agent elsewhere with a symlink. It does not check the content of the files.
//
// The package also writes the PID file, which tells scripts which process the agent is. That file need not be in the directory.
package datadir

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/internal/atomicfile"
	"lictor/internal/folder/fileowner"
)

// lockName is the file in data_dir that a running agent locks. The lock ends with the
// process, even if the process is killed. The file stays.
const lockName = "lictor.lock"

// lockWait is how long to wait for the lock, because an agent that was just killed may
// still hold it. lockPoll is the time between attempts.
const lockWait, lockPoll = 3 * time.Second, 50 * time.Millisecond

var (
	// errLocked means that another process has locked the file.
	errLocked = errors.New("locked by another process")
	// errNoLocks means that the file system does not support locks, like some network
	// file systems.
	errNoLocks = errors.New("the file system has no locks")
)

// Dir is the data_dir of a running agent.
type Dir struct {
	path    string
	lock    *os.File // nil if nothing is kept on disk
	lockErr error    // not nil if the file system has no locks
}

// Open creates data_dir and locks it, so that no second agent uses the same identity and state. It also succeeds on a file
// system without locks. dir is "" for an agent that keeps nothing on disk.
func Open(dir string) (*Dir, error) {
	f, err := open(dir, lockFile)
	if err != nil && !errors.Is(err, errNoLocks) {
		return nil, err
	}
	d := &Dir{path: dir, lock: f, lockErr: err}
	if err := checkFinished(dir); err != nil {
		d.Close()
		return nil, err
	}
	return d, nil
}

// Close releases the lock.
func (d *Dir) Close() { d.lock.Close() }

// OwnerAdvice says what to do if this process cannot use a file in dir, because another user has created it. Otherwise it returns "".
func OwnerAdvice(dir string) string { return fileowner.FolderAdvice(dir, agentFiles, os.Geteuid()) }

// CheckOwners is like OwnerAdvice, for the user who owns dir. It is for commands, which may run as another user than the agent.
func CheckOwners(dir string) string { return fileowner.FolderAdvice(dir, agentFiles, folderOwner(dir)) }

// WarnOfRisks logs a warning if the directory is not locked, if other users can write to it or read its files, or if they own some.
func (d *Dir) WarnOfRisks(log hclog.Logger) {
	if advice := OwnerAdvice(d.path); advice != "" {
		log.Warn("the agent cannot use all of its files: " + advice)
	}
	// This is no error, because root may be meant to run the agent, for example in a container with a folder of the host.
	if owner := folderOwner(d.path); os.Geteuid() == 0 && owner > 0 {
		log.Warn("this agent runs as root, so the owner of data_dir cannot open its files. " + fileowner.GiveBack(d.path, owner))
	}
	if d.lockErr != nil {
		log.Warn("data_dir is not locked: make sure that no second agent uses it", "error", d.lockErr)
	}
	if writers := otherWriters(d.path); d.lock != nil && writers != "" {
		log.Warn("other users can write to data_dir, and could make the agent change other files: make the agent's user the owner of the folder, "+
			"with mode 0700", "dir", d.path, "who", writers)
	}
	if d.lock != nil && atomicfile.IsExposed(d.lock.Name()) { // the lock file is created like the files with secrets
		log.Warn("other users may be able to read the keys and tokens in data_dir: set the folder's mode to 0700 "+
			"(on a network share, use the mount options)", "dir", d.path)
	}
}

// open implements Open. lock locks the file, and closing the file releases the lock. The file is nil if the agent keeps nothing on
// disk. If the error is errNoLocks, the file is valid, and the caller may go on without a lock.
func open(dir string, lock func(*os.File) error) (*os.File, error) {
	if dir == "" {
		return nil, nil
	}
	if err := checkOwner(dir, os.Geteuid()); err != nil {
		return nil, fmt.Errorf("data_dir: %w", err)
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("data_dir: %w", err)
	}
	if err := checkLinks(dir, os.Geteuid()); err != nil {
		return nil, fmt.Errorf("data_dir: %w", err)
	}
	path := filepath.Join(dir, lockName)
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|noFollow, 0o600)
	if err != nil {
		return nil, fmt.Errorf("data_dir: %w", err)
	}
	for deadline := time.Now().Add(lockWait); ; time.Sleep(lockPoll) {
		err = lock(f)
		if !errors.Is(err, errLocked) || time.Now().After(deadline) {
			break
		}
	}
	switch {
	case errors.Is(err, errNoLocks):
		return f, fmt.Errorf("data_dir: %s cannot be locked: %w", dir, err)
	case errors.Is(err, errLocked):
		err = fmt.Errorf("data_dir: another agent is running in %s: stop it first, or give this one a data_dir of its own", dir)
	case err != nil:
		err = fmt.Errorf("data_dir: lock %s: %w", path, err)
	default:
		return f, nil
	}
	f.Close()
	return nil, err
}
