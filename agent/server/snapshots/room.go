package snapshots

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"sync"
	"time"

	"lictor/agent/server/fsm"
	"lictor/agent/server/snapshots/archive"
	"lictor/internal/limit"
	"lictor/internal/memory"
	"lictor/rpc/wire"
)

// This file decides whether the servers have room for a restore, on disk and in memory.

const (
	// minStateLimit is the lowest limit on the size of a state. A server with more memory accepts a state as large as its memory. The
	// limit only ends an absurd upload early: a snapshot's size says little about the memory that it needs, which tryRestore measures.
	minStateLimit = 4 << 30
	// copiesOnDisk is how often a restore writes the state: unpacked, merged, and as Raft's snapshot.
	copiesOnDisk = 3
	// roomTimeout is how long the leader waits for another server to say how much memory it has.
	roomTimeout = 5 * time.Second
)

// open unpacks an archive to dir. If its state is too large for this server, open returns an error before it writes anything.
func open(upload io.Reader, dir string) (*archive.Archive, error) {
	size, _ := memory.Read() // 0 if the operating system does not report it
	limit := max(minStateLimit, int64(size.Total))
	reason := fmt.Sprintf("the limit is %d GiB, or the server's memory if that is larger", minStateLimit>>30)
	if free := archive.FreeSpace(dir); free/copiesOnDisk < limit {
		limit = free / copiesOnDisk
		reason = fmt.Sprintf("a restore needs %d times the size of the state in data_dir, whose disk has %d MiB free", copiesOnDisk, free>>20)
	}
	a, err := archive.Open(upload, dir, limit)
	if errors.Is(err, archive.ErrStateTooLarge) {
		err = fmt.Errorf("%w (%s)", err, reason)
	}
	return a, err
}

// tryRestore returns an error if the state of an archive is invalid, or if a server lacks the memory to hold it beside
// its current state.
func (s *Snapshots) tryRestore(ctx context.Context, a *archive.Archive) error {
	const advice = "a server keeps its current state until the restored one is complete, so give it more memory, or restore into a new cluster"
	current := s.cfg.FSM.State().Snapshot()
	defer current.Close()
	meter := s.cfg.NewMeter()
	need, err := fsm.TryRestore(a.State(), current, meter)
	if err != nil && meter.Err() != nil {
		s.cfg.OnLimit.Refused(limit.RestoreSize, nil)
		return fmt.Errorf("%w on the server %s: %s", err, s.cfg.Node, advice)
	}
	if err != nil {
		return err
	}
	if short := s.serversWithoutRoom(ctx, need); len(short) > 0 {
		s.cfg.OnLimit.Refused(limit.RestoreSize, nil)
		return fmt.Errorf("it needs %d MiB of memory, and %s: %s", need>>20, strings.Join(short, ", and "), advice)
	}
	return nil
}

// serversWithoutRoom describes the other servers that have less memory for a restore than it needs. A server that is down, or too
// old to answer, does not prevent a restore.
func (s *Snapshots) serversWithoutRoom(ctx context.Context, need uint64) (short []string) {
	ctx, cancel := context.WithTimeout(ctx, roomTimeout)
	defer cancel()
	others := s.otherServers()
	rooms, errs := make([]uint64, len(others)), make([]error, len(others))
	var asking sync.WaitGroup
	for i, server := range others {
		asking.Go(func() { rooms[i], errs[i] = s.askForRoom(ctx, server.Addr) })
	}
	asking.Wait()
	for i, server := range others {
		if errs[i] != nil {
			s.log.Info("cannot check whether a server has memory for the restore", "server", server.Name, "error", errs[i])
		} else if rooms[i] < need {
			short = append(short, fmt.Sprintf("the server %s has %d MiB available", server.Name, rooms[i]>>20))
		}
	}
	return short
}

func (s *Snapshots) askForRoom(ctx context.Context, addr string) (room uint64, err error) {
	answer, err := s.askServer(ctx, addr, &wire.SnapshotRequest{Datacenter: s.cfg.Datacenter, Op: wire.SnapshotRoom, Local: true})
	if err != nil {
		return 0, err
	}
	defer answer.Close()
	err = json.NewDecoder(io.LimitReader(answer, maxHeader)).Decode(&room)
	return room, err
}

func (s *Snapshots) answerAboutRoom() (*wire.SnapshotResponse, io.ReadCloser, error) {
	room := strconv.FormatUint(s.cfg.NewMeter().Room(), 10) + "\n"
	return &wire.SnapshotResponse{}, io.NopCloser(strings.NewReader(room)), nil
}
