package storage

import (
	"errors"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
)

// damagedLog finds damage in each read and write. It calls meanwhile before it returns the error.
type damagedLog struct {
	raft.LogStore
	meanwhile func()
}

func (l damagedLog) FirstIndex() (uint64, error)    { return 1, nil }
func (l damagedLog) GetLog(uint64, *raft.Log) error { return l.fail() }
func (l damagedLog) StoreLogs([]*raft.Log) error    { return l.fail() }
func (l damagedLog) DeleteRange(_, _ uint64) error  { return l.fail() }

func (l damagedLog) fail() error {
	l.meanwhile()
	return wal.ErrCorrupt
}

// A second report would tell the operator that the disk has failed again, and would cost another snapshot.
func TestDamageIsNotReportedAfterItIsReplaced(t *testing.T) {
	for name, use := range map[string]func(*journal) error{
		"a read":     func(j *journal) error { return j.GetLog(1, new(raft.Log)) },
		"a write":    func(j *journal) error { return j.StoreLog(&raft.Log{Index: 2}) },
		"a deletion": func(j *journal) error { return j.DeleteRange(1, 1) },
	} {
		t.Run(name, func(t *testing.T) {
			d := newDamage(hclog.NewNullLogger())
			for _, step := range []struct {
				name        string
				meanwhile   func()
				wantDamaged bool
			}{
				{"another part is replaced during the call", func() { d.markHealed(partVote) }, true},
				{"the log is replaced during the call", func() { d.markHealed(partLog) }, false},
				{"the new log is damaged too", func() {}, true},
			} {
				err := use(&journal{LogStore: damagedLog{meanwhile: step.meanwhile}, damage: d})
				if !errors.Is(err, wal.ErrCorrupt) {
					t.Errorf("%s: the caller gets %v, want the error of the log", step.name, err)
				}
				if got := d.has(partLog); got != step.wantDamaged {
					t.Errorf("%s: the log counts as damaged: %t, want %t", step.name, got, step.wantDamaged)
				}
			}
		})
	}
}
