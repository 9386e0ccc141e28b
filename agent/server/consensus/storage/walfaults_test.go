package storage

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/segment"
)

// logContent is what a log has.
type logContent struct {
	first   uint64 // index of entries[0], or of the next entry
	entries []string
	term    uint64
	vote    string
}

func (c logContent) next() uint64 { return c.first + uint64(len(c.entries)) }

func (c logContent) equal(o logContent) bool {
	sameStart := len(c.entries) == 0 || c.first == o.first
	return sameStart && slices.Equal(c.entries, o.entries) && c.term == o.term && c.vote == o.vote
}

func (c logContent) String() string {
	return fmt.Sprintf("term %d, vote %q, from %d: %.6q", c.term, c.vote, c.first, c.entries)
}

// logTrial runs steps on a log with files of 1 KiB, and knows what the log has acknowledged.
type logTrial struct {
	t       *testing.T
	name    string
	disk    *faultyDisk
	log     logFiles
	acked   logContent
	written int // number of entries so far, which makes each one unique
}

// A step changes the log, and want to what the log has if the step succeeds.
type step func(r *logTrial, want *logContent) error

func appendOf(count, size int) step {
	return func(r *logTrial, want *logContent) error {
		var batch []*raft.Log
		for range count {
			r.written++
			data := fmt.Sprintf("%05d ", r.written) + strings.Repeat("v", size)
			batch = append(batch, &raft.Log{Index: want.next(), Term: 1, Data: []byte(data)})
			want.entries = append(slices.Clip(want.entries), data)
		}
		return r.log.StoreLogs(batch)
	}
}

func dropHead(count int) step {
	return func(r *logTrial, want *logContent) error {
		first, n := want.first, min(count, len(want.entries))
		want.first, want.entries = first+uint64(n), want.entries[n:]
		return r.log.DeleteRange(first, want.first-1)
	}
}

func dropTail(count int) step {
	return func(r *logTrial, want *logContent) error {
		last := want.next() - 1
		want.entries = want.entries[:max(0, len(want.entries)-count)]
		return r.log.DeleteRange(want.next(), last)
	}
}

// rewriteFrom drops the first entries as if they were damaged. It repeats a failure as the node does, because that may take effect later.
func rewriteFrom(count int) step {
	return func(r *logTrial, want *logContent) (err error) {
		n := min(count, len(want.entries))
		want.first, want.entries = want.first+uint64(n), want.entries[n:]
		for range 10 {
			if err = r.log.keepFrom(want.first); err == nil {
				break
			}
		}
		return err
	}
}

// skipIndexes is what a snapshot of the leader does to an empty log.
func skipIndexes(_ *logTrial, want *logContent) error {
	if len(want.entries) == 0 {
		want.first += 100
	}
	return nil
}

func nextTerm(r *logTrial, want *logContent) error {
	want.term++
	return r.log.SetUint64([]byte("CurrentTerm"), want.term)
}

func castVote(r *logTrial, want *logContent) error {
	want.vote += "x"
	return r.log.Set([]byte("LastVoteCand"), []byte(want.vote))
}

var (
	fillFile = appendOf(3, 340)

	// workload has each way in which Raft changes a log.
	workload = []step{
		nextTerm, appendOf(1, 10), appendOf(4, 10), castVote, fillFile, fillFile, appendOf(3, 10),
		dropTail(1), // within the last file
		appendOf(2, 10),
		dropTail(4), // the last file, and the end of the one before
		appendOf(2, 10), dropHead(2), dropHead(7), fillFile,
		dropTail(1), // right after a rotation
		fillFile, dropHead(1), nextTerm, appendOf(2, 10),
		dropHead(math.MaxInt), skipIndexes, appendOf(2, 10), dropHead(1), fillFile, appendOf(2, 10),
		rewriteFrom(1), // into two files
	}

	// aftermath begins with a batch that ends where a frame of a longer one begins.
	aftermath = []step{appendOf(1, 2), appendOf(3, 10), nextTerm, castVote, fillFile, appendOf(2, 10), dropTail(1), appendOf(1, 10)}
)

func newLogTrial(t *testing.T, name string) *logTrial {
	return &logTrial{t: t, name: name, disk: newFaultyDisk(), acked: logContent{first: 1}}
}

