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

// maxList is the largest list that another server may send, in bytes.
const maxList = 64 << 20

var (
	errOff    = errors.New(wire.NoBackups)
	errNoSuch = errors.New(wire.NoSuchBackup)
)

// Answer returns a wire.BackupList as JSON, or the bytes of a backup. The caller has checked the rights, and closes the result.
func (b *Backups) Answer(ctx context.Context, req *wire.SnapshotRequest) (io.ReadCloser, error) {
	s, _ := b.current()
	if req.Op == wire.SnapshotFetch {
		return b.fetch(ctx, s, req.Name, req.Local)
	}
	read := b.list
	if req.Local {
		read = b.listHere
	}
	list, err := read(ctx, s)
	if err != nil {
		return nil, err
	}
	if !req.Local {
		if list.Place == "" && len(list.Missing) == 0 {
			return nil, errOff
		}
		n := b.cfg.State().Backups()
		list.Cluster = n.Cluster
		if list.Latest, err = latest(list, n); err != nil {
			list.NoLatest = err.Error()
		}
	}
	text, err := json.Marshal(list)
	return io.NopCloser(bytes.NewReader(text)), err
}

// files returns the backups of this datacenter in a store, and those that were not finished.
func (b *Backups) files(ctx context.Context, in store) (good, unfinished []wire.Backup, err error) {
	ctx, cancel := context.WithTimeout(ctx, listTime)
	defer cancel()
	sizes, err := in.list(ctx, "lictor-"+b.cfg.Datacenter+"-")
	if err != nil {
		return nil, nil, fmt.Errorf("list the backups: %w", err)
	}
	for name, size := range sizes {
		name, isPartial := strings.CutSuffix(name, partial)
		x, ok := parseName(b.cfg.Datacenter, name)
		switch x.Size = size; {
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
	list := &wire.BackupList{Place: s.place(), Backups: []wire.Backup{}}
	if !s.on() {
		return list, nil
	}
	from, err := b.open(ctx, s)
	if err != nil {
		return nil, err
	}
	found, _, err := b.files(ctx, from)
	for _, x := range found {
		if s.Path != "" {
			x.Servers = []string{b.cfg.Node}
		}
		list.Backups = append(list.Backups, x)
	}
	return list, err
}

// list returns the backups in the bucket, or those in the folders of all servers.
func (b *Backups) list(ctx context.Context, s Settings) (*wire.BackupList, error) {
	list, err := b.listHere(ctx, s)
	if err != nil {
		return nil, err
	}
	if s.Bucket == "" {
		b.addOthers(ctx, list)
	}
	slices.SortFunc(list.Backups, func(x, y wire.Backup) int { return cmp.Or(y.Time.Compare(x.Time), cmp.Compare(y.Index, x.Index)) })
	return list, nil
}

// addOthers adds what the other servers have. They may share one folder.
func (b *Backups) addOthers(ctx context.Context, list *wire.BackupList) {
	ctx, cancel := context.WithTimeout(ctx, listTime)
	defer cancel()
	others := b.cfg.Others()
	lists, errs := make([]wire.BackupList, len(others)), make([]error, len(others))
	var asking sync.WaitGroup
	for i, server := range others {
		asking.Go(func() {
			var answer io.ReadCloser
			if answer, errs[i] = b.cfg.Ask(ctx, server.Addr, &wire.SnapshotRequest{Op: wire.SnapshotList, Local: true}); errs[i] == nil {
				defer answer.Close()
				errs[i] = json.NewDecoder(io.LimitReader(answer, maxList)).Decode(&lists[i])
			}
		})
	}
	asking.Wait()
	known := map[string]int{} // where in the list, by name
	for i, x := range list.Backups {
		known[x.Name] = i
	}
	for i, other := range lists {
		if errs[i] != nil {
			list.Missing = append(list.Missing, others[i].Name+": "+errs[i].Error())
			continue
		}
		list.Place = cmp.Or(list.Place, other.Place)
		for _, x := range other.Backups {
			if at, ok := known[x.Name]; ok {
				list.Backups[at].Servers = append(list.Backups[at].Servers, x.Servers...)
				continue
			}
			known[x.Name] = len(list.Backups)
			list.Backups = append(list.Backups, x)
		}
	}
}

// latest returns the newest backup of this cluster, or if it has none, of the cluster that has made the last one. If the operator
// may well mean another one, it returns an error.
func latest(list *wire.BackupList, n state.Backups) (string, error) {
	has := func(match func(wire.Backup) bool) bool { return slices.ContainsFunc(list.Backups, match) }
	if len(list.Missing) > 0 && !has(func(x wire.Backup) bool { return x.Name == n.Newest }) {
		return "", errors.New("a server whose folder could not be read may have the newest backup")
	}
	if len(list.Backups) == 0 {
		return "", errors.New("there is no backup of this datacenter in " + list.Place)
	}
	cluster := list.Backups[0].Cluster
	if has(func(x wire.Backup) bool { return x.Cluster == n.Cluster }) {
		cluster = n.Cluster
	}
	series := slices.DeleteFunc(slices.Clone(list.Backups), func(x wire.Backup) bool { return x.Cluster != cluster })
	byIndex := func(x, y wire.Backup) int { return cmp.Compare(x.Index, y.Index) }
	first, last := slices.MinFunc(series, byIndex), slices.MaxFunc(series, byIndex)
	for _, x := range list.Backups {
		var rival bool
		switch {
		case x.Cluster == cluster:
		case cluster == n.Cluster: // this cluster may be the empty successor of one whose files have come late
			rival = !last.Restored && x.Time.Before(n.Since)
		default: // the same, or both have run at the same time
			rival = !last.Restored || x.Time.After(first.Time)
		}
		if rival {
			return "", fmt.Errorf("%s has the backups of several clusters: %s and %s", list.Place, last.Name, x.Name)
		}
	}
	return last.Name, nil
}

// fetch opens a backup. Unless local is true, it may be in the folder of another server.
func (b *Backups) fetch(ctx context.Context, s Settings, name string, local bool) (io.ReadCloser, error) {
	if _, ok := parseName(b.cfg.Datacenter, name); !ok {
		return nil, errNoSuch
	}
	err := errOff
	if s.on() {
		var from store
		var file io.ReadCloser
		if from, err = b.open(ctx, s); err == nil {
			file, err = from.get(ctx, name)
		}
		if err == nil {
			return file, nil
		}
	}
	if !local && s.Bucket == "" {
		others := &wire.BackupList{}
		b.addOthers(ctx, others)
		i := slices.IndexFunc(others.Backups, func(x wire.Backup) bool { return x.Name == name })
		for _, server := range b.cfg.Others() {
			if i >= 0 && (len(others.Backups[i].Servers) == 0 || slices.Contains(others.Backups[i].Servers, server.Name)) {
				var file io.ReadCloser
				if file, err = b.cfg.Ask(ctx, server.Addr, &wire.SnapshotRequest{Op: wire.SnapshotFetch, Name: name, Local: true}); err == nil {
					return file, nil
				}
			}
		}
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errNoSuch
	}
	return nil, err
}
