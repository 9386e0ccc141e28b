package backup

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"
	"sync"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// This file lists backups, and reads them for a restore. All servers see the same bucket. But a folder is on the machine of one
// server, and each leader has written to its own folder. So with folders, a server asks all other servers, too, with requests
// that have Local set.

// maxList is the largest list that another server may send, in bytes.
const maxList = 64 << 20

var (
	errOff          error = wire.ErrNoBackups
	errNoSuchBackup error = wire.ErrNoSuchBackup
)

// Answer returns a wire.BackupList as JSON, or the bytes of a backup. The caller has checked the rights, and closes the result.
func (b *Backups) Answer(ctx context.Context, req *wire.SnapshotRequest) (io.ReadCloser, error) {
	s, _ := b.current()
	if req.Op == wire.SnapshotFetch {
		return b.fetch(ctx, s, req)
	}
	var list *wire.BackupList
	var err error
	if req.Local {
		list, err = b.listHere(ctx, s)
	} else {
		list, err = b.list(ctx, s, req)
	}
	if err != nil {
		return nil, err
	}
	if !req.Local {
		if list.Place == "" && len(list.Missing) == 0 { // all servers have answered, and none is configured to make backups
			return nil, errOff
		}
		note := b.cfg.State().Backups()
		list.Cluster = note.Cluster
		if list.Latest, err = latest(list, ownHistory{note, b.cfg.State().WasRestored()}); err != nil {
			list.NoLatest = err.Error()
		}
	}
	if req.Summary {
		list = summary(list)
	}
	text, err := json.Marshal(list)
	return io.NopCloser(bytes.NewReader(text)), err
}

// listStore returns the backups of this datacenter in a store, and those that were not finished.
func (b *Backups) listStore(ctx context.Context, source store) (good, unfinished []wire.Backup, err error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	sizes, err := source.list(ctx, b.namePrefix())
	if err != nil {
		return nil, nil, fmt.Errorf("list the backups: %w", err)
	}
	for name, size := range sizes {
		name, isPartial := strings.CutSuffix(name, partial)
		x, ok := parseName(b.cfg.Datacenter, name)
		x.Size = size
		switch {
		case ok && isPartial:
			unfinished = append(unfinished, x)
		case ok:
			good = append(good, x)
		}
	}
	return good, unfinished, nil
}

// listHere returns the backups in this server's folder or bucket.
func (b *Backups) listHere(ctx context.Context, s Settings) (*wire.BackupList, error) {
	list := &wire.BackupList{Place: s.destination(), Backups: []wire.Backup{}}
	if !s.enabled() {
		return list, nil
	}
	source, err := b.open(ctx, s)
	if err != nil {
		return nil, err
	}
	found, _, err := b.listStore(ctx, source)
	for _, x := range found {
		if s.Path != "" {
			x.Servers = []string{b.cfg.Node}
		}
		list.Backups = append(list.Backups, x)
	}
	return list, err
}

// list returns the backups in the bucket, or those in the folders of all servers. The newest comes first.
func (b *Backups) list(ctx context.Context, s Settings, req *wire.SnapshotRequest) (*wire.BackupList, error) {
	list, err := b.listHere(ctx, s)
	if err != nil {
		return nil, err
	}
	if s.Bucket == "" {
		b.addFromOtherServers(ctx, list, req)
	}
	slices.SortFunc(list.Backups, func(x, y wire.Backup) int { return cmp.Or(y.Time.Compare(x.Time), cmp.Compare(y.Index, x.Index)) })
	return list, nil
}

// leaderListRequest takes the place of a user's request when the leader needs a list for its own duty. It asks only for
// a summary, because that needs no token.
var leaderListRequest = &wire.SnapshotRequest{Summary: true}

// summary returns what a caller without a token may learn of a list: whether the server makes backups, and one entry for each
// cluster that has backups there, with the index of its oldest one. See wire.SnapshotRequest.Summary.
func summary(list *wire.BackupList) *wire.BackupList {
	short := &wire.BackupList{}
	if list.Place != "" {
		short.Place = "the place of another server"
	}
	for _, x := range slices.SortedFunc(slices.Values(list.Backups), byIndex) {
		if !slices.ContainsFunc(short.Backups, func(known wire.Backup) bool { return known.Cluster == x.Cluster }) {
			short.Backups = append(short.Backups, wire.Backup{Name: fmt.Sprint(x.Cluster, "-", x.Index), Cluster: x.Cluster, Index: x.Index})
		}
	}
	return short
}

func byIndex(x, y wire.Backup) int { return cmp.Compare(x.Index, y.Index) }

// localRequest returns the request with which another server is asked for its own backups, with the token of the user.
func localRequest(req *wire.SnapshotRequest, op int) *wire.SnapshotRequest {
	return &wire.SnapshotRequest{Op: op, Name: req.Name, Local: true, Summary: req.Summary, Token: req.Token, From: req.From}
}

