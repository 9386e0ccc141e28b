// Package snapshots saves the state of a datacenter to an archive, and restores it. Other agents send such a request to
// a server over a dedicated connection.
package snapshots

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/agent/server/access"
	"lictor/agent/server/call"
	"lictor/agent/server/consensus"
	"lictor/agent/server/fsm"
	"lictor/agent/server/snapshots/archive"
	"lictor/agent/server/snapshots/backup"
	"lictor/internal/limit"
	"lictor/internal/memory"
	"lictor/internal/sleep"
	"lictor/rpc"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
)

// Config configures Snapshots.
type Config struct {
	Datacenter   string
	Node, NodeID string
	Raft         *consensus.Node
	FSM          *fsm.FSM
	// Servers returns the addresses of another datacenter's servers, the best one first.
	Servers func(dc string) []string
	// Dial opens a connection with the first byte rpc.ByteSnapshot to the server at addr.
	Dial func(ctx context.Context, dc, addr string) (net.Conn, error)
	// OnLimit learns of each refusal by a limit. It may be nil.
	OnLimit limit.Reporter
	// Restored is called after a restore. It is usually leader.Leader.Restored.
	Restored func()
	// Authorize returns what the holder of a token may do. The default permits everything.
	Authorize func(ctx context.Context, token string) (*acl.Caller, error)
	// NoAccessControl is true if acl.enabled is false.
	NoAccessControl bool
	// RemoteToken returns the token to send to another datacenter. withheld is true if the secret must not leave this datacenter.
	// The default sends all tokens to other datacenters.
	RemoteToken func(ctx context.Context, secret string) (token string, withheld bool, err error)
	// Relay returns the address of the server that answers in place of this server while this server lags behind the leader or
	// is cut off. Otherwise it returns "". Relay may be nil.
	Relay func() (addr string, valid context.Context)
	// CAKey returns the CA for encrypted backups. The snapshot itself does not contain the CA's key.
	CAKey func() (backup.CAKey, error)
	// ServerMembers returns the gossip members of the servers, for backups.
	ServerMembers func() []serf.Member
	// DataDir is the folder in which a restore unpacks its archive. If it is "", the
	// restore uses the system's folder for temporary files.
	DataDir string
	// NewMeter returns the meter for the free memory of this server. The default is memory.NewMeter.
	NewMeter func() *memory.Meter
	// HoldTimeout is how long a request waits for a leader. The default is 7s.
	HoldTimeout time.Duration
	Log         hclog.Logger
}

// Snapshots saves and restores snapshots. Code in this process calls Do. Other agents open a connection to the server port with
// the first byte 5 (rpc.ByteSnapshot), which carries one exchange. An exchange is a request and its answer. For a restore, the
// archive follows the request. For a save, the archive follows the answer.
type Snapshots struct {
	// Backups are the snapshots that the leader saves by itself.
	Backups *backup.Backups

	cfg Config
	log hclog.Logger

	ctx    context.Context // Close cancels it
	cancel context.CancelFunc

	restoring sync.Mutex // held during a restore
	saves     *saves
	serving   sync.RWMutex // each exchange holds it for reading, so that Close can wait for all
}

// New returns a Snapshots. The caller closes it.
func New(cfg Config) *Snapshots {
	cfg.HoldTimeout = cmp.Or(cfg.HoldTimeout, 7*time.Second)
	if cfg.NewMeter == nil {
		cfg.NewMeter = memory.NewMeter
	}
	s := &Snapshots{cfg: cfg, log: cfg.Log.Named("snapshot"), saves: newSaves()}
	if cfg.DataDir != "" {
		if err := os.RemoveAll(filepath.Join(cfg.DataDir, restoreFolder)); err != nil {
			s.log.Warn("could not clean up after an interrupted restore", "error", err)
		}
	}
	s.Backups = s.newBackups()
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s
}

