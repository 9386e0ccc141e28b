package snapshots

import (
	"context"
	"io"

	"lictor/agent/server/fsm"
	"lictor/agent/server/snapshots/backup"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// newBackups creates the backups, and connects them to this server.
func (s *Snapshots) newBackups() *backup.Backups {
	return backup.New(backup.Config{
		Datacenter: s.cfg.Datacenter, Node: s.cfg.Node, TempDir: s.cfg.DataDir,
		State: s.cfg.FSM.State, Log: s.cfg.Log.Named("backup"), ServerMembers: s.cfg.ServerMembers,
		Save: func(ctx context.Context) (uint64, io.ReadCloser, error) {
			s.awaitMeshData(ctx)
			resp, saved, err := s.save(ctx, &wire.SnapshotRequest{})
			if err != nil {
				return 0, nil, err
			}
			return resp.Index, saved, nil
		},
		WriteNote: func(ctx context.Context, note state.Backups) error {
			_, err := s.cfg.Raft.ApplyEntry(ctx, fsm.MetadataEntry(note.Change()))
			return err
		},
		CAKey:        s.cfg.CAKey,
		MayWriteNote: s.cfg.FSM.MayWriteNotes,
		Others:       s.otherServers,
		Ask:          s.askServer,
	})
}

func (s *Snapshots) otherServers() (others []backup.Server) {
	for _, p := range s.cfg.Raft.Servers() {
		server := backup.Server{Name: string(p.Address), Addr: string(p.Address)}
		if n := s.cfg.FSM.State().NodeByID(nil, string(p.ID)); n != nil {
			server.Name = n.Node
		}
		if string(p.ID) != s.cfg.NodeID {
			others = append(others, server)
		}
	}
	return others
}

// isBackupRequest reports whether a request is for the list of backups, or for one of them.
func isBackupRequest(req *wire.SnapshotRequest) bool {
	return req.Op == wire.SnapshotList || req.Op == wire.SnapshotFetch
}

func (s *Snapshots) answerAboutBackups(ctx context.Context, req *wire.SnapshotRequest) (*wire.SnapshotResponse, io.ReadCloser, error) {
	answer, err := s.Backups.Answer(ctx, req)
	return &wire.SnapshotResponse{}, answer, err
}
