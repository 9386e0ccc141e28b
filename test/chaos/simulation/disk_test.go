package simulation

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// disk is the disk of a server. Its files are real, so that bbolt and the checks at the start run as they do in production. They
// stand for the page cache: disk remembers which of their bytes were not synced, and a loss of power takes these back.
//
// A transaction of bbolt, the completion of a snapshot, and a file that package atomicfile writes are atomic here.
type disk struct {
	base string // the folder of each process begins with this
	dice dice

	mu       sync.Mutex          // guards the fields below, and is held during each real write. Nobody sleeps with it
	mounts   int                 // how many processes have ended
	segments map[string]*segment // the files of raft-wal, by name
	faults   []*diskFault
	trap     *trap  // may be nil
	flipped  string // the file that has a flipped bit, relative to the folder of a process; or ""
}

// segment is what the disk knows of a file of the log.
type segment struct {
	size      int64 // at its creation. The write that goes beyond it is the last
	named     bool  // it was synced once, and so it exists after a loss of power
	unsynced  []overwritten
	lastBatch int64 // where the last write began that was synced
}

// overwritten has the bytes that a write has replaced.
type overwritten struct {
	offset int64
	before []byte
}

// step is a kind of access to the disk.
type step string

const (
	stepRead     step = "a read of the log"
	stepAppend   step = "a write to the log"
	stepSeal     step = "the write that fills a file of the log"
	stepSync     step = "a sync of the log"
	stepCreate   step = "the creation of a file of the log"
	stepDelete   step = "the deletion of a file of the log"
	stepShorten  step = "the shortening of a sealed file of the log"
	stepList     step = "a change of the list of the log's files"
	stepVote     step = "a write of the term or the vote"
	stepSnapshot step = "a write of a snapshot"
	stepPublish  step = "the completion of a snapshot"
)

var (
	rotationSteps   = []step{stepSeal, stepList, stepCreate}
	allocatingSteps = []step{stepSeal, stepCreate, stepList, stepSnapshot, stepPublish}
	writingSteps    = []step{stepAppend, stepSeal, stepSync, stepCreate, stepDelete, stepShorten, stepList, stepVote, stepSnapshot, stepPublish}
)

// diskFault is a fault of the disk that lasts for a time.
type diskFault struct {
	end   time.Time
	stall time.Duration // each sync takes up to this long; forever means until the end
	least time.Duration // and at least this long; 0 means a tenth of stall

	err    syscall.Errno // the result of the steps that fail
	steps  []step
	chance float64 // that one of these steps fails
}

// trap crashes the process at an access to the disk.
type trap struct {
	steps  []step
	skip   int  // how many of these steps pass first
	after  bool // the step is done, but the process does not learn that
	damage damage
	sprung chan step // has room for one
}

// damage says what a crash does to the writes that were not synced.
type damage string

const (
	kill        damage = "kill -9" // they stay in the page cache, and a later loss of power can still take them
	loseAll     damage = "loss of power, which loses what was not synced"
	loseEnd     damage = "loss of power, which cuts off what was not synced"
	loseSectors damage = "loss of power, which loses some sectors of what was not synced"
)

const sectorSize = 512

func newDisk(base string, d dice) *disk {
	return &disk{base: base, dice: d, segments: map[string]*segment{}}
}

// folderLocked returns the folder of the process that runs, or of the next one.
func (d *disk) folderLocked() string { return fmt.Sprintf("%s.%d", d.base, d.mounts) }

// suffer has a fault for a time, and returns when that is over.
func (d *disk) suffer(length time.Duration, t diskFault) {
	t.end = time.Now().Add(length)
	d.mu.Lock()
	d.faults = append(d.faults, &t)
	d.mu.Unlock()
	time.Sleep(length)
	d.mu.Lock()
	d.faults = slices.DeleteFunc(d.faults, func(other *diskFault) bool { return other == &t })
	d.mu.Unlock()
}

// latency returns how long a sync takes that begins now. Even a healthy disk takes some time, in which other goroutines run.
func (d *disk) latency() time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	latency := d.dice.between(20*time.Microsecond, 10*time.Millisecond)
	for _, t := range d.faults {
		if t.stall > 0 {
			latency = max(latency, min(d.dice.between(cmp.Or(t.least, t.stall/10), t.stall), time.Until(t.end)))
		}
	}
	return latency
}

// usage implements consensus.Config.DiskUsage.
func (d *disk) usage(string) (free, total uint64, err error) {
	const size = 4 << 20
	d.mu.Lock()
	defer d.mu.Unlock()
	if slices.ContainsFunc(d.faults, func(t *diskFault) bool { return t.err == syscall.ENOSPC }) {
		return 0, size, nil
	}
	return size * 3 / 4, size, nil
}

// setTrap returns false if there is a trap already. The caller calls clearTrap.
func (d *disk) setTrap(t *trap) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.trap != nil {
		return false
	}
	d.trap = t
	return true
}

func (d *disk) clearTrap(t *trap) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.trap == t {
		d.trap = nil
	}
}