// Close aborts all exchanges, and returns when they have ended.
func (s *Snapshots) Close() {
	s.cancel()
	s.serving.Lock()
	defer s.serving.Unlock()
}

// Times and sizes of an exchange.
const (
	requestTimeout = 10 * time.Second       // for the request to arrive
	stallTimeout   = time.Minute            // for each read or write after that
	maxHeader      = 64 << 10               // largest request or answer, in bytes
	lingerTime     = 2 * time.Second        // see linger
	leaderRetry    = 100 * time.Millisecond // between two attempts to find the leader
)

// snapshotAccess says who may save and restore snapshots: agents, for the users of their
// HTTP API, and operators.
const snapshotAccess = wire.AllowClient | wire.AllowCLI | wire.AllowServer | wire.AllowRemoteServer

// Serve serves one exchange and then closes conn. It is for rpcserver.Config.Snapshot.
func (s *Snapshots) Serve(conn net.Conn, peer rpcserver.Peer) {
	s.serving.RLock()
	defer s.serving.RUnlock()
	defer conn.Close()
	if s.ctx.Err() != nil {
		return
	}
	stop := context.AfterFunc(s.ctx, func() { conn.Close() })
	defer stop()
	if err := s.serve(conn, peer); err != nil && s.ctx.Err() == nil {
		s.log.Warn("a snapshot exchange failed", "from", conn.RemoteAddr(), "error", err)
	}
}

func (s *Snapshots) serve(conn net.Conn, peer rpcserver.Peer) error {
	conn.SetDeadline(time.Now().Add(requestTimeout))
	timedConn := &deadlineConn{Conn: conn}
	reader := bufio.NewReader(timedConn)
	var req wire.SnapshotRequest
	if err := rpc.ReadObject(reader, maxHeader, &req); err != nil {
		return fmt.Errorf("read the request: %w", err)
	}
	conn.SetDeadline(time.Time{})
	timedConn.limitReads = true
	if err := s.admit(peer, &req); err != nil {
		return refuse(conn, err)
	}
	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()
	resp, download, err := s.Do(ctx, &req, reader)
	if err != nil {
		return refuse(conn, err)
	}
	defer download.Close()
	b, err := rpc.AppendObject(nil, resp)
	if err != nil {
		return err
	}
	if _, err := timedConn.Write(b); err != nil {
		return err
	}
	if _, err := io.Copy(timedConn, download); err != nil {
		return err
	}
	if !errors.Is(rpc.CloseWrite(conn), errors.ErrUnsupported) { // without a half-close, only Close ends the archive
		linger(conn)
	}
	return nil
}

// admit returns an error if a peer may not make a request.
func (s *Snapshots) admit(peer rpcserver.Peer, req *wire.SnapshotRequest) error {
	switch classes := peer.Classes(); {
	case classes&snapshotAccess == 0:
		return fmt.Errorf("%w: snapshots may be saved and restored by %s, and this connection is %s",
			wire.ErrPermissionDenied, snapshotAccess, classes)
	case req.Local && classes&wire.AllowServer == 0:
		return fmt.Errorf("%w: only %s may ask a server for its own backups or its memory, and this connection is %s",
			wire.ErrPermissionDenied, wire.AllowServer, classes)
	case !s.isForThisDatacenter(req) && classes&snapshotAccess == wire.AllowRemoteServer:
		return call.ErrSecondHop // a request from another datacenter is not forwarded to a third one
	}
	return nil
}

// refuse answers with an error, and returns it.
func refuse(conn net.Conn, cause error) error {
	if b, err := rpc.AppendObject(nil, &wire.SnapshotResponse{Error: cause.Error()}); err == nil {
		if _, err := (&deadlineConn{Conn: conn}).Write(b); err == nil {
			linger(conn)
		}
	}
	return cause
}

// linger reads and discards the bytes that the peer still sends, such as the closing alert of TLS. Closing a connection
// with unread bytes resets it, and the peer would lose the end of the answer.
func linger(conn net.Conn) {
	conn.SetReadDeadline(time.Now().Add(lingerTime))
	io.Copy(io.Discard, conn)
}