func (r *logTrial) must(what string, err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatalf("%s: %s: %v", r.name, what, err)
	}
}

// start checks and opens the files as Open does.
func (r *logTrial) start() error {
	r.log = nil
	for _, si := range r.disk.state.Segments {
		f := r.disk.files[segment.FileName(si)]
		if f == nil && si.SealTime.IsZero() {
			continue
		}
		if f == nil {
			return fmt.Errorf("%s is missing", segment.FileName(si))
		}
		if what, err := checkOpenSegment(f, int64(len(f.cached)), si, acceptAny); what != "" || err != nil {
			return fmt.Errorf("%s: %s, %v", segment.FileName(si), what, err)
		}
	}
	largeDisk := func(string) (uint64, uint64, error) { return 1 << 40, 1 << 40, nil }
	w, err := openWAL("raft", newDisk("raft", 1<<10, largeDisk), hclog.NewNullLogger(), r.disk.wrappers())
	if err != nil {
		return err
	}
	r.log = w
	r.t.Cleanup(func() { w.Close() })
	return w.repair()
}

// do runs a step, and returns what the log has if the step has had its effect.
func (r *logTrial) do(s step) (logContent, error) {
	want := r.acked
	err := s(r, &want)
	if err == nil {
		r.acked = want
	}
	return want, err
}

// expect fails unless the log has what was acknowledged, or one of the alternatives, which then counts as acknowledged.
func (r *logTrial) expect(alternatives ...logContent) {
	r.t.Helper()
	first, err1 := r.log.FirstIndex()
	last, err2 := r.log.LastIndex()
	term, err3 := r.log.GetUint64([]byte("CurrentTerm"))
	vote, err4 := r.log.Get([]byte("LastVoteCand"))
	r.must("read", errors.Join(err1, err2, err3, err4))
	got := logContent{first: first, term: term, vote: string(vote)}
	for i := max(first, 1); i <= last; i++ {
		var entry raft.Log
		r.must(fmt.Sprint("read entry ", i), r.log.GetLog(i, &entry))
		got.entries = append(got.entries, string(entry.Data))
	}
	if err := r.log.GetLog(last+1, new(raft.Log)); err != raft.ErrLogNotFound {
		r.t.Fatalf("%s: the entry after the last: %v", r.name, err)
	}
	for _, want := range append(alternatives, r.acked) {
		if got.equal(want) {
			r.acked = want
			return
		}
	}
	r.t.Fatalf("%s: the log has\n%v, and has acknowledged\n%v", r.name, got, r.acked)
}

// crash starts the log and runs the steps, until the machine stops after skip operations of the disk. It returns what the step in
// progress would have made of the log, and false if the steps need fewer operations.
func (r *logTrial) crash(steps []step, skip int, how crashKind, pending logContent) (logContent, bool) {
	r.t.Helper()
	r.disk.crashes, r.disk.partly = true, how.partly
	r.disk.fail(skip, math.MaxInt32)
	err := r.start()
	if err == nil {
		r.expect(pending)
		pending = r.acked
	}
	for i := 0; i < len(steps) && err == nil; i++ {
		pending, err = r.do(steps[i])
		synctest.Wait() // for the rotation
	}
	crashed := r.disk.failed()
	if !crashed {
		r.must("write", err)
	}
	r.replaceDisk(how.survives)
	return pending, crashed
}

func (r *logTrial) replaceDisk(survives *loss) {
	r.disk = r.disk.afterCrash(survives)
	if r.log != nil {
		r.log.Close()
	}
}

// goOn shows that a running log takes writes, and that a power failure loses none of them.
func (r *logTrial) goOn() {
	r.t.Helper()
	for _, s := range aftermath {
		_, err := r.do(s)
		r.must("write afterwards", err)
	}
	r.expect()
	r.replaceDisk(new(loss))
	r.must("start afterwards", r.start())
	r.expect()
	_, err := r.do(appendOf(1, 10))
	r.must("write after the last start", err)
	r.must("stop", r.log.Close())
	if files, listed := len(r.disk.files), len(r.disk.state.Segments); files != listed {
		r.t.Fatalf("%s: there are %d files, and the log has %d", r.name, files, listed)
	}
	r.expectNoUnusedSpace()
}