// addFromOtherServers adds the backups of the other servers to list. Several servers may share one folder, so a backup can be
// listed by more than one.
func (b *Backups) addFromOtherServers(ctx context.Context, list *wire.BackupList, req *wire.SnapshotRequest) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	others := b.cfg.Others()
	lists, errs := make([]wire.BackupList, len(others)), make([]error, len(others))
	var asking sync.WaitGroup
	for i, server := range others {
		asking.Go(func() {
			var answer io.ReadCloser
			answer, errs[i] = b.cfg.Ask(ctx, server.Addr, localRequest(req, wire.SnapshotList))
			if errs[i] == nil {
				defer answer.Close()
				errs[i] = json.NewDecoder(io.LimitReader(answer, maxList)).Decode(&lists[i])
			}
		})
	}
	asking.Wait()
	positionByName := map[string]int{}
	for i, x := range list.Backups {
		positionByName[x.Name] = i
	}
	for i, other := range lists {
		if errs[i] != nil {
			list.Missing = append(list.Missing, others[i].Name+": "+errs[i].Error())
			continue
		}
		list.Place = cmp.Or(list.Place, other.Place)
		for _, x := range other.Backups {
			if position, ok := positionByName[x.Name]; ok {
				list.Backups[position].Servers = append(list.Backups[position].Servers, x.Servers...)
				continue
			}
			positionByName[x.Name] = len(list.Backups)
			list.Backups = append(list.Backups, x)
		}
	}
}

// ownHistory is what Raft says about the backups of the cluster that restores. It is empty if that cluster does not run yet.
type ownHistory struct {
	state.Backups
	wasRestored bool // see state.Store.WasRestored
}

// latest returns the name of the backup that "snapshot restore latest" uses. It chooses a cluster, and returns that cluster's
// backup with the highest Raft index. The chosen cluster is this cluster if it has a backup, and otherwise the cluster that made
// the most recent backup. latest returns an error if the choice is ambiguous. list.Backups must be sorted, the newest first.
func latest(list *wire.BackupList, note ownHistory) (string, error) {
	hasBackup := func(match func(wire.Backup) bool) bool { return slices.ContainsFunc(list.Backups, match) }
	if len(list.Missing) > 0 && !hasBackup(func(x wire.Backup) bool { return x.Name == note.Newest }) {
		return "", errors.New("a server whose folder could not be read may have the newest backup")
	}
	if len(list.Backups) == 0 {
		return "", errors.New("there is no backup of this datacenter in " + list.Place)
	}
	cluster := list.Backups[0].Cluster
	if hasBackup(func(x wire.Backup) bool { return x.Cluster == note.Cluster }) {
		cluster = note.Cluster
	}
	ofCluster := slices.DeleteFunc(slices.Clone(list.Backups), func(x wire.Backup) bool { return x.Cluster != cluster })
	first, last := slices.MinFunc(ofCluster, byIndex), slices.MaxFunc(ofCluster, byIndex)
	if cluster == note.Cluster && note.wasRestored && !last.Restored {
		return "", errors.New("this cluster has made no backup since it was restored from another one")
	}
	// Example of an ambiguous choice: cluster A is lost, and cluster B is started empty and is never restored. B has the newest
	// backups, but the operator probably wants the data of A. last.Restored rules this out: it means that the chosen cluster was
	// restored from a snapshot of another cluster.
	for _, x := range list.Backups {
		var isAmbiguous bool
		switch {
		case x.Cluster == cluster:
		case cluster == note.Cluster:
			// This cluster was chosen. It may be B: checkFirstBackup prevents that only if it can see x at the time. x may also be
			// from a trial restore of this cluster, but the names of the backups do not tell the two cases apart.
			isAmbiguous = !last.Restored
		default:
			// Another cluster was chosen. It must have been restored, and must not have run at the same time as the cluster of x.
			isAmbiguous = !last.Restored || x.Time.After(first.Time)
		}
		if isAmbiguous {
			return "", fmt.Errorf("%s contains backups from several clusters: %s and %s", list.Place, last.Name, x.Name)
		}
	}
	return last.Name, nil
}

// fetch opens a backup. Unless the request is Local, it may be in the folder of another server.
func (b *Backups) fetch(ctx context.Context, s Settings, req *wire.SnapshotRequest) (io.ReadCloser, error) {
	name := req.Name
	if _, ok := parseName(b.cfg.Datacenter, name); !ok {
		return nil, errNoSuchBackup
	}
	err := errOff // the result if there is no place to try; each failed attempt replaces it
	if s.enabled() {
		var source store
		var file io.ReadCloser
		if source, err = b.open(ctx, s); err == nil {
			file, err = source.get(ctx, name)
		}
		if err == nil {
			return file, nil
		}
	}
	// This server does not have the backup. Find the servers that list it, and try each of them.
	if !req.Local && s.Bucket == "" {
		others := &wire.BackupList{}
		b.addFromOtherServers(ctx, others, req)
		i := slices.IndexFunc(others.Backups, func(x wire.Backup) bool { return x.Name == name })
		for _, server := range b.cfg.Others() {
			if i < 0 || !mayHave(server, others.Backups[i]) {
				continue
			}
			var file io.ReadCloser
			file, err = b.cfg.Ask(ctx, server.Addr, localRequest(req, wire.SnapshotFetch))
			if err == nil {
				return file, nil
			}
		}
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errNoSuchBackup
	}
	return nil, err
}

// mayHave reports whether a server may have a backup: the list names that server for the backup, or names none.
func mayHave(server Server, backup wire.Backup) bool {
	return len(backup.Servers) == 0 || slices.Contains(backup.Servers, server.Name)
}