// deadlineConn is a connection that sets a new deadline for each write and, if limitReads is set,
// for each read.
type deadlineConn struct {
	net.Conn
	limitReads bool
}

func (c *deadlineConn) Read(b []byte) (int, error) {
	if c.limitReads {
		c.SetReadDeadline(time.Now().Add(stallTimeout))
	}
	return c.Conn.Read(b)
}

func (c *deadlineConn) Write(b []byte) (int, error) {
	c.SetWriteDeadline(time.Now().Add(stallTimeout))
	return c.Conn.Write(b)
}

// Do saves or restores a snapshot. If another server must do it, because it is the leader
// or because the request names another datacenter, Do forwards the request. upload is the archive of a restore, which Do reads to
// its end. A save returns its archive, which the caller closes. If the archive is incomplete, reading it ends with an error other
// than io.EOF.
//
// Do also answers the requests for the list of backups, and for one backup.
func (s *Snapshots) Do(ctx context.Context, req *wire.SnapshotRequest, upload io.Reader) (*wire.SnapshotResponse, io.ReadCloser, error) {
	switch {
	case req.Op == wire.SnapshotList && req.Local && req.Summary: // the leader asks on its own behalf, and has no token
		return s.answerAboutBackups(ctx, req)
	case req.Op == wire.SnapshotRoom && req.Local: // the same
		return s.answerAboutRoom()
	case isBackupRequest(req) && req.Local: // another server asks for this server's own backups
		return s.handleLocally(ctx, req, nil)
	case isBackupRequest(req), req.Op == wire.SnapshotSave:
		upload = nil // from here on, a nil upload means that the request only reads
	case req.Op != wire.SnapshotRestore:
		return nil, nil, fmt.Errorf("unknown snapshot operation %d", req.Op)
	case upload == nil:
		return nil, nil, errors.New("a restore needs an archive")
	}
	if req.Datacenter == "" { // the leader may be a Consul server, which needs the name of the datacenter
		named := *req
		named.Datacenter = s.cfg.Datacenter
		req = &named
	}
	if !s.isForThisDatacenter(req) {
		return s.forwardToDatacenter(ctx, req, upload)
	}
	return s.handleInDatacenter(ctx, req, upload)
}

// handleInDatacenter handles a request on this server, or forwards it to the server of this datacenter that must handle it.
// For up to Config.HoldTimeout, it retries while there is no leader, or if a request that only reads loses its connection.
func (s *Snapshots) handleInDatacenter(
	ctx context.Context, req *wire.SnapshotRequest, upload io.Reader,
) (*wire.SnapshotResponse, io.ReadCloser, error) {
	deadline := time.Now().Add(s.cfg.HoldTimeout)
	for {
		conn, err := s.chooseServer(ctx, req)
		switch {
		case err == nil && conn == nil: // this server was chosen
			return s.handleLocally(ctx, req, upload)
		case err == nil: // conn leads to the server that must handle the request
			resp, download, err := withForwardingPrefix(Call(ctx, conn, req, upload))
			if !mayRepeat(upload, err) || time.Now().After(deadline) {
				return resp, download, err
			}
		case !errors.Is(err, wire.ErrNoLeader):
			return nil, nil, err
		case time.Now().After(deadline) && allowsFollower(req):
			// There is still no leader. A stale save uses the state of this server, although the server has not caught up.
			neverHeardFromLeader := s.cfg.Raft.Age() == math.MaxInt64
			if neverHeardFromLeader {
				return nil, nil, errUnknownState
			}
			return s.handleLocally(ctx, req, upload)
		case time.Now().After(deadline):
			return nil, nil, err
		}
		if !sleep.For(ctx, leaderRetry) {
			return nil, nil, ctx.Err()
		}
	}
}