// expectNoUnusedSpace fails unless each file but the last ends with its last batch.
func (r *logTrial) expectNoUnusedSpace() {
	r.t.Helper()
	list := r.disk.state.Segments
	for _, info := range list[:len(list)-1] {
		f := r.disk.files[segment.FileName(info)]
		found, err := scanSegment(f, info, math.MaxInt64, acceptAny)
		r.must("scan", err)
		if size := int64(len(f.cached)); size != found.end {
			r.t.Fatalf("%s: file %d takes %d bytes, and uses %d", r.name, info.ID, size, found.end)
		}
	}
}

func TestNoChangeOfTheLogLeavesUnusedSpace(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newLogTrial(t, "")
		r.must("start", r.start())
		for i, s := range workload {
			r.name = fmt.Sprint("step ", i)
			_, err := r.do(s)
			r.must("write", err)
			synctest.Wait() // for the rotation
			r.expectNoUnusedSpace()
		}
	})
}

type crashKind struct {
	name     string
	survives *loss
	partly   bool
}

func powerFailure(survives loss) *loss { return &survives }

var crashKinds = []crashKind{
	{"killed before", nil, false},
	{"killed within", nil, true},
	{"unsynced data lost", powerFailure(0), false},
	{"its end lost", powerFailure(0b00001111), false},
	{"its beginning lost", powerFailure(0b11111100), false},
	{"a piece lost", powerFailure(0b11011111), false},
}

// A crash at any operation of the disk loses nothing that was acknowledged, and the log goes on.
//
// What we rely on in raft-wal: a write that fails leaves its entries in memory as they were, a second instance can open the files, and
// DeleteRange waits for a rotation.
// Why: it does not finish a rotation after a crash or an error, and keeps the remains of a batch.
func TestCrashAtEveryWriteOfTheLog(t *testing.T) {
	t.Parallel()
	for _, how := range crashKinds {
		t.Run(how.name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				for skip, crashed := 0, true; crashed; skip++ {
					r := newLogTrial(t, fmt.Sprint("operation ", skip))
					var pending logContent
					pending, crashed = r.crash(workload, skip, how, r.acked)
					r.must("start", r.start())
					r.expect(pending)
					r.goOn()
				}
			})
		})
	}
}

// The second crash comes while the log recovers from the first, or writes over its remains.
func TestTwoCrashesOfTheLogInARow(t *testing.T) {
	t.Parallel()
	before := []step{appendOf(1, 10), appendOf(4, 10), fillFile}
	for _, kinds := range [][2]int{{0, 2}, {1, 5}, {4, 5}, {5, 5}, {5, 3}} {
		first, second := crashKinds[kinds[0]], crashKinds[kinds[1]]
		t.Run(first.name+", then "+second.name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				for skip, crashed := 0, true; crashed; skip++ {
					once := newLogTrial(t, "")
					var pending logContent
					pending, crashed = once.crash(before, skip, first, once.acked)
					for again, crashed := 0, true; crashed; again++ {
						r := *once
						r.name, r.disk = fmt.Sprintf("operations %d and %d", skip, again), once.disk.afterCrash(nil)
						var last logContent
						last, crashed = r.crash(aftermath[:1], again, second, pending)
						r.must("start", r.start())
						r.expect(last)
						_, err := r.do(fillFile)
						r.must("write", errors.Join(err, r.log.Close()))
					}
				}
			})
		})
	}
}

// A write that fails changes nothing, reads go on, and the log works again when the disk does.
func TestErrorAtEveryWriteOfTheLog(t *testing.T) {
	t.Parallel()
	for _, count := range []int{1, 6} {
		for _, partly := range []bool{false, true} {
			t.Run(fmt.Sprintf("%d errors, partly done %v", count, partly), func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					for skip, failed := 0, true; failed; skip++ {
						r := newLogTrial(t, fmt.Sprint("operation ", skip))
						r.must("start", r.start())
						r.disk.partly = partly
						r.disk.fail(skip, count)
						r.runDespiteErrors(count)
						failed = r.disk.failed()
						r.disk.fail(0, 0)
						r.goOn()
					}
				})
			})
		}
	}
}