// flipBit flips a bit in a file of the log or in the state of a snapshot, and says where. It returns "" if there is no such file.
//
// It spares the last batch of each file of the log. After a crash, nothing can tell damage at the end of the log from a write
// that was cut off.
func (d *disk) flipBit(choice dice) string {
	d.mu.Lock()
	defer d.mu.Unlock()
	folder, sizes := d.folderLocked(), map[string]int64{}
	for name, s := range d.segments {
		sizes[filepath.Join(logFolder, name)] = s.lastBatch
	}
	snapshots, err := fs.Glob(os.DirFS(folder), "raft/snapshots/*[0-9]/state.bin")
	must(err)
	for _, name := range snapshots {
		if info, err := os.Stat(filepath.Join(folder, name)); err == nil {
			sizes[name] = info.Size()
		}
	}
	maps.DeleteFunc(sizes, func(_ string, size int64) bool { return size == 0 })
	if len(sizes) == 0 {
		return ""
	}
	name := pick(choice, slices.Sorted(maps.Keys(sizes))...)
	f, err := os.OpenFile(filepath.Join(folder, name), os.O_RDWR, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return ""
	}
	must(err)
	defer f.Close()
	offset, b := choice.Int64N(sizes[name]), []byte{0}
	_, err = f.ReadAt(b, offset)
	must(err)
	b[0] ^= 1 << choice.IntN(8)
	_, err = f.WriteAt(b, offset)
	must(err)
	d.flipped = name
	return fmt.Sprintf("byte %d of %s", offset, name)
}

func (d *disk) hasFlippedBit() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.flipped != ""
}

var logFolder = filepath.Join("raft", "wal")

// mount is the disk as one process uses it.
type mount struct {
	*disk
	number    int
	folder    string
	life      context.Context // of the process
	end       context.CancelFunc
	failed    atomic.Bool // an access has returned an error
	lostPower atomic.Bool
}

func (d *disk) mount(life context.Context, end context.CancelFunc) *mount {
	d.mu.Lock()
	defer d.mu.Unlock()
	must(os.MkdirAll(d.folderLocked(), 0o700))
	return &mount{disk: d, number: d.mounts, folder: d.folderLocked(), life: life, end: end}
}

func (m *mount) ended() bool { return m.life.Err() != nil }

// access does one step, unless a fault gets in its way. A step that fails may still have had its effect.
func (m *mount) access(s step, do func() error) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.ended() {
		return do()
	}
	if t := m.springLocked(s); t != nil {
		if t.after {
			defer m.crashLocked(t.damage)
		} else {
			m.crashLocked(t.damage)
		}
		return do()
	}
	for _, t := range m.faults {
		if !slices.Contains(t.steps, s) || !m.dice.chance(t.chance) {
			continue
		}
		m.failed.Store(true)
		// A failed sync gives no promise, and neither does a failed write of a snapshot, which is thrown away.
		if s != stepSync && s != stepPublish && m.dice.chance(0.3) {
			return errors.Join(t.err, do())
		}
		return t.err
	}
	return do()
}

// springLocked returns the trap if this step springs it.
func (m *mount) springLocked(s step) *trap {
	t := m.trap
	if t == nil || !slices.Contains(t.steps, s) {
		return nil
	}
	if t.skip > 0 {
		t.skip--
		return nil
	}
	m.trap = nil
	t.sprung <- s
	return t
}

// crash ends the process, and reports whether it was alive.
func (m *mount) crash(how damage) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.ended() {
		return false
	}
	m.crashLocked(how)
	return true
}

// crashLocked ends the process, and leaves its files in the folder of the next one.
func (m *mount) crashLocked(how damage) {
	m.lostPower.Store(how != kill)
	m.end()
	m.mounts++
	next := m.folderLocked()
	must(copyFolder(m.folder, next))
	if how == kill {
		return
	}
	for _, name := range slices.Sorted(maps.Keys(m.segments)) {
		must(m.losePowerLocked(filepath.Join(next, logFolder, name), how))
	}
}

// losePowerLocked takes back writes to a file of the log that were not synced.
func (d *disk) losePowerLocked(file string, how damage) error {
	s := d.segments[filepath.Base(file)]
	unsynced, named := s.unsynced, s.named
	s.unsynced, s.named = nil, true
	if !named && how == loseAll {
		delete(d.segments, filepath.Base(file))
		return os.Remove(file)
	}
	if !named && d.dice.chance(0.3) {
		return os.Truncate(file, 0)
	}
	if len(unsynced) == 0 {
		return nil
	}
	content, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	for _, w := range slices.Backward(unsynced) {
		cut, lost := d.dice.IntN(len(w.before)), true
		for i, b := range w.before {
			offset := w.offset + int64(i)
			beginsSector := i == 0 || offset%sectorSize == 0
			if how == loseEnd {
				lost = i >= cut
			} else if how == loseSectors && beginsSector {
				lost = d.dice.chance(0.5)
			}
			if lost {
				content[offset] = b
			}
		}
	}
	return os.WriteFile(file, content, 0o600)
}

// copyFolder leaves out files that are deleted meanwhile: the node changes its small files without asking the disk.
func copyFolder(from, to string) error {
	entries, err := os.ReadDir(from)
	if err != nil {
		return err
	}
	if err := os.Mkdir(to, 0o700); err != nil {
		return err
	}
	for _, e := range entries {
		copyEntry := copyFile
		if e.IsDir() {
			copyEntry = copyFolder
		}
		err := copyEntry(filepath.Join(from, e.Name()), filepath.Join(to, e.Name()))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

func copyFile(from, to string) error {
	b, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	return os.WriteFile(to, b, 0o600)
}