// mayRepeat reports whether a request may be retried: it only reads, and the connection to its server was lost.
func mayRepeat(upload io.Reader, err error) bool { return upload == nil && rpc.Lost(err) }

// allowsFollower reports whether a request may be handled by a server that is not the leader.
func allowsFollower(req *wire.SnapshotRequest) bool {
	return req.AllowStale && req.Op == wire.SnapshotSave
}

// errUnknownState means that the state of this server may lack acknowledged writes, and that it cannot tell which.
var errUnknownState = errors.New("this server has not heard from a leader since it started, " +
	"and does not know which entries of its log are committed. A snapshot could be missing acknowledged writes. " +
	"Start the other servers. If they will not come back, follow the steps in raft/peers.info in data_dir, and then save the snapshot")

// isForThisDatacenter reports whether a request is for this server's datacenter.
func (s *Snapshots) isForThisDatacenter(req *wire.SnapshotRequest) bool {
	return req.Datacenter == "" || wire.SameName(req.Datacenter, s.cfg.Datacenter)
}

// withForwardingPrefix adds the prefix of a forwarded call to an error. Clients expect this prefix.
func withForwardingPrefix(resp *wire.SnapshotResponse, download io.ReadCloser, err error) (*wire.SnapshotResponse, io.ReadCloser, error) {
	if err != nil {
		err = fmt.Errorf("rpc error making call: %w", err)
	}
	return resp, download, err
}

// chooseServer decides where a request is handled. It returns a connection to the leader or to the server that Config.Relay names,
// or nil if this server can handle the request. A server that has just started may lack writes, so it is not chosen until it has
// caught up.
func (s *Snapshots) chooseServer(ctx context.Context, req *wire.SnapshotRequest) (net.Conn, error) {
	if s.cfg.Raft.IsLeader() {
		if !s.cfg.Raft.ReadyForConsistentReads() {
			return nil, wire.ErrNoLeader
		}
		return nil, nil
	}
	if conn := s.dialRelay(ctx); conn != nil {
		return conn, nil
	}
	if allowsFollower(req) && s.cfg.Raft.CaughtUp() {
		return nil, nil
	}
	addr, id := s.cfg.Raft.Leader()
	if addr == "" || id == s.cfg.NodeID {
		return nil, wire.ErrNoLeader
	}
	conn, err := s.cfg.Dial(ctx, s.cfg.Datacenter, addr)
	if err != nil {
		return nil, fmt.Errorf("%w: the last known leader does not respond: %w", wire.ErrNoLeader, err)
	}
	return conn, nil
}

// dialRelay returns a connection to the server that Config.Relay names, or nil if there is no such server or the dial fails.
func (s *Snapshots) dialRelay(ctx context.Context) net.Conn {
	if s.cfg.Relay == nil {
		return nil
	}
	addr, _ := s.cfg.Relay()
	if addr == "" {
		return nil
	}
	conn, err := s.cfg.Dial(ctx, s.cfg.Datacenter, addr)
	if err != nil {
		return nil
	}
	return conn
}

// forwardToDatacenter forwards a request to another datacenter. It tries the servers there in order. A token that is local to
// this datacenter is withheld: the request is sent without it.
func (s *Snapshots) forwardToDatacenter(
	ctx context.Context, req *wire.SnapshotRequest, upload io.Reader,
) (*wire.SnapshotResponse, io.ReadCloser, error) {
	dc, withheld := wire.Fold(req.Datacenter), false
	if s.cfg.RemoteToken != nil {
		sent := *req
		var err error
		if sent.Token, withheld, err = s.cfg.RemoteToken(ctx, req.Token); err != nil {
			return nil, nil, err
		}
		req = &sent
	}
	err := error(wire.ErrNoPath)
	for _, addr := range s.cfg.Servers(dc) {
		var conn net.Conn
		if conn, err = s.cfg.Dial(ctx, dc, addr); err == nil {
			var resp *wire.SnapshotResponse
			var download io.ReadCloser
			resp, download, err = withForwardingPrefix(Call(ctx, conn, req, upload))
			if withheld && errors.Is(err, wire.ErrPermissionDenied) {
				err = access.ErrOnlyHere(err, s.cfg.Datacenter, dc)
			}
			if !mayRepeat(upload, err) {
				return resp, download, err
			}
		}
		err = fmt.Errorf("%w: %w", wire.ErrRemoteDCUnreachable, err)
	}
	return nil, nil, err
}