// runDespiteErrors runs the workload, of which at most limit steps may fail.
func (r *logTrial) runDespiteErrors(limit int) {
	r.t.Helper()
	for _, s := range workload {
		_, err := r.do(s)
		synctest.Wait()
		if err == nil {
			continue
		}
		if limit--; limit < 0 {
			r.must("the disk works again", err)
		}
		r.expect()
	}
	r.expect()
}

// A stop leaves files that need no repair, because the next program to open them may be Consul.
func TestStopLeavesTheLogComplete(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		for skip, count := range []int{1, 1, 1, 1, 0} { // write, sync, commit, create, and no error
			r := newLogTrial(t, fmt.Sprint("operation ", skip))
			r.must("start", r.start())
			r.disk.partly = true
			r.disk.fail(skip, count)
			r.do(fillFile)
			r.must("stop", r.log.Close())
			tail := r.disk.files[segment.FileName(r.disk.state.Segments[len(r.disk.state.Segments)-1])]
			if tail == nil || len(bytes.Trim(tail.durable, "\x00")) > 0 {
				t.Errorf("%s: the last file is missing or not empty", r.name)
			}
			r.replaceDisk(new(loss))
			r.must("start", r.start())
			r.expect()
		}
	})
}

// Whichever bit of the files changes, a read returns the right entry or an error. A change within the frame of an entry is found.
//
// What we rely on in raft-wal: where its writer puts each frame.
// Why: it reads entries without a checksum.
func TestEveryByteOfTheLogIsVerified(t *testing.T) {
	t.Parallel()
	r := newLogTrial(t, "")
	r.must("start", r.start())
	for i, s := range []step{appendOf(2, 10), fillFile, appendOf(2, 10)} {
		_, err := r.do(s)
		r.must("write", err)
		if i == 1 { // so that one file is known from the scan, and one from the writes
			r.must("stop", r.log.Close())
			r.must("start", r.start())
		}
	}
	for _, info := range r.disk.state.Segments {
		file, layout := r.disk.files[segment.FileName(info)], r.log.(*walLog).files.file(info)
		for at := range layout.end {
			file.cached[at] ^= 1 << (at % 7)
			found := r.countDamaged()
			file.cached[at] ^= 1 << (at % 7)
			inEntry := slices.ContainsFunc(layout.entries, func(e entryFrame) bool {
				return at >= int64(e.offset) && at < int64(e.offset)+frameHeader+padded(e.size)
			})
			if found > 1 || inEntry != (found == 1) {
				t.Fatalf("byte %d of file %d: %d entries are damaged", at, info.ID, found)
			}
		}
	}
}

// The repair after a failed write makes the library read the last file again, whichever of its bytes is damaged.
func TestAFailedWriteAfterDamageOfTheLastFile(t *testing.T) {
	t.Parallel()
	for at, end := int64(0), int64(1); at < end; at++ {
		r := newLogTrial(t, fmt.Sprint("byte ", at))
		r.must("start", r.start())
		for range 2 {
			_, err := r.do(appendOf(2, 10))
			r.must("write", err)
		}
		tail := r.disk.state.Segments[0]
		end = r.log.(*walLog).files.file(tail).end
		r.disk.files[segment.FileName(tail)].cached[at] ^= 1 << (at % 7)
		damaged := r.countDamaged()
		r.disk.fail(0, 1)
		r.do(appendOf(1, 10))
		r.do(appendOf(1, 10)) // it may report the damage
		_, err := r.do(appendOf(1, 10))
		r.must("a write after the repair", err)
		if now := r.countDamaged(); now != damaged {
			t.Fatalf("%s: %d entries are damaged, and %d were before", r.name, now, damaged)
		}
	}
}

// countDamaged reads all entries, and fails if it gets a wrong one.
func (r *logTrial) countDamaged() (n int) {
	for i, data := range r.acked.entries {
		var entry raft.Log
		index := r.acked.first + uint64(i)
		err := r.log.GetLog(index, &entry)
		if errors.Is(err, ErrCorrupt) {
			n++
			continue
		}
		r.must("read", err)
		if entry.Index != index || entry.Term != 1 || string(entry.Data) != data {
			r.t.Fatalf("entry %d is %+v", index, entry)
		}
	}
	return n
}