// handleLocally checks the token of a request, and handles the request on this server.
func (s *Snapshots) handleLocally(ctx context.Context, req *wire.SnapshotRequest, upload io.Reader) (*wire.SnapshotResponse, io.ReadCloser, error) {
	// Every request needs acl:write, because a snapshot has the secrets of all tokens.
	if s.cfg.Authorize != nil {
		caller, err := s.cfg.Authorize(ctx, req.Token)
		if err == nil {
			if caller.Observe != nil { // ACLs are in report mode, and the report shows where a request came from
				caller.From = req.From // in this mode, no other request shares the Caller
			}
			err = caller.Require(acl.ACL, "", acl.Write)
		}
		if err != nil {
			return nil, nil, err
		}
	}
	if isBackupRequest(req) {
		return s.answerAboutBackups(ctx, req)
	}
	if req.Op == wire.SnapshotRestore {
		resp, err := s.restore(ctx, upload, req, nil)
		return resp, io.NopCloser(strings.NewReader("")), err
	}
	if !req.Local { // another server that asks may be the one for which this server waits
		s.awaitMeshData(ctx)
	}
	return s.save(ctx, req)
}

// awaitMeshData waits up to Config.HoldTimeout until fsm.FSM.MaySnapshot permits a snapshot.
func (s *Snapshots) awaitMeshData(ctx context.Context) {
	for deadline := time.Now().Add(s.cfg.HoldTimeout); s.cfg.FSM.MaySnapshot() != nil && time.Now().Before(deadline); {
		if !sleep.For(ctx, leaderRetry) {
			return
		}
	}
}

// save takes a snapshot and returns its archive. The archive is written while the caller reads it. Without req.AllowStale, a
// quorum must first confirm that this server is the leader.
func (s *Snapshots) save(ctx context.Context, req *wire.SnapshotRequest) (_ *wire.SnapshotResponse, _ io.ReadCloser, err error) {
	if err := s.cfg.FSM.MaySnapshot(); err != nil { // Raft would log this as an error
		return nil, nil, err
	}
	releaseSlot, err := s.saves.acquireSlot(ctx, s.cfg.HoldTimeout, s.cfg.OnLimit)
	if err != nil {
		return nil, nil, err
	}
	defer func() {
		if err != nil {
			releaseSlot()
		}
	}()
	node := s.cfg.Raft
	if !req.AllowStale {
		if err := node.VerifyLeader(ctx); err != nil {
			return nil, nil, err
		}
	}
	if node.IsLeader() {
		// The snapshot must have all acknowledged writes.
		if err := node.Barrier(ctx); err != nil {
			return nil, nil, err
		}
	}
	meta, state, err := node.Snapshot(ctx)
	if err != nil {
		return nil, nil, fmt.Errorf("take a snapshot: %w", err)
	}
	portable, consulCanRestore, err := fsm.Portable(state, s.cfg.FSM.State().MayRollBack())
	if err != nil {
		state.Close()
		return nil, nil, fmt.Errorf("read the snapshot: %w", err)
	}
	archived := s.saves.send(ctx, func(w io.Writer) error { return archive.Write(w, meta, portable, consulCanRestore) },
		func() { state.Close(); releaseSlot() })
	addr, _ := node.Leader()
	resp := &wire.SnapshotResponse{QueryMeta: wire.QueryMeta{Index: meta.Index, LastContact: node.Age(), KnownLeader: addr != ""}}
	return resp, archived, nil
}
